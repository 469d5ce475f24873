//! Tracks the publisher confirms of one producer, and their latency.
//!
//! Each connection has one publishing channel, so a delivery tag is the message's sequence number
//! plus one. Every message below `low` is settled (acked or nacked), so a cumulative ack only scans
//! from there.

use std::collections::VecDeque;

use anyhow::{Result, ensure};

use crate::report::histogram::Histogram;
use crate::verify::bitmap::Bitmap;

/// The acks and nacks that a producer has received.
#[derive(Debug, Default)]
pub struct Confirms {
    acked: Bitmap,
    nacked: Bitmap,
    /// Sequence number of the first unsettled message.
    low: u64,
    /// End sequence number and write time of each block that is not fully settled.
    written: VecDeque<(u64, u32)>,
    latency: Histogram,
}

impl Confirms {
    /// Records that all messages below `end` were written by `now_us`.
    pub fn record_write(&mut self, end: u64, now_us: u32) {
        self.written.push_back((end, now_us));
    }

    /// Records an ack or nack for `tag`, or for all tags up to it if `multiple` is set. `sent` is
    /// the number of messages published.
    ///
    /// # Errors
    /// Fails if `tag` is greater than `sent`.
    pub fn record_confirm(&mut self, tag: u64, multiple: bool, ack: bool, sent: u64) -> Result<()> {
        ensure!(
            tag <= sent,
            "the broker confirmed delivery tag {tag}, but only {sent} messages were sent"
        );
        // Tag 0 with `multiple` covers every message sent.
        let end = if tag == 0 { sent } else { tag };
        let start = if multiple {
            self.low
        } else {
            end.saturating_sub(1)
        };
        for seq in start..end {
            if !self.is_settled(seq) {
                let settled = if ack {
                    &mut self.acked
                } else {
                    &mut self.nacked
                };
                settled.insert(seq);
            }
        }
        while self.is_settled(self.low) {
            self.low += 1;
        }
        Ok(())
    }

    /// Removes the blocks that are now fully settled and, if `record` is set, records their
    /// latency. Called once per socket read.
    pub fn record_latencies(&mut self, now_us: u32, record: bool) {
        while let Some(&(end, written_us)) = self.written.front() {
            if end > self.low {
                return;
            }
            self.written.pop_front();
            if record {
                self.latency.record(now_us.wrapping_sub(written_us));
            }
        }
    }

    #[inline]
    fn is_settled(&self, seq: u64) -> bool {
        self.acked.contains(seq) || self.nacked.contains(seq)
    }

    /// Returns the number of acked or nacked messages.
    pub const fn settled(&self) -> u64 {
        self.acked.count() + self.nacked.count()
    }

    /// Returns the number of nacked messages.
    pub const fn nacked(&self) -> u64 {
        self.nacked.count()
    }

    /// Returns the number of acked messages.
    pub const fn acked(&self) -> u64 {
        self.acked.count()
    }

    /// Returns whether message `seq` was acked.
    pub fn is_acked(&self, seq: u64) -> bool {
        self.acked.contains(seq)
    }

    /// Returns the latencies from a block's write to its last confirm.
    pub const fn latency(&self) -> &Histogram {
        &self.latency
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_cumulative_and_out_of_order_confirms_are_tracked() {
        let mut confirms = Confirms::default();
        confirms.record_confirm(3, false, true, 10).unwrap();
        assert_eq!((confirms.settled(), confirms.low), (1, 0));
        confirms.record_confirm(5, true, false, 10).unwrap();
        assert_eq!(
            (confirms.acked(), confirms.nacked(), confirms.low),
            (1, 4, 5)
        );
        assert!(confirms.is_acked(2) && !confirms.is_acked(3));
        confirms.record_confirm(0, true, true, 10).unwrap();
        assert_eq!((confirms.settled(), confirms.low), (10, 10));
    }

    #[test]
    fn repeated_confirm_is_ignored_and_unknown_tag_fails() {
        let mut confirms = Confirms::default();
        confirms.record_confirm(1, false, true, 2).unwrap();
        confirms.record_confirm(1, false, false, 2).unwrap();
        assert_eq!((confirms.acked(), confirms.nacked()), (1, 0));
        assert!(confirms.record_confirm(3, false, true, 2).is_err());
    }

    #[test]
    fn block_latency_is_recorded_once_fully_settled() {
        let mut confirms = Confirms::default();
        confirms.record_write(2, 100);
        confirms.record_confirm(1, false, true, 2).unwrap();
        confirms.record_latencies(150, true);
        assert_eq!(confirms.latency().percentile_us(1.0), None);
        confirms.record_confirm(2, false, true, 2).unwrap();
        confirms.record_latencies(180, true);
        assert_eq!(confirms.latency().percentile_us(1.0), Some(80));
    }
}
