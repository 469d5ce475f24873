//! Encoding of log entries, on disk and between nodes, and of the proposal batches that the
//! metadata group's entries carry.
//!
//! ```text
//! entry      version (1) kind (1) term (8) leader (8) payload
//!   kind 0   blank: no payload
//!   kind 1   normal: a batch in the metadata group, opaque bytes in a shard group
//!   kind 2   membership: an archived [`MembershipRecord`]
//! batch      level (1) archived [`ProposalBatch`]
//! ```
//! Integers are little-endian. The entry's index is the storage key and is not encoded. A batch's
//! level is the highest [`FeatureLevel`] that any of its commands requires, and at least
//! [`FeatureLevel::OLDEST_SERVED`]. Old releases wrote lower ones. Archives use rkyv
//! (little-endian, unaligned, 32-bit pointers) and are validated on every read.

use bytes::Bytes;
use openraft::entry::RaftEntry;
use rkyv::api::high::{HighDeserializer, HighSerializer, HighValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::{Command, CommandOutcome, FeatureLevel, Incarnation, NodeId};

use crate::raft::{
    Entry, EntryPayload, LeaderId, LogId, Member, Membership, Payload, StoredMembership, Vote,
};

/// Format version of stored entries and records.
pub(crate) const VERSION: u8 = 1;
const HEADER_BYTES: usize = 18;
const BLANK: u8 = 0;
const PROPOSALS: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Error for stored or received bytes that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed {item}: {reason}")]
pub(crate) struct Malformed {
    pub(crate) item: &'static str,
    pub(crate) reason: String,
}

impl Malformed {
    pub(crate) fn new(item: &'static str, reason: impl ToString) -> Self {
        Self {
            item,
            reason: reason.to_string(),
        }
    }

    /// Converts to the error type that openraft's storage traits use.
    pub(crate) fn io(self) -> std::io::Error {
        std::io::Error::new(std::io::ErrorKind::InvalidData, self)
    }
}

/// The payload of a normal entry in the metadata group.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct ProposalBatch {
    pub(crate) proposals: Vec<Proposal>,
}

/// A command with its proposer and sequence number, so that retries can be deduplicated.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Proposal {
    /// The proposing node.
    pub(crate) node: NodeId,
    /// The incarnation of the proposing process.
    pub(crate) incarnation: Incarnation,
    /// Sequence number within the incarnation, starting at 1. It is 0 for a proposal that is never
    /// retried.
    pub(crate) sequence: u64,
    /// All proposals below this sequence number are acknowledged or abandoned, and will not be sent
    /// again.
    pub(crate) completed_below: u64,
    pub(crate) command: Command,
}

/// The result of applying an entry: one decision per proposal, and none for blank and membership
/// entries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct EntryResults {
    pub(crate) results: Vec<Decision>,
}

/// The state machine's decision on a proposal.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    /// The proposal was applied, by this entry or an earlier one.
    Done {
        /// The log index at which it was applied.
        index: u64,
        outcome: CommandOutcome,
    },
    /// An earlier proposal of this proposer is missing. The proposer must resend all outstanding
    /// proposals in order.
    Early,
    /// The proposer has abandoned the proposal or has restarted.
    Late,
}

impl ProposalBatch {
    pub(crate) fn encode(&self) -> Result<Payload, Malformed> {
        let level = required_level(&self.proposals);
        let bytes = rkyv::api::high::to_bytes_in::<_, rancor::Error>(self, vec![level.0])
            .map_err(|e| Malformed::new("batch", e))?;
        Ok(Payload::new(bytes.into()))
    }

    /// Decodes a batch of any feature level up to `max_level`.
    pub(crate) fn decode(payload: &Payload, max_level: FeatureLevel) -> Result<Self, Malformed> {
        let archive = strip_level(payload.bytes(), max_level, "batch")?;
        rkyv::from_bytes::<Self, rancor::Error>(archive).map_err(|e| Malformed::new("batch", e))
    }
}

/// Returns the feature level needed to decode these proposals. No release that is too old to be a peer
/// may read them.
pub(crate) fn required_level(proposals: &[Proposal]) -> FeatureLevel {
    let levels = proposals.iter().map(|proposal| proposal.command.level());
    levels.fold(FeatureLevel::OLDEST_SERVED, FeatureLevel::max)
}

