//! Tests of the stream interface against an in-process node.

use super::*;
use crate::testing::{TEST_TIMEOUT, start};
use tokio::time::timeout;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::stream::{Amqp10Entry, StreamStart};
use warren_model::{Command, ShardId};
use warren_protocol::{TableBuilder, Value};

#[tokio::test]
async fn session_appends_reads_tracks_and_learns_of_deletion() {
    let node = start().await;
    let (streams, own) = (node.streams(), node.cluster.local.own_session());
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
    let (stream, session) = (streams.find("/", "s").unwrap(), streams.session());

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
