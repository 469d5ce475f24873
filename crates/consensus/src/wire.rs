//! The messages between the nodes of a group, and the little that this crate needs of a transport.
//!
//! A request's head is a byte with its [`Level`] and a [`Request`] archive, a message's a version byte and a [`Notification`], a reply's a [`Reply`]; bulk
//! carries log entries ([`pack_entries`]) or records of a snapshot ([`pack_record`]). Everything is validated on arrival.
//! Before the head of a request to a shard's group stand the shard (`u16`, little endian) and a byte that says what its bulk is.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures::future::BoxFuture;
use parking_lot::RwLock;
use rkyv::rancor;
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::{FeatureLevel, Incarnation, NodeId, ShardId};
use warren_transport::{Frame, PeerAddress, ReplyTo, RequestError, TrafficClass, Transport};

use crate::editions::floors::RaftPosition;
use crate::entry::{
    Decision, LogIdRecord, Malformed, MembershipRecord, Proposal, VERSION, VoteRecord,
    decode_entry, encode_entry, required_level, strip_level, strip_version,
};
use crate::raft::{Entry, EntryPayload};

/// A transport, as far as this crate needs one.
pub(crate) trait Wire: Send + Sync + 'static {
    /// Queues a one-way message; it may be lost.
    fn send(&self, to: NodeId, class: TrafficClass, frame: Frame);
    /// Sends a request and waits for its reply.
    fn request(
        &self,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>>;
    /// The nodes to be linked with.
    fn set_peers(&self, peers: Vec<PeerAddress>);
    /// The cluster that this node now belongs to.
    fn set_cluster(&self, cluster: u128);
}

/// The wire of a part that is running: none before its start and after its end, so that a transport whose handler holds
/// the part is not held by it for ever.
#[derive(Default)]
pub(crate) struct WireSlot(RwLock<Option<Arc<dyn Wire>>>);

impl WireSlot {
    pub(crate) fn set(&self, wire: Option<Arc<dyn Wire>>) {
        *self.0.write() = wire;
    }

    pub(crate) fn get(&self) -> Option<Arc<dyn Wire>> {
        self.0.read().clone()
    }

    /// Queues a one-way message, if the part is running.
    pub(crate) fn send(&self, to: NodeId, class: TrafficClass, frame: Frame) {
        if let Some(wire) = self.get() {
            wire.send(to, class, frame);
        }
    }

    /// Sends a request, if the part is running.
    pub(crate) fn request(
        &self,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>> {
        match self.get() {
            Some(wire) => wire.request(to, class, frame, timeout),
            None => Box::pin(std::future::ready(Err(RequestError::Unreachable))),
        }
    }
}

impl Wire for Transport {
    fn send(&self, to: NodeId, class: TrafficClass, frame: Frame) {
        if let Err(error) = Transport::send(self, to, class, frame) {
            tracing::trace!(%to, %error, "message not sent");
        }
    }

    fn request(
        &self,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>> {
        let transport = self.clone();
        Box::pin(async move { transport.request(to, class, frame, timeout).await })
    }

    fn set_peers(&self, peers: Vec<PeerAddress>) {
        Transport::set_peers(self, peers);
    }

    fn set_cluster(&self, cluster: u128) {
        Transport::set_cluster(self, cluster);
    }
}

/// Where a reply goes.
pub(crate) enum ReplySender {
    /// Over a transport.
    Transport(ReplyTo),
    /// To whoever stands in for one.
    #[cfg(test)]
    Call(Box<dyn FnOnce(Frame) + Send>),
}

impl ReplySender {
    pub(crate) fn send(self, reply: &Reply) {
        let frame = match reply.encode() {
            Ok(head) => Frame::from_head(head),
            // Dropping the answer tells the requester that none will come.
            Err(error) => return tracing::error!(%error, "a reply cannot be encoded"),
        };
        match self {
            ReplySender::Transport(reply_to) => reply_to.send(frame),
            #[cfg(test)]
            ReplySender::Call(call) => call(frame),
        }
    }
}

/// A request.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) enum Request {
    /// Entries or a heartbeat of a leader. Bulk: the entries.
    Append {
        vote: VoteRecord,
        previous: Option<LogIdRecord>,
        committed: Option<LogIdRecord>,
    },
    /// A candidate asks for a vote.
    Vote(Candidacy),
    /// A candidate asks whether it would get a vote.
    PreVote(Candidacy),
    /// A leader hands over.
    Transfer {
        from: VoteRecord,
        to: NodeId,
        last: Option<LogIdRecord>,
    },
    /// Part of a snapshot. Bulk: records. The parts of one transfer come in order, and the last one says so.
    Snapshot {
        transfer: u64,
        number: u64,
        end: Option<SnapshotEnd>,
    },
    /// Proposals of the sending node, in order.
    Propose { proposals: Vec<Proposal> },
    /// The sending node asks for its lease to be renewed, and says how far it has applied.
    Renew {
        incarnation: Incarnation,
        applied: u64,
    },
    /// The sending node routes no more, now and for the rest of its process: its lease need not be waited for.
    Release { incarnation: Incarnation },
    /// Up to where must be applied to see everything that is acknowledged?
    ReadIndex,
    /// Asks for the receiver's standing. Sent by a node that belongs to no cluster.
    Probe,
    /// May the sending node found a cluster of exactly these nodes?
    BootstrapPromise { names: Vec<String> },
    /// The sending node wants to be a member.
    Join { name: String, address: String },
    /// May the sending node, which has started, come up in the table?
    NodeUpCheck,
    /// How far has the receiver come in each group? Only to nodes that know [`Level::RAFT_POSITIONS`].
    Positions,
}

/// The group that a request is for.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum GroupId {
    /// The metadata group.
    Metadata,
    /// A shard's.
    Shard(ShardId),
}

