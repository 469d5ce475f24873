//! Tests of the log on an in-memory disk: the append gate, missing entries, and clearing.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use openraft::RaftLogReader;
use openraft::storage::IOFlushed;
use warren_storage::Storage;
use warren_storage::memory::Disk;

use super::*;
use crate::raft::entry::proposed_payload;
use crate::raft::{Member, Payload, Vote};

/// A gate that allows only terms above the given one.
struct TermsAbove(AtomicU64);

impl AppendGate for TermsAbove {
    fn allows_term(&self, term: u64) -> bool {
        term > self.0.load(Ordering::Relaxed)
    }

    fn take_if_next(&self, _: u64) -> bool {
        true
    }
}

fn entry(term: u64, index: u64, payload: &'static str) -> Entry {
    let leader = LeaderId {
        term,
        node_id: NodeId(1),
    };
    let payload = EntryPayload::Normal(Payload::new(Bytes::from_static(payload.as_bytes())));
    Entry::new(LogId::new(leader, index), payload)
}

async fn open(disk: &Disk, gate: u64) -> RaftLog {
    let gate = Arc::new(TermsAbove(AtomicU64::new(gate)));
    let acker = Arc::new(HeartbeatAcker::new(Duration::ZERO, Arc::default()));
    RaftLog::open_shard(
        disk.open().log(),
        ShardId(4),
        gate,
        acker,
        // Some tests count the polls of a future, so reads must not race on another thread.
        BlockingPool::Simulated(Duration::ZERO),
        Arc::new(Semaphore::new(1)),
    )
    .await
    .unwrap()
}

async fn append(log: &mut RaftLog, entries: Vec<Entry>) {
    log.append(entries, IOFlushed::noop()).await.unwrap();
}

#[tokio::test]
async fn gated_entry_keeps_index_and_loses_payload() {
    let disk = Disk::new();
    let mut log = open(&disk, 3).await;
    append(&mut log, vec![entry(3, 0, "old"), entry(4, 1, "new")]).await;
    assert_eq!(log.payload(0).unwrap(), Some(Bytes::new()));
    assert_eq!(log.payload(1).unwrap(), Some(Bytes::from_static(b"new")));
    assert_eq!(log.payload(2).unwrap(), None);
    let read = log.try_get_log_entries(0..2).await.unwrap();
    assert_eq!(read[0].payload, EntryPayload::Blank);
    assert_eq!(read[0].log_id, entry(3, 0, "").log_id);
}

#[tokio::test]
async fn received_entry_bypasses_gate() {
    let disk = Disk::new();
    let mut log = open(&disk, 3).await;
    let sent = encode_entry(&entry(3, 0, "old")).unwrap();
    append(&mut log, vec![decode_entry(0, &sent).unwrap()]).await;
    assert_eq!(log.payload(0).unwrap(), Some(Bytes::from_static(b"old")));
}

#[tokio::test]
async fn replay_holds_one_chunk_of_payloads_at_a_time() {
    let (disk, text) = (Disk::new(), &*"x".repeat(64 << 10).leak());
    let mut log = open(&disk, 0).await;
    let written = |index| entry(1, index, &text[index as usize..]);
    append(&mut log, (0..400).map(written).collect()).await;
    let collected: Vec<_> = log.entries_stream(0..200).await.collect().await;
    assert_eq!(collected.len(), 200);
    let mut chunk = Vec::new().into_iter();
    for (index, deferred) in (0..).zip(collected) {
        let deferred = deferred.unwrap();
        assert_eq!(deferred, entry(1, index, ""));
        assert_eq!(
            log.load(deferred, &mut chunk).await.unwrap(),
            written(index)
        );
        assert!(chunk.len() <= 64);
    }
}

