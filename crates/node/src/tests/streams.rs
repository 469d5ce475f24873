//! Tests of the stream interface against an in-process node.

use crate::node::Node;
use crate::testing::{TEST_TIMEOUT, start};
use bytes::Bytes;
use tokio::time::timeout;
use warren_amqp091::{TableBuilder, Value};
use warren_model::QueueRef;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::stream::{Amqp10Entry, StreamFilter, StreamStart, SubBatch};
use warren_model::{Command, ShardId};
use warren_node_core::streams::convert::{BatchMessages, Converter};
use warren_node_core::streams::*;

/// Declares the stream `s`.
async fn declare_stream(node: &Node) -> QueueRef {
    let own = node.cluster.local.own_session();
    let mut arguments = TableBuilder::new();
    arguments.put_value(b"x-queue-type", &Value::LongStr(b"stream"));
    let declare = Command::DeclareQueue(DeclareQueue {
        vhost: "/".into(),
        name: "s".into(),
        durable: true,
        exclusive: false,
        auto_delete: false,
        arguments: arguments.into_bytes(),
        location: QueueLocation::Shard(ShardId(0)),
        session: own,
        server_named: false,
    });
    node.metadata()
        .propose(declare, TEST_TIMEOUT)
        .await
        .unwrap();
    node.streams().find("/", "s").unwrap()
}

#[tokio::test]
async fn session_appends_reads_tracks_and_learns_of_deletion() {
    let node = start().await;
    let (streams, own) = (node.streams(), node.cluster.local.own_session());
    let (stream, session) = (declare_stream(&node).await, streams.session());

    let mut entries = StreamAppend::default();
    for id in [1, 2, 2, 3] {
        entries.push(&Amqp10Entry {
            publisher: Some((b"p", id)),
            ..Amqp10Entry::default()
        });
    }
    // Neither result is awaited before the queries, which must reflect them nevertheless.
    let appended = session.append(stream, entries);
    drop(session.store_offset(stream, b"c", 7));
    assert_eq!(session.publisher_sequence(stream, b"p").await, Ok(Some(3)));
    assert_eq!(session.stored_offset(stream, b"c").await, Ok(Some(7)));
    assert_eq!(appended.await, Ok(Vec::new()));

    session.truncate(stream, 1).await.unwrap();
    let mut reader = session
        .subscribe(stream, StreamStart::First, None)
        .await
        .unwrap();
    let batch = reader.next(1 << 20).await.unwrap();
    assert_eq!(
        Vec::from_iter(batch.entries().map(|entry| entry.offset)),
        [1, 2]
    );
    assert_eq!(session.stats(stream).await.unwrap().readers.len(), 1);

    let delete = Command::DeleteQueue {
        vhost: "/".into(),
        name: "s".into(),
        only: None,
        session: own,
    };
    node.metadata().propose(delete, TEST_TIMEOUT).await.unwrap();
    let read = timeout(TEST_TIMEOUT, reader.next(1)).await.unwrap();
    assert_eq!(read.unwrap_err(), StreamError::NotFound);
    assert_eq!(session.stats(stream).await, Err(StreamError::NotFound));
}

/// Returns an uncompressed sub-batch of AMQP 1.0 messages whose bodies start with their numbers.
fn sub_batch(numbers: std::ops::Range<u32>) -> Vec<u8> {
    let message = |n: u32| {
        let head = [0, 0, 0, 105, 0, 0x53, 0x75, 0xa0, 100];
        [&head[..], &n.to_be_bytes(), &[0; 96]].concat()
    };
    numbers.flat_map(message).collect()
}

#[tokio::test]
async fn rewound_reader_converts_each_message_once_through_bounded_windows() {
    let node = start().await;
    let (stream, session) = (declare_stream(&node).await, node.streams().session());
    let mut entries = StreamAppend::default();
    for numbers in [0..3000, 3000..3001, 3001..5000] {
        let (records, data) = (numbers.len() as u16, sub_batch(numbers));
        entries.push(&Amqp10Entry {
            data: &data,
            sub_batch: Some(SubBatch {
                compression: 0,
                records,
                uncompressed_bytes: data.len() as u32,
            }),
            ..Amqp10Entry::default()
        });
    }
    assert_eq!(session.append(stream, entries).await, Ok(Vec::new()));
    let subscribed = session.subscribe(stream, StreamStart::Offset(5), None);
    let (mut reader, mut converter) = (subscribed.await.unwrap(), Converter::new("s".into()));
    let (mut next, mut record) = (5, Vec::new());
    while next < 5000 {
        let batch = reader.next(1).await.unwrap();
        let (batch_bytes, mut messages) = (batch.bytes(), BatchMessages::new(batch));
        while let Some((offset, first)) = messages.peek(next, &mut converter, &mut record) {
            assert_eq!(
                first.unwrap().message.body[..4],
                (next as u32).to_be_bytes()
            );
            assert_eq!(offset, next);
            messages.advance();
            next += 1;
            assert!(next > 500 || messages.bytes() < batch_bytes + (70 << 10));
            if next % 1700 == 0 {
                converter.record_eviction();
                reader.rewind(next);
                break;
            }
        }
    }
    let unpacked = converter.take_unpacked_bytes();
    assert!(unpacked < 4 * 5000 * 109, "{unpacked}");
}

