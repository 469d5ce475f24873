//! Bounds the deliveries that a node's clients have not read, for all protocols.
//!
//! Each connection has an [`UnreadAccount`], which charges [`Pool::Deliveries`]. As that pool fills:
//!
//! 1. From half of its limit, the node is *congested*. Credit windows shrink, and a connection writes
//!    deliveries only while its socket accepts them.
//! 2. A large delivery needs a reservation, and waits in the [`line`](mod@line) if it does not fit. A
//!    long wait raises the *delivery alarm*, which blocks no publisher.
//! 3. While unread deliveries cause that alarm or the memory alarm, a connection is closed if it holds
//!    a significant share of them and has read nothing for 30 s.
//!
//! Cost: a connection whose socket takes its small deliveries at once changes no shared state.
//!
//! [`Pool::Deliveries`]: warren_memory::Pool::Deliveries

mod account;
mod line;
mod progress;

pub(super) use account::StreamAllowance;
pub use account::{Recipient, UnreadAccount};

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

/// The resolution of all decisions. Accounts are checked this often, and closer events count as one.
const TICK: Duration = Duration::from_secs(1);
/// A wait for memory, an alarm or a pause in reading counts once it has lasted this long.
const ALARM_DELAY: Duration = Duration::from_secs(5);
/// How long a client may read nothing before an alarm can close it.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The state that a node's accounts share.
#[derive(Default)]
pub struct UnreadTotals {
    line: Mutex<line::Line>,
    /// Saves the lock while the line is empty.
    has_waiters: AtomicBool,
    /// The number of accounts that have stopped reading, and their unread bytes.
    stalled: Mutex<(u64, u64)>,
    /// The part of the pool that belongs to links.
    link_bytes: AtomicU64,
    /// Each credit window holds a clone, which counts it. The value is their growth beyond their shares.
    pub(super) windows: Arc<AtomicU64>,
}

impl UnreadTotals {
    pub fn has_alarm(&self) -> bool {
        self.line.lock().has_alarm
    }
}
