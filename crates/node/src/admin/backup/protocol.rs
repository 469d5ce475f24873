//! The requests of a backup's coordinator to its sources. Variant and field names are part of the wire
//! format. Every request may be repeated.
//!
//! A request is JSON within an admin request. A response is one line of JSON, followed by frames.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_backup::Witness;
use warren_shard_store::backup::{Pass, SelectedQueue};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    Shard(u16, ShardRequest),
    /// Keeps the copies of these shards from expiring.
    Renew(Vec<u16>),
    /// Drops all copies of the backup, except those that are kept.
    Release,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ShardRequest {
    /// Makes the leader copy its state. Returns the copy's `position`, and `copy_us`.
    Pin,
    /// Like `Pin`, for an increment, whose copy outlasts a disk alarm briefly. Needs level 12.
    PinBriefly,
    /// Returns the leader's `position`.
    Position,
    /// Returns the `count` of deleted queues that have pending dead letters, as of a routing table with
    /// at least this index.
    DeletedQueues {
        table_index: u64,
        vhost: Option<String>,
    },
    /// Makes the copy from `pinned` catch up, and selects its queues. Returns the `count` of messages,
    /// and the `damaged` queues.
    Seal {
        pinned: Position,
        through: u64,
        queues: Vec<SelectedQueue>,
        /// Whether to skip unreadable messages instead of failing. Release 1.1.0 neither sets nor reads it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        salvages: bool,
    },
    /// Like `Seal`, for a follower. The `count` is that of the messages which it lacks. Needs level 12.
    Compare {
        pinned: Position,
        through: u64,
        comparison: Comparison,
    },
    /// Releases the data of a compared copy, and keeps its indexes instead of those of the backup
    /// `replaces`. Needs level 12.
    Keep { replaces: Option<String> },
    /// Returns about `bytes` of `frames`, or none at the end of the pass. Parts are numbered from 1.
    /// The `count` is that of the unreadable messages so far, apart from those that the seal knew of.
    Read { pass: Pass, part: u64, bytes: usize },
}

/// What a follower wants and has of a shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Comparison {
    /// `None` selects the queues of the kept copy.
    pub(super) queues: Option<Vec<SelectedQueue>>,
    /// The backup whose kept copy the follower has.
    pub(super) since: Option<String>,
    pub(super) witnesses: Vec<Witness>,
    /// Whether the request fails if the source lacks that copy.
    pub(super) needs_kept_copy: bool,
    /// Whether the response also has the `frames` of an ordinary backup.
    pub(super) is_checked: bool,
}

/// A leader's term and applied index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) term: u64,
    pub(super) index: u64,
}

/// The result of a request, which determines the fields that are set.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Response {
    pub(super) position: Position,
    pub(super) count: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) copy_us: Option<u64>,
    /// The queues that have unreadable messages. A follower gets nothing of them, and others the rest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) damaged: Vec<SelectedQueue>,
    #[serde(skip)]
    pub(super) frames: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub(super) enum SourceError {
    /// The only error after which the request may still succeed.
    #[error("the node is unreachable or lags behind")]
    Unavailable,
    #[error("the node has restarted, or its replica was moved or replaced")]
    Lost,
    #[error("the node has no copy of the previous instant")]
    NotKept,
    #[error("too many backups are reading the shard")]
    Busy,
    #[error("a disk alarm is active")]
    DiskAlarm,
    #[error("the node is low on memory")]
    MemoryAlarm,
    #[error("{0}")]
    Unreadable(String),
}

pub(super) type Outcome = Result<Response, SourceError>;

pub(super) fn encode(outcome: &Outcome) -> Option<Vec<u8>> {
    let frames = outcome
        .as_ref()
        .map_or(&[][..], |response| &response.frames);
    Some([&serde_json::to_vec(outcome).ok()?[..], b"\n", frames].concat())
}

pub(super) fn decode(bytes: &Bytes) -> Option<Outcome> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    let outcome: Outcome = serde_json::from_slice(&bytes[..end]).ok()?;
    let frames = bytes.slice(end + 1..);
    Some(outcome.map(|response| Response { frames, ..response }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_keep_their_wire_format() {
        for golden in [
            r#"{"shard":[3,"pin"]}"#,
            r#"{"shard":[3,"position"]}"#,
            r#"{"shard":[3,{"deleted_queues":{"table_index":7,"vhost":"/"}}]}"#,
            r#"{"shard":[3,{"seal":{"pinned":{"term":1,"index":2},"through":5,"queues":[{"id":9,"vhost":"/","name":"q","kind":"stream"}]}}]}"#,
            r#"{"shard":[3,{"read":{"pass":"log","part":1,"bytes":100}}]}"#,
            r#"{"shard":[3,{"seal":{"pinned":{"term":1,"index":2},"through":5,"queues":[],"salvages":true}}]}"#,
            r#"{"shard":[3,"pin_briefly"]}"#,
            r#"{"shard":[3,{"compare":{"pinned":{"term":1,"index":2},"through":5,"comparison":{"queues":null,"since":"b","witnesses":[[9,4,7]],"needs_kept_copy":true,"is_checked":false}}}]}"#,
            r#"{"shard":[3,{"keep":{"replaces":"b"}}]}"#,
            r#"{"renew":[3,4]}"#,
            r#""release""#,
        ] {
            let request: Request = serde_json::from_str(golden).unwrap();
            assert_eq!(serde_json::to_string(&request).unwrap(), golden);
        }
    }

    #[test]
    fn responses_keep_their_wire_format() {
        for golden in [
            "{\"Ok\":{\"position\":{\"term\":1,\"index\":2},\"count\":3}}\nfra\nmes",
            "{\"Ok\":{\"position\":{\"term\":1,\"index\":2},\"count\":0,\"copy_us\":4}}\n",
            "{\"Ok\":{\"position\":{\"term\":0,\"index\":0},\"count\":3,\"damaged\":[{\"id\":9,\"vhost\":\"/\",\"name\":\"q\",\"kind\":\"queue\"}]}}\n",
            "{\"Err\":\"not_kept\"}\n",
            "{\"Err\":\"lost\"}\n",
            "{\"Err\":{\"unreadable\":\"two\\nlines\"}}\n",
        ] {
            assert_eq!(
                encode(&decode(&golden.into()).unwrap()).unwrap(),
                golden.as_bytes()
            );
        }
        assert_eq!(decode(&"{\"Ok\":{}}\n".into()), None);
    }
}
