//! Permitted losses: messages that were on their way to somebody who need not acknowledge them, and
//! whose connection ended.
//!
//! A get is one message at most; a consumer may have been sent whatever was in its queue by then.

use std::collections::BTreeMap;
use std::time::Duration;

/// The messages on their way without an acknowledgement to come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoAckRisk {
    /// One message: a get.
    One,
    /// All messages in the queue: a consumer.
    All,
}

/// The messages at stake, and those that may be lost.
#[derive(Debug, Default)]
pub(crate) struct NoAckLosses {
    /// By channel.
    open: BTreeMap<u32, (String, NoAckRisk)>,
    /// Gets without an answer, by queue.
    gets: BTreeMap<String, usize>,
    /// Until when what was published may be lost, by queue.
    until: BTreeMap<String, Duration>,
}

impl NoAckLosses {
    pub(crate) fn open(&mut self, channel: u32, queue: &str, risk: NoAckRisk) {
        self.open.insert(channel, (queue.to_owned(), risk));
    }

    /// All that was on its way has come.
    pub(crate) fn finish(&mut self, channel: u32) {
        self.open.remove(&channel);
    }

    /// The channel has ended, and its node knows it by then.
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

    /// Whether a message that was published then may be lost on its way to a consumer.
    pub(crate) fn may_lose(&self, queue: &str, published: Duration) -> bool {
        self.until
            .get(queue)
            .is_some_and(|until| published <= *until)
    }

    /// How many further ones may be lost.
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
