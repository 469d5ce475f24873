//! The `space` invariant: disk space is reclaimed. After the queues are drained, disk usage is
//! bounded by the remaining messages and the log size limits.

/// The inputs to the bound on a disk's usage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// Bytes between two checkpoints of a shard.
    pub(crate) checkpoint_bytes: u64,
    /// Maximum size of the part of a shard's log that is retained for the messages in it.
    pub(crate) log_bytes_max: u64,
    /// Number of shards.
    pub(crate) shards: u64,
    /// Bytes published to queues that are never drained, and those of large metadata entries.
    pub(crate) kept_bytes: u64,
    /// Number of commands in the metadata log.
    pub(crate) commands: u64,
}

/// Maximum message bytes in one log entry, by which the checkpoint interval can be exceeded.
const ENTRY_BYTES: u64 = 512 << 10;
/// Bytes stored per command, in the log and in the table, including its response.
const COMMAND_BYTES: u64 = 3 << 10;
/// An allowance for a node's other writes.
const BASE_BYTES: u64 = 1 << 20;

impl Space {
    /// The invariant's name.
    pub const NAME: &str = "space";

    fn max_bytes(&self) -> u64 {
        let log = (self.checkpoint_bytes + ENTRY_BYTES) * 2 + self.log_bytes_max;
        BASE_BYTES + self.shards * log + self.kept_bytes * 3 + self.commands * COMMAND_BYTES
    }

    /// Checks a disk's usage against the bound.
    pub(crate) fn check(&self, node: &str, used_bytes: u64) -> Result<(), String> {
        if used_bytes <= self.max_bytes() {
            return Ok(());
        }
        Err(format!(
            "the queues are drained, but the disk of {node} holds {used_bytes} bytes; the limit is {} ({self:?})",
            self.max_bytes()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreclaimed_disk_space_is_detected() {
        let space = Space {
            checkpoint_bytes: 1 << 20,
            log_bytes_max: 1 << 20,
            shards: 1,
            kept_bytes: 0,
            commands: 10,
        };
        space.check("n1", 2 << 20).unwrap();
        assert!(space.check("n1", 20 << 20).is_err());
    }
}
