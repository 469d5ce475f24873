//! [`Charge`], through which an owner of memory keeps it counted.

use crate::{Ledger, Pool};
use std::sync::Arc;

/// One owner's part of a pool. Dropping it releases that part.
#[derive(Debug)]
pub struct Charge {
    ledger: Arc<Ledger>,
    pool: Pool,
    bytes: u64,
}

impl Ledger {
    /// Returns an empty charge on a pool.
    pub fn charge(self: &Arc<Self>, pool: Pool) -> Charge {
        Charge {
            ledger: self.clone(),
            pool,
            bytes: 0,
        }
    }
}

impl Charge {
    /// Returns the charged size.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the node's ledger.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Replaces the size, even beyond the pool's limit.
    #[inline]
    pub fn set(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            self.ledger.record(self.pool, before, bytes);
        }
    }

    /// Replaces the size, unless it would grow beyond the pool's limit. Returns whether it did.
    #[must_use]
    pub fn try_set(&mut self, bytes: u64) -> bool {
        let (ledger, growth) = (self.ledger.clone(), bytes.saturating_sub(self.bytes));
        let _admission = ledger.admission.lock();
        let fits = growth
            <= ledger
                .limit(self.pool)
                .saturating_sub(ledger.used(self.pool));
        if fits {
            self.set(bytes);
        }
        fits
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Rounds a size that changes with every message, so that busy threads do not contend for the totals.
pub fn round_down(bytes: u64) -> u64 {
    bytes - bytes % (16 << 10)
}
