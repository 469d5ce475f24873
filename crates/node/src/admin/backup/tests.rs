//! Refusals, aborts and repeated requests, on a single node.

use super::protocol::{Outcome, Request, ShardRequest, SourceError};
use super::*;
use crate::Node;
use crate::testing::{self, TestClient};
use std::time::Duration;
use warren_backup::Follower;
use warren_model::command::{Binding, DeclareQueue, Destination, QueueLocation};
use warren_model::{Command, SessionId, ShardId};
use warren_shard_store::backup::Pass;

async fn node_with_messages() -> Arc<Node> {
    let node = testing::start().await;
    let mut client = TestClient::open(&node).await;
    client.declare("q").await;
    client.publish("q", 3).await;
    // The count in the reply waits for the publishes.
    client.declare("q").await;
    node
}

async fn begin(node: &Node) -> Result<Backup, BackupError> {
    Backup::begin(node.admin(), &BackupScope::Cluster, &Actor::default()).await
}

async fn request(node: &Node, backup: &str, request: ShardRequest) -> Outcome {
    source::serve(node.admin(), backup.into(), Request::Shard(0, request)).await
}

async fn pin_and_seal(node: &Node) {
    let pinned = request(node, "b", ShardRequest::Pin)
        .await
        .unwrap()
        .position;
    let plan = BackupPlan::new(&node.metadata().table().read(), &BackupScope::Cluster);
    let queues = plan.unwrap().shards.into_values().flatten().collect();
    let seal = ShardRequest::Seal {
        pinned,
        through: pinned.index,
        queues,
        salvages: true,
    };
    for _ in 0..2 {
        assert_eq!(request(node, "b", seal.clone()).await.unwrap().count, 3);
    }
}

async fn read(node: &Node, part: u64) -> Outcome {
    request(
        node,
        "b",
        ShardRequest::Read {
            pass: Pass::Log,
            part,
            bytes: 1,
        },
    )
    .await
}

async fn wait_for_release(node: &Node, limit: Duration) -> SourceError {
    let released = async {
        loop {
            match read(node, 1).await {
                Ok(_) => tokio::time::sleep(Duration::from_millis(100)).await,
                Err(error) => return error,
            }
        }
    };
    tokio::time::timeout(limit, released).await.unwrap()
}

fn failure(error: BackupError) -> Frame {
    Frame::Failed {
        is_retryable: false,
        reason: error.to_string(),
    }
}

#[tokio::test]
async fn concurrent_backups_are_limited() {
    let node = node_with_messages().await;
    let running = [begin(&node).await.unwrap(), begin(&node).await.unwrap()];
    assert_eq!(begin(&node).await.err(), Some(BackupError::Busy(2)));
    for backup in ["c", "d"] {
        request(&node, backup, ShardRequest::Pin).await.unwrap();
    }
    assert_eq!(
        request(&node, "e", ShardRequest::Pin).await,
        Err(SourceError::Busy)
    );
    drop(running);
    assert_eq!(begin(&node).await.err(), None);
}

#[tokio::test]
async fn repeated_request_returns_the_same_part_and_none_can_be_skipped() {
    let node = node_with_messages().await;
    pin_and_seal(&node).await;
    let first = read(&node, 1).await.unwrap();
    request(&node, "b", ShardRequest::Pin).await.unwrap();
    assert_eq!(read(&node, 1).await.unwrap(), first);
    assert_eq!(read(&node, 3).await, Err(SourceError::Lost));
    assert_ne!(read(&node, 2).await.unwrap(), first);
}

#[tokio::test]
async fn copy_expires_unless_its_coordinator_lives() {
    let node = node_with_messages().await;
    let backup = begin(&node).await.unwrap();
    pin_and_seal(&node).await;
    tokio::time::pause();
    assert_eq!(
        wait_for_release(&node, source::COPY_LEASE * 2).await,
        SourceError::Lost
    );
    let (client, _parts) = mpsc::channel(100);
    assert_eq!(
        backup.send(|_| Vec::new(), &client).await,
        Frame::End { messages: 3 }
    );
}

/// Pins shard 0, and a shard that never gets a leader.
async fn pin_beside_a_silent_shard(
    sources: &Sources,
    patience: Duration,
) -> Result<(), BackupError> {
    let shards = vec![ShardId(0), ShardId(999)];
    let pinned = sources.ask_leaders(shards, &ShardRequest::Pin, patience);
    pinned.await.map(drop)
}

#[tokio::test]
async fn pin_is_renewed_while_its_round_waits_for_another_shard() {
    let node = node_with_messages().await;
    let sources = Sources::new(node.admin(), [].into());
    let mut round = std::pin::pin!(pin_beside_a_silent_shard(&sources, source::COPY_LEASE * 2));
    let key = (ShardId(0), sources.backup().to_owned());
    // The pin needs a lease, which a paused clock could outrun.
    while !source::review(node.admin(), &key) {
        let waited = tokio::time::timeout(Duration::from_millis(10), &mut round).await;
        assert!(waited.is_err());
    }
    tokio::time::pause();
    assert_eq!(round.await, Ok(()));
    assert!(source::review(node.admin(), &key));
}