/// openraft checks this itself only in debug builds.
#[tokio::test]
async fn missing_committed_entry_is_reported_with_its_index() {
    let disk = Disk::new();
    let mut log = open(&disk, 0).await;
    append(&mut log, (0..10).map(|n| entry(1, n, "a")).collect()).await;
    log.purge(entry(1, 3, "").log_id).await.unwrap();
    for (range, expected_count, missing) in [
        (4..10, 6, None),
        (4..4, 0, None),
        (7..12, 3, Some("entry 11 ")),
        (10..12, 0, Some("entry 11 ")),
        (2..6, 0, Some("entry 3 ")),
    ] {
        let stream = log.entries_stream(range.clone()).await;
        let mut read: Vec<_> = stream.collect().await;
        let last = read.pop_if(|last| last.is_err());
        assert!(read.iter().all(Result::is_ok));
        assert_eq!(read.len(), expected_count, "{range:?}");
        let error = last.map(|last| last.unwrap_err().to_string());
        let names = |missing| error.as_ref().is_some_and(|error| error.contains(missing));
        assert!(missing.map_or(error.is_none(), names), "{error:?}");
    }
}

#[tokio::test]
async fn entry_rejected_by_failed_store_is_not_reported_as_corruption() {
    let disk = Disk::new();
    let mut log = open(&disk, 0).await;
    disk.fail_syncs(1);
    append(&mut log, vec![entry(1, 0, "fails")]).await;
    let failure = log.sync().await.unwrap_err().to_string();
    append(&mut log, vec![entry(1, 1, "rejected")]).await;
    let mut read: Vec<_> = log.entries_stream(1..2).await.collect().await;
    assert_eq!(read.pop().unwrap().unwrap_err().to_string(), failure);
}

async fn clear(log: &RaftLog) {
    let through = log.begin_clearing().await.unwrap();
    log.finish_clearing(through).await.unwrap();
}

#[tokio::test]
async fn cleared_log_restarts_and_keeps_vote() {
    let disk = Disk::new();
    let mut log = open(&disk, 0).await;
    assert!(log.is_pristine().unwrap());
    let members: BTreeMap<_, _> = [(NodeId(1), Member::default())].into();
    let membership = Membership::new(vec![[NodeId(1)].into()], members).unwrap();
    log.bootstrap(membership).await.unwrap();
    assert!(!log.is_pristine().unwrap());
    append(&mut log, (1..10).map(|n| entry(1, n, "a")).collect()).await;
    log.purge(entry(1, 4, "").log_id).await.unwrap();
    let vote = Vote::new(1, NodeId(1));
    log.save_vote(&vote).await.unwrap();
    for round in 0..2 {
        clear(&log).await;
        let mut again = open(&disk, 0).await;
        let last_cleared = [entry(1, 9, ""), entry(3, 2, "")][round].log_id;
        assert_eq!(again.last_cleared().unwrap(), Some(last_cleared));
        assert_eq!(again.read_vote().await.unwrap(), Some(vote));
        assert!(!again.is_pristine().unwrap());
        let state = again.get_log_state().await.unwrap();
        assert_eq!((state.last_purged_log_id, state.last_log_id), (None, None));
        append(&mut again, vec![entry(2, 0, "b"), entry(2, 1, "c")]).await;
        assert_eq!(again.payload(1).unwrap(), Some(Bytes::from_static(b"c")));
        again
            .truncate_after(Some(entry(2, 0, "").log_id))
            .await
            .unwrap();
        assert_eq!(again.payload(1).unwrap(), None, "round {round}");
        append(&mut again, vec![entry(3, 1, "d"), entry(3, 2, "e")]).await;
        again.purge(entry(3, 1, "").log_id).await.unwrap();
        let mut third = open(&disk, 0).await;
        let state = third.get_log_state().await.unwrap();
        assert_eq!(state.last_purged_log_id, Some(entry(3, 1, "").log_id));
        assert_eq!(state.last_log_id, Some(entry(3, 2, "").log_id));
        assert_eq!(third.payload(2).unwrap(), Some(Bytes::from_static(b"e")));
        log = third;
    }
}

