//! Streams: offsets, seeks, deduplication, stored offsets and retention, across leader changes.

use super::harness::{QUEUE, Rig, TestEnv};
use crate::leader::RecordSource;
use crate::protocol::{PublishItem, QueueRequestKind, QueueResponse};
use crate::stream::{
    NAMES_MAX, ReadRequest, StreamBatch, StreamCursor, StreamQuery, StreamRequest, StreamResponse,
    StreamStats,
};
use crate::stream_read::{StoredValues, StreamStorage};
use bytes::Bytes;
use std::num::NonZeroU64;
use std::ops::Range;
use warren_model::message::Message;
use warren_model::metadata::forbid_displacement;
use warren_model::stream::{
    Amqp10Entry, StreamFilter, StreamPayload, StreamSettings, StreamStart, SubBatch,
};
use warren_model::{FeatureLevel, QueueId, QueueSettings};

pub(super) const UNLIMITED: StreamSettings = StreamSettings {
    bytes_max: None,
    age_max_ms: None,
    segment_bytes: 1000,
};
/// The data of an entry whose record takes 100 bytes.
const DATA: &[u8] = &[0; 85];

pub(super) fn stream(settings: StreamSettings) -> Rig {
    Rig::replicated(QueueSettings {
        stream: Some(settings),
        ..QueueSettings::default()
    })
}

pub(super) fn entry(data: &[u8]) -> Amqp10Entry<'_> {
    Amqp10Entry {
        data,
        ..Amqp10Entry::default()
    }
}

pub(super) fn named<'a>(reference: &'a [u8], id: u64, data: &'a [u8]) -> Amqp10Entry<'a> {
    Amqp10Entry {
        publisher: Some((reference, id)),
        ..entry(data)
    }
}

impl StreamStorage for TestEnv {
    fn entry(&mut self, index: u64) -> Option<Bytes> {
        self.read(RecordSource::Entry(index))
    }

    fn values(&mut self, queue: QueueId, positions: Range<u64>, _: usize) -> Option<StoredValues> {
        let values = positions
            .take(3)
            .map(|at| self.read(RecordSource::Stored(queue, at)));
        let values: Vec<Bytes> = values.collect::<Option<_>>()?;
        Some(StoredValues {
            bytes: values.concat().into(),
            sizes: values.iter().map(|value| value.len() as u32).collect(),
        })
    }
}