#[tokio::test]
async fn refused_pin_waits_for_the_rest_of_its_round() {
    let node = node_with_messages().await;
    for backup in ["a", "b", "c", "d"] {
        request(&node, backup, ShardRequest::Pin).await.unwrap();
    }
    let sources = Sources::new(node.admin(), [].into());
    let refused = pin_beside_a_silent_shard(&sources, Duration::from_millis(500)).await;
    assert!(matches!(refused, Err(BackupError::Source { shard: 0, .. })));
    assert_eq!(sources.silent(), [ShardId(999)].into());
}

#[tokio::test]
async fn queue_without_a_name_is_missing_and_the_rest_is_saved() {
    let (node, session) = (node_with_messages().await, SessionId::default());
    let declare = Command::DeclareQueue(DeclareQueue {
        vhost: "/".into(),
        name: String::new(),
        durable: true,
        exclusive: false,
        auto_delete: false,
        server_named: false,
        arguments: Vec::new(),
        session,
        location: QueueLocation::Shard(ShardId(0)),
    });
    let bind = Command::Bind(Binding {
        vhost: "/".into(),
        source: "amq.direct".into(),
        destination: Destination::Queue(String::new()),
        key: "k".into(),
        arguments: Vec::new(),
        session,
    });
    for command in [declare, bind] {
        let proposed = node.metadata().propose(command, Duration::from_secs(30));
        proposed.await.unwrap();
    }
    assert_eq!(node.metadata().table().read().binding_count(), 1);
    let contents = &begin(&node).await.unwrap().contents;
    assert!(matches!(&contents.opening[1..], [Frame::Missing(_, queue)] if queue.name.is_empty()));
    assert_eq!(contents.messages.values().sum::<u64>(), 3);
    let table = &contents.definitions.as_ref().unwrap().table;
    assert!(table.queue("/", "").is_none() && table.binding_count() == 0);
}

#[tokio::test]
async fn stalled_client_aborts_the_backup() {
    let node = node_with_messages().await;
    let (backup, (client, _parts)) = (begin(&node).await.unwrap(), mpsc::channel(1));
    tokio::time::pause();
    let stalled = failure(BackupError::Stalled(Duration::from_secs(60)));
    assert_eq!(backup.send(|_| Vec::new(), &client).await, stalled);
}

#[tokio::test]
async fn disk_alarm_releases_copies_and_ends_backups() {
    let node = node_with_messages().await;
    let (backup, (client, _parts)) = (begin(&node).await.unwrap(), mpsc::channel(100));
    pin_and_seal(&node).await;
    // Nothing yields before the last line, so the periodic check cannot clear this alarm.
    node.alarms()
        .update_own(|own| (own.has_disk_alarm, own.room.is_full) = (true, true));
    source::review(node.admin(), &(ShardId(0), "b".into()));
    assert_eq!(begin(&node).await.err(), Some(BackupError::DiskAlarm));
    assert_eq!(
        backup.send(|_| Vec::new(), &client).await,
        failure(BackupError::DiskAlarm)
    );
    assert_eq!(read(&node, 1).await, Err(SourceError::DiskAlarm));
}

#[tokio::test]
async fn backup_shares_the_rate_limit_of_snapshots() {
    let node = node_with_messages().await;
    let (backup, (client, _parts)) = (begin(&node).await.unwrap(), mpsc::channel(100));
    tokio::time::pause();
    let started = tokio::time::Instant::now();
    let rate = node.settings().snapshot_bytes_per_second as usize;
    node.admin().shards.throttle_snapshot(5 * rate).await;
    let last = backup.send(|_| Vec::new(), &client).await;
    assert_eq!(last, Frame::End { messages: 3 });
    assert!(started.elapsed() >= Duration::from_secs(5));
}

/// Takes an instant, and returns the number of messages that were sent.
async fn follow(node: &Node, follower: &mut Follower) -> Result<u64, BackupError> {
    let request = serde_json::from_slice(&follower.request(7)).unwrap();
    let backup = Backup::follow(node.admin(), request, false, &Actor::default()).await?;
    let ((client, mut parts), mut increment) = (mpsc::channel(100), follower.receive());
    let last = backup.send(|_| Vec::new(), &client).await;
    client.send(encode_frame(&last)).await.unwrap();
    while let Ok(part) = parts.try_recv() {
        increment.push(&part, &mut Vec::new()).unwrap();
    }
    let (messages, received) = (increment.messages(), increment.finish().unwrap());
    follower.commit(received);
    Ok(messages)
}

#[tokio::test]
async fn witnesses_replace_a_kept_copy_that_has_expired() {
    let (node, mut follower) = (node_with_messages().await, Follower::new(None));
    assert_eq!(node.admin().backup_stored_ms(), None);
    assert_eq!(follow(&node, &mut follower).await, Ok(3));
    assert_eq!(follow(&node, &mut follower).await, Ok(0));
    assert_eq!(node.admin().backup_stored_ms(), Some(7));
    tokio::time::pause();
    tokio::time::sleep(source::KEPT_LEASE + Duration::from_secs(2)).await;
    tokio::time::resume();
    assert_eq!(
        follow(&node, &mut follower).await,
        Err(BackupError::NeedsWitnesses)
    );
    follower.on_conflict();
    assert_eq!(follow(&node, &mut follower).await, Ok(0));
}

#[tokio::test]
async fn follower_of_another_cluster_is_refused_and_not_reported() {
    let node = node_with_messages().await;
    let refused = follow(&node, &mut Follower::new(Some("other".into()))).await;
    assert!(matches!(refused, Err(BackupError::OtherCluster(_))));
    assert_eq!(node.admin().backup_stored_ms(), None);
}
