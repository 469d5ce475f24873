//! The `memory` invariant: after the queues are drained, a node's queues and peer links hold no
//! more message data than the remaining messages account for.

/// A node's memory usage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Memory {
    /// Bytes held in its queues.
    pub(crate) queued_bytes: u64,
    /// Bytes queued on its peer links.
    pub(crate) link_bytes: u64,
    /// Bytes published to queues that are never drained. Each message may be in several of them.
    pub(crate) kept_bytes: u64,
}

/// Allowance for heartbeats and probe messages.
const BASE_BYTES: u64 = 64 << 10;

impl Memory {
    /// The invariant's name.
    pub const NAME: &str = "memory";

    /// Checks the usage against its bound.
    pub(crate) fn check(&self, node: &str) -> Result<(), String> {
        if self.queued_bytes <= BASE_BYTES + self.kept_bytes * 3 && self.link_bytes <= BASE_BYTES {
            return Ok(());
        }
        Err(format!(
            "the queues are drained, but {node} uses more memory than the remaining messages need: {self:?}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaked_queue_or_link_memory_is_detected() {
        let little = Memory {
            queued_bytes: 70 << 10,
            link_bytes: 100,
            kept_bytes: 10 << 10,
        };
        little.check("n1").unwrap();
        let queued = Memory {
            kept_bytes: 0,
            ..little
        };
        assert!(queued.check("n1").is_err());
        let waits = Memory {
            link_bytes: 1 << 20,
            ..little
        };
        assert!(waits.check("n1").is_err());
    }
}