/// After a power loss at any point during clearing, the reopened log is either complete or empty.
#[tokio::test]
async fn interrupted_clearing_is_atomic() {
    let mut rng = warren_test_support::Rng::new(1);
    let mut outcomes = [0; 2];
    for _ in 0..64 {
        let disk = Disk::new();
        let mut log = open(&disk, 0).await;
        append(&mut log, (0..10).map(|n| entry(1, n, "a")).collect()).await;
        log.purge(entry(1, 3, "").log_id).await.unwrap();
        disk.set_completion(warren_storage::memory::Completion::Queued);
        // Complete a random number of syncs, then cut the power.
        let mut clearing = Box::pin(clear(&log));
        for _ in 0..rng.below(6) {
            assert!(futures::poll!(clearing.as_mut()).is_pending());
            disk.pump();
            if futures::poll!(clearing.as_mut()).is_ready() {
                break;
            }
        }
        disk.crash(&mut |limit| rng.below(limit));
        disk.set_completion(warren_storage::memory::Completion::Inline);
        let mut again = open(&disk, 0).await;
        let state = again.get_log_state().await.unwrap();
        let next = match state.last_log_id {
            Some(last) => {
                assert_eq!(last, entry(1, 9, "").log_id);
                outcomes[0] += 1;
                10
            }
            None => {
                assert_eq!(state.last_purged_log_id, None);
                outcomes[1] += 1;
                0
            }
        };
        append(&mut again, vec![entry(5, next, "z")]).await;
        assert_eq!(again.payload(next).unwrap(), Some(Bytes::from_static(b"z")));
    }
    assert!(outcomes.iter().all(|count| *count > 5), "{outcomes:?}");
}

#[tokio::test]
async fn large_proposal_is_stored_without_copy_and_still_gated() {
    let mut log = open(&Disk::new(), 3).await;
    let bytes = Bytes::from(vec![7; 1 << 20]);
    let entries = [(3, 0), (4, 1)].map(|(term, index)| {
        let log_id = entry(term, index, "").log_id;
        let payload = proposed_payload(
            log_id.committed_leader_id(),
            &[bytes.slice(..9), bytes.slice(9..)],
        );
        let at = payload.bytes().as_ptr_range().end;
        let entry = Entry::new(log_id, EntryPayload::Normal(payload));
        assert_eq!(encode_entry(&entry).unwrap().as_ptr_range().end, at);
        entry
    });
    append(&mut log, entries.into()).await;
    assert_eq!(log.payload(0).unwrap(), Some(Bytes::new()));
    assert!(log.payload(1).unwrap() == Some(bytes));
}

#[tokio::test(start_paused = true)]
async fn only_uncached_entries_are_read_on_blocking_pool() {
    const DELAY: Duration = Duration::from_secs(1);
    let mut log = open(&Disk::new(), 0).await;
    log.blocking = BlockingPool::Simulated(DELAY);
    append(&mut log, (0..200).map(|n| entry(1, n, "a")).collect()).await;
    for (from, is_delayed) in [(199, false), (0, true)] {
        let began = tokio::time::Instant::now();
        let read = log.limited_get_log_entries(from, 200).await.unwrap();
        assert_eq!(read[0].log_id.index, from);
        assert_eq!(began.elapsed() >= DELAY, is_delayed);
    }
}

#[tokio::test(start_paused = true)]
async fn read_overtaken_by_purge_returns_no_later_entries() {
    let mut log = open(&Disk::new(), 0).await;
    log.blocking = BlockingPool::Simulated(Duration::from_secs(1));
    append(&mut log, (0..200).map(|n| entry(1, n, "a")).collect()).await;
    let mut reader = log.clone();
    let (read, purged) = futures::join!(
        reader.limited_get_log_entries(0, 200),
        log.purge(entry(1, 9, "").log_id)
    );
    purged.unwrap();
    assert_eq!(read.unwrap().len(), 0);
}