const MESSAGE_BYTES: usize = 10_000;

/// Appends messages that consist of their numbers, and have the number's parity as their filter value.
async fn append_numbered(session: &StreamSession, stream: QueueRef, numbers: std::ops::Range<u64>) {
    for first in numbers.clone().step_by(30) {
        let mut entries = StreamAppend::default();
        for number in first..numbers.end.min(first + 30) {
            entries.push(&Amqp10Entry {
                data: &number.to_be_bytes().repeat(MESSAGE_BYTES / 8),
                filter_value: Some(&[number as u8 % 2]),
                ..Amqp10Entry::default()
            });
        }
        assert_eq!(session.append(stream, entries).await, Ok(Vec::new()));
    }
}

async fn chunk_reader(
    session: &StreamSession,
    stream: QueueRef,
    offset: u64,
    filter: Option<StreamFilter>,
) -> StreamSubscription {
    let subscribed = session.subscribe(stream, StreamStart::Offset(offset), filter);
    let mut reader = subscribed.await.unwrap();
    reader.read_chunks();
    reader
}

/// Reads up to `end`. Returns the offsets of the messages, and the buffers that held them.
async fn replay(reader: &mut StreamSubscription, end: u64) -> (Vec<u64>, Vec<Bytes>) {
    let (mut offsets, mut buffers) = (Vec::new(), Vec::new());
    while reader.next_offset() < end {
        let batch = reader.next(1 << 20).await.unwrap();
        buffers.push(batch.encoded().unwrap().clone());
        let mut chunks = into_chunks(batch);
        while let Some(chunk) = chunks.take(ChunkLimits::NONE) {
            for (offset, entry) in (chunk.first_offset..).zip(chunk.data.chunks(4 + MESSAGE_BYTES))
            {
                assert_eq!(entry[4..], offset.to_be_bytes().repeat(MESSAGE_BYTES / 8));
                offsets.push(offset);
            }
        }
    }
    (offsets, buffers)
}

#[tokio::test]
async fn readers_share_chunks_from_the_next_block_on_and_release_them() {
    let node = start().await;
    let (stream, session) = (declare_stream(&node).await, node.streams().session());
    append_numbered(&session, stream, 0..500).await;
    let mut first = chunk_reader(&session, stream, 0, None).await;
    let (_, alone) = replay(&mut first, 1).await;
    assert!(alone[0].is_unique(), "nothing is kept for a single reader");

    let mut second = chunk_reader(&session, stream, 7, None).await;
    let (_, buffers) = replay(&mut first, 500).await;
    let (offsets, reused) = replay(&mut second, 500).await;
    assert_eq!(offsets, Vec::from_iter(7..500));
    let addresses = |buffers: &[Bytes]| Vec::from_iter(buffers.iter().map(|bytes| bytes.as_ptr()));
    assert!(buffers.len() > 2);
    assert_eq!(addresses(&reused[1..]), addresses(&buffers));

    append_numbered(&session, stream, 500..510).await;
    let newest = [
        replay(&mut first, 510).await.1,
        replay(&mut second, 510).await.1,
    ];
    assert_eq!(addresses(&newest[0]), addresses(&newest[1]));
    drop((second, reused));
    assert!(buffers.iter().all(Bytes::is_unique));
}

#[tokio::test]
async fn shared_chunks_bypass_neither_a_filter_nor_a_truncation() {
    let node = start().await;
    let (stream, session) = (declare_stream(&node).await, node.streams().session());
    append_numbered(&session, stream, 0..30).await;
    let odd = StreamFilter {
        values: vec![vec![1]],
        match_unfiltered: false,
    };
    let mut early = chunk_reader(&session, stream, 0, Some(odd.clone())).await;
    let mut filtered = chunk_reader(&session, stream, 0, Some(odd)).await;
    let mut complete = chunk_reader(&session, stream, 0, None).await;
    let mut late = chunk_reader(&session, stream, 0, None).await;
    let odd_offsets = Vec::from_iter((1..30).step_by(2));
    assert_eq!(replay(&mut early, 30).await.0, odd_offsets);
    assert_eq!(replay(&mut complete, 30).await.0, Vec::from_iter(0..30));
    assert_eq!(replay(&mut filtered, 30).await.0, odd_offsets);
    session.truncate(stream, 10).await.unwrap();
    assert_eq!(replay(&mut late, 30).await.0, Vec::from_iter(10..30));
}
