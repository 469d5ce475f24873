//! Serialises all calls to a shard's `Replica`: entries, leadership changes, checkpoints and
//! snapshots.
//!
//! The state machine knows which entries are applied, and the group's task knows openraft's
//! leadership state. Both report here under one lock. The replica therefore receives `Leading` only
//! after this node's first entry of the term, and `Following` only after all entries applied before
//! it.
//!
//! A term can be **fenced**: this node stops proposing in it, although openraft may still lead.
//! From then on the log stores this node's proposals of that term without their payloads, since
//! some may already be on their way to openraft. The applied proposals of a term are thus always a
//! gap-free prefix of those proposed. A node never leads again in a fenced term.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use parking_lot::Mutex;
use rkyv::{Archive, Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use warren_model::NodeId;
use warren_storage::StorageError;

use super::proposals::UnstoredProposals;
use super::replica::{Committed, Leadership, Replica};
use crate::raft::entry::{
    LogIdRecord, Malformed, MembershipRecord, decode_versioned, encode_versioned,
};
use crate::raft::log::AppendGate;
use crate::raft::snapshot_sender::ShardSnapshot;
use crate::raft::{LogId, SnapshotMeta, StoredMembership};

/// Makes all calls to one replica, in order.
pub(crate) struct ReplicaFeed {
    me: NodeId,
    replica: Arc<dyn Replica>,
    /// The term in which the replica was last notified that it leads, or 0 if it does not lead.
    /// Terms start at 1.
    leading: AtomicU64,
    /// This term and all earlier ones are fenced.
    fenced: AtomicU64,
    /// Notified when a term is fenced in which openraft may still lead.
    pub(super) deposed: Notify,
    pub(super) unstored: UnstoredProposals,
    /// The number of the last durable checkpoint, counting from 1 since the group was opened.
    durable_checkpoint: watch::Sender<u64>,
    state: Mutex<FeedState>,
}

/// The applied position and the leadership, as reported so far.
struct FeedState {
    position: ShardPosition,
    /// The last index covered by a durable checkpoint.
    checkpointed: Option<u64>,
    checkpoints_started: u64,
    /// The newest term in which an entry written by this node as leader was applied.
    own_term: u64,
    /// The term in which this node is the leader, according to openraft.
    elected: Option<u64>,
    /// The newest term. `leader` is the leader of that term.
    term: u64,
    leader: Option<NodeId>,
    last_reported: Option<Leadership>,
}

/// The last applied entry and the last applied membership.
#[derive(Clone, Default)]
pub(crate) struct ShardPosition {
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
}

/// Serializable form of a `ShardPosition`.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
struct PositionRecord {
    applied: Option<LogIdRecord>,
    membership: MembershipRecord,
}

impl ShardPosition {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let record: PositionRecord = decode_versioned(bytes, "position")?;
        Ok(Self {
            applied: record.applied.map(Into::into),
            membership: record.membership.into_stored()?,
        })
    }

    pub(crate) fn encode(&self) -> Result<Bytes, Malformed> {
        let record = PositionRecord {
            applied: self.applied.map(Into::into),
            membership: MembershipRecord::stored(&self.membership),
        };
        encode_versioned(&record, "position").map(Bytes::from)
    }

    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        }
    }

    pub(crate) fn from_meta(meta: &SnapshotMeta) -> Self {
        Self {
            applied: meta.last_log_id,
            membership: meta.last_membership.clone(),
        }
    }
}

impl AppendGate for ReplicaFeed {
    fn allows_term(&self, term: u64) -> bool {
        !self.is_fenced(term)
    }

    fn take_if_next(&self, sequence: u64) -> bool {
        self.unstored.take_if_next(sequence)
    }
}

impl ReplicaFeed {
    pub(crate) fn new(me: NodeId, replica: Arc<dyn Replica>, position: ShardPosition) -> Self {
        Self {
            me,
            replica,
            leading: AtomicU64::new(0),
            fenced: AtomicU64::new(0),
            deposed: Notify::new(),
            unstored: UnstoredProposals::default(),
            durable_checkpoint: watch::Sender::new(0),
            state: Mutex::new(FeedState {
                checkpoints_started: 0,
                checkpointed: position.applied.map(|id| id.index),
                position,
                own_term: 0,
                elected: None,
                term: 0,
                leader: None,
                last_reported: None,
            }),
        }
    }

