//! Chains of responses that are written by hand. The tests of the shard store and the simulator use real
//! sources.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::frame::tests::{at, message, queue};
use crate::repository::tests::{MemoryStore, chain_id};
use crate::repository::{ChainReader, ChainWriter, FileKind, Store as _};
use crate::{
    BackupHeader, Change, Checkpoint, Edit, Frame, InstantInfo, MissingQueue, QueueKind,
    QueueNumber, Scope, SelectedKind,
};

const Q: QueueNumber = QueueNumber(1);
const DEFINITIONS: &str = r#"{"vhosts":[{"name":"/"}],"queues":[{"vhost":"/","name":"q"}]}"#;

#[derive(Default)]
struct Chain {
    follower: Follower,
    instants: Vec<Vec<u8>>,
    /// Added to the times of the instants.
    start_ms: u64,
}

impl Chain {
    /// Starts with a queue that has the positions 1 to 3.
    fn new() -> Self {
        let mut chain = Self::default();
        let state = [
            listed(&[Q]),
            queue(1, "q", QueueKind::Queue),
            edits([Edit::Reset, Edit::Cut(1, 4), Edit::Totals(3, 30)]),
            Frame::Definitions(DEFINITIONS.into()),
        ];
        chain.store(&state, &[1, 2, 3]).unwrap();
        chain
    }

    fn response(&self, state: &[Frame], positions: &[u64]) -> Vec<u8> {
        let header = BackupHeader {
            created_ms: 100 + self.start_ms + self.instants.len() as u64,
            ..BackupHeader::default()
        };
        let info = InstantInfo {
            checkpoint: Checkpoint {
                cluster_id: "c1".into(),
                shards: vec![0],
                ..Checkpoint::default()
            },
            has_definitions: matches!(state.last(), Some(Frame::Definitions(_))),
            copy_ms: 0,
        };
        let mut frames = vec![Frame::Begin(header), Frame::Change(Change::Instant(info))];
        frames.extend_from_slice(state);
        frames.push(Frame::Change(Change::StateEnd));
        frames.extend(
            positions
                .iter()
                .map(|position| message(&[at(1, *position)])),
        );
        frames.push(Frame::End {
            messages: positions.len() as u64,
        });
        let mut bytes = Vec::new();
        frames.iter().for_each(|frame| frame.encode(&mut bytes));
        bytes
    }

    fn receive(&mut self, response: &[u8]) -> Result<(Received, Vec<u8>), FollowError> {
        let (mut increment, mut stored) = (self.follower.receive(), Vec::new());
        for piece in response.chunks(7) {
            increment.push(piece, &mut stored)?;
        }
        Ok((increment.finish()?, stored))
    }

    fn store(&mut self, state: &[Frame], positions: &[u64]) -> Result<InstantSummary, FollowError> {
        let (received, stored) = self.receive(&self.response(state, positions))?;
        let summary = received.summary().clone();
        self.follower.commit(received);
        self.instants.push(stored);
        Ok(summary)
    }

    fn select(&self, scope: &Scope) -> Result<Extraction, FoldError> {
        let mut fold = Fold::default();
        for instant in &self.instants {
            assert!(instant.chunks(5).any(|piece| fold.push(piece).unwrap()));
        }
        fold.select(scope)
    }

    /// Returns each live position with the instant that it is read from.
    fn positions(&self) -> Vec<(u64, usize)> {
        let (mut extraction, mut found) = (self.select(&Scope::default()).unwrap(), Vec::new());
        for instant in extraction.instants() {
            extraction.begin(instant);
            for frame in extraction.push(&self.instants[instant]).unwrap() {
                if let Frame::Message(message) = frame {
                    found.push((message.placements[0].position, instant));
                }
            }
        }
        extraction.finish().unwrap();
        found
    }

    fn state(&self) -> Vec<Frame> {
        let extraction = self.select(&Scope::default()).unwrap();
        extraction.state_frames().collect()
    }

    fn request(&self) -> FollowRequest {
        serde_json::from_slice(&self.follower.request(0)).unwrap()
    }

    fn witnessed(&self) -> Vec<u64> {
        let witnesses = self.request().witnesses;
        witnesses.iter().map(|witness| witness.1).collect()
    }
}

fn edits<const N: usize>(edits: [Edit; N]) -> Frame {
    Frame::Change(Change::Edits(Q, edits.into()))
}

fn listed(numbers: &[QueueNumber]) -> Frame {
    Frame::Change(Change::Listed(numbers.to_vec()))
}

fn missing(name: &str, as_of_ms: Option<u64>) -> MissingQueue {
    MissingQueue {
        vhost: "/".into(),
        name: name.into(),
        kind: SelectedKind::Queue,
        as_of_ms,
    }
}

fn without(name: &str) -> [Frame; 3] {
    [
        listed(&[Q]),
        Frame::Missing(Q, missing(name, None)),
        Frame::Definitions(DEFINITIONS.into()),
    ]
}