/// The form of the bulk of an append to a shard's group.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum BulkFormat {
    /// Made by [`pack_entries`].
    Packed,
    /// Made by [`single_entry`].
    Single,
}

impl GroupId {
    /// The number of its log.
    pub(crate) fn number(self) -> u64 {
        match self {
            GroupId::Metadata => crate::log::METADATA,
            GroupId::Shard(shard) => crate::log::group_of(shard),
        }
    }

    /// A request's head as it goes to this group.
    pub(crate) fn encode_head(
        self,
        request: &Request,
        format: BulkFormat,
    ) -> Result<Bytes, Malformed> {
        match self {
            GroupId::Metadata => request.encode(),
            GroupId::Shard(shard) => {
                let [low, high] = shard.0.to_le_bytes();
                request.encode_after(vec![low, high, u8::from(format == BulkFormat::Single)])
            }
        }
    }

    /// Reads a head that went to a shard's group.
    pub(crate) fn decode_shard_head(
        head: &[u8],
    ) -> Result<(ShardId, BulkFormat, Request), Malformed> {
        let Some((&[low, high, format], request)) = head.split_first_chunk::<3>() else {
            return Err(Malformed::new("request", "cut short"));
        };
        let format = match format {
            0 => BulkFormat::Packed,
            1 => BulkFormat::Single,
            other => {
                return Err(Malformed::new(
                    "request",
                    format!("unknown form {other} of its bulk"),
                ));
            }
        };
        let shard = ShardId(u16::from_le_bytes([low, high]));
        Ok((
            shard,
            format,
            Request::decode(request, FeatureLevel::FIRST)?,
        ))
    }
}

/// A candidate's request for a vote.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
pub(crate) struct Candidacy {
    pub(crate) vote: VoteRecord,
    pub(crate) last: Option<LogIdRecord>,
    pub(crate) transfer: bool,
}

/// The message that completes a snapshot.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct SnapshotEnd {
    pub(crate) vote: VoteRecord,
    pub(crate) last: Option<LogIdRecord>,
    pub(crate) membership: MembershipRecord,
    /// BLAKE3 of the bulk of all parts.
    pub(crate) digest: [u8; 32],
}

/// A reply.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) enum Reply {
    /// The request could not be served; for people.
    Failed(String),
    /// All entries are stored.
    Appended,
    /// Entries up to here are stored.
    AppendedUpTo(Option<LogIdRecord>),
    /// The entry before the first one does not match.
    Conflict,
    /// A newer vote is known.
    HigherVote(VoteRecord),
    /// Answer to both kinds of candidacy.
    Vote {
        vote: VoteRecord,
        granted: bool,
        last: Option<LogIdRecord>,
    },
    /// The hand-over goes on.
    Transferring,
    /// The hand-over was refused, because a newer vote is known.
    TransferVoteChanged {
        expected: VoteRecord,
        actual: VoteRecord,
    },
    /// The hand-over was refused, because entries are missing.
    TransferNotFlushed {
        expected: Option<LogIdRecord>,
        actual: Option<LogIdRecord>,
    },
    /// The part was taken.
    SnapshotPart,
    /// The snapshot was judged; the vote tells whether it was installed.
    Snapshot { vote: VoteRecord },
    /// The outcome of each proposal.
    Proposed { results: Vec<Decision> },
    /// The answering node does not lead.
    NotLeader { leader: Option<LeaderHint> },
    /// The lease is renewed.
    Granted(LeaseGrant),
    /// The sending node is not a member.
    NotMember,
    /// Done.
    Done,
    /// Up to here.
    Index(u64),
    /// Answer to a probe.
    ClusterInfo {
        cluster: Option<u128>,
        fresh: bool,
        leader: Option<LeaderHint>,
    },
    /// The sending node is a member now.
    Joined,
    /// No, and why; for people.
    Refused(String),
    /// So far, by the number of the group's log.
    Positions(Vec<(u64, RaftPosition)>, Members),
}

