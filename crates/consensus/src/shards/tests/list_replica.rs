//! A test `Replica` structured like a node's: a task behind a channel, with checkpoints in a state
//! store. Its state is the list of applied entries.

use std::sync::{Arc, Weak};
use std::thread::ThreadId;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use warren_model::ShardId;
use warren_storage::{Space, StateStore, StorageError, Write};

use crate::{Committed, Leadership, Replica, ShardSnapshot};

/// A replica's state and the calls it has processed, in channel order.
#[derive(Default, Clone, Debug)]
pub(super) struct ReplicaState {
    /// Index, term and payload of every applied entry, including those from before a restart.
    pub(super) entries: Vec<(u64, u64, Bytes)>,
    /// The last applied index.
    pub(super) last: Option<u64>,
    /// The index restored when this process started.
    pub(super) began_at: Option<u64>,
    pub(super) leadership: Vec<Leadership>,
    pub(super) checkpoints: u64,
    pub(super) installs: u64,
    /// The number of snapshots created.
    pub(super) snapshots: u64,
    /// Has one strong reference for each snapshot that still exists.
    pub(super) open_snapshots: Weak<()>,
    /// The thread that read each snapshot record.
    pub(super) snapshot_readers: Arc<Mutex<Vec<ThreadId>>>,
    /// The number of records staged, over all transfers.
    pub(super) staged_records: usize,
    pub(super) abandoned_snapshots: usize,
}

impl ReplicaState {
    /// Returns the term to propose in, if the replica leads.
    pub(super) fn leading(&self) -> Option<u64> {
        match self.leadership.last()? {
            Leadership::Leading { term } => Some(*term),
            Leadership::Following { .. } => None,
        }
    }
}

pub(super) struct ListReplica {
    shard: ShardId,
    store: Arc<dyn StateStore>,
    calls: mpsc::UnboundedSender<Call>,
    pub(super) seen: Arc<Mutex<ReplicaState>>,
}

type Done = oneshot::Sender<Result<(), StorageError>>;

enum Call {
    Apply(Vec<Committed>),
    Checkpoint(Bytes, Done),
    Snapshot(oneshot::Sender<Result<ShardSnapshot, StorageError>>),
    Stage(Vec<(Bytes, Bytes)>, bool, Done),
    Install(Bytes, Done),
    Forget(Done),
    Leadership(Leadership),
}

/// Builds a key from the shard and a kind: `p` for the position, `l` for the last index, `e` and an
/// index for an entry, `s` and a key for a staged record.
fn key(shard: ShardId, kind: u8, rest: &[u8]) -> Bytes {
    [&shard.0.to_be_bytes()[..], &[kind], rest].concat().into()
}

fn stored((index, term, payload): &(u64, u64, Bytes)) -> (Bytes, Bytes) {
    let value = [&term.to_be_bytes()[..], payload].concat();
    (index.to_be_bytes().to_vec().into(), value.into())
}

fn restored((key, value): (Bytes, Bytes)) -> (u64, u64, Bytes) {
    let number = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().unwrap());
    (number(&key), number(&value[..8]), value.slice(8..))
}

impl ListReplica {
    pub(super) fn open(shard: ShardId, store: Arc<dyn StateStore>) -> Arc<Self> {
        let mut seen = ReplicaState::default();
        let (from, until) = (key(shard, b'e', &[]), key(shard, b'f', &[]));
        for record in store
            .scan_range(Space::Message, &from, Some(&until))
            .unwrap()
        {
            let (key, value) = record.unwrap();
            seen.entries.push(restored((key.slice(3..), value)));
        }
        if let Some(stored) = store.get(Space::Message, &key(shard, b'l', &[])).unwrap() {
            seen.last = Some(u64::from_be_bytes(stored[..].try_into().unwrap()));
            seen.began_at = seen.last;
        }
        let (calls, mut received) = mpsc::unbounded_channel();
        let seen = Arc::new(Mutex::new(seen));
        let replica = Arc::new(Self {
            shard,
            store: Arc::clone(&store),
            calls,
            seen: Arc::clone(&seen),
        });
        tokio::spawn(async move {
            while let Some(call) = received.recv().await {
                handle(shard, &*store, &seen, call);
            }
        });
        replica
    }

    fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(oneshot::Sender<Result<T, StorageError>>) -> Call,
    ) -> BoxFuture<'static, Result<T, StorageError>> {
        let (done, result) = oneshot::channel();
        drop(self.calls.send(call(done)));
        async move { result.await.unwrap_or(Err(StorageError::Closed)) }.boxed()
    }
}

