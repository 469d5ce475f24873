//! The message counters of a channel, a connection or a node.

use std::ops::{AddAssign, Sub};

/// Message counters. The field names match RabbitMQ's `message_stats`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MessageCounts {
    /// Messages published.
    pub publish: u64,
    /// Publishes that were confirmed.
    pub confirm: u64,
    /// Unroutable mandatory publishes, which were returned.
    pub return_unroutable: u64,
    /// Unroutable non-mandatory publishes, which were dropped.
    pub drop_unroutable: u64,
    /// Deliveries to consumers in manual acknowledgement mode.
    pub deliver: u64,
    /// Deliveries to no-ack consumers.
    pub deliver_no_ack: u64,
    /// Messages fetched with basic.get in manual acknowledgement mode.
    pub get: u64,
    /// Messages fetched with basic.get in no-ack mode.
    pub get_no_ack: u64,
    /// basic.get calls that found no message.
    pub get_empty: u64,
    /// Deliveries and gets with the redelivered flag.
    pub redeliver: u64,
    /// Deliveries acknowledged by the client.
    pub ack: u64,
}

impl MessageCounts {
    /// Returns the name and value of each counter, in a fixed order.
    pub fn fields(&self) -> [(&'static str, u64); 11] {
        [
            ("publish", self.publish),
            ("confirm", self.confirm),
            ("return_unroutable", self.return_unroutable),
            ("drop_unroutable", self.drop_unroutable),
            ("deliver", self.deliver),
            ("deliver_no_ack", self.deliver_no_ack),
            ("get", self.get),
            ("get_no_ack", self.get_no_ack),
            ("get_empty", self.get_empty),
            ("redeliver", self.redeliver),
            ("ack", self.ack),
        ]
    }

    fn zip_with(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            publish: combine(self.publish, other.publish),
            confirm: combine(self.confirm, other.confirm),
            return_unroutable: combine(self.return_unroutable, other.return_unroutable),
            drop_unroutable: combine(self.drop_unroutable, other.drop_unroutable),
            deliver: combine(self.deliver, other.deliver),
            deliver_no_ack: combine(self.deliver_no_ack, other.deliver_no_ack),
            get: combine(self.get, other.get),
            get_no_ack: combine(self.get_no_ack, other.get_no_ack),
            get_empty: combine(self.get_empty, other.get_empty),
            redeliver: combine(self.redeliver, other.redeliver),
            ack: combine(self.ack, other.ack),
        }
    }
}

impl AddAssign for MessageCounts {
    fn add_assign(&mut self, other: Self) {
        *self = self.zip_with(other, u64::wrapping_add);
    }
}

impl Sub for MessageCounts {
    type Output = Self;

    /// Returns the increase since `earlier`, saturating at zero.
    fn sub(self, earlier: Self) -> Self {
        self.zip_with(earlier, u64::saturating_sub)
    }
}

/// Current counters and their last two samples, from which the host computes rates.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SampledCounts {
    /// The current values.
    pub now: MessageCounts,
    last: MessageCounts,
    before_last: MessageCounts,
}

impl SampledCounts {
    /// Takes a sample.
    pub fn sample(&mut self) {
        self.before_last = std::mem::replace(&mut self.last, self.now);
    }

    /// Returns the increase since the second most recent sample.
    pub fn recent(&self) -> MessageCounts {
        self.now - self.before_last
    }
}