/// The members of the metadata group, as a node's log has them.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct Members {
    /// The entry that names them.
    pub(crate) as_of: Option<LogIdRecord>,
    pub(crate) names: Vec<(NodeId, String)>,
}

/// A renewed lease.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeaseGrant {
    /// Counted from when the request was sent.
    pub(crate) nanos: u64,
    /// The lease holds only for a table that has applied this.
    pub(crate) must_apply: u64,
}

/// The node to ask instead.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct LeaderHint {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) address: String,
}

/// A one-way message.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
pub(crate) enum Notification {
    /// A start of the sending node's process has applied up to here.
    Applied {
        incarnation: Incarnation,
        applied: u64,
    },
    /// Which edition of its own data the sending node has written, and which one of the receiver's
    /// it knows (see [`crate::generations`]). Only to nodes that know [`Level::DATA_GENERATIONS`].
    Generations { own: u64, yours: u64 },
}

macro_rules! versioned_archive {
    ($type:ident, $what:literal) => {
        impl $type {
            pub(crate) fn encode(&self) -> Result<Bytes, Malformed> {
                let bytes = rkyv::api::high::to_bytes_in::<_, rancor::Error>(self, vec![VERSION])
                    .map_err(|e| Malformed::new($what, e))?;
                Ok(bytes.into())
            }

            pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
                rkyv::from_bytes::<Self, rancor::Error>(strip_version(bytes, $what)?)
                    .map_err(|e| Malformed::new($what, e))
            }
        }
    };
}

impl Request {
    pub(crate) fn encode(&self) -> Result<Bytes, Malformed> {
        self.encode_after(Vec::new())
    }

    /// Encodes it behind what is in `bytes`.
    fn encode_after(&self, mut bytes: Vec<u8>) -> Result<Bytes, Malformed> {
        bytes.push(self.level().0);
        let bytes = rkyv::api::high::to_bytes_in::<_, rancor::Error>(self, bytes)
            .map_err(|e| Malformed::new("request", e))?;
        Ok(bytes.into())
    }

    /// Reads one of any level up to `known`.
    pub(crate) fn decode(bytes: &[u8], max_level: FeatureLevel) -> Result<Self, Malformed> {
        rkyv::from_bytes::<Self, rancor::Error>(strip_level(bytes, max_level, "request")?)
            .map_err(|e| Malformed::new("request", e))
    }

    /// Whether the answer binds this node: it says that it has voted, or stored something.
    pub(crate) fn is_raft_request(&self) -> bool {
        match self {
            Request::Append { .. }
            | Request::Vote(_)
            | Request::PreVote(_)
            | Request::Transfer { .. }
            | Request::Snapshot { .. } => true,
            Request::Propose { .. }
            | Request::Renew { .. }
            | Request::Release { .. }
            | Request::ReadIndex
            | Request::Probe
            | Request::BootstrapPromise { .. }
            | Request::Join { .. }
            | Request::NodeUpCheck
            | Request::Positions => false,
        }
    }

    /// The least level at which the receiver can read it.
    fn level(&self) -> FeatureLevel {
        match self {
            Request::Append { .. }
            | Request::Vote(_)
            | Request::PreVote(_)
            | Request::Transfer { .. }
            | Request::Snapshot { .. }
            | Request::Renew { .. }
            | Request::Release { .. }
            | Request::ReadIndex
            | Request::Probe
            | Request::BootstrapPromise { .. }
            | Request::Join { .. } => FeatureLevel::FIRST,
            Request::Propose { proposals } => required_level(proposals),
            Request::NodeUpCheck => FeatureLevel::CONTINUITY,
            Request::Positions => FeatureLevel::RAFT_POSITIONS,
        }
    }
}

versioned_archive!(Reply, "reply");
versioned_archive!(Notification, "message");

/// An entry of at least this, stored, stays in the memory that it came in; what else that pins is little.
const SHARED_BYTES_MIN: usize = 64 << 10;

