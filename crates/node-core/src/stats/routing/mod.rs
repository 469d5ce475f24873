//! Measures routing on this node: the messages of each binding, the frequent keys of each exchange,
//! and samples of the messages of watched exchanges. None of it is replicated or stored.
//!
//! Sessions record their routes in [`hits`], which credits [`bindings`] and [`keys`]. The module
//! `admin::traffic` adds up the reports of all nodes.

pub(crate) mod ages;
pub mod bindings;
pub(crate) mod hits;
pub mod internal;
pub mod keys;
pub mod last_minute;
pub mod sample;
pub mod watch;

use ages::Ages;
use bindings::BindingCounters;
use hits::Ledgers;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::time::Instant;
use warren_routing::Table;
use watch::WatchSlots;

/// A node's measurements of routing.
pub struct RoutingTraffic {
    pub ages: Mutex<Ages>,
    pub bindings: Mutex<BindingCounters>,
    pub(crate) ledgers: Ledgers,
    pub watch_slots: Arc<WatchSlots>,
}

impl RoutingTraffic {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            ages: Mutex::new(Ages::new(&Table::new(), now)),
            bindings: Mutex::new(BindingCounters::new(0, now)),
            ledgers: Ledgers::default(),
            watch_slots: Arc::default(),
        }
    }

    /// Starts counting afresh for a table that was loaded or received, whose bindings have new ids.
    pub fn restart(&self, table: &Table, now: Instant) {
        *self.ages.lock() = Ages::new(table, now);
        *self.bindings.lock() = BindingCounters::new(table.index(), now);
    }
}
