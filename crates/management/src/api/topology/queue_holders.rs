//! The fields that name the client with sole use of a queue: the connection that owns it, and its
//! exclusive or single active consumer.
//!
//! Cost: only the clients' nodes know these. A listing asks the owners of its exclusive queues, and
//! the consumers of the queues whose rows show a tag.

use crate::api::clients::connections::host_and_port;
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use crate::server::listing::FieldSink;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use warren_amqp091::{Table as FieldTable, Value};
use warren_model::{NodeId, QueueId, SessionId};
use warren_node::{ConnectionDetail, ConnectionFilter, ConnectionInfo, Node, NodeResponses};
use warren_routing::QueueView;

const OWNER: &str = "owner_pid_details";
const EXCLUSIVE: &str = "exclusive_consumer_tag";
const SINGLE_ACTIVE: &str = "single_active_consumer_tag";

/// The clients that hold queues. The default value writes no fields.
#[derive(Default)]
pub(super) struct QueueHolders {
    /// Whether every queue gets the consumer tags, which are null if it has no such consumer.
    covers_all_queues: bool,
    /// The name and peer address of each connection, by its node and number.
    connections: BTreeMap<(NodeId, u64), (String, Option<SocketAddr>)>,
    /// Consumer tags by queue and field.
    tags: BTreeMap<(QueueId, &'static str), String>,
}

impl QueueHolders {
    /// Fetches the holders if a listing of these queues and columns shows any.
    pub(super) async fn for_listing(node: &Node, ids: &[QueueId], columns: &[String]) -> Self {
        let is_field = |column: &String| {
            [OWNER, EXCLUSIVE, SINGLE_ACTIVE]
                .iter()
                .any(|field| column.starts_with(field))
        };
        let is_selected = columns.iter().any(is_field);
        if !is_selected && !columns.is_empty() {
            return Self::default();
        }
        Self::fetch(node, ids, is_selected).await.0
    }

    /// Fetches the holders of these queues. Also returns the connections of the consumers among
    /// which it has searched.
    pub(super) async fn fetch(
        node: &Node,
        ids: &[QueueId],
        covers_all_queues: bool,
    ) -> (Self, NodeResponses<Vec<ConnectionInfo>>) {
        let (owners, queues) = possible_holders(node, ids, covers_all_queues).await;
        let (admin, detail) = (node.admin(), ConnectionDetail::Consumers);
        let consuming = async {
            if queues.is_empty() {
                return NodeResponses {
                    responses: Vec::new(),
                    unresponsive: Vec::new(),
                };
            }
            let filter = ConnectionFilter::using(&queues);
            admin.connections(&filter, detail, PEER_TIMEOUT).await
        };
        let (owning, consuming) = tokio::join!(
            admin.connections_of(&owners, detail, PEER_TIMEOUT),
            consuming
        );
        let (mut connections, mut tags) = (BTreeMap::new(), BTreeMap::new());
        for (node, infos) in owning.responses.iter().chain(&consuming.responses) {
            for info in infos {
                connections.insert((*node, info.number), (info.name.clone(), info.peer));
                for consumer in info.live.iter().flat_map(|live| &live.consumers) {
                    let queue = QueueId(consumer.queue);
                    if consumer.exclusive {
                        tags.insert((queue, EXCLUSIVE), consumer.tag.clone());
                    }
                    if consumer.active && consumer.single_active == Some(true) {
                        tags.insert((queue, SINGLE_ACTIVE), consumer.tag.clone());
                    }
                }
            }
        }
        let holders = Self {
            covers_all_queues,
            connections,
            tags,
        };
        (holders, consuming)
    }

    pub(super) fn put(&self, queue: &QueueView<'_>, fields: &mut impl FieldSink) {
        if let Some(owner) = queue.exclusive
            && let Some((name, peer)) = self.connections.get(&(owner.node, owner.number))
        {
            let (host, port) = host_and_port(*peer);
            fields.put(
                OWNER,
                || json!({"name": name, "peer_host": host, "peer_port": port}),
            );
        }
        for field in [EXCLUSIVE, SINGLE_ACTIVE] {
            let tag = self.tags.get(&(queue.id, field));
            // A row must not depend on the other queues of its page.
            if self.covers_all_queues || tag.is_some() && is_for_one_client(queue) {
                fields.put(field, || tag);
            }
        }
    }
}

/// Returns the owners of the queues, and the queues whose consumers must be asked.
async fn possible_holders(
    node: &Node,
    ids: &[QueueId],
    covers_all_queues: bool,
) -> (Vec<SessionId>, Vec<QueueId>) {
    let (mut owners, mut consumed) = (Vec::new(), Vec::new());
    for chunk in ids.chunks(CHUNK_SIZE) {
        {
            let table = node.metadata().table().read();
            let queues = chunk.iter().filter_map(|id| table.queue_by_id(*id));
            for queue in queues {
                owners.extend(queue.exclusive);
                if covers_all_queues || queue.exclusive.is_none() && is_for_one_client(&queue) {
                    consumed.push(queue.id);
                }
            }
        }
        tokio::task::yield_now().await;
    }
    (owners, consumed)
}

fn is_for_one_client(queue: &QueueView<'_>) -> bool {
    let arguments = FieldTable::parse(queue.arguments).unwrap_or_default();
    queue.exclusive.is_some()
        || arguments.get("x-single-active-consumer") == Some(Value::Bool(true))
}
