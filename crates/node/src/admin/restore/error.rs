//! The errors of a restore.

use warren_queue::load::InvalidLoad;

/// Why a step of a restore failed. Strings describe the queue concerned.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreError {
    /// The node's routing table may be stale.
    #[error("this node is not in contact with a quorum; retry, or use another node")]
    NoLease,
    /// A shard's leader did not complete the step, which may have been applied.
    #[error("{0} is unavailable; check its shard with `warrenctl doctor`")]
    Unavailable(String),
    /// The node has yet to count the bytes of a virtual host under its current limit.
    #[error("the bytes of a virtual host are being counted; retry in a moment")]
    Counting,
    /// A node is short of memory or disk space, or a virtual host has reached its `max-bytes`.
    #[error("waiting for an alarm to clear: {0}")]
    Alarm(&'static str),
    /// The upload does not fit on a node's disk, or could raise its alarm.
    #[error(
        "waiting for disk space: a node is close to limits.disk_free_bytes_min; free up disk space, or lower that limit"
    )]
    NoSpace,
    /// An exchange has bindings that are not live yet.
    #[error("{0} is being replayed to new bindings; retry later")]
    Replaying(String),
    /// A queue that should be loaded has no record of the restore.
    #[error(
        "{0} is not being restored: it was deleted, or another command has completed or aborted the restore"
    )]
    NotLoading(String),
    /// The input for a queue is invalid.
    #[error("cannot restore {0}: {1}")]
    Invalid(String, InvalidLoad),
    /// A frame is not part of a queue's contents.
    #[error("an upload may hold only queues, messages, keys and the names of streams")]
    UnexpectedFrame,
}

impl RestoreError {
    /// Whether repeating the call may succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::NoLease
            | Self::Unavailable(_)
            | Self::Counting
            | Self::Alarm(_)
            | Self::NoSpace
            | Self::Replaying(_) => true,
            Self::NotLoading(_) | Self::Invalid(..) | Self::UnexpectedFrame => false,
        }
    }
}