    /// Returns the term in which the replica was notified that it leads, if it still does.
    pub(crate) fn leading(&self) -> Option<u64> {
        Some(self.leading.load(Ordering::Acquire)).filter(|term| *term > 0)
    }

    /// Whether the term is fenced.
    pub(crate) fn is_fenced(&self, term: u64) -> bool {
        term <= self.fenced.load(Ordering::Acquire)
    }

    pub(crate) fn position(&self) -> ShardPosition {
        self.state.lock().position.clone()
    }

    /// Returns the last applied index and the last index covered by a durable checkpoint.
    pub(crate) fn progress(&self) -> (Option<u64>, Option<u64>) {
        let state = self.state.lock();
        (
            state.position.applied.map(|id| id.index),
            state.checkpointed,
        )
    }

    /// Passes committed entries to the replica. `last` is the id of the last entry, and
    /// `membership` is the newest membership among them.
    pub(crate) fn apply(
        &self,
        entries: Vec<Committed>,
        last: LogId,
        membership: Option<StoredMembership>,
    ) {
        let mut state = self.state.lock();
        debug_assert!(
            state.position.applied < Some(last),
            "the terms of applied entries must not fall"
        );
        self.replica.apply(entries);
        state.position.applied = Some(last);
        if let Some(membership) = membership {
            state.position.membership = membership;
        }
        let leader = last.committed_leader_id();
        if leader.node_id == self.me && leader.term > state.own_term {
            state.own_term = leader.term;
            self.notify_replica(&mut state);
        }
    }

    /// Records openraft's leadership state: the term in which this node leads, if any, and the
    /// newest term with its leader.
    pub(crate) fn update_leadership(
        &self,
        elected: Option<u64>,
        term: u64,
        leader: Option<NodeId>,
    ) {
        let mut state = self.state.lock();
        (state.elected, state.term, state.leader) = (elected, term, leader);
        self.notify_replica(&mut state);
    }

    /// Stops this node from proposing in `term`.
    pub(crate) fn fence(&self, term: u64) {
        let mut state = self.state.lock();
        self.fenced.fetch_max(term, Ordering::AcqRel);
        self.notify_replica(&mut state);
        drop(state);
        self.unstored.discard_through(term);
        self.deposed.notify_one();
    }

    /// Notifies the replica if the leadership has changed.
    fn notify_replica(&self, state: &mut FeedState) {
        let leads = state
            .elected
            .filter(|term| state.own_term == *term && !self.is_fenced(*term));
        let current = match leads {
            Some(term) => Leadership::Leading { term },
            None => Leadership::Following {
                term: state.term,
                leader: state.leader.filter(|leader| *leader != self.me),
            },
        };
        if state.last_reported == Some(current) {
            return;
        }
        if let Some(Leadership::Leading { term: before }) = state.last_reported {
            self.leading.store(0, Ordering::Release);
            // Fence the old term, so that entries still on their way to openraft are not stored
            // after lost ones.
            self.fenced.fetch_max(before, Ordering::AcqRel);
            if let Leadership::Leading { term } = current {
                self.replica
                    .leadership(Leadership::Following { term, leader: None });
            }
        }
        if let Leadership::Leading { term } = current {
            debug_assert!(
                state
                    .position
                    .applied
                    .is_some_and(|id| id.committed_leader_id().term >= term),
                "a replica must have all entries of earlier terms before it leads"
            );
            self.leading.store(term, Ordering::Release);
        }
        state.last_reported = Some(current);
        self.replica.leadership(current);
    }

    /// Starts a checkpoint of the entries applied so far.
    pub(crate) fn checkpoint(
        &self,
    ) -> Result<(SnapshotMeta, BoxFuture<'static, Result<(), StorageError>>), Malformed> {
        let mut state = self.state.lock();
        let position = state.position.encode()?;
        state.checkpoints_started += 1;
        let (number, durable) = (state.checkpoints_started, self.durable_checkpoint.clone());
        let written = self.replica.checkpoint(position).inspect_ok(move |()| {
            durable.send_replace(number);
        });
        Ok((state.position.meta(), written.boxed()))
    }

    /// Returns the number of checkpoints started since the group was opened.
    pub(crate) fn checkpoints_started(&self) -> u64 {
        self.state.lock().checkpoints_started
    }

