//! Opens this node's member of the metadata group: restores and verifies the stored state, prepares
//! the rollback check, and builds openraft and the state that the group's tasks share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use warren_model::NodeId;
use warren_transport::{Frame, TrafficClass};

use crate::metadata::batcher::{ProposalBatcher, SharedLeaseTable};
use crate::metadata::config::{Config, OpenError};
use crate::metadata::lease::holder::Lease;
use crate::metadata::lease::table::LeaseTable;
use crate::metadata::machine::{AppliedObserver, MetadataMachine};
use crate::metadata::membership::logged::{AwaitedMembers, awaited_members};
use crate::metadata::proposer::Proposer;
use crate::metadata::{Metadata, MetadataCore, MetadataHooks, Raft};
use crate::raft::leadership::election_gate::ElectionGate;
use crate::raft::leadership::follower_acks::FollowerAcks;
use crate::raft::leadership::heartbeat_ack::HeartbeatAcker;
use crate::raft::leadership::vote_policy::VotePolicy;
use crate::raft::log::verify::verify_state;
use crate::raft::log::{METADATA, OpenFailure, RaftLog};
use crate::raft::messages::Notification;
use crate::raft::network::{GroupNetwork, HeartbeatDeferral, NetworkConfig};
use crate::raft::wire::WireSlot;
use crate::raft::{LogId, Spawner};
use crate::recovery::{CommitGuard, DataGenerations, RecoveryConfig};

impl Metadata {
    /// Restores the table from storage and prepares this node's member of the group. The node
    /// neither sends nor votes before [`Self::start`].
    ///
    /// Must be called on the tokio runtime that will run the group's tasks.
    // Boxed so that crates that await the future do not compile openraft again.
    pub fn open(
        config: Config,
        generations: DataGenerations,
        hooks: Arc<dyn MetadataHooks>,
    ) -> BoxFuture<'static, Result<Metadata, OpenError>> {
        Self::unboxed_open(config, generations, hooks).boxed()
    }

    async fn unboxed_open(
        mut config: Config,
        generations: DataGenerations,
        hooks: Arc<dyn MetadataHooks>,
    ) -> Result<Metadata, OpenError> {
        config.validate()?;
        let storage = generations.storage();
        let wire: Arc<WireSlot> = Arc::default();
        let leader = watch::Sender::new(None);
        let lease_table = Arc::new(SharedLeaseTable::new(LeaseTable::new(config.lease)));
        let lease = Arc::new(Lease::new(config.lease_clock));
        let observer = observer(&config, &wire, &leader, &lease_table, &lease);
        let mut machine = MetadataMachine::open(
            config.node,
            config.incarnation,
            config.max_level,
            (storage.state(), config.blocking),
            hooks,
            observer,
        )?;
        machine.entry_records_max = config.entry_records_max;
        verify_state(&*storage.log(), METADATA, machine.applied(), None)?;
        machine.discard_staged()?;
        machine
            .entry_sizes()
            .load(&*storage.log(), machine.applied())?;
        lease.set_table_trusted(false);
        lease.applied(machine.table().version(), machine.in_service());
        prepare_rollback_check(&mut config, &generations, &machine)?;
        // This equals the length of openraft's leader lease.
        let heartbeat_acker = Arc::new(HeartbeatAcker::new(
            config.election_timeout.1,
            config.health.clone(),
        ));
        let log = RaftLog::new(storage.log(), Arc::clone(&heartbeat_acker), config.blocking);
        machine.log = Some(log.clone());
        let fresh = log.is_pristine()? && machine.applied().is_none();
        let network = GroupNetwork {
            wire: Arc::clone(&wire),
            config: NetworkConfig::metadata(config.heartbeat * 5),
            bounds: Arc::new(generations.clone()),
            blocking: config.blocking,
            // Not throttled: the table is small, and a node cannot route until it has it.
            throttle: Arc::default(),
            acks: Arc::new(FollowerAcks::new(config.lease, config.lease_clock)),
            heartbeat_deferral: Some(HeartbeatDeferral {
                schedule: Arc::clone(&config.schedule),
                limit: config.heartbeat * 3 / 4,
            }),
            health: Arc::clone(&config.health),
            stall: log.replication_stall(),
            on_no_space: None,
            bodies: Arc::default(),
        };
        let spawner = Spawner::new(config.seed ^ config.node.0);
        let raft = build_raft(&config, &spawner, &network, &log, &machine, &generations).await?;
        generations.add_group(METADATA, raft.metrics());
        let last_cleared = log.last_cleared();
        let last_cleared = last_cleared.map_err(|error| OpenError::Raft(error.to_string()))?;
        let elections = ElectionGate::new(
            raft.clone(),
            METADATA,
            Arc::new(generations.clone()),
            log.last_id(),
            last_cleared,
        );
        let batcher = ProposalBatcher::new(Arc::clone(&lease_table));
        let core = MetadataCore {
            proposer: Proposer::new(config.node, config.incarnation),
            incarnation: AtomicU64::new(config.incarnation.0),
            config,
            commit_guard: CommitGuard::new(METADATA, raft.metrics(), generations.clone()),
            generations,
            vote_policy: Mutex::new(VotePolicy::Metadata { last_cleared }),
            raft,
            log,
            elections,
            heartbeat_acker,
            machine,
            lease,
            lease_table,
            acks: Arc::clone(&network.acks),
            table_difference: Mutex::default(),
            is_table_confirmed: AtomicBool::new(false),
            batcher,
            wire,
            leader,
            unresponsive_leader: Mutex::default(),
            links: Mutex::default(),
            wakeups: Default::default(),
            opened_fresh: AtomicBool::new(fresh),
            not_a_member: AtomicBool::new(false),
            continuity_in_doubt: AtomicBool::new(false),
            hinted_leader: Mutex::default(),
            last_join_refusal: Mutex::default(),
            started: AtomicBool::new(false),
            leaving: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
            snapshots: Mutex::default(),
            spawner,
            runtime: tokio::runtime::Handle::current(),
            tasks: Mutex::default(),
        };
        let core = Arc::new(core);
        core.batcher.set_writer(core.entry_writer());
        Ok(Metadata { core })
    }
}