/// Strips the leading feature level byte. Fails if the level is above `max_level`.
pub(crate) fn strip_level<'a>(
    bytes: &'a [u8],
    max_level: FeatureLevel,
    item: &'static str,
) -> Result<&'a [u8], Malformed> {
    match bytes.split_first() {
        Some((level, rest))
            if (FeatureLevel::FIRST..=max_level).contains(&FeatureLevel(*level)) =>
        {
            Ok(rest)
        }
        Some((level, _)) => Err(Malformed::new(
            item,
            format!(
                "feature level {level}, but this release supports up to {max_level}; run the newer release"
            ),
        )),
        None => Err(Malformed::new(item, "empty")),
    }
}

pub(crate) type RecordSerializer<'a> = HighSerializer<Vec<u8>, ArenaHandle<'a>, rancor::Error>;

/// Encodes a version byte and the archive of `record`, which errors call `item`.
pub(crate) fn encode_versioned(
    record: &impl for<'a> Serialize<RecordSerializer<'a>>,
    item: &'static str,
) -> Result<Vec<u8>, Malformed> {
    rkyv::api::high::to_bytes_in::<_, rancor::Error>(record, vec![VERSION])
        .map_err(|e| Malformed::new(item, e))
}

/// Decodes the output of [`encode_versioned`].
pub(crate) fn decode_versioned<T>(bytes: &[u8], item: &'static str) -> Result<T, Malformed>
where
    T: Archive,
    T::Archived: for<'a> CheckBytes<HighValidator<'a, rancor::Error>>
        + Deserialize<T, HighDeserializer<rancor::Error>>,
{
    rkyv::from_bytes::<T, rancor::Error>(strip_version(bytes, item)?)
        .map_err(|e| Malformed::new(item, e))
}

/// Strips the leading version byte. Fails unless it equals `VERSION`.
pub(crate) fn strip_version<'a>(
    bytes: &'a [u8],
    item: &'static str,
) -> Result<&'a [u8], Malformed> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => Ok(rest),
        Some((version, _)) => Err(Malformed::new(
            item,
            format!(
                "format version {version}, but this release supports {VERSION}; run the newer release"
            ),
        )),
        None => Err(Malformed::new(item, "empty")),
    }
}

/// Serializable form of a log id.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogIdRecord {
    pub(crate) term: u64,
    pub(crate) leader: NodeId,
    pub(crate) index: u64,
}

impl From<LogId> for LogIdRecord {
    fn from(id: LogId) -> Self {
        let leader = id.committed_leader_id();
        Self {
            term: leader.term,
            leader: leader.node_id,
            index: id.index,
        }
    }
}

impl From<LogIdRecord> for LogId {
    fn from(id: LogIdRecord) -> Self {
        LogId::new(
            LeaderId {
                term: id.term,
                node_id: id.leader,
            },
            id.index,
        )
    }
}

/// Serializable form of a vote.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct VoteRecord {
    pub(crate) term: u64,
    pub(crate) node: NodeId,
    pub(crate) committed: bool,
}

impl From<Vote> for VoteRecord {
    fn from(vote: Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            node: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }
}

impl From<VoteRecord> for Vote {
    fn from(vote: VoteRecord) -> Self {
        if vote.committed {
            Vote::new_committed(vote.term, vote.node)
        } else {
            Vote::new(vote.term, vote.node)
        }
    }
}

/// Serializable form of a membership and the log id of its entry.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct MembershipRecord {
    /// `None` for the empty membership that a new node starts with.
    pub(crate) at: Option<LogIdRecord>,
    /// The sets of voters: one, or two in a joint membership.
    pub(crate) voters: Vec<Vec<NodeId>>,
    /// All members.
    pub(crate) members: Vec<MemberRecord>,
}

/// Serializable form of a member.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct MemberRecord {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) address: String,
}

impl MembershipRecord {
    pub(crate) fn new(at: Option<LogId>, membership: &Membership) -> Self {
        Self {
            at: at.map(Into::into),
            voters: membership
                .get_joint_config()
                .iter()
                .map(|set| set.iter().copied().collect())
                .collect(),
            members: membership
                .nodes()
                .map(|(node, member)| MemberRecord {
                    node: *node,
                    name: member.name.clone(),
                    address: member.address.clone(),
                })
                .collect(),
        }
    }

    pub(crate) fn stored(membership: &StoredMembership) -> Self {
        Self::new(*membership.log_id(), membership.membership())
    }

