//! Node startup: loads the identity, opens the metadata group, and starts the queue workers, peer
//! links and background tasks.

use super::first_start::{first_user_commands, load_identity, random_bytes};
use super::wiring::NodeCallbacks;
use super::{Node, NodeError};
use crate::admin::history::History;
use crate::alarms::AlarmState;
use crate::alarms::watermarks::{Watermarks, watch_disk};
use crate::auth::AccessState;
use crate::auth::roster::Roster;
use crate::cluster::directory::assignment::{AssignmentCache, WORKER_COUNT};
use crate::cluster::directory::leaders::ShardLeaders;
use crate::config::Config;
use crate::connection::registry::Registry;
use crate::placement::placer::Placer;
use crate::placement::placer_inbox::PlacerInbox;
use crate::publish::replies::Recipients;
use crate::stats::Counters;
use crate::worker::Worker;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;
use warren_consensus::{DataGenerations, Metadata, Shards, ShardsConfig};
use warren_model::command::PasswordHashing;
use warren_storage::{Space, Storage};
use warren_transport::{Hello, Network, Transport};

/// Version of the peer protocol.
const LINK_VERSION: u32 = 2;

impl Node {
    /// Starts a node.
    ///
    /// Peer links and consensus run on the calling runtime, which should be otherwise idle so that
    /// heartbeats and leases stay on time under load. Queue workers run on `runtime`, and so should
    /// [`Node::serve`].
    // Boxed, like the other start and stop functions. Otherwise every crate that awaits this future
    // would compile all of it again, including consensus and transport.
    pub fn start(
        config: Config,
        storage: Arc<dyn Storage>,
        network: Arc<dyn Network>,
        runtime: Handle,
    ) -> BoxFuture<'static, Result<Arc<Self>, NodeError>> {
        Self::unboxed_start(config, storage, network, runtime).boxed()
    }

    async fn unboxed_start(
        config: Config,
        storage: Arc<dyn Storage>,
        network: Arc<dyn Network>,
        runtime: Handle,
    ) -> Result<Arc<Self>, NodeError> {
        let mut random = match config.seed {
            Some(seed) => StdRng::seed_from_u64(seed),
            None => StdRng::from_os_rng(),
        };
        let generations = DataGenerations::new(storage);
        let storage = generations.storage();
        let (id, incarnation) = load_identity(&*storage, &mut random)?;
        let (workers, inboxes): (Vec<_>, Vec<_>) =
            (0..WORKER_COUNT).map(|_| mpsc::unbounded_channel()).unzip();
        let (raft_seed, shards_seed, quic_seed) = (
            random.next_u64(),
            random.next_u64(),
            config.seed.map(|_| random_bytes(&mut random)),
        );
        let hashing = config.settings.password_hashing;
        let first_commands = match &config.first_user {
            // A node that already has a routing table will not bootstrap, so skip the expensive
            // hash.
            Some(_)
                if hashing == PasswordHashing::Argon2id
                    && storage.state().scan(Space::Table)?.next().is_some() =>
            {
                Vec::new()
            }
            Some((name, password)) => first_user_commands(name, password, hashing, &mut random),
            None => Vec::new(),
        };
        // Not taken from the node's seeded generator; no observable behaviour depends on this key.
        let login_key = random_bytes(&mut StdRng::from_os_rng());
        let node = Arc::new(Self {
            id,
            incarnation: AtomicU64::new(incarnation.0),
            storage,
            metadata: OnceLock::new(),
            transport: OnceLock::new(),
            shards: Shards::new(ShardsConfig::new(id, shards_seed), generations.clone()),
            leaders: ShardLeaders::default(),
            linked_peers: RwLock::default(),
            placer_inbox: PlacerInbox::default(),
            assignment: OnceLock::new(),
            workers,
            sessions: RwLock::default(),
            last_session: AtomicU64::new(0),
            random: Mutex::new(random),
            watermarks: Watermarks::new(&config.settings),
            alarm_state: AlarmState::default(),
            registry: Registry::default(),
            recipients: Recipients::default(),
            counters: Counters::new(Instant::now()),
            history: History::default(),
            access: AccessState::new(login_key),
            certificates: RwLock::default(),
            started: Instant::now(),
            resetting: AtomicBool::new(false),
            incarnations: Mutex::default(),
            stopping: AtomicBool::new(false),
            runtime,
            config,
        });
        let config = &node.config;
        let mut group = warren_consensus::Config::new(
            id,
            incarnation,
            &config.name,
            &config.address,
            raft_seed,
        );
        group.amqp = config.amqp.clone();
        group.http = config.http.clone();
        group.seeds = config.peers.clone();
        group.rejoins = config.rejoins;
        group.may_be_restored = config.may_be_restored;
        group.shards = config.shards;
        group.max_level = config.max_feature_level;
        group.first_commands = first_commands;
        let wiring = Arc::new(NodeCallbacks(Arc::downgrade(&node)));
        let metadata = Metadata::open(group, generations, wiring.clone()).await?;
        let cluster = {
            let table = metadata.table().read();
            let _ = node.assignment.set(AssignmentCache::new(&table));
            let _ = node.access.roster.set(Roster::new(&table));
            node.incarnations.lock().update(table.nodes());
            table.cluster()
        };
        if let Some((_, shards)) = cluster
            && shards != config.shards
        {
            tracing::warn!(
                shards,
                configured = config.shards,
                "ignoring the configured shard count: it is fixed when the cluster is bootstrapped"
            );
        }
        if node.metadata.set(metadata.clone()).is_err() {
            unreachable!("metadata group opened twice");
        }
        for (index, inbox) in (0..).zip(inboxes) {
            node.runtime.spawn(Worker::run(node.clone(), index, inbox));
        }
        let hello = Hello {
            cluster: cluster.map(|(cluster, _)| cluster),
            node: id,
            name: config.name.clone(),
            incarnation,
            address: config.address.clone(),
            version: LINK_VERSION,
            level: config.max_feature_level,
        };
        let mut links = warren_transport::Config::new(
            config.bind,
            hello,
            config.tls.clone(),
            config.peers.clone(),
        );
        links.rng_seed = quic_seed;
        let transport = Transport::start(links, network, wiring).await?;
        let _ = node.transport.set(transport.clone());
        node.shards.start(transport.clone());
        metadata.start(transport);
        node.runtime.spawn(Placer::run(node.clone()));
        node.runtime.spawn(watch_disk(node.clone()));
        node.runtime
            .spawn(crate::auth::limits::broadcast_usage(node.clone()));
        let rollback_status = node.metadata().watch_rollback_status();
        node.runtime.spawn(crate::recovery::watch_for_rollback(
            Arc::downgrade(&node),
            rollback_status,
        ));
        tracing::info!(node = %id, name = config.name, incarnation = incarnation.0, links = %config.bind, "node started");
        Ok(node)
    }
}
