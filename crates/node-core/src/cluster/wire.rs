//! Wire format of messages between nodes: traffic between sessions and queues
//! ([`warren_queue::protocol`]) and node-level messages.
//!
//! A message is an rkyv archive in the frame's head. Message records travel unchanged in the
//! frame's bulk. Both parts are validated on receipt, so a peer cannot make this node panic or
//! allocate more memory than it sent.
//!
//! ```text
//! to a worker    [253 version] worker archive
//! to a node      [253 version] 255 archive
//! to a session   archive [version]
//! ```
//!
//! The version is the feature level of the format. Release 1.1.0 sends the level of its own table
//! instead, and no version while that is below 4.
//! A format that gains a field is decoded according to this version. Versions newer than this
//! release supports are rejected.

use bytes::Bytes;
use rkyv::rancor;
use rkyv::{Archive, Deserialize, Serialize};
use warren_consensus::DiskState;
use warren_model::{FeatureLevel, Incarnation, NodeId, SessionId, ShardId};
pub use warren_queue::protocol::*;
use warren_transport::Frame;

/// A node-level message that belongs to no session.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum NodeMessage {
    /// The sender has become the leader of a shard.
    LeaderElected { shard: ShardId, term: u64 },
    /// All of the sender's sessions have reattached their consumers to the leader of this term.
    Reattached { shard: ShardId, term: u64 },
    /// The sender's resource alarms.
    Alarms { memory: bool, disk: bool },
    /// The sender is the shard's preferred leader and is ready to take over: it is linked to every
    /// node that is up.
    LeadershipRequest { shard: ShardId },
    /// The sender has a replica of a shard that is placed elsewhere, and queries the leader for its
    /// membership.
    MembershipQuery {
        shard: ShardId,
        last_log: LastLogIndex,
    },
    /// The leader's response to `MembershipQuery`: the recipient is not a member, and may delete
    /// its replica if its log has not grown since the query.
    ReplicaRemoved {
        shard: ShardId,
        last_log: LastLogIndex,
    },
    /// The sender's connection and channel counts for vhosts and users that have limits.
    Usage(Usage),
    /// Whether the sender is short of disk space for streams.
    StreamSpace { is_short: bool },
    /// Changes to the open client objects, for the event exchange.
    Presence(Vec<crate::events::PresenceUpdate>),
    /// The state of the sender's disk and links. It is boxed because a
    /// larger variant would change the archived size of all others.
    Condition(Box<NodeCondition>),
    /// Whether the sender's disk has no room for dead letters.
    DiskExhausted { is_exhausted: bool },
    /// Like `Alarms`, if the sender's only alarm is a [buffer alarm](crate::alarms::buffers).
    BufferAlarm,
    /// The peers to which the sender keeps losing packets.
    LossyLinks(Vec<NodeId>),
    /// All of the sender's sessions have attached their consumers to the recipient's non-replicated
    /// queues again, over a new link.
    Resubscribed,
    /// The room on the sender's disk.
    DiskRoom(Box<DiskRoom>),
    /// The sender has proposed a [change that may commit late](super::pending_changes).
    PendingChange,
    /// The [counts](crate::publish::replies::counts) of the direct replies that the sender has sent to
    /// the recipient.
    ReplyCounts(Vec<u32>),
    /// The slots of the replies that the sender dropped before its first link to the recipient.
    RepliesLost(Vec<u8>),
    /// The sender's publishes in virtual hosts with a rate, from [`FeatureLevel::QUOTAS`].
    PublishUsage(Vec<PublishUsage>),
    /// The virtual hosts that wait for the sender's shortages. Sent only from feature level 12.
    Holders(Box<Holders>),
}

/// The wire format of a virtual host's [`warren_admission::UsageReport`]. Each pair has messages and bytes.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct PublishUsage {
    pub(crate) vhost: String,
    pub(crate) used: [u64; 2],
    pub(crate) debt: [u64; 2],
}

/// The wire format of [`warren_admission::DiskRoom`].
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskRoom {
    pub(crate) is_full: bool,
    pub(crate) is_overridden: bool,
    pub(crate) shards_without_room: Vec<ShardId>,
}

/// The large holders of a node's memory and disk, each with its bytes.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Holders {
    pub(crate) memory: Vec<(String, u64)>,
    pub(crate) is_within_reserve: bool,
    pub(crate) disk: Vec<(String, u64)>,
}

/// A node's report to its peers, which lets them work around partial failures.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeCondition {
    pub(crate) disk: DiskState,
    /// The nodes to which the sender has a link.
    pub(crate) linked: Vec<NodeId>,
    /// Whether the sender lacks a link to a member that its peers reach, or is at the worse end of a
    /// lossy link.
    pub(crate) has_broken_link: bool,
    pub(crate) led_shards: Vec<ShardId>,
    /// False if the sender is stopping, has a stalled thread or a full disk, or if its data is corrupt or rolled back.
    pub(crate) accepts_leadership: bool,
    /// Whether the sender holds a routing lease.
    pub(crate) may_route: bool,
}