/// Entries as bulk: `index u64, length u32, stored entry` each, little endian.
pub(crate) fn pack_entries(entries: &[Entry]) -> Result<Bytes, Malformed> {
    let stored: Vec<Bytes> = entries
        .iter()
        .map(encode_entry)
        .collect::<Result<_, Malformed>>()?;
    let mut bulk = Vec::with_capacity(stored.iter().map(|stored| stored.len() + 12).sum());
    for (entry, stored) in entries.iter().zip(stored) {
        bulk.put_u64_le(entry.log_id.index);
        bulk.put_u32_le(length(&stored)?);
        bulk.put_slice(&stored);
    }
    Ok(bulk.into())
}

/// The entries in a bulk. Their payloads share its memory.
pub(crate) fn unpack_entries(mut bulk: Bytes) -> Result<Vec<Entry>, Malformed> {
    let mut entries = Vec::new();
    while !bulk.is_empty() {
        let truncated = || Malformed::new("entries", "cut short");
        let index = bulk.try_get_u64_le().map_err(|_| truncated())?;
        let len = bulk.try_get_u32_le().map_err(|_| truncated())? as usize;
        if bulk.len() < len {
            return Err(truncated());
        }
        entries.push(decode_received(index, &bulk.split_to(len))?);
    }
    Ok(entries)
}

/// An entry out of what arrived.
fn decode_received(index: u64, stored: &Bytes) -> Result<Entry, Malformed> {
    let mut entry = decode_entry(index, stored)?;
    if stored.len() < SHARED_BYTES_MIN
        && let EntryPayload::Normal(payload) = &mut entry.payload
    {
        // The log keeps entries for long: a small one must not keep all that it came with.
        payload.detach();
    }
    Ok(entry)
}

/// The one entry, as bulk that copies nothing: the receiver knows its index from the entry before it.
pub(crate) fn single_entry(entries: &[Entry]) -> Option<Bytes> {
    let [entry] = entries else { return None };
    let stored = encode_entry(entry).ok()?;
    (stored.len() >= SHARED_BYTES_MIN).then_some(stored)
}

/// The entry of a bulk that [`single_entry`] made.
pub(crate) fn unpack_single_entry(index: u64, bulk: &Bytes) -> Result<Entry, Malformed> {
    decode_received(index, bulk)
}

/// Appends a record of a snapshot: `length u32, length u32, key, value`, little endian.
pub(crate) fn pack_record(key: &[u8], value: &[u8], bulk: &mut Vec<u8>) -> Result<(), Malformed> {
    bulk.put_u32_le(length(key)?);
    bulk.put_u32_le(length(value)?);
    bulk.put_slice(key);
    bulk.put_slice(value);
    Ok(())
}

/// The records in a bulk, which they share.
pub(crate) fn unpack_records(
    mut bulk: Bytes,
    records: &mut Vec<(Bytes, Bytes)>,
) -> Result<(), Malformed> {
    while !bulk.is_empty() {
        let truncated = || Malformed::new("records", "cut short");
        let key = bulk.try_get_u32_le().map_err(|_| truncated())? as usize;
        let value = bulk.try_get_u32_le().map_err(|_| truncated())? as usize;
        if bulk.len() < key.saturating_add(value) {
            return Err(truncated());
        }
        records.push((bulk.split_to(key), bulk.split_to(value)));
    }
    Ok(())
}