#[test]
fn later_cut_replaces_the_messages_at_reused_positions() {
    let mut chain = Chain::new();
    let appended = edits([Edit::Cut(4, 6), Edit::Removed(1, 2), Edit::Totals(4, 40)]);
    chain.store(&[appended], &[4, 5]).unwrap();
    assert_eq!(chain.positions(), [(2, 0), (3, 0), (4, 1), (5, 1)]);
    let replaced = edits([Edit::Reset, Edit::Cut(3, 5), Edit::Totals(3, 30)]);
    let summary = chain.store(&[replaced], &[3, 4]).unwrap();
    assert_eq!(chain.positions(), [(2, 0), (3, 2), (4, 2)]);
    assert_eq!(
        (summary.queues, summary.messages, summary.live_bytes),
        (1, 3, 30)
    );
}

#[test]
fn instant_that_is_not_committed_changes_nothing() {
    let mut chain = Chain::new();
    let before = chain.request();
    let purged = chain.response(&[edits([Edit::Removed(1, 4), Edit::Totals(0, 0)])], &[]);
    chain.receive(&purged).unwrap();
    for end in 0..purged.len() {
        assert!(chain.receive(&purged[..end]).is_err());
    }
    assert_eq!(chain.request(), before);
    assert_eq!(chain.store(&[], &[]).unwrap().messages, 3);
}

#[test]
fn conflict_sends_the_newest_message_and_one_for_every_four_mebibytes() {
    let mut chain = Chain::new();
    let positions = Vec::from_iter(4..9000);
    chain
        .store(&[edits([Edit::Cut(4, 9000)])], &positions)
        .unwrap();
    assert!(chain.witnessed().is_empty());
    chain.follower.on_conflict();
    assert_eq!(chain.witnessed(), [8999, 8192, 4096]);
    chain
        .store(&[edits([Edit::Removed(8000, 9000)])], &[])
        .unwrap();
    chain.follower.on_conflict();
    assert_eq!(chain.witnessed(), [4096]);
}

#[test]
fn revived_position_makes_the_follower_ask_for_the_whole_queue() {
    let mut chain = Chain::new();
    chain.store(&[edits([Edit::Removed(1, 2)])], &[]).unwrap();
    let revived = edits([Edit::Reset, Edit::Cut(4, 4), Edit::Totals(3, 30)]);
    assert_eq!(chain.store(&[revived], &[]), Err(FollowError::Diverged));
    let request = chain.request();
    assert!(request.has_all_witnesses && request.witnesses.is_empty());
    assert!(request.since.unwrap().shards.is_empty());
}

#[test]
fn missing_queue_stays_as_it_last_was_until_it_returns() {
    let mut chain = Chain::new();
    for _ in 0..2 {
        let summary = chain.store(&without("q"), &[]).unwrap();
        assert_eq!(summary.missing, [missing("q", Some(100))]);
    }
    assert!(
        chain
            .state()
            .contains(&Frame::Missing(Q, missing("q", Some(100))))
    );
    assert_eq!((chain.positions().len(), chain.witnessed()), (3, vec![3]));
    let returned = [queue(1, "q", QueueKind::Queue), edits([Edit::Reset])];
    assert_eq!(chain.store(&returned, &[]).unwrap().missing, []);
    assert_eq!(chain.state().len(), 2);
}

#[test]
fn missing_queue_does_not_inherit_the_messages_of_its_number() {
    let mut chain = Chain::new();
    let summary = chain.store(&without("other"), &[]).unwrap();
    assert_eq!(summary.missing, [missing("other", None)]);
    assert_eq!(chain.positions(), []);
}

/// Stores a chain from `start_ms` on. Each instant has a bit for each of the queues 1 and 2 that it can read.
fn write_chain(store: &MemoryStore, start_ms: u64, instants: &[u8]) {
    let mut writer = ChainWriter::new(chain_id("a", start_ms));
    let mut chain = Chain {
        start_ms: start_ms - 100,
        ..Chain::default()
    };
    for readable in instants {
        let state = [(1, "q"), (2, "r")].map(|(number, name)| match readable & number {
            0 => Frame::Missing(QueueNumber(number.into()), missing(name, None)),
            _ => queue(number.into(), name, QueueKind::Queue),
        });
        let definitions = Frame::Definitions(DEFINITIONS.into());
        let state = [&[listed(&[Q, QueueNumber(2)])], &state[..], &[definitions]].concat();
        let summary = chain.store(&state, &[]).unwrap();
        writer.write(store, chain.instants.last().unwrap()).unwrap();
        let instant = writer.finish(store, summary.time_ms, summary.missing.is_empty());
        writer.commit(store, &instant.unwrap()).unwrap();
    }
}

/// Returns the time of each missing queue's contents in the newest instant, and the number of holders.
fn stale_times(store: &MemoryStore) -> (Vec<Option<u64>>, usize) {
    let catalog = store.catalog();
    let newest = catalog.newest(|_| true).unwrap();
    let mut fold = Fold::read(&mut ChainReader::new(store, newest), drop).unwrap();
    let earlier = catalog.possible_holders(newest.chain.id(), newest.name.time_ms);
    let holders = fold.find_holders(&Scope::default(), store, earlier);
    let times = fold.missing.values().map(|queue| queue.as_of_ms);
    (times.collect(), holders.unwrap().found.len())
}