impl Rig {
    fn append(&mut self, entries: &[Amqp10Entry<'_>]) {
        assert_eq!(self.try_append(entries), Some(Vec::new()));
    }

    /// Returns the indexes of the refused entries.
    pub(super) fn try_append(&mut self, entries: &[Amqp10Entry<'_>]) -> Option<Vec<u32>> {
        let (mut block, mut items) = (Vec::new(), Vec::new());
        for entry in entries {
            let offset = block.len() as u32;
            entry.append(&mut block);
            let (queue, len) = (QUEUE, block.len() as u32 - offset);
            items.push(PublishItem { queue, offset, len });
        }
        self.batch(items, block.into(), Vec::new())
    }

    fn stream_request(&mut self, request: StreamRequest) -> Option<StreamResponse> {
        let response = self.request(QueueRequestKind::Stream(request.into()));
        let QueueResponse::Stream(response) = response.or_else(|| self.perform_stream_read())?
        else {
            panic!("expected a stream response")
        };
        Some(*response)
    }

    fn perform_stream_read(&mut self) -> Option<QueueResponse> {
        let read = self.out.stream_reads.pop()?;
        Some(read.perform(&mut self.env))
    }

    fn number(&mut self, request: StreamRequest) -> Option<u64> {
        let Some(StreamResponse::Number(number)) = self.stream_request(request) else {
            panic!("expected a number")
        };
        number
    }

    fn resolve(&mut self, start: StreamStart) -> u64 {
        self.number(StreamRequest::Query(StreamQuery::Resolve(start)))
            .unwrap()
    }

    fn stream_stats(&self) -> StreamStats {
        self.state.stream(QUEUE).unwrap().stats()
    }

    /// Reads from `offset` to the end, one entry at a time. Returns each offset with its data.
    pub(super) fn replay(
        &mut self,
        offset: u64,
        filter: Option<StreamFilter>,
    ) -> Vec<(u64, Vec<u8>)> {
        let (mut all, mut last) = (Vec::new(), None::<StreamBatch>);
        loop {
            let read = ReadRequest {
                reader: 1,
                offset: last
                    .as_ref()
                    .map_or(offset, |last| offset.max(last.next.offset)),
                cursor: last.map(|last| last.next),
                bytes_max: 1,
                filter: filter.clone(),
                is_encoded: false,
            };
            let Some(StreamResponse::Batch(batch)) = self.stream_request(StreamRequest::Read(read))
            else {
                return all;
            };
            assert!(batch.entries().count() <= 1);
            all.extend(batch.entries().map(|entry| match entry.payload {
                StreamPayload::Amqp10(stored) => (entry.offset, stored.data.to_vec()),
                StreamPayload::Amqp091(_) => panic!("the format has changed"),
            }));
            last = Some(batch);
        }
    }
}

#[test]
fn any_offset_is_found_in_the_log_and_in_the_store() {
    let mut rig = stream(StreamSettings {
        segment_bytes: 100,
        ..UNLIMITED
    });
    let mut expected = Vec::new();
    for n in 0..30u8 {
        let sub_batch = NonZeroU64::new(u64::from(n % 4)).map(|records| SubBatch {
            compression: 0,
            records: records.get() as u16,
            uncompressed_bytes: 1,
        });
        expected.push((rig.resolve(StreamStart::Next), vec![n]));
        rig.append(&[Amqp10Entry {
            sub_batch,
            ..entry(&[n])
        }]);
        if n == 17 {
            rig.move_to_store();
            rig.fail_over();
        }
    }
    assert_eq!(rig.stream_stats().next_offset, 51);
    for offset in 0..51 {
        let holder = expected.partition_point(|(first, _)| *first <= offset) - 1;
        assert_eq!(rig.replay(offset, None), expected[holder..], "{offset}");
    }
}

#[test]
fn read_beyond_the_end_waits_for_its_offset() {
    let mut rig = stream(UNLIMITED);
    rig.append(&[entry(b"a")]);
    assert_eq!(rig.replay(2, None), []);
    rig.append(&[entry(b"b")]);
    assert!(rig.perform_stream_read().is_none());
    rig.append(&[entry(b"c")]);
    assert!(matches!(
        rig.perform_stream_read(),
        Some(QueueResponse::Stream(_))
    ));
}

#[test]
fn limited_read_stops_before_a_large_entry() {
    let read = |cursor: Option<StreamCursor>, entry_bytes_max| {
        let read = ReadRequest {
            reader: 1,
            offset: cursor.map_or(0, |at| at.offset),
            cursor,
            bytes_max: 1000,
            filter: None,
            is_encoded: false,
        };
        StreamRequest::ReadWithin(read.into(), entry_bytes_max)
    };
    let mut rig = stream(UNLIMITED);
    assert!(rig.stream_request(read(None, 99)).is_none());
    rig.append(&[entry(b"a"), entry(DATA), entry(b"c")]);
    let Some(QueueResponse::Stream(response)) = rig.perform_stream_read() else {
        panic!("expected the waiting read")
    };
    let StreamResponse::Batch(first) = *response else {
        panic!("expected a batch")
    };
    assert_eq!((first.entries().count(), first.next.offset), (1, 1));
    let stopped = rig.stream_request(read(Some(first.next), 99));
    assert!(matches!(stopped, Some(StreamResponse::LargeEntry(100))));
    let rest = rig.stream_request(read(Some(first.next), 100));
    assert!(matches!(rest, Some(StreamResponse::Batch(batch)) if batch.entries().count() == 2));
}

#[test]
fn duplicates_take_no_offset_even_after_a_failover() {
    let mut rig = stream(UNLIMITED);
    rig.append(&[named(b"p", 0, b"a"), named(b"p", 5, b"b")]);
    rig.fail_over();
    rig.append(&[
        named(b"p", 5, b"b"),
        named(b"q", 5, b"c"),
        named(b"p", 4, b"x"),
        named(b"p", 6, b"d"),
    ]);
    let expected: Vec<_> = (0..).zip(b"abcd".map(|data| vec![data])).collect();
    assert_eq!(rig.replay(0, None), expected);
    rig.move_to_store();
    assert_eq!(rig.replay(0, None), expected);
    let sequence = StreamRequest::Query(StreamQuery::Sequence(b"p".to_vec()));
    assert_eq!(rig.number(sequence), Some(6));
}

#[test]
fn sequence_includes_the_batches_that_wait_for_a_saturated_shard() {
    let mut rig = stream(UNLIMITED);
    rig.is_stalled = true;
    for id in 1..=10 {
        assert_eq!(
            rig.try_append(&[named(b"p", id, &vec![0; 300 << 10])]),
            None
        );
    }
    rig.is_stalled = false;
    let sequence = StreamRequest::Query(StreamQuery::Sequence(b"p".to_vec()));
    assert_eq!(rig.number(sequence), Some(10));
}

#[test]
fn least_recently_used_publishers_are_forgotten() {
    let mut rig = stream(UNLIMITED);
    let names: Vec<_> = (0..NAMES_MAX).map(usize::to_le_bytes).collect();
    rig.append(
        &names
            .iter()
            .map(|name| named(name, 1, b""))
            .collect::<Vec<_>>(),
    );
    rig.append(&[named(&names[0], 2, b""), named(b"new", 1, b"")]);
    let stream = rig.state.stream(QUEUE).unwrap();
    let known = [&names[0][..], &names[1], b"new"].map(|name| stream.sequence(name));
    assert_eq!(known, [Some(2), None, Some(1)]);
}

#[test]
fn stored_offset_survives_a_failover_and_can_be_deleted() {
    let mut rig = stream(UNLIMITED);
    let set = |offset| StreamRequest::SetOffset {
        name: b"c".to_vec(),
        offset,
    };
    let query = || StreamRequest::Query(StreamQuery::Offset(b"c".to_vec()));
    assert_eq!(rig.number(set(Some(9))), Some(9));
    rig.fail_over();
    assert_eq!(rig.number(query()), Some(9));
    assert_eq!(rig.number(set(None)), None);
    rig.act(|leader, step| leader.set_lease_valid(false, step));
    assert!(
        rig.stream_request(query()).is_none(),
        "answered without a lease"
    );
}

#[test]
fn further_offset_names_need_the_feature_level_and_key_memory() {
    let mut rig = stream(UNLIMITED);
    let set = |rig: &mut Rig, name: usize, offset| {
        let name = name.to_le_bytes().to_vec();
        rig.number(StreamRequest::SetOffset { name, offset })
    };
    rig.env.is_key_budget_full = true;
    for name in 0..NAMES_MAX {
        assert_eq!(set(&mut rig, name, Some(1)), Some(1));
    }
    assert_eq!(set(&mut rig, NAMES_MAX, Some(7)), None);
    (rig.env.is_key_budget_full, rig.now.level) = (false, FeatureLevel::OLDEST_SERVED);
    assert_eq!(set(&mut rig, NAMES_MAX, Some(7)), None);
    let bytes = rig.state.offset_bytes();
    rig.now.level = FeatureLevel::SAFE_DEFAULTS;
    assert_eq!(set(&mut rig, NAMES_MAX, Some(7)), Some(7));
    rig.fail_over();
    assert!(rig.state.offset_bytes() > bytes);
    set(&mut rig, NAMES_MAX, None);
    assert_eq!(rig.state.offset_bytes(), bytes);
}

#[test]
fn disk_shortage_refuses_no_entry_of_a_named_publisher() {
    let mut rig = stream(UNLIMITED);
    rig.env.is_short_of_space = true;
    let refused = rig.try_append(&[entry(b"a"), named(b"p", 1, b"b"), entry(b"c")]);
    assert_eq!(refused, Some(vec![0, 2]));
    assert_eq!(rig.replay(0, None), [(0, b"b".to_vec())]);
}

#[test]
fn timestamps_never_decrease_and_are_found_exactly() {
    let mut rig = stream(UNLIMITED);
    let start_ms = rig.now.wall_ms;
    for step_ms in [0, 100, 50, 200] {
        rig.now.wall_ms = start_ms + step_ms;
        rig.append(&[entry(DATA); 7]);
    }
    for _ in 0..2 {
        let at = |ms| StreamStart::Timestamp(start_ms + ms);
        let starts = [
            at(0),
            at(1),
            at(100),
            at(101),
            at(200),
            at(201),
            StreamStart::Last,
        ];
        assert_eq!(
            starts.map(|start| rig.resolve(start)),
            [0, 7, 7, 21, 21, 28, 21]
        );
        rig.move_to_store();
    }
}

#[test]
fn filter_is_exact() {
    let mut rig = stream(UNLIMITED);
    let values: [Option<&[u8]>; 4] = [Some(b"eu"), None, Some(b"us"), Some(b"eu")];
    rig.append(&values.map(|filter_value| Amqp10Entry {
        filter_value,
        ..entry(b"")
    }));
    for (match_unfiltered, expected) in [(false, &[0, 3][..]), (true, &[0, 1, 3])] {
        let filter = StreamFilter {
            values: vec![b"eu".to_vec()],
            match_unfiltered,
        };
        let (offsets, _): (Vec<_>, Vec<_>) = rig.replay(0, Some(filter)).into_iter().unzip();
        assert_eq!(offsets, expected);
    }
}

#[test]
fn size_limit_removes_whole_closed_segments() {
    let mut rig = stream(StreamSettings {
        bytes_max: Some(2500),
        ..UNLIMITED
    });
    rig.append(&[entry(DATA); 55]);
    let stats = rig.stream_stats();
    assert_eq!(
        (stats.first_offset, stats.segments, stats.bytes),
        (30, 3, 2500)
    );
    assert_eq!(rig.state.queue(QUEUE).unwrap().live(), 25);
    assert_eq!(rig.replay(3, None)[0].0, 30);
}

#[test]
fn tiny_segments_grow_with_the_stream() {
    let mut rig = stream(StreamSettings {
        segment_bytes: 1,
        bytes_max: Some(5_000_000),
        ..UNLIMITED
    });
    for _ in 0..600 {
        rig.append(&[entry(DATA); 100]);
    }
    let stats = rig.stream_stats();
    assert!(stats.segments < 4000, "{}", stats.segments);
    assert!(stats.bytes.abs_diff(5_000_000) < 5000, "{}", stats.bytes);
}

#[test]
fn age_limit_empties_a_quiet_stream_after_a_failover() {
    let mut rig = stream(StreamSettings {
        age_max_ms: Some(8000),
        ..UNLIMITED
    });
    rig.append(&[entry(b"old")]);
    rig.advance(5000);
    rig.append(&[entry(b"new")]);
    rig.fail_over();
    for (wait_ms, first_offset) in [(2990, 0), (10, 1), (4990, 1), (10, 2)] {
        rig.advance(wait_ms);
        assert_eq!(rig.stream_stats().first_offset, first_offset);
    }
    assert_eq!(rig.state.queue(QUEUE).unwrap().live(), 0);
    rig.append(&[entry(b"next")]);
    assert_eq!(rig.replay(0, None), [(2, b"next".to_vec())]);
}

#[test]
fn truncation_is_exact() {
    let mut rig = stream(UNLIMITED);
    rig.append(&[entry(DATA); 25]);
    rig.stream_request(StreamRequest::Truncate { before: 13 });
    rig.fail_over();
    let offsets: Vec<u64> = rig
        .replay(0, None)
        .iter()
        .map(|(offset, _)| *offset)
        .collect();
    assert_eq!(offsets, Vec::from_iter(13..25));
    assert_eq!(rig.resolve(StreamStart::Timestamp(0)), 13);
    let counts = rig.request(QueueRequestKind::Count);
    assert!(matches!(
        counts,
        Some(QueueResponse::Counts { messages: 12, .. })
    ));
}

#[test]
fn readers_skip_lost_entries_and_other_offsets_stay() {
    // Blocks have about ten entries. Entry `n` has position `n + 1`, and is a batch if `n` is odd.
    let gaps: [&[u64]; 6] = [
        &[1],
        &[4],
        &[30],
        &[8, 9, 10, 11, 12, 13],
        &[2, 5, 7],
        &[4, 16],
    ];
    for (lost, is_stored) in gaps
        .into_iter()
        .flat_map(|lost| [(lost, false), (lost, true)])
    {
        let mut rig = stream(UNLIMITED);
        for n in 0..30 {
            let sub_batch = (n % 2 == 1).then_some(SubBatch {
                compression: 0,
                records: 3,
                uncompressed_bytes: 1,
            });
            rig.append(&[Amqp10Entry {
                sub_batch,
                ..entry(&[n; 85])
            }]);
            rig.advance(10);
        }
        let (mut expected, now_ms) = (rig.replay(0, None), rig.now.wall_ms);
        expected.retain(|(_, data)| !lost.contains(&(u64::from(data[0]) + 1)));
        if is_stored {
            rig.move_to_store();
        }
        assert_eq!(rig.quarantine(lost), lost);
        rig.fail_over();
        assert_eq!(rig.replay(0, None), expected, "{lost:?}");
        for (at, (offset, data)) in expected.iter().enumerate() {
            assert_eq!(rig.replay(*offset, None), expected[at..], "{lost:?}");
            let arrived_ms = now_ms - 10 * (30 - u64::from(data[0]));
            assert!(rig.resolve(StreamStart::Timestamp(arrived_ms)) <= *offset);
        }
    }
}

#[test]
fn marked_record_is_refused_if_stored_and_uncommitted_ones_fill_the_stream() {
    let mut record = Message {
        exchange: b"",
        routing_key: b"",
        properties: &[0, 0],
        body: DATA,
        persistent: true,
        native: warren_model::message::Native::NONE,
    }
    .to_record();
    forbid_displacement(&mut record);
    let len = record.len() as u32;
    let mut rig = stream(StreamSettings {
        bytes_max: Some(100 + 3 * u64::from(len)),
        ..UNLIMITED
    });
    let send = |rig: &mut Rig, count| {
        let (queue, offset) = (QUEUE, 0);
        let items = vec![PublishItem { queue, offset, len }; count];
        rig.batch(items, record.clone().into(), Vec::new())
    };
    assert_eq!(send(&mut rig, 1), Some(Vec::new()));
    rig.is_stalled = true;
    assert_eq!(rig.try_append(&[entry(DATA)]), None);
    assert_eq!((send(&mut rig, 1), send(&mut rig, 2)), (None, None));
    rig.is_stalled = false;
    rig.commit_all();
    assert_eq!((rig.send(3), rig.send(4)), (Some(vec![]), Some(vec![1])));
    rig.append(&[entry(DATA)]);
    assert_eq!(rig.stream_stats().next_offset, 5);
}