fn length(bytes: &[u8]) -> Result<u32, Malformed> {
    u32::try_from(bytes.len())
        .map_err(|_| Malformed::new("bulk", format!("{} bytes in one piece", bytes.len())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{LeaderId, LogId, Payload};

    #[test]
    fn request_head_round_trips_and_rejects_truncation() {
        let vote = VoteRecord {
            term: 3,
            node: NodeId(4),
            committed: true,
        };
        let request = Request::Append {
            vote,
            previous: Some(LogIdRecord {
                term: 1,
                leader: NodeId(2),
                index: 9,
            }),
            committed: None,
        };
        let bytes = request.encode().unwrap();
        assert_eq!(
            Request::decode(&bytes, FeatureLevel::FIRST).unwrap(),
            request
        );
        for cut in 0..bytes.len() {
            assert!(
                Request::decode(&bytes[..cut], FeatureLevel::NEWEST).is_err(),
                "cut to {cut}"
            );
        }
        let mut newer = bytes.to_vec();
        newer[0] = FeatureLevel::NEWEST.0 + 1;
        assert!(Request::decode(&newer, FeatureLevel::NEWEST).is_err());
        let newer = Request::NodeUpCheck.encode().unwrap();
        assert!(Request::decode(&newer, FeatureLevel::NEWEST).is_ok());
        assert!(Request::decode(&newer, FeatureLevel::FIRST).is_err());
    }

    /// Nodes of an older release read the first of them.
    #[test]
    fn notification_encoding_matches_golden_bytes() {
        let applied = Notification::Applied {
            incarnation: Incarnation(3),
            applied: 9,
        };
        let generations = Notification::Generations { own: 3, yours: 9 };
        for (notification, kind) in [(applied, 0), (generations, 1)] {
            let mut golden = [0; 18];
            (golden[0], golden[1], golden[2], golden[10]) = (VERSION, kind, 3, 9);
            assert_eq!(&notification.encode().unwrap()[..], golden);
            assert_eq!(Notification::decode(&golden).unwrap(), notification);
        }
    }

    #[test]
    fn shard_request_head_carries_shard_and_format() {
        let request = Request::ReadIndex;
        let group = GroupId::Shard(ShardId(0x1234));
        for format in [BulkFormat::Packed, BulkFormat::Single] {
            let head = group.encode_head(&request, format).unwrap();
            assert_eq!(head[..2], [0x34, 0x12]);
            assert_eq!(
                GroupId::decode_shard_head(&head).unwrap(),
                (ShardId(0x1234), format, request.clone())
            );
            for cut in 0..head.len() {
                assert!(
                    GroupId::decode_shard_head(&head[..cut]).is_err(),
                    "cut to {cut}"
                );
            }
        }
        let mut unknown = group
            .encode_head(&request, BulkFormat::Single)
            .unwrap()
            .to_vec();
        unknown[2] = 7;
        assert!(GroupId::decode_shard_head(&unknown).is_err());
    }

    #[test]
    fn large_entry_is_sent_and_received_without_copy() {
        let log_id = LogId::new(
            LeaderId {
                term: 1,
                node_id: NodeId(2),
            },
            7,
        );
        let payload = EntryPayload::Normal(Payload::new(vec![7; SHARED_BYTES_MIN].into()));
        let stored = encode_entry(&Entry { log_id, payload }).unwrap();
        let read = decode_entry(7, &stored).unwrap();
        let bulk = single_entry(std::slice::from_ref(&read)).unwrap();
        assert_eq!(bulk.as_ptr(), stored.as_ptr());
        let arrived = unpack_single_entry(7, &bulk).unwrap();
        assert_eq!(format!("{arrived:?}"), format!("{read:?}"));
        assert_eq!(encode_entry(&arrived).unwrap().as_ptr(), bulk.as_ptr());
        let packed = unpack_entries(pack_entries(&[read.clone(), read]).unwrap()).unwrap();
        assert_eq!(encode_entry(&packed[1]).unwrap(), stored);
        let small = decode_entry(7, &stored.slice(..100)).unwrap();
        assert_eq!(single_entry(std::slice::from_ref(&small)), None);
        let small = unpack_entries(pack_entries(&[small]).unwrap()).unwrap();
        let EntryPayload::Normal(payload) = &small[0].payload else {
            panic!("{small:?}")
        };
        assert_eq!(
            payload.stored(),
            None,
            "it does not hold on to what it came with"
        );
    }

    #[test]
    fn bulk_round_trips_and_rejects_truncation() {
        let entry = |index, payload| Entry {
            log_id: LogId::new(
                LeaderId {
                    term: 1,
                    node_id: NodeId(2),
                },
                index,
            ),
            payload,
        };
        let entries = vec![
            entry(4, EntryPayload::Blank),
            entry(
                5,
                EntryPayload::Normal(Payload::new(Bytes::from_static(b"hare"))),
            ),
        ];
        let bulk = pack_entries(&entries).unwrap();
        let back = unpack_entries(bulk.clone()).unwrap();
        assert_eq!(format!("{back:?}"), format!("{entries:?}"));
        let first = pack_entries(&entries[..1]).unwrap().len();
        for cut in (1..bulk.len()).filter(|cut| *cut != first) {
            assert!(unpack_entries(bulk.slice(..cut)).is_err(), "cut to {cut}");
        }
        let mut bulk = Vec::new();
        pack_record(b"key", b"value", &mut bulk).unwrap();
        let mut records = Vec::new();
        unpack_records(bulk.clone().into(), &mut records).unwrap();
        assert_eq!(
            records,
            vec![(Bytes::from_static(b"key"), Bytes::from_static(b"value"))]
        );
        for cut in 1..bulk.len() {
            assert!(
                unpack_records(Bytes::copy_from_slice(&bulk[..cut]), &mut Vec::new()).is_err(),
                "cut to {cut}"
            );
        }
    }
}
