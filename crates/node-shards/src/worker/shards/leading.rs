//! The shard side of a queue worker: applies committed entries, and creates or drops a shard's
//! leader when Raft leadership changes.

use crate::worker::{
    ActiveLeader, QueueGroup, ShardMessage, Worker, WorkerHandles, position_trace,
};
use std::collections::BTreeMap;
use warren_consensus::{Committed, Leadership};
use warren_model::{Incarnation, NodeId, ShardId};
use warren_node_core::cluster::directory::leaders;
use warren_queue::cause::ChangeCause;
use warren_queue::entry::MessageSpan;
use warren_queue::leader::{ConsumerRecovery, QueueLeader};
use warren_queue::shard::ApplyEffect;
use warren_shard_store::ShardReplica;

/// A former leader with more queues than this is freed on a blocking thread.
const INLINE_DROP_QUEUES_MAX: usize = 4096;

impl Worker {
    pub(in crate::worker) fn handle_shard_message(
        &mut self,
        shard: ShardId,
        message: ShardMessage,
    ) {
        let group = QueueGroup::Shard(shard);
        match message {
            ShardMessage::Load(done) => self.load_replica(shard, done),
            ShardMessage::Opened(replica) => self.set_replica(shard, Some(*replica)),
            ShardMessage::Apply(entries) => self.apply(shard, entries),
            ShardMessage::Leadership(Leadership::Leading { term }) => self.begin_term(shard, term),
            ShardMessage::Leadership(Leadership::Following { .. }) => self.step_down(shard),
            ShardMessage::Reattached { node, term } => {
                self.with_leader_in_term(group, term, |leader, context| {
                    leader.node_reattached(node, context)
                });
            }
            ShardMessage::ReadCompleted {
                term,
                contents,
                charge,
            } => {
                self.with_leader_in_term(group, term, |leader, context| {
                    leader.complete_read(&contents, context)
                });
                drop(charge);
            }
            ShardMessage::HoldDeadLetters { term } => self.set_transferring(shard, term, true),
            ShardMessage::DrainDeadLetters(done) => self.drain_dead_letters(shard, done),
            ShardMessage::DeadLettersDrained(done) => self.commit_drain(shard, done),
            ShardMessage::HandingOver(done) => {
                if let Some(active) = self.leaders.get_mut(&group) {
                    active.flushes.push_back(done);
                }
                self.with_leader(group, QueueLeader::hand_over);
            }
            ShardMessage::HandOverFailed { term } => {
                self.set_transferring(shard, term, false);
                self.with_leader_in_term(group, term, QueueLeader::resume);
            }
            ShardMessage::DeleteReplica(done) => self.delete_replica(shard, done),
            ShardMessage::Closed => self.set_replica(shard, None),
            ShardMessage::JobCompleted(store, result) => self.complete_job(shard, &store, *result),
            ShardMessage::Repair(message) => self.handle_repair_message(shard, message),
            ShardMessage::Backup(query) => self.answer_backup(shard, query),
            ShardMessage::Replay(request) => self.replay_lossy_log(shard, *request),
            ShardMessage::Checkpoint(position, done) => self.checkpoint(shard, &position, done),
            ShardMessage::Checksums(reply) => {
                if let Some(replica) = self.replicas.get(&shard).filter(|replica| !replica.failed) {
                    drop(reply.send(replica.checksums.samples(&replica.state)));
                }
            }
            #[cfg(feature = "testing")]
            ShardMessage::Diverge(payload) => {
                let state = &mut self
                    .replicas
                    .get_mut(&shard)
                    .expect("the test has opened it")
                    .state;
                state
                    .apply(state.applied(), &payload, &mut |_| ())
                    .expect("the test has encoded it");
            }
            ShardMessage::CreateSnapshot(done) => self.create_snapshot(shard, done),
            ShardMessage::SnapshotBase(offer, done) => {
                self.prepare_for_snapshot(shard, offer.as_deref(), done)
            }
            ShardMessage::AbandonSnapshot => self.discard_snapshot(shard),
            ShardMessage::FollowerLacksSpace(index) => {
                self.replace_entries_by_snapshot(shard, index)
            }
            ShardMessage::StageSnapshot {
                records,
                first,
                done,
            } => self.stage_snapshot(shard, records, first, done),
            ShardMessage::InstallSnapshot(position, done) => {
                self.install_snapshot(shard, position, done)
            }
            ShardMessage::Installed {
                replaces,
                replica,
                done,
            } => self.complete_install(shard, (replaces, *replica), done),
        }
    }

