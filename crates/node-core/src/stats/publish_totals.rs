//! Totals of all messages published through a node, for metrics.
//!
//! Each session counts locally and adds to the node's totals once per iteration. A small message
//! costs one comparison and four additions.

use std::ops::AddAssign;

/// Totals of routed publishes, including those that reached no queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishTotals {
    /// Publishes on channels in confirm mode.
    pub to_confirm: u64,
    /// Routed messages, counted once per destination queue.
    pub routed: u64,
    /// Total size of the message bodies.
    pub bytes: u64,
    /// A histogram of body sizes: one bucket for each of [`PublishTotals::SIZES`], then one for
    /// larger bodies.
    pub by_size: [u64; Self::SIZES.len() + 1],
}

impl PublishTotals {
    /// RabbitMQ's bucket bounds in bytes, each with the label that its dashboard expects.
    pub const SIZES: [(usize, &str); 8] = [
        (100, "100.0"),
        (1_000, "1000.0"),
        (10_000, "10000.0"),
        (100_000, "100000.0"),
        (1_000_000, "1e+06"),
        (10_000_000, "1e+07"),
        (50_000_000, "5e+07"),
        (100_000_000, "1e+08"),
    ];

    #[inline]
    pub(crate) fn count(&mut self, size: usize, queues: usize) {
        self.routed += queues as u64;
        self.bytes += size as u64;
        let exceeded = Self::SIZES.iter().take_while(|(bound, _)| *bound < size);
        self.by_size[exceeded.count()] += 1;
    }
}

impl AddAssign for PublishTotals {
    fn add_assign(&mut self, more: Self) {
        self.to_confirm += more.to_confirm;
        self.routed += more.routed;
        self.bytes += more.bytes;
        for (sum, more) in self.by_size.iter_mut().zip(more.by_size) {
            *sum += more;
        }
    }
}