fn handle(shard: ShardId, store: &dyn StateStore, seen: &Mutex<ReplicaState>, call: Call) {
    let mut seen = seen.lock();
    match call {
        Call::Apply(entries) => {
            for entry in entries {
                let expected = seen.last.map_or(0, |last| last + 1);
                assert_eq!(
                    entry.index, expected,
                    "entries must arrive in order, each once"
                );
                seen.last = Some(entry.index);
                if !entry.payload.is_empty() {
                    seen.entries.push((entry.index, entry.term, entry.payload));
                }
            }
        }
        Call::Checkpoint(position, done) => {
            seen.checkpoints += 1;
            let range = Write::DeleteRange(key(shard, b'e', &[]), key(shard, b'f', &[]));
            let entries = seen.entries.iter().map(stored);
            let entries = entries.map(|(index, value)| Write::Put(key(shard, b'e', &index), value));
            let last = seen.last.unwrap().to_be_bytes().to_vec().into();
            let rest = [
                Write::Put(key(shard, b'l', &[]), last),
                Write::Put(key(shard, b'p', &[]), position),
            ];
            let batch = [range].into_iter().chain(entries).chain(rest).collect();
            let written = store.write(Space::Message, batch);
            drop(done.send(written.and_then(|()| store.sync())));
        }
        Call::Snapshot(reply) => {
            let last = (
                Bytes::new(),
                seen.last.unwrap().to_be_bytes().to_vec().into(),
            );
            let records: Vec<_> = [last]
                .into_iter()
                .chain(seen.entries.iter().map(stored))
                .collect();
            seen.snapshots += 1;
            let pin = seen.open_snapshots.upgrade().unwrap_or_default();
            seen.open_snapshots = Arc::downgrade(&pin);
            let readers = Arc::clone(&seen.snapshot_readers);
            let scan = records.into_iter().map(move |record| {
                let _held = &pin;
                readers.lock().push(std::thread::current().id());
                Ok(record)
            });
            drop(reply.send(Ok(ShardSnapshot::Complete(Box::new(scan)))));
        }
        Call::Stage(records, first, done) => {
            seen.staged_records += records.len();
            let mut batch = Vec::new();
            if first {
                batch.push(Write::DeleteRange(
                    key(shard, b's', &[]),
                    key(shard, b't', &[]),
                ));
            }
            let puts = records
                .into_iter()
                .map(|(k, value)| Write::Put(key(shard, b's', &k), value));
            batch.extend(puts);
            drop(done.send(store.write(Space::Message, batch)));
        }
        Call::Install(position, done) => {
            let staged: Vec<(Bytes, Bytes)> = store
                .scan_range(
                    Space::Message,
                    &key(shard, b's', &[]),
                    Some(&key(shard, b't', &[])),
                )
                .unwrap()
                .map(|record| record.map(|(key, value)| (key.slice(3..), value)))
                .collect::<Result<_, _>>()
                .unwrap();
            let (last, entries) = staged.split_first().unwrap();
            assert!(last.0.is_empty());
            let mut batch = vec![
                Write::DeleteRange(key(shard, b'e', &[]), key(shard, b'f', &[])),
                Write::DeleteRange(key(shard, b's', &[]), key(shard, b't', &[])),
                Write::Put(key(shard, b'l', &[]), last.1.clone()),
                Write::Put(key(shard, b'p', &[]), position),
            ];
            batch.extend(
                entries
                    .iter()
                    .map(|(index, value)| Write::Put(key(shard, b'e', index), value.clone())),
            );
            seen.installs += 1;
            seen.last = Some(u64::from_be_bytes(last.1[..].try_into().unwrap()));
            seen.entries = entries.iter().cloned().map(restored).collect();
            let written = store.write(Space::Message, batch);
            drop(done.send(written.and_then(|()| store.sync())));
        }
        Call::Forget(done) => {
            *seen = ReplicaState::default();
            let all = Write::DeleteRange(key(shard, b'a', &[]), key(shard, b'z', &[]));
            let written = store.write(Space::Message, vec![all]);
            drop(done.send(written.and_then(|()| store.sync())));
        }
        Call::Leadership(leadership) => {
            assert_ne!(
                seen.leadership.last(),
                Some(&leadership),
                "leadership was reported twice"
            );
            if let (Some(before), Leadership::Leading { term }) = (seen.leading(), leadership) {
                panic!(
                    "became leader in term {term} without being notified of losing term {before}"
                );
            }
            seen.leadership.push(leadership);
        }
    }
}

impl Replica for ListReplica {
    fn position(&self) -> Result<Option<Bytes>, StorageError> {
        self.store.get(Space::Message, &key(self.shard, b'p', &[]))
    }

    fn apply(&self, entries: Vec<Committed>) {
        drop(self.calls.send(Call::Apply(entries)));
    }

    fn checkpoint(&self, position: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        self.call(|done| Call::Checkpoint(position, done))
    }

    fn snapshot(&self) -> BoxFuture<'static, Result<ShardSnapshot, StorageError>> {
        self.call(Call::Snapshot)
    }

    fn stage(
        &self,
        records: Vec<(Bytes, Bytes)>,
        first: bool,
    ) -> BoxFuture<'static, Result<(), StorageError>> {
        self.call(|done| Call::Stage(records, first, done))
    }

    fn install(&self, position: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        self.call(|done| Call::Install(position, done))
    }

    fn abandon_snapshot(&self) {
        self.seen.lock().abandoned_snapshots += 1;
    }

    fn delete_state(&self) -> BoxFuture<'static, Result<(), StorageError>> {
        self.call(Call::Forget)
    }

    fn leadership(&self, leadership: Leadership) {
        drop(self.calls.send(Call::Leadership(leadership)));
    }
}