    pub(crate) fn membership(self) -> Result<Membership, Malformed> {
        let voters: Vec<_> = self
            .voters
            .into_iter()
            .map(|set| set.into_iter().collect())
            .collect();
        let members = self.members.into_iter().map(|m| {
            (
                m.node,
                Member {
                    name: m.name,
                    address: m.address,
                },
            )
        });
        if voters.is_empty() {
            return Ok(Membership::default());
        }
        Membership::new(
            voters,
            members.collect::<std::collections::BTreeMap<_, _>>(),
        )
        .map_err(|e| Malformed::new("membership", e))
    }

    pub(crate) fn into_stored(self) -> Result<StoredMembership, Malformed> {
        Ok(StoredMembership::new(
            self.at.map(Into::into),
            self.membership()?,
        ))
    }
}

/// Encodes an entry, without its index, for storage or sending. An entry that was decoded earlier
/// shares its original buffer.
pub(crate) fn encode_entry(entry: &Entry) -> Result<Bytes, Malformed> {
    let (kind, membership);
    let payload: &[u8] = match &entry.payload {
        EntryPayload::Blank => {
            kind = BLANK;
            &[]
        }
        EntryPayload::Normal(payload) => {
            if let Some(stored) = payload.stored()
                && decode_log_id(entry.log_id.index, stored).is_ok_and(|id| id == entry.log_id)
            {
                return Ok(stored.clone());
            }
            kind = PROPOSALS;
            payload.bytes()
        }
        EntryPayload::Membership(new) => {
            kind = MEMBERSHIP;
            let record = MembershipRecord::new(None, new);
            membership = rkyv::to_bytes::<rancor::Error>(&record)
                .map_err(|e| Malformed::new("membership", e))?;
            &membership
        }
    };
    Ok(with_header(
        kind,
        entry.log_id.committed_leader_id(),
        &[payload],
    ))
}

/// Creates the payload of an entry that `leader` proposes, already encoded for the log and the followers.
pub(crate) fn proposed_payload(leader: &LeaderId, parts: &[Bytes]) -> Payload {
    Payload::from_stored(with_header(PROPOSALS, leader, parts), HEADER_BYTES).into_new()
}

fn with_header(kind: u8, leader: &LeaderId, parts: &[impl AsRef<[u8]>]) -> Bytes {
    let len: usize = parts.iter().map(|part| part.as_ref().len()).sum();
    let mut bytes = Vec::with_capacity(HEADER_BYTES + len);
    bytes.extend_from_slice(&[VERSION, kind]);
    bytes.extend_from_slice(&leader.term.to_le_bytes());
    bytes.extend_from_slice(&leader.node_id.0.to_le_bytes());
    for part in parts {
        bytes.extend_from_slice(part.as_ref());
    }
    bytes.into()
}

/// Decodes the entry at `index`. Its payload shares memory with `bytes`.
pub(crate) fn decode_entry(index: u64, bytes: &Bytes) -> Result<Entry, Malformed> {
    let log_id = decode_log_id(index, bytes)?;
    let payload = match bytes[1] {
        BLANK => EntryPayload::Blank,
        PROPOSALS => EntryPayload::Normal(Payload::from_stored(bytes.clone(), HEADER_BYTES)),
        MEMBERSHIP => {
            let record =
                rkyv::from_bytes::<MembershipRecord, rancor::Error>(&bytes[HEADER_BYTES..])
                    .map_err(|e| Malformed::new("membership", e))?;
            EntryPayload::Membership(record.membership()?)
        }
        kind => {
            return Err(Malformed::new(
                "log entry",
                format!("kind {kind} at index {index}"),
            ));
        }
    };
    Ok(Entry::new(log_id, payload))
}

