//! Nodes hold no more messages in memory than what is there, when queues have been drained: in their queues and on their links.

/// A node's use of memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Memory {
    /// Bytes in its queues.
    pub(crate) queued_bytes: u64,
    /// Bytes that wait on its links.
    pub(crate) link_bytes: u64,
    /// Bytes that were published to queues that are not drained. Each may be in a few of them.
    pub(crate) kept_bytes: u64,
}

/// Heartbeats, and what was published to see whether a node serves.
const BASE_BYTES: u64 = 64 << 10;

impl Memory {
    /// Its name.
    pub const NAME: &str = "memory";

    /// Holds it against the bound.
    pub(crate) fn check(&self, node: &str) -> Result<(), String> {
        if self.queued_bytes <= BASE_BYTES + self.kept_bytes * 3 && self.link_bytes <= BASE_BYTES {
            return Ok(());
        }
        Err(format!(
            "all is drained, but {node} holds more in memory than is there: {self:?}"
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
