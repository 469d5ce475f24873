//! Message counters and status reports for a session, its channels and its consumers.
//!
//! Counters only increase. The session has no clock, so the host computes rates: it calls
//! [`Session::sample_counts`] periodically, and each channel keeps its last two samples.

use crate::channel::ChannelState;
use crate::connection::Session;
use crate::unacked::LOST_POSITION;
use std::collections::BTreeMap;
use std::ops::{AddAssign, Sub};
use std::sync::atomic::Ordering;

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

/// A channel's current counters and their last two samples.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct SampledCounts {
    pub(crate) now: MessageCounts,
    last: MessageCounts,
    before_last: MessageCounts,
}

impl SampledCounts {
    fn sample(&mut self) {
        self.before_last = std::mem::replace(&mut self.last, self.now);
    }
}

/// The current state of a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChannelStatus {
    /// The channel number.
    pub number: u16,
    /// Whether the channel is in confirm mode.
    pub confirm: bool,
    /// Publishes that wait for their outcome.
    pub unconfirmed: u64,
    /// Whether the channel is in transaction mode.
    pub transactional: bool,
    /// Publishes that wait for a commit.
    pub uncommitted: u64,
    /// Deliveries whose ack, nack or reject is waiting for a commit.
    pub acks_uncommitted: u64,
    /// Deliveries that wait for an acknowledgement.
    pub unacked: u64,
    /// The number of consumers.
    pub consumers: u32,
    /// Prefetch count for new consumers; 0 means unlimited.
    pub prefetch: u32,
    /// Channel-wide prefetch count; 0 means unlimited.
    pub global_prefetch: u32,
    /// Whether either side is closing the channel.
    pub closing: bool,
    /// The channel's message counters.
    pub counts: MessageCounts,
    /// The increase of the counters since the second most recent sample.
    pub recent: MessageCounts,
}

/// The session's information about a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConsumerStatus<'a> {
    /// The number that identifies the consumer to the host.
    pub number: u32,
    /// The channel number.
    pub channel: u16,
    /// The consumer tag.
    pub tag: &'a [u8],
    /// The consumer's arguments as raw field table entries. Empty if they were too large to keep.
    pub arguments: &'a [u8],
    /// Whether the consumer is in no-ack mode.
    pub no_ack: bool,
    /// Deliveries that wait for an acknowledgement.
    pub unacked: u32,
    /// The time, from [`crate::Host::now_ms`], since which the consumer has had unacked deliveries
    /// without settling any.
    pub stalled_since_ms: Option<u64>,
}

/// The oldest delivery that a consumer has not settled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OldestUnacked<'a> {
    /// The channel number.
    pub channel: u16,
    /// The consumer tag, which is empty for messages from basic.get.
    pub consumer_tag: &'a [u8],
    /// The delivery tag.
    pub delivery_tag: u64,
    /// The delivery time, from [`crate::Host::now_ms`].
    pub since_ms: u64,
    /// The number of deliveries that the consumer has not settled.
    pub unacked: u64,
}

impl Session {
    /// Returns whether the session has a consumer, or has used basic.get on an open channel.
    pub fn has_consumers(&self) -> bool {
        !self.core.consumers.is_empty()
    }

    /// Returns the oldest unsettled delivery of each consumer that has one, keyed by the consumer's
    /// number. Takes time proportional to the number of unsettled deliveries.
    pub fn oldest_unacked(&self) -> BTreeMap<u32, OldestUnacked<'_>> {
        let mut oldest = BTreeMap::new();
        for channel in self.channels.iter() {
            let deliveries = channel.unacked.iter();
            for delivery in deliveries.filter(|delivery| delivery.position != LOST_POSITION) {
                let entry = oldest.entry(delivery.consumer).or_insert_with(|| {
                    let consumer = self.core.consumers.get(&delivery.consumer);
                    OldestUnacked {
                        channel: channel.number,
                        consumer_tag: consumer.map_or(&[], |consumer| &consumer.tag),
                        delivery_tag: delivery.tag,
                        since_ms: delivery.since_ms,
                        unacked: 0,
                    }
                });
                entry.unacked += 1;
            }
        }
        oldest
    }

    /// Returns the message counters summed over all channels, including closed ones.
    pub fn counts(&self) -> MessageCounts {
        self.core.counts
    }

    /// Returns the bytes buffered for partially received and uncommitted publishes.
    pub fn unfinished_bytes(&self) -> u64 {
        self.core.unfinished.load(Ordering::Relaxed)
    }

    /// Samples each channel's counters, for computing rates.
    pub fn sample_counts(&mut self) {
        for channel in self.channels.iter_mut() {
            channel.counts.sample();
        }
    }

    /// Returns the status of each channel, in ascending order of number.
    pub fn channels(&self) -> impl Iterator<Item = ChannelStatus> + '_ {
        self.channels.iter().map(|channel| ChannelStatus {
            number: channel.number,
            confirm: channel.confirms.is_some(),
            unconfirmed: channel.confirms.as_ref().map_or(0, |c| c.unconfirmed()),
            transactional: channel.transaction.is_some(),
            uncommitted: channel.transaction.as_ref().map_or(0, |t| t.publishes),
            acks_uncommitted: channel.unacked.staged_len() as u64,
            unacked: (channel.unacked.len() - channel.unacked.staged_len()) as u64,
            consumers: u32::try_from(channel.tags.len()).unwrap_or(u32::MAX),
            prefetch: channel.prefetch,
            global_prefetch: channel.global_prefetch.limit,
            closing: channel.state == ChannelState::Closing,
            counts: channel.counts.now,
            recent: channel.counts.now - channel.counts.before_last,
        })
    }

    /// Returns the active consumers for which consume-ok has been sent, in ascending order of
    /// number.
    pub fn consumers(&self) -> impl Iterator<Item = ConsumerStatus<'_>> {
        let entries = self.core.consumers.iter();
        entries
            .filter(|(_, entry)| entry.active && entry.consume_ok_sent)
            .map(|(&number, entry)| entry.status(number))
    }
}

impl crate::consumers::ConsumerEntry {
    pub(crate) fn status(&self, number: u32) -> ConsumerStatus<'_> {
        ConsumerStatus {
            number,
            channel: self.channel,
            tag: &self.tag,
            arguments: &self.arguments,
            no_ack: self.no_ack,
            unacked: self.unacked,
            stalled_since_ms: (self.unacked > 0).then_some(self.progress_ms),
        }
    }
}