/// Expires everything before the chain that began at `start_ms`, and returns the number of chains.
fn expire_before(store: &MemoryStore, start_ms: u64) -> usize {
    let (catalog, own) = (store.catalog(), chain_id("a", start_ms));
    let needed = needed_holders(store, &catalog, &own, start_ms).unwrap();
    for path in catalog.expired(&own, start_ms) {
        if !needed.contains(&path.chain) {
            store.delete(&path).unwrap();
        }
    }
    store.catalog().chains().len()
}

#[test]
fn expiry_keeps_only_the_holders_of_queues_that_went_missing_at_different_times() {
    let store = MemoryStore::default();
    write_chain(&store, 100, &[0b11, 0b11, 0b10]);
    write_chain(&store, 200, &[0b10]);
    write_chain(&store, 300, &[0b10, 0b10, 0b00]);
    for start_ms in [400, 500, 600] {
        write_chain(&store, start_ms, &[0b00, 0b00]);
        assert_eq!(expire_before(&store, start_ms), 3);
        assert_eq!(stale_times(&store), (vec![Some(101), Some(301)], 2));
    }
    write_chain(&store, 700, &[0b10]);
    assert_eq!(expire_before(&store, 700), 2);
    write_chain(&store, 800, &[0b11]);
    assert_eq!(expire_before(&store, 800), 1);
}

#[test]
fn holder_is_the_overlapping_chain_with_the_newest_contents() {
    let store = MemoryStore::default();
    write_chain(&store, 100, &[0b01, 0b00, 0b00, 0b00, 0b00]);
    write_chain(&store, 101, &[0b01, 0b01]);
    write_chain(&store, 200, &[0b00]);
    assert_eq!(stale_times(&store), (vec![Some(102), None], 1));
}

#[test]
fn damaged_holder_supplies_its_last_intact_instant() {
    let (intact, store) = (MemoryStore::default(), MemoryStore::default());
    write_chain(&intact, 100, &[0b01, 0b01, 0b01]);
    for (path, _) in intact.list().unwrap() {
        let mut bytes = intact.get(&path).unwrap();
        if matches!(path.kind, FileKind::Instant(name) if name.sequence == 2) {
            bytes[20] ^= 1;
        }
        store.put(&path, &bytes).unwrap();
    }
    write_chain(&store, 200, &[0b00]);
    assert_eq!(expire_before(&store, 200), 2);
    assert_eq!(stale_times(&store), (vec![Some(101), None], 1));
}

#[test]
fn unlisted_queue_is_deleted() {
    let mut chain = Chain::new();
    chain.store(&without("q"), &[]).unwrap();
    let empty = Frame::Definitions("{}".into());
    assert_eq!(
        chain
            .store(std::slice::from_ref(&empty), &[])
            .unwrap()
            .queues,
        0
    );
    assert_eq!(chain.state(), [empty]);
}

#[test]
fn changed_definitions_store_only_their_new_rows() {
    let (mut chain, mut rows) = (Chain::default(), Vec::from_iter(0..2000));
    for step in 0..20 {
        rows.remove(step * 97);
        rows.insert(step * 53, 5000 + step);
        let row = |n: &usize| format!(r#"{{"name":"q{n}","arguments":{{}},"vhost":"/"}},"#);
        let text = Frame::Definitions(String::from_iter(rows.iter().map(row)).into());
        chain.store(std::slice::from_ref(&text), &[]).unwrap();
        assert_eq!(chain.state(), [text]);
        assert!(step == 0 || chain.instants[step].len() < 500);
    }
}

#[test]
fn selection_must_exist_in_the_instant() {
    let select = |vhost: &str, queue: Option<&str>| {
        let (vhost, queue) = (Some(vhost.into()), queue.map(Into::into));
        let selected = Chain::new().select(&Scope { vhost, queue });
        selected.map(|extraction| extraction.header().expected_messages)
    };
    assert_eq!(select("/", Some("q")), Ok(3));
    assert_eq!(
        select("v", None),
        Err(FoldError::NoMatch("vhost 'v'".into()))
    );
    assert!(matches!(select("/", Some("r")), Err(FoldError::NoMatch(_))));
}

#[test]
fn extraction_fails_without_all_messages() {
    let extraction = Chain::new().select(&Scope::default()).unwrap();
    assert!(matches!(extraction.finish(), Err(FoldError::Damaged(_))));
}

#[test]
fn other_cluster_and_ordinary_backup_are_refused() {
    let mut chain = Chain {
        follower: Follower::new(Some("c2".into())),
        ..Chain::default()
    };
    assert_eq!(
        chain.store(&[], &[]),
        Err(FollowError::OtherCluster("c1".into()))
    );
    let mut ordinary = Vec::new();
    Frame::Begin(BackupHeader::default()).encode(&mut ordinary);
    Frame::End { messages: 0 }.encode(&mut ordinary);
    assert_eq!(
        chain.receive(&ordinary).err(),
        Some(FollowError::Unsupported)
    );
}
