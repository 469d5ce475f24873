//! The node's side of shovels and federation, which `warren_links` runs.
//!
//! A link reaches this cluster through an ordinary AMQP session on an in-memory pipe, so that its
//! publishes and deliveries behave like those of any client, and are authorized in the same way.

use futures::future::BoxFuture;
use parking_lot::RecursiveRwLockReadGuard;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use warren_links::{
    Authority, ConnectionPool, End, Host, LocalRouting, PermissionCheck, QueueState, Requirement,
    Settings, Stream,
};
use warren_memory::Ledger;
use warren_model::command::QueueLocation;
use warren_model::link::LinkChange;
use warren_model::{Command, NodeId, Refusal};
use warren_node_clients::ConnectionHandles;
use warren_node_clients::amqp091::{self, LinkSession};
use warren_node_clients::registry::ConnectionOrigin;
use warren_node_core::audit::Actor;
use warren_node_core::auth::link_authors::LINK_USER;
use warren_node_core::auth::link_check::LinkCheck;
use warren_node_core::proposals::{COMMAND_TIMEOUT, into_refusal_result};
use warren_node_core::tasks;
use warren_node_shards::worker::{WorkerInboxes, WorkerMessage};
use warren_routing::Table;

/// Buffer size of the pipe in each direction.
const PIPE_BYTES: usize = 256 * 1024;

/// What links use of the rest of the node.
pub(crate) struct LinkHost {
    connections: Arc<ConnectionHandles>,
    workers: WorkerInboxes,
    pool: ConnectionPool,
}

impl LinkHost {
    pub(crate) fn new(connections: Arc<ConnectionHandles>, workers: WorkerInboxes) -> Self {
        Self {
            connections,
            workers,
            pool: ConnectionPool::default(),
        }
    }
}

impl Host for LinkHost {
    fn node(&self) -> NodeId {
        self.connections.cluster.id()
    }

    fn settings(&self) -> &Settings {
        &self.connections.cluster.settings().links
    }

    fn connection_pool(&self) -> &ConnectionPool {
        &self.pool
    }

    fn message_max(&self) -> u64 {
        self.connections.cluster.settings().limits.message_max
    }

    fn has_lease(&self) -> bool {
        self.connections.cluster.metadata().may_route()
    }

    fn lease_expired_for(&self) -> Duration {
        self.connections.cluster.metadata().lease_expired_for()
    }

    fn memory(&self) -> &Arc<Ledger> {
        &self.connections.alarms.memory
    }

    fn table(&self) -> RecursiveRwLockReadGuard<'_, Table> {
        self.connections.cluster.metadata().table().read()
    }

    fn table_version(&self) -> u64 {
        self.connections.cluster.metadata().table().version()
    }

    fn table_changed(&self, version: u64) -> BoxFuture<'_, ()> {
        let metadata = self.connections.cluster.metadata();
        Box::pin(async move {
            metadata.wait_applied(version + 1, Duration::MAX).await;
        })
    }

    fn cluster_name(&self) -> String {
        self.connections.cluster.cluster_name()
    }

    fn announced_identity(&self) -> (String, String) {
        let identity = self.connections.cluster.identity();
        (identity.cluster_name, identity.cluster_id)
    }

    fn unix_time(&self) -> u64 {
        self.connections.cluster.clock.now_ms() / 1000
    }

    fn queue_leader(&self, location: QueueLocation) -> Option<NodeId> {
        match location {
            QueueLocation::Shard(shard) => {
                Some(self.connections.cluster.leaders().get(shard)?.node)
            }
            QueueLocation::Node(node, _) => Some(node),
        }
    }

    fn queue_state<'a>(
        &'a self,
        vhost: &'a str,
        queue: &'a str,
    ) -> BoxFuture<'a, Option<QueueState>> {
        let (sender, report) = oneshot::channel();
        if let Some(queue) = self.table().queue(vhost, queue) {
            let request = WorkerMessage::Counts(vec![queue.id], sender);
            // Workers live as long as the node.
            let _ = self
                .workers
                .send(self.workers.index_at(queue.id, queue.place), request);
        }
        Box::pin(async move {
            let mut queues = report.await.into_iter().flat_map(|report| report.queues);
            let (_, counts, stats) = queues.next()?;
            let gauges = stats.details();
            Some(QueueState {
                has_demand: gauges.has_demand,
                has_ready: counts.ready > 0,
                messages: counts.ready + counts.unacked + gauges.delayed,
                bytes: gauges.ready_bytes + gauges.unacked_bytes,
            })
        })
    }

    fn reserve_socket(&self, authority: &Authority) -> Option<Box<dyn Send>> {
        let sockets = &self.connections.registry.sockets;
        Some(Box::new(sockets.admit_link(authority.is_limited)?))
    }

    fn issue_drain_ticket(&self, link: u32, node: NodeId) -> Option<String> {
        let ticket = self.connections.access.issue_drain_ticket(link, node)?;
        Some(ticket.encode())
    }

    fn connect_locally(
        &self,
        authority: &Authority,
        end: End,
        routing: LocalRouting,
    ) -> Box<dyn Stream> {
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        let origin = ConnectionOrigin {
            peer: (Ipv4Addr::LOCALHOST, 0).into(),
            local: None,
            tls: None,
        };
        let (connections, authority) = (self.connections.clone(), authority.clone());
        tasks::spawn(async move {
            let principal = connections.access.link_principal(&authority, end).await;
            let link = LinkSession {
                moves_from: authority.moves_from,
                principal,
                routing: Some(routing),
            };
            amqp091::serve(connections, far, origin, Some(link)).await;
        });
        Box::new(near)
    }

    fn permission_check(
        &self,
        authority: &Authority,
        requirements: Vec<Requirement>,
    ) -> Box<dyn PermissionCheck> {
        let access = self.connections.access.clone();
        Box::new(LinkCheck::new(access, &authority.authors, requirements))
    }

    fn propose(&self, change: LinkChange) -> BoxFuture<'static, Result<(), Refusal>> {
        let actor = || Actor {
            user: LINK_USER.into(),
            peer: self.connections.cluster.local.config.name.clone(),
            via: "link",
            backend: None,
        };
        let command = Command::ChangeLink(change.into());
        let proposed = self
            .connections
            .proposer
            .propose_for(&actor, command, COMMAND_TIMEOUT);
        Box::pin(async move { into_refusal_result(proposed.await) })
    }
}
