//! Tracks the message losses that are permitted: no-ack deliveries that were in flight when their
//! connection ended.
//!
//! A `basic.get` risks at most one message. A consumer risks every message that was in its queue by
//! then.

use std::collections::BTreeMap;
use std::time::Duration;

/// The messages that a channel can lose in no-ack mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoAckRisk {
    /// One message, for a `basic.get`.
    One,
    /// All messages in the queue, for a consumer.
    All,
}

/// The messages that are currently at risk, and those that may have been lost.
#[derive(Debug, Default)]
pub(crate) struct NoAckLosses {
    /// The queue and the current risk, by channel.
    open: BTreeMap<u32, (String, NoAckRisk)>,
    /// Number of no-ack gets that received no response, by queue.
    gets: BTreeMap<String, usize>,
    /// Messages published up to this time may have been lost, by queue.
    until: BTreeMap<String, Duration>,
}

impl NoAckLosses {
    pub(crate) fn open(&mut self, channel: u32, queue: &str, risk: NoAckRisk) {
        self.open.insert(channel, (queue.to_owned(), risk));
    }

    /// Records that all of a channel's in-flight deliveries have arrived.
    pub(crate) fn finish(&mut self, channel: u32) {
        self.open.remove(&channel);
    }

    /// Records that a channel has ended, and that its node will have noticed by `until`.
    pub(crate) fn ended(&mut self, channel: u32, until: Duration) {
        match self.open.remove(&channel) {
            None => {}
            Some((queue, NoAckRisk::One)) => *self.gets.entry(queue).or_default() += 1,
            Some((queue, NoAckRisk::All)) => {
                let last = self.until.entry(queue).or_default();
                *last = until.max(*last);
            }
        }
    }

    /// Returns whether a message published at `published` may have been lost in flight to a no-ack
    /// consumer.
    pub(crate) fn may_lose(&self, queue: &str, published: Duration) -> bool {
        self.until
            .get(queue)
            .is_some_and(|until| published <= *until)
    }

    /// Returns how many additional messages may have been lost by gets.
    pub(crate) fn gets(&self, queue: &str) -> usize {
        self.gets.get(queue).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completed_deliveries_permit_no_loss() {
        let at = Duration::from_secs;
        let mut losses = NoAckLosses::default();
        losses.open(1, "q", NoAckRisk::All);
        losses.finish(1);
        losses.ended(1, at(5));
        losses.open(2, "q", NoAckRisk::One);
        losses.finish(2);
        losses.ended(2, at(5));
        assert!(!losses.may_lose("q", at(1)));
        assert_eq!(losses.gets("q"), 0);
    }

    #[test]
    fn ended_channel_permits_loss_of_in_flight_messages() {
        let at = Duration::from_secs;
        let mut losses = NoAckLosses::default();
        losses.open(1, "q", NoAckRisk::All);
        losses.ended(1, at(5));
        losses.ended(1, at(9));
        assert!(losses.may_lose("q", at(5)) && !losses.may_lose("q", at(6)));
        assert!(!losses.may_lose("other", at(1)));
        losses.open(2, "other", NoAckRisk::One);
        losses.ended(2, at(9));
        assert_eq!((losses.gets("other"), losses.gets("q")), (1, 0));
    }
}
