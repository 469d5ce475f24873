//! The messages exchanged between the members of a group.
//!
//! A transport frame has a head and a bulk part. The head is one of:
//! - a [`FeatureLevel`] byte and an archived [`Request`]
//! - a version byte and an archived [`Reply`]
//! - a version byte and an archived [`Notification`], for a one-way message
//!
//! A request to a shard group has a prefix before its head: the shard (`u16`, little-endian) and a
//! byte for the format of the [bulk](crate::raft::bulk). Everything is validated on arrival.

use bytes::Bytes;
use rkyv::rancor;
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::{FeatureLevel, Incarnation, NodeId, ShardId};

use crate::raft::entry::{
    Decision, LogIdRecord, Malformed, MembershipRecord, Proposal, VoteRecord, decode_versioned,
    encode_versioned, required_level, strip_level,
};
use crate::raft::position::RaftPosition;

/// A request from one group member to another.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) enum Request {
    /// Raft's AppendEntries, also used as a heartbeat. The bulk holds the entries.
    Append {
        vote: VoteRecord,
        previous: Option<LogIdRecord>,
        committed: Option<LogIdRecord>,
    },
    /// Raft's RequestVote.
    Vote(Candidacy),
    /// Checks whether the candidate would get the vote, without changing the term.
    PreVote(Candidacy),
    /// Transfers leadership.
    Transfer {
        from: VoteRecord,
        to: NodeId,
        last: Option<LogIdRecord>,
    },
    /// One part of a snapshot, with records in the bulk. The parts of a transfer arrive in order,
    /// and `end` is set on the last.
    Snapshot {
        transfer: u64,
        number: u64,
        end: Option<SnapshotEnd>,
    },
    /// Proposals of the sending node, in order.
    Propose { proposals: Vec<Proposal> },
    /// Requests a lease renewal and reports the sender's applied index.
    Renew {
        incarnation: Incarnation,
        applied: u64,
    },
    /// Gives up the lease for the rest of the sender's incarnation, so that the leader need not
    /// wait for it to expire.
    Release { incarnation: Incarnation },
    /// Requests the index that must be applied to see all acknowledged changes.
    ReadIndex,
    /// Requests the receiver's cluster id and leader. Sent by a node that is looking for a cluster.
    Probe,
    /// Requests the receiver's consent to bootstrap a cluster of exactly these nodes.
    BootstrapPromise { names: Vec<String> },
    /// Requests membership for the sender.
    Join { name: String, address: String },
    /// Requests the leader's permission for the sender, which has just started, to propose
    /// `NodeUp`.
    NodeUpCheck,
    /// Requests the receiver's Raft position in each group.
    Positions,
    /// Requests a description of the data that a shard's replica has, before a snapshot is sent.
    SnapshotBase,
    /// Requests the digest of the receiver's routing table after the entry at this index.
    TableDigest { index: u64 },
    /// Like `SnapshotBase`, with a description of the coming snapshot in the bulk. The receiver may
    /// free the data that the snapshot no longer has.
    SnapshotOffer { vote: VoteRecord },
}

/// Identifies the group that a request is addressed to.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum GroupId {
    /// The metadata group.
    Metadata,
    /// The group of a shard.
    Shard(ShardId),
}

/// The format of the bulk in an append to a shard group.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum BulkFormat {
    /// Any number of entries, encoded by [`pack_entries`](crate::raft::bulk::pack_entries).
    Packed,
    /// One large entry, encoded by [`single_entry`](crate::raft::bulk::single_entry).
    Single,
    /// Packed entries with shared bodies, in the format of
    /// [`pieces`](crate::raft::shared_bodies::pieces).
    Pieces,
}

impl GroupId {
    /// Returns the number of the group's log in the log store.
    pub(crate) fn number(self) -> u64 {
        match self {
            GroupId::Metadata => crate::raft::log::METADATA,
            GroupId::Shard(shard) => crate::raft::log::group_of(shard),
        }
    }

