//! The reasons why a backup fails.

use std::time::Duration;

/// Why a backup was refused or aborted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BackupError {
    /// The selected virtual host does not exist.
    #[error("vhost '{0}' not found")]
    NoVhost(String),
    /// The selected queue does not exist in the virtual host.
    #[error("queue '{0}' not found in vhost '{1}'")]
    NoQueue(String, String),
    /// A backup would omit the selected queue's messages.
    #[error("queue '{0}' is not durable or is exclusive, so a backup cannot hold its messages")]
    NotDurable(String),
    /// This virtual host has a queue with an empty name, which release 1.0.0 accepted.
    #[error(
        "vhost '{0}' has a queue with an empty name, which could not be restored; delete it with `warrenctl queue delete ''` and that --vhost"
    )]
    NamelessQueue(String),
    /// This node is sending as many backups as it may.
    #[error("this node is already sending {0} backups; retry when one has finished")]
    Busy(usize),
    /// The routing table could not be copied.
    #[error("failed to read the definitions: {0}")]
    Definitions(String),
    /// The shard of the only selected queue has no leader that this node reaches.
    #[error("cannot back up {0}, whose shard has no quorum; start the nodes that are down")]
    NoQuorum(String),
    /// The follower must repeat its request with witnesses.
    #[error("a node has no copy of the previous instant; repeat the request with witnesses")]
    NeedsWitnesses,
    /// The follower's chains belong to another cluster than the one with this id.
    #[error(
        "the destination holds the backups of another cluster than this one, whose id is {0}; use a new destination"
    )]
    OtherCluster(String),
    /// Some nodes may not support increments.
    #[error("a continuous backup needs feature level 12; upgrade all nodes")]
    LevelTooLow,
    /// A backup keeps removed messages on disk, so it must not run during a disk alarm.
    #[error(
        "a node is low on disk space, which a backup would keep from being reclaimed; retry when the disk alarm has cleared"
    )]
    DiskAlarm,
    /// The backup's copies of the queue indexes contribute to this node's memory alarm.
    #[error(
        "node '{0}' has too little memory for a copy of its queue indexes; raise its memory watermark, or back up fewer queues at a time"
    )]
    MemoryAlarm(String),
    /// The contacted node has no room for a copy of the definitions, which takes about this many bytes.
    #[error(
        "this node needs about {} MiB below its memory watermark for a copy of the definitions; use another node, raise the watermark, or select a vhost or queue",
        .0.div_ceil(1 << 20)
    )]
    TableMemory(u64),
    /// A node from which the backup reads has failed, or has lost its replica.
    #[error("failed to read shard {shard} from node '{node}': {cause}")]
    Source {
        /// The shard's number.
        shard: u16,
        /// The node's name.
        node: String,
        /// What happened.
        cause: String,
    },
    /// The client has read nothing for this long.
    #[error("the client has not read the backup for {} s", .0.as_secs())]
    Stalled(Duration),
    /// The client has gone.
    #[error("the client has disconnected")]
    Disconnected,
}

impl BackupError {
    /// Whether starting over at once may succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Source { .. } | Self::Definitions(_))
    }
}
