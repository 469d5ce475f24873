//! [`Charge`], through which an owner of memory keeps it counted.

use crate::{Ledger, Owner, Pool};
use std::sync::Arc;

/// One owner's part of a pool. Dropping it releases that part.
#[derive(Debug)]
pub struct Charge {
    ledger: Arc<Ledger>,
    pool: Pool,
    bytes: u64,
    owner: Option<Arc<Owner>>,
}

impl Ledger {
    /// Returns an empty charge on a pool.
    pub fn charge(self: &Arc<Self>, pool: Pool) -> Charge {
        Charge {
            ledger: self.clone(),
            pool,
            bytes: 0,
            owner: None,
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

    /// Makes the charge count for a virtual host too.
    pub fn assign(&mut self, owner: &Arc<Owner>) {
        owner.record(self.pool, 0, self.bytes);
        if let Some(former) = self.owner.replace(owner.clone()) {
            former.record(self.pool, self.bytes, 0);
        }
    }

    /// Returns the virtual host to which the charge was assigned.
    pub fn owner(&self) -> Option<&Owner> {
        self.owner.as_deref()
    }

    /// Replaces the size, even beyond the pool's limit.
    #[inline]
    pub fn set(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            // The owner comes first, because an alarm that this change raises reads it.
            if let Some(owner) = &self.owner {
                owner.record(self.pool, before, bytes);
            }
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