    fn apply(&mut self, shard: ShardId, entries: Vec<Committed>) {
        let (group, handles, mut effects) =
            (QueueGroup::Shard(shard), self.handles.clone(), Vec::new());
        let leads = self.leaders.contains_key(&group);
        for entry in entries {
            // Never apply an entry that follows one that failed to apply.
            let intact = |replica: &&mut ShardReplica| !replica.failed;
            let Some(replica) = self.replicas.get_mut(&shard).filter(intact) else {
                return;
            };
            effects.clear();
            let mut on_effect = |effect| {
                if let ApplyEffect::Arrived { run, position, .. } = effect {
                    position_trace::applied(&entry, &run, position);
                }
                if let ApplyEffect::Caused(span, cause) = effect {
                    trace(&handles, span, cause);
                } else if leads {
                    effects.push(effect);
                }
            };
            if let Err(error) = replica
                .state
                .apply(entry.index, &entry.payload, &mut on_effect)
            {
                tracing::error!(shard = shard.0, index = entry.index, %error, "failed to apply a shard log entry; stopping this replica");
                replica.failed = true;
                self.step_down(shard);
                return handles.stop_shard(shard);
            }
            let log_bytes_max = handles.cluster.settings().logs.log_bytes_max;
            replica.record_applied(entry.index, &entry.payload, log_bytes_max);
            replica.checksums.record_applied(&replica.state, entry.term);
            self.with_leader(group, |leader, context| {
                if let Some(took) =
                    leader.handle_applied((entry.term, &entry.payload), &effects, context)
                {
                    handles.counters.commits.shards.add(took);
                }
            });
        }
        self.drop_obsolete_snapshot(shard);
        self.reclaim(shard);
    }

    /// Creates the shard's leader after this node won an election.
    fn begin_term(&mut self, shard: ShardId, term: u64) {
        self.step_down(shard);
        let (handles, group) = (self.handles.clone(), QueueGroup::Shard(shard));
        let Some(ShardReplica { state, .. }) = self.replicas.get_mut(&shard) else {
            return;
        };
        // Only a forced recovery elects a replica that is still pruned. Its state is now the shard's.
        if state.is_pruned() {
            state.set_pruned_through(None);
            // New replicas must receive it as a snapshot, instead of replaying the log from its start.
            handles.shards.release(shard, 0);
        }
        let queues = state.queues().count();
        tracing::info!(shard = shard.0, term, queues, "became shard leader");
        let table = handles.cluster.metadata().table().read();
        // Also wait for nodes that are up but not linked, because their link may come up shortly.
        let up = table
            .nodes()
            .filter(|record| record.up)
            .map(|record| record.id);
        let missing = up
            .chain(handles.cluster.linked_peers())
            .chain([handles.cluster.id()])
            .collect();
        // Find sessions whose incarnation ended, or whose node was forgotten, while the shard had
        // no leader.
        let mut ended: BTreeMap<NodeId, Incarnation> = state
            .sessions()
            .filter(|_| self.now.table_is_current)
            .map(|(session, _)| (session.node, session.incarnation))
            .collect();
        ended.extend(table.nodes().map(|record| (record.id, record.last_ended())));
        let silent = table.nodes().filter(|record| record.is_silent);
        let silent: Vec<NodeId> = silent.map(|record| record.id).collect();
        drop(table);
        let earlier = handles
            .cluster
            .leaders()
            .get(shard)
            .map(|leader| leader.node);
        let earlier = earlier.filter(|id| handles.cluster.silent_for(*id).is_some());
        let timing = handles.cluster.timing();
        let timeouts = [
            timing.reattach_previous_leader,
            timing.reattach_unlinked,
            timing.reattach_linked,
        ];
        let recovery = ConsumerRecovery::new(missing, earlier, self.now.monotonic, timeouts);
        let leader = QueueLeader::for_shard((shard, term), state, recovery);
        self.leaders.insert(
            group,
            ActiveLeader {
                leader,
                ..ActiveLeader::default()
            },
        );
        self.with_leader(group, |leader, context| {
            for node in silent {
                leader.await_consumers(node, context);
            }
            for (node, incarnation) in ended {
                leader.incarnation_ended(node, incarnation, context);
            }
        });
        self.refresh_leader_leases();
        handles.leadership.elected(shard);
        // Announce first, so that the worker is notified of every queue created after the takeover
        // has begun to read the table.
        leaders::announce(&handles.messenger, shard, term);
        self.take_over(group);
    }

    /// Drops the shard's leader, if this node has one. The next leader takes over its queues.
    pub(super) fn step_down(&mut self, shard: ShardId) {
        if let Some(ActiveLeader { leader, .. }) = self.leaders.remove(&QueueGroup::Shard(shard)) {
            let term = leader.term();
            tracing::info!(shard = shard.0, term, "no longer shard leader");
            self.handles.on_resigned(shard, term);
            self.report_takeovers();
            if leader.queue_count() > INLINE_DROP_QUEUES_MAX {
                self.handles.cluster.local.spawn_blocking(|| drop(leader));
            }
        }
    }

    pub(in crate::worker) fn refresh_leader_leases(&mut self) {
        for shard in self.groups().into_iter().filter_map(QueueGroup::shard) {
            let has_lease = self.handles.shards.is_sole_leader(shard);
            self.with_leader(QueueGroup::Shard(shard), |leader, context| {
                leader.set_lease_valid(has_lease, context)
            });
        }
    }
}

/// Emits a trace event with the reason why messages changed state, for operators who enable the
/// `warren::messages` target.
fn trace(
    handles: &WorkerHandles,
    MessageSpan {
        queue,
        position,
        count,
    }: MessageSpan,
    cause: ChangeCause,
) {
    let name = || {
        let table = handles.cluster.metadata().table().read();
        table.queue_by_id(queue).map(|view| view.name.to_owned())
    };
    tracing::trace!(target: "warren::messages", queue = name(), position, count, ?cause);
}
