//! Node startup: loads the identity, opens the metadata group, and starts the queue workers, peer
//! links and background tasks.

use super::first_start::{first_user_commands, first_vhost_commands, load_identity};
use super::wiring::{NodeCallbacks, follow_forbidden_routes};
use super::withdrawal::follow_withdrawal;
use super::{Node, NodeError};
use crate::admin::Admin;
use crate::admin::backup::Backups;
use crate::admin::history::History;
use crate::admin::vhost_bytes::{VhostBytes, watch_vhost_bytes};
use crate::links::LinkHost;
use crate::recovery::fence::NodeFence;
use crate::recovery::log_repair::repair_logs;
use crate::recovery::quarantine_guard::resolve_deadlocks;
use crate::recovery::shard_comparison::compare_shards;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{
    BlockingPool, BodyCache, DataGenerations, HeartbeatSchedule, Metadata, Shards, ShardsConfig,
    has_stored_cluster,
};
use warren_model::command::PasswordHashing;
use warren_node_clients::ConnectionHandles;
use warren_node_clients::registry::Registry;
use warren_node_core::alarms::Alarms;
use warren_node_core::alarms::disk::watch_disk;
use warren_node_core::auth::AccessControl;
use warren_node_core::auth::limits::broadcast_usage;
use warren_node_core::auth::roster::Roster;
use warren_node_core::cluster::batch_group::locate_batches;
use warren_node_core::cluster::clock::comparison::compare_clocks;
use warren_node_core::cluster::directory::assignment::AssignmentCache;
use warren_node_core::cluster::messaging::Messenger;
use warren_node_core::cluster::round_trips::watch_round_trips;
use warren_node_core::cluster::{Cluster, LINK_VERSION};
use warren_node_core::config::{Config, Runtimes};
use warren_node_core::health::{Health, HealthHandles};
use warren_node_core::local::{LocalNode, random_bytes};
use warren_node_core::proposals::Proposer;
use warren_node_core::publish::PublishHandles;
use warren_node_core::publish::batches::unreachable_peers::watch_unreachable_peers;
use warren_node_core::publish::events::publish_events;
use warren_node_core::publish::quotas::{PublishQuotas, share_usage};
use warren_node_core::publish::replies::Recipients;
use warren_node_core::reclaim::body_cache::maintain_body_cache;
use warren_node_core::stats::Counters;
use warren_node_core::streams::Streams;
use warren_node_core::tasks::{self, SpawnBoxed as _};
use warren_node_shards::placement::PlacementView;
use warren_node_shards::placement::placer::Placer;
use warren_node_shards::placement::planner::warn_of_ignored_settings;
use warren_node_shards::placement::quorum_log::log_quorum_changes;
use warren_node_shards::worker::{
    Worker, WorkerHandles, WorkerInboxes, enforce_key_budget, reclaim_when_scarce,
};
use warren_storage::Storage;
use warren_transport::{Hello, Network, Transport};