    /// Waits until a checkpoint that started after the first `earlier` ones is durable.
    pub(crate) async fn wait_for_checkpoint_after(&self, earlier: u64) {
        let mut durable = self.durable_checkpoint.subscribe();
        // `self` holds the sender, so this cannot fail.
        let _ = durable.wait_for(|number| *number > earlier).await;
    }

    /// Records that a checkpoint covering `last` is durable.
    pub(crate) fn checkpointed(&self, last: Option<LogId>) {
        let mut state = self.state.lock();
        state.checkpointed = state.checkpointed.max(last.map(|id| id.index));
        debug_assert!(state.checkpointed <= state.position.applied.map(|id| id.index));
    }

    /// Starts a snapshot of the entries applied so far.
    pub(crate) fn snapshot(
        &self,
    ) -> (
        SnapshotMeta,
        BoxFuture<'static, Result<ShardSnapshot, StorageError>>,
    ) {
        let state = self.state.lock();
        (state.position.meta(), self.replica.snapshot())
    }

    /// Asks the replica for the data that a snapshot may omit.
    pub(crate) fn snapshot_base(
        &self,
        offer: Option<Bytes>,
    ) -> BoxFuture<'static, Result<Bytes, StorageError>> {
        let _in_order = self.state.lock();
        self.replica.snapshot_base(offer)
    }

    /// Lets the replica free a snapshot whose transfer will not continue.
    pub(crate) fn abandon_snapshot(&self) {
        let _in_order = self.state.lock();
        self.replica.abandon_snapshot();
    }

    /// Reports that a follower has no disk space for the entries from `index` on.
    pub(crate) fn follower_lacks_space(&self, index: u64) {
        let _in_order = self.state.lock();
        self.replica.follower_lacks_space(index);
    }

    /// Passes records of a received snapshot to the replica.
    pub(crate) fn stage(
        &self,
        records: Vec<(Bytes, Bytes)>,
        first: bool,
    ) -> BoxFuture<'static, Result<(), StorageError>> {
        let _in_order = self.state.lock();
        self.replica.stage(records, first)
    }

    /// Starts replacing the state with the staged snapshot.
    pub(crate) fn install(
        &self,
        meta: &SnapshotMeta,
    ) -> Result<BoxFuture<'static, Result<(), StorageError>>, Malformed> {
        let mut state = self.state.lock();
        let position = ShardPosition::from_meta(meta);
        let bytes = position.encode()?;
        state.position = position;
        Ok(self.replica.install(bytes))
    }

    /// Deletes the replica's state.
    pub(crate) fn delete_state(&self) -> BoxFuture<'static, Result<(), StorageError>> {
        self.replica.delete_state()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft::{LeaderId, Member, Membership};

    /// A replica that records the calls it receives.
    #[derive(Default)]
    struct RecordingReplica(Mutex<Vec<String>>);

    impl RecordingReplica {
        fn record(&self, call: String) -> BoxFuture<'static, Result<(), StorageError>> {
            self.0.lock().push(call);
            async { Ok(()) }.boxed()
        }

        fn take_calls(&self) -> Vec<String> {
            std::mem::take(&mut *self.0.lock())
        }
    }

    impl Replica for RecordingReplica {
        fn position(&self) -> Result<Option<Bytes>, StorageError> {
            Ok(None)
        }

        fn apply(&self, entries: Vec<Committed>) {
            drop(self.record(format!("{} entries", entries.len())));
        }

        fn checkpoint(&self, _: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
            self.record("checkpoint".into())
        }

        fn snapshot(&self) -> BoxFuture<'static, Result<ShardSnapshot, StorageError>> {
            async { Err(StorageError::Closed) }.boxed()
        }

        fn stage(
            &self,
            _: Vec<(Bytes, Bytes)>,
            _: bool,
        ) -> BoxFuture<'static, Result<(), StorageError>> {
            self.record("stage".into())
        }

        fn install(&self, _: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
            self.record("install".into())
        }

        fn delete_state(&self) -> BoxFuture<'static, Result<(), StorageError>> {
            self.record("forget".into())
        }

        fn leadership(&self, leadership: Leadership) {
            drop(self.record(match leadership {
                Leadership::Leading { term } => format!("lead {term}"),
                Leadership::Following { term, leader } => {
                    format!("follow {:?} in {term}", leader.map(|node| node.0))
                }
            }));
        }
    }

    fn leader(term: u64, node: u64) -> LeaderId {
        LeaderId {
            term,
            node_id: NodeId(node),
        }
    }

    fn feed() -> (Arc<RecordingReplica>, ReplicaFeed) {
        let recorder = Arc::new(RecordingReplica::default());
        let feed = ReplicaFeed::new(NodeId(1), recorder.clone(), ShardPosition::default());
        (recorder, feed)
    }

    #[test]
    fn replica_leads_after_election_and_first_entry_in_either_order() {
        let own = LogId::new(leader(2, 1), 5);
        let (recorder, feed) = feed();
        feed.update_leadership(Some(2), 2, Some(NodeId(1)));
        assert_eq!(
            (feed.leading(), recorder.take_calls()),
            (None, vec!["follow None in 2".into()])
        );
        feed.apply(Vec::new(), own, None);
        assert_eq!(feed.leading(), Some(2));
        assert_eq!(recorder.take_calls(), ["0 entries", "lead 2"]);

        let (recorder, feed) = self::feed();
        feed.apply(Vec::new(), own, None);
        assert_eq!(
            feed.leading(),
            None,
            "an entry from before a restart does not imply leadership"
        );
        feed.update_leadership(Some(2), 2, Some(NodeId(1)));
        assert_eq!(
            recorder.take_calls(),
            ["0 entries", "follow None in 0", "lead 2"]
        );
        feed.update_leadership(Some(2), 2, Some(NodeId(1)));
        assert_eq!(
            recorder.take_calls(),
            [""; 0],
            "leadership is reported only once"
        );
        // Leadership was lost and regained between two updates.
        feed.update_leadership(Some(4), 4, Some(NodeId(1)));
        assert_eq!(
            (feed.leading(), recorder.take_calls()),
            (None, vec!["follow None in 4".into()])
        );
        feed.apply(Vec::new(), LogId::new(leader(4, 1), 9), None);
        feed.update_leadership(None, 5, Some(NodeId(3)));
        assert_eq!(
            recorder.take_calls(),
            ["0 entries", "lead 4", "follow Some(3) in 5"]
        );
    }

    #[test]
    fn fenced_term_rejects_entries_and_never_leads_again() {
        let (recorder, feed) = feed();
        feed.update_leadership(Some(2), 2, Some(NodeId(1)));
        feed.apply(Vec::new(), LogId::new(leader(2, 1), 0), None);
        assert!(feed.allows_term(2));
        recorder.take_calls();
        feed.fence(2);
        assert_eq!(
            (feed.leading(), recorder.take_calls()),
            (None, vec!["follow None in 2".into()])
        );
        assert!(!feed.allows_term(2) && !feed.allows_term(1));
        assert!(feed.allows_term(3), "a newer term");
        feed.update_leadership(Some(2), 2, Some(NodeId(1)));
        feed.apply(Vec::new(), LogId::new(leader(2, 1), 1), None);
        assert_eq!(
            (feed.leading(), recorder.take_calls()),
            (None, vec!["0 entries".into()])
        );
        // Losing leadership fences the term.
        feed.update_leadership(Some(3), 3, Some(NodeId(1)));
        feed.apply(Vec::new(), LogId::new(leader(3, 1), 2), None);
        assert_eq!(feed.leading(), Some(3));
        feed.update_leadership(None, 4, None);
        assert!(!feed.allows_term(3));
    }

    #[test]
    fn position_round_trips_and_rejects_truncation() {
        let members: BTreeMap<_, _> = [(NodeId(1), Member::default())].into();
        let membership = Membership::new(vec![[NodeId(1)].into()], members).unwrap();
        let at = LogId::new(leader(2, 1), 7);
        let position = ShardPosition {
            applied: Some(LogId::new(leader(3, 2), 9)),
            membership: StoredMembership::new(Some(at), membership),
        };
        let bytes = position.encode().unwrap();
        let back = ShardPosition::decode(&bytes).unwrap();
        assert_eq!(back.applied, position.applied);
        assert_eq!(back.membership, position.membership);
        for cut in 0..bytes.len() {
            assert!(
                ShardPosition::decode(&bytes[..cut]).is_err(),
                "cut to {cut}"
            );
        }
    }
}