    /// Encodes the head of a request to this group.
    pub(crate) fn encode_head(
        self,
        request: &Request,
        format: BulkFormat,
    ) -> Result<Bytes, Malformed> {
        match self {
            GroupId::Metadata => request.encode(),
            GroupId::Shard(shard) => {
                let [low, high] = shard.0.to_le_bytes();
                let format = match format {
                    BulkFormat::Packed => 0,
                    BulkFormat::Single => 1,
                    BulkFormat::Pieces => 2,
                };
                request.encode_after(vec![low, high, format])
            }
        }
    }

    /// Decodes the head of a request to a shard group.
    pub(crate) fn decode_shard_head(
        head: &[u8],
    ) -> Result<(ShardId, BulkFormat, Request), Malformed> {
        let Some((&[low, high, format], request)) = head.split_first_chunk::<3>() else {
            return Err(Malformed::new("request", "truncated"));
        };
        let format = match format {
            0 => BulkFormat::Packed,
            1 => BulkFormat::Single,
            2 => BulkFormat::Pieces,
            other => {
                return Err(Malformed::new(
                    "request",
                    format!("unknown bulk format {other}"),
                ));
            }
        };
        let shard = ShardId(u16::from_le_bytes([low, high]));
        Ok((
            shard,
            format,
            Request::decode(request, FeatureLevel::NEWEST)?,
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

/// Metadata sent with the last part of a snapshot.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct SnapshotEnd {
    pub(crate) vote: VoteRecord,
    pub(crate) last: Option<LogIdRecord>,
    pub(crate) membership: MembershipRecord,
    /// BLAKE3 hash of the bulk of all parts.
    pub(crate) digest: [u8; 32],
}

/// The reply to a `Request`.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) enum Reply {
    /// The request failed, for the given human-readable reason.
    Failed(String),
    /// All entries are stored.
    Appended,
    /// Never sent. It keeps the numbering of the later variants.
    AppendedUpTo(Option<LogIdRecord>),
    /// The receiver's log does not match the entry before the first appended one.
    Conflict,
    /// The receiver has a higher vote.
    HigherVote(VoteRecord),
    /// The response to a vote or pre-vote request.
    Vote {
        vote: VoteRecord,
        granted: bool,
        last: Option<LogIdRecord>,
    },
    /// The leadership transfer is proceeding.
    Transferring,
    /// The leadership transfer was refused because the receiver has a newer vote.
    TransferVoteChanged {
        expected: VoteRecord,
        actual: VoteRecord,
    },
    /// The leadership transfer was refused because the receiver lacks entries.
    TransferNotFlushed {
        expected: Option<LogIdRecord>,
        actual: Option<LogIdRecord>,
    },
    /// The snapshot part was accepted.
    SnapshotPart,
    /// The whole snapshot was processed. The vote shows whether it was installed.
    Snapshot { vote: VoteRecord },
    /// The outcome of each proposal.
    Proposed { results: Vec<Decision> },
    /// The receiver is not the leader.
    NotLeader { leader: Option<LeaderHint> },
    /// The lease is renewed.
    Granted(LeaseGrant),
    /// The requester is not a member.
    NotMember,
    /// The request succeeded.
    Done,
    /// The index that `ReadIndex` requested.
    Index(u64),
    /// The response to a probe.
    ClusterInfo {
        cluster: Option<u128>,
        fresh: bool,
        leader: Option<LeaderHint>,
    },
    /// The requester is now a member.
    Joined,
    /// The request was refused, for the given human-readable reason.
    Refused(String),
    /// The receiver's Raft positions by log number, and the metadata group's members.
    Positions(Vec<(u64, RaftPosition)>, Members),
    /// The description that `SnapshotBase` or `SnapshotOffer` requested.
    SnapshotBase(Vec<u8>),
    /// The term of the entry that `TableDigest` named, and the first bytes of the digest after it.
    TableDigest { term: u64, checksum: u64 },
}

impl Reply {
    /// Whether this reply to an append accepts its sender as the current leader.
    pub(crate) fn accepts_leader(&self) -> bool {
        matches!(self, Self::Appended | Self::Conflict)
    }
}

/// The metadata group's members according to one node's log.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct Members {
    /// The membership entry that lists them.
    pub(crate) as_of: Option<LogIdRecord>,
    pub(crate) names: Vec<(NodeId, String)>,
}

/// A granted or renewed lease.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeaseGrant {
    /// The lease's duration, counted from when the request was sent.
    pub(crate) nanos: u64,
    /// The lease is valid only once the table has applied this index.
    pub(crate) must_apply: u64,
}