/// Decodes only the log id of a stored entry.
pub(crate) fn decode_log_id(index: u64, bytes: &[u8]) -> Result<LogId, Malformed> {
    let rest = strip_version(bytes, "log entry")?;
    let Some(([term, leader, ..], _)) = rest.get(1..).map(<[u8]>::as_chunks::<8>) else {
        return Err(Malformed::new(
            "log entry",
            format!("truncated at index {index}"),
        ));
    };
    Ok(LogId::new(
        LeaderId {
            term: u64::from_le_bytes(*term),
            node_id: NodeId(u64::from_le_bytes(*leader)),
        },
        index,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn batch() -> ProposalBatch {
        let proposal = |sequence, command| Proposal {
            node: NodeId(7),
            incarnation: Incarnation(2),
            sequence,
            completed_below: 3,
            command,
        };
        ProposalBatch {
            proposals: vec![
                proposal(
                    4,
                    Command::BootstrapCluster {
                        cluster: 9,
                        shards: 3,
                    },
                ),
                proposal(5, Command::PutVhost { name: "/".into() }),
            ],
        }
    }

    fn id(term: u64, node: u64, index: u64) -> LogId {
        LogId::new(
            LeaderId {
                term,
                node_id: NodeId(node),
            },
            index,
        )
    }

    #[test]
    fn batch_encoding_matches_golden_bytes() {
        let bytes = batch().encode().unwrap();
        assert_eq!(hex(bytes.bytes()), GOLDEN_BATCH);
        // Earlier releases wrote a lower level.
        let stored = Payload::new([&[1], &bytes.bytes()[1..]].concat().into());
        for payload in [bytes, stored] {
            let decoded = ProposalBatch::decode(&payload, FeatureLevel::NEWEST);
            assert_eq!(decoded.unwrap(), batch());
        }
    }

    const GOLDEN_BATCH: &str = concat!(
        "0b07000000000000000200000000000000040000000000000003000000000000000009000000",
        "0000000000000000000000000300000000000000000000000000000000000000000000000000",
        "0000000000000000000000000000000000000000000000000000000700000000000000020000",
        "000000000005000000000000000300000000000000042fffffffffffffff0000000000000000",
        "0000000000000000000000000000000000000000000000000000000000000000000000000000",
        "00000000000000000000000000000034ffffff02000000",
    );

    #[test]
    fn entry_encoding_matches_golden_bytes() {
        let entry = Entry::new(
            id(3, 5, 8),
            EntryPayload::Normal(Payload::new(Bytes::from_static(b"hare"))),
        );
        let bytes = encode_entry(&entry).unwrap();
        assert_eq!(
            &bytes[..],
            b"\x01\x01\x03\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0hare"
        );
        let back = decode_entry(8, &bytes).unwrap();
        assert_eq!(
            encode_entry(&back).unwrap().as_ptr(),
            bytes.as_ptr(),
            "a decoded entry is re-encoded without a copy"
        );
        let mut moved = back.clone();
        moved.log_id = id(4, 5, 8);
        assert_eq!(
            encode_entry(&moved).unwrap()[2],
            4,
            "a changed log id is encoded"
        );
        assert_eq!((back.log_id, back.payload), (entry.log_id, entry.payload));
    }

    #[test]
    fn every_entry_kind_round_trips() {
        let members: BTreeMap<_, _> = [
            (
                NodeId(1),
                Member {
                    name: "a".into(),
                    address: "h:1".into(),
                },
            ),
            (NodeId(2), Member::default()),
        ]
        .into();
        let joint = Membership::new(
            vec![[NodeId(1)].into(), [NodeId(1), NodeId(2)].into()],
            members,
        )
        .unwrap();
        for payload in [
            EntryPayload::Blank,
            EntryPayload::Normal(batch().encode().unwrap()),
            EntryPayload::Membership(joint),
        ] {
            let entry = Entry::new(id(1, 2, 3), payload);
            let back = decode_entry(3, &encode_entry(&entry).unwrap()).unwrap();
            assert_eq!((back.log_id, back.payload), (entry.log_id, entry.payload));
        }
    }

    #[test]
    fn corrupt_entries_are_rejected() {
        let entry = encode_entry(&Entry::new(id(1, 2, 3), EntryPayload::Blank)).unwrap();
        for cut in 0..entry.len() {
            assert!(
                decode_entry(3, &entry.slice(..cut)).is_err(),
                "cut to {cut}"
            );
        }
        for (at, value) in [(0, 2), (1, 9)] {
            let mut bad = entry.to_vec();
            bad[at] = value;
            assert!(decode_entry(3, &bad.into()).is_err(), "byte {at}");
        }
        // The log store verifies a batch's length and checksum. Decoding must still not panic on
        // any input.
        let good = batch().encode().unwrap().into_bytes();
        assert!(
            ProposalBatch::decode(&Payload::new(good.slice(..8)), FeatureLevel::NEWEST).is_err()
        );
        for at in 0..good.len() {
            drop(ProposalBatch::decode(
                &Payload::new(good.slice(..at)),
                FeatureLevel::NEWEST,
            ));
            let mut bad = good.to_vec();
            bad[at] ^= 0x81;
            drop(ProposalBatch::decode(
                &Payload::new(bad.into()),
                FeatureLevel::NEWEST,
            ));
        }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect()
    }
}