/// One node's connection and channel counts, for vhosts and users that have limits.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Connections per virtual host, sorted by name.
    pub(crate) vhosts: Vec<(String, u64)>,
    /// Connections and channels per user, sorted by name.
    pub(crate) users: Vec<(String, u64, u64)>,
}

/// Index of the last entry in a replica's log; `None` if the log is empty.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastLogIndex(pub Option<u64>);

/// All events that one worker iteration produced for one session on another node.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct SessionEnvelope {
    pub incarnation: Incarnation,
    pub session: u64,
    pub events: Vec<ToSession>,
}

/// A frame from a peer failed to decode, or a message failed to encode.
#[derive(Debug, thiserror::Error)]
#[error("malformed message between nodes: {0}")]
pub struct MalformedFrame(pub(super) String);

impl From<rancor::Error> for MalformedFrame {
    fn from(error: rancor::Error) -> Self {
        Self(error.to_string())
    }
}

/// Value of the worker byte that addresses the node itself.
const TO_NODE: u8 = u8::MAX;
/// Value of the first byte indicating that a version byte and the worker byte follow.
const VERSIONED: u8 = 253;
/// The version of the frames that this release sends.
pub(super) const VERSION: u8 = FeatureLevel::OLDEST_SERVED.0;
/// A received block of this size or more fills most of its buffer, and is not copied.
const COPIED_BLOCK_MAX: usize = 1 << 20;

fn encode_head(worker: u8, archive: &[u8]) -> Vec<u8> {
    [&[VERSIONED, VERSION, worker], archive].concat()
}

pub(super) fn check_version(version: u8) -> Result<(), MalformedFrame> {
    let newest = FeatureLevel::NEWEST;
    if FeatureLevel(version) > newest {
        return Err(MalformedFrame(format!(
            "unsupported version {version}; this release supports up to {newest}"
        )));
    }
    Ok(())
}

/// A decoded frame of the publish traffic class.
#[derive(Debug)]
pub enum PeerMessage {
    /// A message for the local worker with this index.
    Worker(u8, ToQueueLeader),
    Node(NodeMessage),
}

/// Encodes a message to a worker on the queue leader.
pub(crate) fn encode_to_worker(
    worker: u8,
    message: &ToQueueLeader,
) -> Result<Frame, MalformedFrame> {
    let head = encode_head(worker, &rkyv::to_bytes::<rancor::Error>(message)?);
    let bulk = match message {
        ToQueueLeader::Publish(batch) => batch.block.clone(),
        ToQueueLeader::Shard(batch) => batch.block.clone(),
        ToQueueLeader::Retained(retained) => retained.batch.block.clone(),
        ToQueueLeader::Unawaited(unawaited) => unawaited.batch.block.clone(),
        ToQueueLeader::Settle(_)
        | ToQueueLeader::Consumer(_)
        | ToQueueLeader::Request(_)
        | ToQueueLeader::SessionGone(_) => Bytes::new(),
    };
    Ok(Frame {
        head: head.into(),
        bulk,
    })
}

pub(crate) fn encode_to_node(message: &NodeMessage) -> Result<Frame, MalformedFrame> {
    let head = encode_head(TO_NODE, &rkyv::to_bytes::<rancor::Error>(message)?);
    Ok(Frame {
        head: head.into(),
        bulk: Bytes::new(),
    })
}

pub fn decode_from_peer(frame: Frame) -> Result<PeerMessage, MalformedFrame> {
    let (worker, head) = match &frame.head[..] {
        [VERSIONED, version, worker, head @ ..] => {
            check_version(*version).map(|()| (*worker, head))?
        }
        [worker, head @ ..] => (*worker, head),
        [] => return Err(MalformedFrame("empty head".into())),
    };
    if worker == TO_NODE {
        return Ok(PeerMessage::Node(rkyv::from_bytes::<
            NodeMessage,
            rancor::Error,
        >(head)?));
    }
    let mut message = rkyv::from_bytes::<ToQueueLeader, rancor::Error>(head)?;
    let mut bulk = frame.bulk;
    // An in-memory queue keeps the block. As a slice, it would keep the link's whole buffer alive.
    if matches!(
        message,
        ToQueueLeader::Publish(_) | ToQueueLeader::Retained(_)
    ) && bulk.len() < COPIED_BLOCK_MAX
    {
        bulk = Bytes::copy_from_slice(&bulk);
    }
    let (items, block) = match &mut message {
        ToQueueLeader::Publish(batch) => (&batch.items, &mut batch.block),
        ToQueueLeader::Shard(batch) => (&batch.items, &mut batch.block),
        ToQueueLeader::Retained(retained) => (&retained.batch.items, &mut retained.batch.block),
        ToQueueLeader::Unawaited(unawaited) => (&unawaited.batch.items, &mut unawaited.batch.block),
        ToQueueLeader::Settle(_)
        | ToQueueLeader::Consumer(_)
        | ToQueueLeader::Request(_)
        | ToQueueLeader::SessionGone(_) => {
            return Ok(PeerMessage::Worker(worker, message));
        }
    };
    *block = bulk;
    check_items(items, block)?;
    Ok(PeerMessage::Worker(worker, message))
}