fn prepare_rollback_check(
    config: &mut Config,
    generations: &DataGenerations,
    machine: &MetadataMachine,
) -> Result<(), OpenError> {
    let AwaitedMembers {
        mut members,
        absent,
    } = awaited_members(config, machine, generations.storage().log())?;
    if members.is_empty() {
        members.extend(config.names().into_iter().map(|name| (name, false)));
    }
    for witness in generations.witnesses()? {
        config.may_be_restored = true;
        members.entry(witness).or_insert(true);
    }
    let check = RecoveryConfig {
        name: &config.name,
        incarnation: config.incarnation,
        random: config.seed as u32,
        may_be_restored: config.may_be_restored,
        absent,
        // Wait as long as it takes for an unresponsive node to be marked down.
        report_timeout: config.lease + config.node_down_after,
    };
    generations.open(&check, members, machine.applied())
}

/// Builds openraft. If an entry after the stored table is damaged, suspends the log so that a peer
/// can repair it, or fails if there is no peer.
async fn build_raft(
    config: &Config,
    spawner: &Spawner,
    network: &GroupNetwork,
    log: &RaftLog,
    machine: &MetadataMachine,
    generations: &DataGenerations,
) -> Result<Raft, OpenError> {
    let raft_config = Arc::new(raft_config(config)?);
    let build = || {
        let (raft_config, network) = (Arc::clone(&raft_config), network.clone());
        spawner.scope(Raft::build(
            config.node,
            raft_config,
            network,
            log.clone(),
            machine.clone(),
        ))
    };
    let index = match log.open_around_damage(machine.applied(), build).await {
        Ok(raft) => return Ok(raft),
        Err(OpenFailure::Damaged(index)) => index,
        Err(OpenFailure::Other(reason)) => return Err(OpenError::Raft(reason)),
    };
    let members = awaited_members(config, machine, generations.storage().log())?.members;
    if members.len().max(config.names().len()) < 2 {
        log.payload(index)?;
        return Err(OpenError::Raft(format!("failed to read log entry {index}")));
    }
    tracing::error!(
        index,
        "metadata log has a damaged entry; not routing until a peer has sent an intact copy"
    );
    log.suspend(machine.applied());
    build()
        .await
        .map_err(|error| OpenError::Raft(error.to_string()))
}

/// Builds the observer that reports each applied index to the lease, the lease table and the
/// leader.
fn observer(
    config: &Config,
    wire: &Arc<WireSlot>,
    leader: &watch::Sender<Option<NodeId>>,
    lease_table: &Arc<SharedLeaseTable>,
    lease: &Arc<Lease>,
) -> AppliedObserver {
    let (wire, leader, lease_table, lease) = (
        Arc::clone(wire),
        leader.subscribe(),
        Arc::clone(lease_table),
        Arc::clone(lease),
    );
    let (me, incarnation) = (config.node, config.incarnation);
    Arc::new(move |id: LogId, in_service: bool| {
        lease_table.with(|lease_table| lease_table.applied_here(id));
        lease.applied(id.index, in_service);
        // Send directly instead of waking a task, because the leader is withholding results until
        // it gets this report.
        let to = (*leader.borrow()).filter(|leader| *leader != me);
        if let Some(leader) = to {
            match (Notification::Applied {
                incarnation,
                applied: id.index,
            })
            .encode()
            {
                Ok(head) => wire.send(leader, TrafficClass::Control, Frame::from_head(head)),
                Err(error) => tracing::error!(%error, "failed to encode the applied index report"),
            }
        }
    })
}

fn raft_config(config: &Config) -> Result<openraft::Config, OpenError> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let raft = openraft::Config {
        cluster_name: "metadata".into(),
        heartbeat_interval: millis(config.heartbeat),
        election_timeout_min: millis(config.election_timeout.0),
        election_timeout_max: millis(config.election_timeout.1),
        // `ElectionGate` enables elections.
        enable_elect: false,
        enable_pre_vote: Some(true),
        max_payload_entries: 1024,
        broadcast_submitted_on_append: Some(true),
        // A restarted leader may have applied less than it acknowledged. It must be re-elected and
        // apply its first entry before the lease table can rely on its applied index.
        enable_leader_restore: Some(false),
        // A node may have accepted a data rollback (see `DataGenerations::accept_loss`). The leader
        // then resends the lost entries.
        allow_log_reversion: Some(true),
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(config.snapshot_every),
        max_in_snapshot_log_to_keep: config.log_kept,
        // A node that lags beyond the retained log gets a snapshot instead of entries.
        replication_lag_threshold: config.snapshot_every + config.log_kept,
        purge_batch_size: config.snapshot_every.min(256),
        backoff: Some("50ms 100ms 200ms ...500ms".into()),
        ..openraft::Config::default()
    };
    raft.validate()
        .map_err(|error| OpenError::Config(error.to_string()))
}