/// The leader to which a request is redirected.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct LeaderHint {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) address: String,
}

/// A one-way message.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
pub(crate) enum Notification {
    /// Reports the last index that an incarnation of the sender has applied.
    Applied {
        incarnation: Incarnation,
        applied: u64,
    },
    /// Reports the sender's own data generation and the latest generation of the receiver that it
    /// knows (see `DataGenerations`).
    Generations { own: u64, yours: u64 },
    /// Reports that the sender routes while it applies a large entry.
    ApplyingLargeEntry,
}

macro_rules! versioned_archive {
    ($type:ident, $item:literal) => {
        impl $type {
            pub(crate) fn encode(&self) -> Result<Bytes, Malformed> {
                encode_versioned(self, $item).map(Bytes::from)
            }

            pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
                decode_versioned(bytes, $item)
            }
        }
    };
}

impl Request {
    pub(crate) fn encode(&self) -> Result<Bytes, Malformed> {
        self.encode_after(Vec::new())
    }

    /// Appends the encoded request to `bytes`.
    fn encode_after(&self, mut bytes: Vec<u8>) -> Result<Bytes, Malformed> {
        bytes.push(self.level().0);
        let bytes = rkyv::api::high::to_bytes_in::<_, rancor::Error>(self, bytes)
            .map_err(|e| Malformed::new("request", e))?;
        Ok(bytes.into())
    }

    /// Decodes a request of any feature level up to `max_level`.
    pub(crate) fn decode(bytes: &[u8], max_level: FeatureLevel) -> Result<Self, Malformed> {
        rkyv::from_bytes::<Self, rancor::Error>(strip_level(bytes, max_level, "request")?)
            .map_err(|e| Malformed::new("request", e))
    }

    /// Whether the reply commits this node to something in Raft: a vote, or having stored data.
    pub(crate) fn is_raft_request(&self) -> bool {
        match self {
            Request::Append { .. }
            | Request::Vote(_)
            | Request::PreVote(_)
            | Request::Transfer { .. }
            | Request::Snapshot { .. }
            | Request::SnapshotOffer { .. } => true,
            Request::Propose { .. }
            | Request::Renew { .. }
            | Request::Release { .. }
            | Request::ReadIndex
            | Request::Probe
            | Request::BootstrapPromise { .. }
            | Request::Join { .. }
            | Request::NodeUpCheck
            | Request::TableDigest { .. }
            | Request::Positions
            | Request::SnapshotBase => false,
        }
    }

    /// Returns the lowest feature level at which the receiver can decode this request.
    fn level(&self) -> FeatureLevel {
        if let Request::Propose { proposals } = self {
            required_level(proposals)
        } else {
            FeatureLevel::OLDEST_SERVED
        }
    }
}

versioned_archive!(Reply, "reply");
versioned_archive!(Notification, "message");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::entry::VERSION;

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
            Request::decode(&bytes, FeatureLevel::OLDEST_SERVED).unwrap(),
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
        // Release 1.1.0 gives most requests the first level.
        newer[0] = FeatureLevel::FIRST.0;
        assert_eq!(
            Request::decode(&newer, FeatureLevel::NEWEST).unwrap(),
            request
        );
    }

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
        for format in [BulkFormat::Packed, BulkFormat::Single, BulkFormat::Pieces] {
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
}