pub(super) fn check_items(items: &[PublishItem], block: &[u8]) -> Result<(), MalformedFrame> {
    if let Some(bad) = items
        .iter()
        .find(|i| i.offset as usize + i.len as usize > block.len())
    {
        return Err(MalformedFrame(format!(
            "item {bad:?} is outside its block of {} bytes",
            block.len()
        )));
    }
    Ok(())
}

/// Encodes one iteration's events for a session. The records that the events refer to are
/// concatenated in the frame's bulk.
pub(crate) fn encode_to_session(
    session: SessionId,
    mut events: Vec<ToSession>,
) -> Result<Frame, MalformedFrame> {
    let items = events
        .iter_mut()
        .filter_map(deliveries_of)
        .flat_map(|deliveries| &deliveries.items);
    let mut bulk = Vec::with_capacity(items.map(|item| item.len as usize).sum());
    for event in &mut events {
        if let Some(deliveries) = deliveries_of(event) {
            for item in &mut deliveries.items {
                let block = deliveries
                    .blocks
                    .get(item.block as usize)
                    .ok_or_else(|| MalformedFrame("delivery without its block".into()))?;
                let start = item.offset as usize;
                item.offset = u32::try_from(bulk.len()).map_err(|_| {
                    MalformedFrame("more than 4 GiB of deliveries in one frame".into())
                })?;
                item.block = 0;
                bulk.extend_from_slice(&block[start..start + item.len as usize]);
            }
        }
    }
    let envelope = SessionEnvelope {
        incarnation: session.incarnation,
        session: session.number,
        events,
    };
    let archive = rkyv::to_bytes::<rancor::Error>(&envelope)?;
    Ok(Frame {
        head: [&archive[..], &[VERSION]].concat().into(),
        bulk: bulk.into(),
    })
}

pub fn decode_to_session(frame: Frame) -> Result<SessionEnvelope, MalformedFrame> {
    // An archive can start with any byte, but its last byte is the high byte of its event count,
    // which is 0. A non-zero last byte is therefore a version.
    let archive = match &frame.head[..] {
        [archive @ .., version @ 1..=u8::MAX] => check_version(*version).map(|()| archive)?,
        archive => archive,
    };
    let mut envelope = rkyv::from_bytes::<SessionEnvelope, rancor::Error>(archive)?;
    for event in &mut envelope.events {
        if let Some(deliveries) = deliveries_of(event) {
            deliveries.blocks = vec![frame.bulk.clone()];
            if let Some(bad) = deliveries
                .items
                .iter()
                .find(|i| i.block != 0 || i.offset as usize + i.len as usize > frame.bulk.len())
            {
                return Err(MalformedFrame(format!(
                    "delivery {bad:?} is outside its block of {} bytes",
                    frame.bulk.len()
                )));
            }
        }
    }
    Ok(envelope)
}

