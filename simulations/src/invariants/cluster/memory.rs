//! The `memory` invariant: after the queues are drained, a node's queues and peer links hold no
//! more message data than the remaining messages account for. Its memory pools stay within their
//! limits, and no charge outlasts its cause.

use warren_memory::{Ledger, Pool};

/// The pools that are empty once the clients have finished and the faults have ended.
const TRANSIENT_POOLS: [Pool; 11] = [
    Pool::Backups,
    Pool::Deliveries,
    Pool::Publishes,
    Pool::StreamBatches,
    Pool::StreamReads,
    Pool::StreamFilters,
    Pool::BlockedPublishes,
    Pool::SilentNodes,
    Pool::Links,
    Pool::HttpBodies,
    Pool::HttpWork,
];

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

    /// Checks that no pool exceeds its limit, and that their sum stays under the ceiling.
    pub(crate) fn check_limits(ledger: &Ledger) -> Result<(), String> {
        let (pools, ceiling) = (ledger.usage(), ledger.ceiling());
        if let Some(pool) = pools.iter().find(|pool| pool.used_bytes > pool.limit_bytes) {
            return Err(format!("a memory pool exceeds its limit: {pool:?}"));
        }
        if pools.iter().map(|pool| pool.used_bytes).sum::<u64>() > ceiling {
            return Err(format!(
                "the memory pools exceed {ceiling} bytes: {pools:?}"
            ));
        }
        Ok(())
    }

    /// Checks that an idle node has released its charges.
    pub(crate) fn check_released(ledger: &Ledger) -> Result<(), String> {
        TRANSIENT_POOLS
            .into_iter()
            .try_for_each(|pool| match ledger.used(pool) {
                0 => Ok(()),
                bytes => Err(format!("an idle node charges {bytes} bytes to {pool:?}")),
            })
    }

    /// Returns the bytes that [`Self::check`] bounds. The copies that a node keeps for a follower's next
    /// instant outlast the drain by design, and [`Self::check_released`] awaits their end.
    pub(crate) fn queued_bytes(ledger: &Ledger) -> u64 {
        ledger.message_bytes() - ledger.used(Pool::Backups)
    }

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
    fn leaked_or_excessive_charge_is_detected() {
        let ledger = Ledger::new(1 << 30, warren_memory::Amount::Fraction(0.6), 1 << 20);
        let mut charge = ledger.charge(Pool::Links);
        for (bytes, expected) in [
            (0, [true, true]),
            (1, [false, true]),
            (1 << 28, [false, false]),
        ] {
            charge.set(bytes);
            let verdicts = [
                Memory::check_released(&ledger),
                Memory::check_limits(&ledger),
            ];
            assert_eq!(verdicts.map(|verdict| verdict.is_ok()), expected);
        }
    }

    #[test]
    fn kept_backup_copy_is_not_queued_but_must_be_released() {
        let ledger = Ledger::new(1 << 30, warren_memory::Amount::Fraction(0.6), 1 << 20);
        let (mut copy, mut queue) = (ledger.charge(Pool::Backups), ledger.charge(Pool::Queues));
        copy.set(1 << 20);
        queue.set(1 << 16);
        assert_eq!(Memory::queued_bytes(&ledger), 1 << 16);
        assert!(Memory::check_released(&ledger).is_err());
    }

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