impl Node {
    /// Starts a node.
    ///
    /// The main peer links, the metadata group and the shards' heartbeats run on the calling
    /// runtime, which should be otherwise idle so that they stay on time under load.
    /// [`Node::serve`] should run on [`Runtimes::work`].
    // Boxed, like the other start and stop functions. Otherwise every crate that awaits this future
    // would compile all of it again, including consensus and transport.
    pub fn start(
        config: Config,
        storage: Arc<dyn Storage>,
        network: Arc<dyn Network>,
        runtimes: Runtimes,
    ) -> BoxFuture<'static, Result<Arc<Self>, NodeError>> {
        Self::unboxed_start(config, storage, network, runtimes).boxed()
    }

    async fn unboxed_start(
        config: Config,
        storage: Arc<dyn Storage>,
        network: Arc<dyn Network>,
        runtimes: Runtimes,
    ) -> Result<Arc<Self>, NodeError> {
        let mut random = match config.seed {
            Some(seed) => StdRng::seed_from_u64(seed),
            None => rand::make_rng::<StdRng>(),
        };
        let health = HealthHandles::new(storage);
        // Writes to this log start no data generation.
        let untracked_log = health.storage.log();
        let generations = DataGenerations::new(health.storage.clone());
        let storage = generations.storage();
        let (id, incarnation) = load_identity(&generations, &mut random)?;
        let (runtime, threads) = (runtimes.work, runtimes.shards);
        let round_trip_max = config.settings.round_trip_max;
        let (workers, inboxes) = WorkerInboxes::new(threads.runtimes().len());
        let (raft_seed, shards_seed, quic_seed) = (
            random.next_u64(),
            random.next_u64(),
            config.seed.map(|_| random_bytes(&mut random)),
        );
        let hashing = config.settings.password_hashing;
        let user_commands = match &config.first_user {
            // The cluster already has its first user, so skip the expensive hash.
            Some(_)
                if hashing == PasswordHashing::Argon2id
                    && has_stored_cluster(&*storage.state())? =>
            {
                Vec::new()
            }
            Some(user) => first_user_commands(user, &config.first_vhost, hashing, &mut random),
            None => Vec::new(),
        };
        let vhost_commands = first_vhost_commands(
            &config.first_vhost,
            config.event_vhost.as_deref(),
            config.default_vhost_limits.as_deref(),
        );
        let first_commands = [vhost_commands, user_commands].concat();
        // Not taken from the node's seeded generator; no observable behaviour depends on this key.
        let login_key = random_bytes(&mut rand::make_rng::<StdRng>());
        let blocking = match config.seed {
            Some(_) => BlockingPool::Simulated(Duration::from_millis(1)),
            None => BlockingPool::Threads,
        };
        let schedule = Arc::<HeartbeatSchedule>::default();
        let shards_config = ShardsConfig {
            schedule: schedule.clone(),
            snapshot_bytes_per_second: config.settings.snapshot_bytes_per_second,
            append_entries_max: config.settings.append_entries_max,
            lease_clock: config.settings.lease_clock,
            blocking,
            health: health.shared.clone(),
            threads: Some(threads.clone()),
            bodies: Arc::new(BodyCache::new(locate_batches)),
            ..ShardsConfig::new(id, shards_seed).with_round_trip_max(round_trip_max)
        };
        let shards = Shards::new(shards_config, generations.clone());
        let local = LocalNode::new(
            id,
            incarnation,
            config,
            runtime.clone(),
            random,
            schedule.clone(),
        );
        local.name_in_log(id, &local.config.name);
        let fence = NodeFence::load(&*storage, &local.config)?;
        let node = Arc::new_cyclic(|node| {
            Self::assemble(
                node,
                local,
                (storage, health),
                shards,
                workers,
                login_key,
                fence,
            )
        });
        node.cluster.clock.load(&*untracked_log)?;
        let config = node.config();
        let mut group = warren_consensus::Config::new(
            id,
            incarnation,
            &config.name,
            &config.address,
            raft_seed,
        )
        .with_round_trip_max(round_trip_max);
        group.lease_clock = config.settings.lease_clock;
        group.amqp = config.amqp.clone();
        group.http = config.http.clone();
        group.seeds = config.peers.clone();
        group.rejoins = config.rejoins;
        group.may_be_restored = config.may_be_restored;
        let is_fenced = node.fence_reason().is_some();
        group.is_fenced = is_fenced;
        group.blocking = blocking;
        group.health = node.health.shared.clone();
        group.schedule = schedule.clone();
        group.grace_period = config.settings.grace_period;
        group.entry_records_max = config.settings.entry_records_max;
        group.snapshot_every = config.settings.metadata_snapshot_every;
        group.log_kept = group.log_kept.min(group.snapshot_every / 10);
        group.keep_non_durable_exchanges = config.settings.keep_non_durable_exchanges;
        group.shards = config.shards;
        group.max_level = config.max_feature_level;
        group.first_commands = first_commands;
        let wiring = Arc::new(NodeCallbacks(Arc::downgrade(&node)));
        let metadata = Metadata::open(group, generations, wiring.clone()).await?;
        let cluster = {
            let table = metadata.table().read();
            let _ = node.cluster.assignment.set(AssignmentCache::new(&table));
            let _ = node.access.roster.set(Roster::new(&table));
            node.incarnations.lock().update(table.nodes());
            node.messenger.follow_incarnations(&table);
            node.name_members_in_log(&table);
            node.counters.routing.restart(&table, Instant::now());
            warn_of_ignored_settings(config, &table);
            table.cluster()
        };
        if node.cluster.metadata.set(metadata.clone()).is_err() {
            unreachable!("metadata group opened twice");
        }
        node.follow_event_bindings();
        node.follow_recoveries();
        let handles = Arc::new(node.worker_handles());
        for ((index, inbox), thread) in (0..).zip(inboxes).zip(threads.runtimes()) {
            let (worker, node) = (Worker::run(handles.clone(), index, inbox), node.clone());
            thread.spawn_boxed(async move {
                // The callbacks refer to the node weakly, and must work while any worker runs.
                let _node = node;
                worker.await;
            });
        }
        runtime.spawn_boxed(enforce_key_budget(handles.clone()));
        runtime.spawn_boxed(warren_node_shards::worker::run_scrub(Arc::downgrade(
            &handles,
        )));
        runtime.spawn_boxed(warren_node_shards::worker::watch_evidence(handles.clone()));
        runtime.spawn_boxed(reclaim_when_scarce(handles));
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
        )
        .with_round_trip_max(round_trip_max);
        links.threads = Some(threads.clone());
        links.first_thread_port = config.settings.first_thread_port;
        links.segmentation_offload = config.settings.segmentation_offload;
        links.standby = runtimes.standby;
        links.rng_seed = quic_seed;
        let transport = Transport::start(links, network, wiring).await?;
        let _ = node.cluster.transport.set(transport.clone());
        node.shards.start(transport.clone());
        metadata.start(transport);
        // A fenced node opens no replica. It could lead one as its only voter, and change its data.
        if !is_fenced {
            runtime.spawn_boxed(Placer::run(node.placement.clone()));
            // On the calling runtime, because a hung disk may block the threads of the others.
            tasks::spawn(Health::run(
                Arc::downgrade(&node.health),
                threads,
                schedule.clone(),
            ));
            tasks::spawn(follow_withdrawal(Arc::downgrade(&node), schedule.clone()));
        }
        runtime.spawn_boxed(log_quorum_changes(node.placement.clone()));
        runtime.spawn_boxed(watch_round_trips(Arc::downgrade(&node.cluster), schedule));
        runtime.spawn_boxed(compare_clocks(Arc::downgrade(&node.cluster), untracked_log));
        runtime.spawn_boxed(publish_events(node.publish.clone()));
        runtime.spawn_boxed(watch_unreachable_peers(node.publish.clone()));
        runtime.spawn_boxed(watch_disk(node.alarms.clone()));
        let bodies = node.cluster.bodies.clone();
        let scarce = node.alarms.scarce_for_bodies.clone();
        runtime.spawn_boxed(maintain_body_cache(
            node.alarms.memory.clone(),
            scarce,
            bodies,
        ));
        runtime.spawn_boxed(crate::admin::replay::run(node.publish.clone()));
        runtime.spawn_boxed(warren_node_core::publish::wills::run(node.publish.clone()));
        runtime.spawn_boxed(broadcast_usage(node.access.clone()));
        runtime.spawn_boxed(share_usage(node.publish.quotas.clone()));
        runtime.spawn_boxed(follow_forbidden_routes(
            Arc::downgrade(&node),
            node.access.clone(),
        ));
        runtime.spawn_boxed(watch_vhost_bytes(Arc::downgrade(&node.admin)));
        node.start_recovery_tasks(&runtime);
        runtime.spawn_boxed(node.admin.links.clone().run());
        tracing::info!(name = config.name, id = id.to_string(), incarnation = incarnation.0, links = %config.bind, "node started");
        Ok(node)
    }

    /// Starts the tasks that detect and remedy rolled-back, damaged and differing data.
    fn start_recovery_tasks(&self, runtime: &tokio::runtime::Handle) {
        runtime.spawn_boxed(crate::recovery::watch_for_rollback(
            Arc::downgrade(&self.placement),
            self.recovery_action.clone(),
            self.metadata().watch_rollback_status(),
        ));
        runtime.spawn_boxed(compare_shards(self.admin.clone()));
        // A fenced node has no peers, and its data must stay as it is.
        if self.fence_reason().is_none() {
            runtime.spawn_boxed(repair_logs(
                self.admin.clone(),
                self.recovery_action.clone(),
            ));
            runtime.spawn_boxed(resolve_deadlocks(self.admin.clone()));
        }
    }

    /// Creates the subsystems, from the first layer to the last. Starts no task.
    fn assemble(
        node: &Weak<Self>,
        local: LocalNode,
        (storage, health): (Arc<dyn Storage>, HealthHandles),
        shards: Shards,
        workers: WorkerInboxes,
        login_key: [u8; 32],
        fence: NodeFence,
    ) -> Self {
        let (shards, registry) = (Arc::new(shards), Arc::new(Registry::default()));
        let counters = Arc::new(Counters::new(Instant::now()));
        let callbacks = Box::new(NodeCallbacks(node.clone()));
        let cluster = Arc::new(Cluster::new(local, shards.bodies().clone(), callbacks));
        let health = Arc::new(Health::new(cluster.clone(), health));
        let messenger = Arc::new(Messenger::new(cluster.clone(), Box::new(workers.clone())));
        let proposer = Proposer {
            cluster: cluster.clone(),
            counters: counters.clone(),
        };
        let access = Arc::new(AccessControl::new(
            cluster.clone(),
            proposer.clone(),
            login_key,
        ));
        let alarms = Alarms::new(
            cluster.clone(),
            messenger.clone(),
            storage.clone(),
            health.shared.clone(),
        );
        let publish = Arc::new(PublishHandles {
            cluster: cluster.clone(),
            messenger: messenger.clone(),
            counters: counters.clone(),
            access: access.clone(),
            alarms: alarms.clone(),
            recipients: Recipients::default(),
            quotas: PublishQuotas::new(cluster.clone(), messenger.clone(), alarms.clone()),
            histories: Default::default(),
            wills: Default::default(),
            store_creations: Default::default(),
        });
        let streams = Arc::new(Streams::new(publish.clone()));
        let connections = Arc::new(ConnectionHandles {
            streams,
            cluster: cluster.clone(),
            messenger: messenger.clone(),
            counters: counters.clone(),
            access: access.clone(),
            alarms: alarms.clone(),
            proposer: proposer.clone(),
            publish: publish.clone(),
            registry: registry.clone(),
            suspected_peers: Default::default(),
            unread: Default::default(),
            exclusive_deletions: Arc::default(),
        });
        let placement = Arc::new(PlacementView {
            cluster: cluster.clone(),
            counters: counters.clone(),
            health: health.clone(),
            storage: storage.clone(),
            shards: shards.clone(),
            workers: workers.clone(),
            inbox: Arc::default(),
        });
        let admin = Arc::new(Admin {
            cluster: cluster.clone(),
            counters: counters.clone(),
            access: access.clone(),
            alarms: alarms.clone(),
            publish: publish.clone(),
            registry: registry.clone(),
            storage: storage.clone(),
            shards: shards.clone(),
            workers: workers.clone(),
            placement: placement.clone(),
            backups: Backups::new(&*storage),
            history: History::default(),
            vhost_bytes: VhostBytes::default(),
            integrity: Default::default(),
            links: Arc::new(warren_links::Supervisor::new(Arc::new(LinkHost::new(
                connections.clone(),
                workers.clone(),
            )))),
            certificates: RwLock::default(),
            authorities: RwLock::default(),
        });
        Self {
            cluster,
            health,
            messenger,
            counters,
            access,
            alarms,
            proposer,
            publish,
            registry,
            storage,
            shards,
            workers,
            placement,
            admin,
            connections,
            recovery_action: Arc::default(),
            fence,
            peer_cluster_names: Mutex::default(),
            incarnations: Mutex::default(),
        }
    }

    fn worker_handles(&self) -> WorkerHandles {
        WorkerHandles {
            cluster: self.cluster.clone(),
            messenger: self.messenger.clone(),
            counters: self.counters.clone(),
            alarms: self.alarms.clone(),
            proposer: self.proposer.clone(),
            publish: self.publish.clone(),
            serial_reads: Arc::default(),
            stream_chunks: self.streams().chunks.clone(),
            storage: self.storage.clone(),
            shards: self.shards.clone(),
            workers: self.workers.clone(),
            leadership: self.placement.inbox.clone(),
        }
    }
}