fn deliveries_of(event: &mut ToSession) -> Option<&mut Deliveries> {
    match event {
        ToSession::Deliveries(deliveries)
        | ToSession::Response {
            response: QueueResponse::GetOk { deliveries, .. },
            ..
        } => Some(deliveries),
        ToSession::Published { .. }
        | ToSession::Response { .. }
        | ToSession::RequestPermits { .. }
        | ToSession::Offer { .. }
        | ToSession::ReturnPermits { .. }
        | ToSession::Reserve { .. }
        | ToSession::Held { .. }
        | ToSession::Activity { .. }
        | ToSession::Link(_)
        | ToSession::TimedOut { .. }
        | ToSession::Cancelled { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::QueueId;

    fn session() -> SessionId {
        SessionId {
            node: NodeId(7),
            incarnation: Incarnation(2),
            number: 9,
        }
    }

    #[test]
    fn batch_round_trips_and_out_of_bounds_item_is_rejected() {
        let batch = PublishBatch {
            session: session(),
            number: 3,
            items: vec![PublishItem {
                queue: QueueId(1),
                offset: 1,
                len: 4,
            }],
            block: Bytes::from_static(b"hello"),
        };
        let frame = encode_to_worker(2, &ToQueueLeader::Publish(batch)).unwrap();
        let PeerMessage::Worker(worker, ToQueueLeader::Publish(back)) =
            decode_from_peer(frame.clone()).unwrap()
        else {
            panic!()
        };
        assert_eq!(
            (worker, back.number, &back.block[..], back.items[0].len),
            (2, 3, &b"hello"[..], 4)
        );
        let short = Frame {
            bulk: frame.bulk.slice(..4),
            ..frame.clone()
        };
        assert!(decode_from_peer(short).is_err());
        for end in 0..frame.head.len() {
            let _ = decode_from_peer(Frame {
                head: frame.head.slice(..end),
                bulk: frame.bulk.clone(),
            });
        }
    }

    #[test]
    fn node_message_encoding_is_stable() {
        let (shard, term, last_log) = (ShardId(6), 5, LastLogIndex(Some(9)));
        let usage = Usage {
            vhosts: vec![("v".into(), 2)],
            users: vec![("u".into(), 3, 4)],
        };
        let messages = [
            NodeMessage::LeaderElected { shard, term },
            NodeMessage::Reattached { shard, term },
            NodeMessage::Alarms {
                memory: false,
                disk: true,
            },
            NodeMessage::LeadershipRequest { shard },
            NodeMessage::MembershipQuery { shard, last_log },
            NodeMessage::ReplicaRemoved { shard, last_log },
            NodeMessage::Usage(usage),
            NodeMessage::Holders(Box::new(Holders {
                memory: vec![("v".into(), 2)],
                is_within_reserve: true,
                disk: Vec::new(),
            })),
        ];
        let hex = |message| -> String {
            let head = encode_to_node(&message).unwrap().head;
            assert_eq!(head[..2], [253, 11]);
            head[2..].iter().map(|byte| format!("{byte:02x}")).collect()
        };
        let expected = [
            "ff0006000500000000000000000000000000",
            "ff0106000500000000000000000000000000",
            "ff0200010000000000000000000000000000",
            "ff0306000000000000000000000000000000",
            "ff0406000109000000000000000000000000",
            "ff0506000109000000000000000000000000",
            "ff76ffffffffffffff020000000000000075ffffffffffffff0300000000000000040000000000000006d7ffffff01000000dfffffff01000000",
            "ff76ffffffffffffff0200000000000000f0ffffff0100000001f7ffffff0000000013eeffffff000000000000000000000000",
        ];
        assert_eq!(messages.map(hex), expected);
    }

    #[test]
    fn frames_without_a_version_are_read_and_a_newer_version_is_rejected() {
        let call = encode_to_worker(2, &ToQueueLeader::SessionGone(session()))
            .unwrap()
            .head;
        let events = vec![ToSession::Cancelled { consumer: 4 }];
        let events = encode_to_session(session(), events).unwrap().head;
        let (&version, archive) = events.split_last().unwrap();
        assert_eq!((&call[..4], version), (&[253, 11, 2, 5][..], 11));
        let newest = FeatureLevel::NEWEST.0;
        for version in (4..=newest + 1).map(Some).chain([None]) {
            let prefix = version.map_or(Vec::new(), |version| vec![253, version]);
            let call = Frame::from_head([&prefix[..], &call[2..]].concat());
            let events = Frame::from_head([archive, version.as_slice()].concat());
            let is_read = matches!(decode_from_peer(call), Ok(PeerMessage::Worker(2, _)));
            let are_read = decode_to_session(events).is_ok_and(|e| e.session == 9);
            assert_eq!(
                [is_read, are_read],
                [version <= Some(newest); 2],
                "{version:?}"
            );
        }
    }

    #[test]
    fn delivery_frame_contains_only_referenced_records() {
        let blocks = vec![
            Bytes::from_static(b"0123456789"),
            Bytes::from_static(b"abcdef"),
        ];
        let item = |block, offset, len| DeliveryItem {
            position: 5,
            consumer: 1,
            block,
            offset,
            len,
            redelivered: true,
        };
        let deliveries = Deliveries {
            term: 0,
            items: vec![item(1, 2, 3), item(0, 7, 2)],
            blocks,
        };
        let frame = encode_to_session(
            session(),
            vec![
                ToSession::Deliveries(deliveries),
                ToSession::Cancelled { consumer: 4 },
            ],
        )
        .unwrap();
        assert_eq!(&frame.bulk[..], b"cde78");
        let envelope = decode_to_session(frame).unwrap();
        assert_eq!(
            (envelope.session, envelope.incarnation),
            (9, Incarnation(2))
        );
        let ToSession::Deliveries(d) = &envelope.events[0] else {
            panic!()
        };
        let record = |i: usize| {
            &d.blocks[d.items[i].block as usize][d.items[i].offset as usize..]
                [..d.items[i].len as usize]
        };
        assert_eq!(
            (record(0), record(1), d.items[0].redelivered),
            (&b"cde"[..], &b"78"[..], true)
        );
    }
}
