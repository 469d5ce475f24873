//! The session's side of its consumers: writes deliveries, handles server-side cancellation, and
//! enforces the channel-wide prefetch limit.
//!
//! The host calls the [`ConsumerSession`] methods when a queue leader (the node that serves a
//! queue) sends a message or an event for a consumer. Consumers are identified by a number that is
//! unique within the session.
//!
//! Two kinds of flow control apply. *Credit* is a window in bytes per consumer, which the session
//! replenishes as it writes deliveries. *Prefetch permits* implement basic.qos with `global`: a
//! channel's queues may have different leaders, so each leader must obtain a permit from the
//! session for every delivery.

use crate::ProtocolError;
use crate::channel::basic::short;
use crate::channel::requests::Continuation;
use crate::channel::{Channel, ChannelState};
use crate::connection::{Session, SessionCore};
use crate::header_fit::fit_properties;
use crate::native::write_native_delivery;
use std::collections::{BTreeMap, VecDeque};
use warren_amqp091::{
    BasicCancel, BasicDeliver, BasicGetOk, CLASS_BASIC, Method, RESOURCE_ERROR, write_content,
    write_deliver,
};
use warren_model::Settlement;
use warren_model::message::Message;
use warren_session_host::{
    ConsumerDelivery, ConsumerProgress, ConsumerSession, ConsumerStatus, GetDelivery, Host,
    HostReply, LOST_POSITION, OldestUnacked, QueueSession as _, Unacked,
};

/// Maximum size in bytes of the consumer arguments that are kept for display. It is small because a
/// connection may have many consumers.
const SHOWN_ARGUMENTS_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) struct ConsumerEntry {
    pub(crate) channel: u16,
    pub(crate) tag: Vec<u8>,
    /// The consumer's arguments as raw field table entries, for display to operators. Empty if they
    /// are too large.
    pub(crate) arguments: Box<[u8]>,
    pub(crate) no_ack: bool,
    pub(crate) needs_permits: bool,
    /// Whether the consumer is subscribed. Always false for a getter.
    pub(crate) active: bool,
    /// Whether consume-ok has been written.
    pub(crate) consume_ok_sent: bool,
    /// Whether the queue was deleted or lost before consume-ok could be written.
    pub(crate) queue_lost: bool,
    /// Whether this entry tracks basic.get deliveries, which are exempt from prefetch limits.
    getter: bool,
    progress: ConsumerProgress,
    /// Prefetch permits that were granted and are neither used nor returned.
    granted: u32,
    /// Whether the consumer is in the channel's list of consumers waiting for permits.
    waiting: bool,
}

impl ConsumerEntry {
    pub(crate) fn new(channel: u16, tag: Vec<u8>, no_ack: bool, needs_permits: bool) -> Self {
        Self {
            channel,
            tag,
            arguments: Box::default(),
            no_ack,
            needs_permits,
            active: true,
            consume_ok_sent: false,
            queue_lost: false,
            getter: false,
            progress: ConsumerProgress::default(),
            granted: 0,
            waiting: false,
        }
    }

    /// Keeps the consumer's arguments for display, unless they are too large.
    pub(crate) fn with_arguments(mut self, arguments: &[u8]) -> Self {
        if arguments.len() <= SHOWN_ARGUMENTS_MAX {
            self.arguments = arguments.into();
        }
        self
    }

    pub(crate) fn getter(channel: u16) -> Self {
        Self {
            active: false,
            getter: true,
            ..Self::new(channel, Vec::new(), false, false)
        }
    }

    pub(crate) fn status(&self, number: u32) -> ConsumerStatus<'_> {
        ConsumerStatus {
            number,
            channel: self.channel,
            tag: &self.tag,
            arguments: &self.arguments,
            no_ack: self.no_ack,
            unacked: self.progress.unacked(),
            stalled_since_ms: self.progress.stalled_since_ms(),
        }
    }

    pub(crate) fn has_unacked(&self) -> bool {
        self.progress.unacked() > 0
    }

    /// Sets whether the consumer needs prefetch permits, and discards its permits. The queue leader
    /// discards them too when it is notified of the change.
    pub(crate) fn set_needs_permits(&mut self, needs_permits: bool) {
        (self.needs_permits, self.granted, self.waiting) = (needs_permits, 0, false);
    }
}

/// The channel-wide prefetch limit (basic.qos with `global`): at most `limit` unacked deliveries
/// over all consumers of a channel.
///
/// A queue leader's offer gets the permits that it names, as far as they are free. A request waits
/// for free permits and gets all of them. Leaders return those that they cannot use. No-ack consumers do
/// not count against the limit, but like the others they wait while it is exhausted.
///
/// Invariant: `granted` is the sum of `granted` over the channel's consumers, so removing a
/// consumer frees its permits.
#[derive(Debug, Default)]
pub(crate) struct GlobalPrefetch {
    /// The limit; 0 means unlimited.
    pub(crate) limit: u32,
    /// Unacknowledged deliveries to consumers.
    used: u32,
    granted: u32,
    waiting: VecDeque<u32>,
}

impl GlobalPrefetch {
    fn free_permits(&self) -> u32 {
        self.limit
            .saturating_sub(self.used)
            .saturating_sub(self.granted)
    }

    /// Discards all permits and permit requests when the limit is set or removed. Leaders that
    /// still need permits request them again.
    pub(crate) fn reset_permits(&mut self) {
        self.granted = 0;
        self.waiting.clear();
    }

    /// Frees the permits of a departing consumer and removes it from the waiting list.
    fn remove_consumer(&mut self, number: u32, entry: &mut ConsumerEntry) {
        self.granted -= std::mem::take(&mut entry.granted);
        if std::mem::take(&mut entry.waiting) {
            self.waiting.retain(|&n| n != number);
        }
    }
}

impl SessionCore {
    pub(crate) fn add_consumer(&mut self, entry: ConsumerEntry) -> Result<u32, ProtocolError> {
        let Some(number) = self.last_consumer.checked_add(1) else {
            return Err(ProtocolError::Connection(RESOURCE_ERROR, "RESOURCE_ERROR - this connection has used up its consumer numbers; open another one".into()));
        };
        self.last_consumer = number;
        self.consumers.insert(number, entry);
        Ok(number)
    }

    /// Grants all free permits to the first waiting consumer.
    pub(crate) fn grant_permits(&mut self, prefetch: &mut GlobalPrefetch, host: &mut impl Host) {
        while prefetch.free_permits() > 0
            && let Some(number) = prefetch.waiting.pop_front()
        {
            let Some(entry) = self.consumers.get_mut(&number) else {
                continue;
            };
            let free_permits = prefetch.free_permits();
            entry.waiting = false;
            entry.granted += free_permits;
            prefetch.granted += free_permits;
            host.grant(number, free_permits);
        }
    }

    /// Marks a consumer as unsubscribed. Its entry remains while it has unacked messages.
    pub(crate) fn deactivate_consumer(
        &mut self,
        number: u32,
        prefetch: &mut GlobalPrefetch,
        host: &mut impl Host,
    ) {
        let Some(entry) = self.consumers.get_mut(&number) else {
            return;
        };
        entry.active = false;
        host.consumer_cancelled(number);
        prefetch.remove_consumer(number, entry);
        if !entry.has_unacked() {
            self.consumers.remove(&number);
            host.forget(number);
        }
        self.grant_permits(prefetch, host);
    }

    /// Settles one delivery. Removes a cancelled consumer if this was its last unacked message.
    #[inline]
    pub(crate) fn settle(
        &mut self,
        unacked: &Unacked,
        settlement: Settlement,
        prefetch: &mut GlobalPrefetch,
        host: &mut impl Host,
    ) {
        let number = unacked.consumer;
        host.settle(number, unacked.position, settlement);
        let Some(entry) = self.consumers.get_mut(&number) else {
            return;
        };
        entry.progress.record_settlement(number, host);
        if !entry.getter {
            prefetch.used = prefetch.used.saturating_sub(1);
            if !entry.active && !entry.has_unacked() {
                self.consumers.remove(&number);
                host.forget(number);
            }
        }
    }
}

impl ConsumerSession for Session {
    #[inline]
    fn deliver(&mut self, d: &ConsumerDelivery<'_>, host: &mut impl Host) -> bool {
        let core = &mut self.core;
        let Some(entry) = core.consumers.get_mut(&d.consumer) else {
            return false;
        };
        let Some(channel) = self.channels.get_mut(entry.channel) else {
            return false;
        };
        if channel.state != ChannelState::Open {
            return false;
        }
        channel.last_tag += 1;
        let tag = channel.last_tag;
        for counts in [&mut channel.counts.now, &mut core.counts] {
            counts.redeliver += u64::from(d.redelivered);
            if entry.no_ack {
                counts.deliver_no_ack += 1;
            } else {
                counts.deliver += 1;
            }
        }
        if !entry.no_ack {
            channel
                .unacked
                .push(tag, d.consumer, d.position, host.now_ms());
            entry.progress.record_delivery(host.now_ms());
            channel.global_prefetch.used += 1;
        }
        let mut frees_permits = false;
        if entry.granted > 0 {
            entry.granted -= 1;
            channel.global_prefetch.granted -= 1;
            frees_permits = entry.no_ack && entry.granted == 0;
        }
        let m = &d.message;
        host.delivered(d.consumer, entry.channel, d.redelivered, m);
        if core.carries_native && !m.native.is_empty() {
            let method = BasicDeliver {
                consumer_tag: short(&entry.tag),
                delivery_tag: tag,
                redelivered: d.redelivered,
                exchange: short(m.exchange),
                routing_key: short(m.routing_key),
            };
            write_native_delivery(&mut core.out, (entry.channel, core.frame_max), method, m);
        } else {
            write_deliver(
                &mut core.out,
                entry.channel,
                core.frame_max,
                &entry.tag,
                tag,
                d.redelivered,
                m.exchange,
                m.routing_key,
                &fit_properties(m.properties, core.frame_max),
                m.body,
            );
        }
        entry
            .progress
            .record_written(d.consumer, m.record_len(), d.credit_batch, host);
        if frees_permits {
            core.grant_permits(&mut channel.global_prefetch, host);
        }
        true
    }

    fn deliver_get(
        &mut self,
        channel: u16,
        id: u64,
        delivery: &GetDelivery<'_>,
        host: &mut impl Host,
    ) {
        let core = &mut self.core;
        let Some(ch) = self.channels.get_mut(channel) else {
            return;
        };
        let Some((consumer, no_ack)) = ch.pending_get(id) else {
            return;
        };
        ch.last_tag += 1;
        let tag = ch.last_tag;
        let redelivered = u64::from(delivery.redelivered);
        ch.count(core, |counts| {
            counts.redeliver += redelivered;
            if no_ack {
                counts.get_no_ack += 1;
            } else {
                counts.get += 1;
            }
        });
        if !no_ack {
            ch.unacked
                .push(tag, consumer, delivery.position, host.now_ms());
            if let Some(entry) = core.consumers.get_mut(&consumer) {
                entry.progress.record_delivery(host.now_ms());
            }
        }
        let m = &delivery.message;
        host.delivered(consumer, channel, delivery.redelivered, m);
        let ok = BasicGetOk {
            delivery_tag: tag,
            redelivered: delivery.redelivered,
            exchange: short(m.exchange),
            routing_key: short(m.routing_key),
            message_count: crate::channel::requests::clamp(delivery.remaining),
        };
        let record = core.gets_records.then(|| m.to_record());
        Method::BasicGetOk(ok).write(channel, &mut core.out);
        write_content(
            &mut core.out,
            channel,
            core.frame_max,
            CLASS_BASIC,
            &fit_properties(m.properties, core.frame_max),
            record.as_deref().unwrap_or(m.body),
        );
        if delivery.is_last {
            self.reply(channel, id, HostReply::Done, host);
        }
    }

    fn for_each_unacked(&self, mut each: impl FnMut(u32, u64, u64)) {
        for channel in self.channels.iter() {
            let deliveries = channel
                .unacked
                .iter()
                .filter(|u| u.position != LOST_POSITION);
            for unacked in deliveries {
                each(unacked.consumer, unacked.position, unacked.since_ms);
            }
        }
    }

    fn mark_deliveries_lost(&mut self, consumer: u32, positions: &[u64]) {
        let mut positions = positions.to_vec();
        positions.sort_unstable();
        for channel in self.channels.iter_mut() {
            channel.unacked.mark_lost(consumer, &positions);
        }
    }

    /// Sends basic.cancel, or closes the channel if the client does not support cancel
    /// notifications or fetched the messages with basic.get.
    fn handle_consumer_timeout(&mut self, consumer: u32, timeout_ms: u64, host: &mut impl Host) {
        let Some(entry) = self.core.consumers.get(&consumer) else {
            return;
        };
        if self.core.consumer_cancel_notify && !entry.getter {
            return self.cancel_consumer(consumer, host);
        }
        let number = entry.channel;
        if let Some(channel) = self
            .channels
            .get_mut(number)
            .filter(|c| c.state == ChannelState::Open)
        {
            let text = format!(
                "PRECONDITION_FAILED - delivery acknowledgement on channel {number} timed out. Timeout value used: {timeout_ms} ms. This timeout value can be configured, see consumers doc guide to learn more"
            );
            channel.fail(
                &mut self.core,
                warren_amqp091::PRECONDITION_FAILED,
                &text,
                (0, 0),
                host,
            );
        }
    }

    fn accept_offer(&mut self, consumer: u32, count: u32) -> u32 {
        let entry = self.core.consumers.get_mut(&consumer);
        let Some(entry) = entry.filter(|entry| entry.active && entry.needs_permits) else {
            return 0;
        };
        let Some(channel) = self.channels.get_mut(entry.channel) else {
            return 0;
        };
        let accepted = count.min(match channel.global_prefetch.free_permits() {
            1.. if entry.no_ack => u16::MAX.into(),
            free => free,
        });
        entry.granted += accepted;
        channel.global_prefetch.granted += accepted;
        accepted
    }

    fn request_permits(&mut self, consumer: u32, host: &mut impl Host) {
        let Some(entry) = self.core.consumers.get_mut(&consumer) else {
            return;
        };
        let Some(channel) = self.channels.get_mut(entry.channel) else {
            return;
        };
        // If the consumer no longer needs permits, its queue leader is about to be notified of
        // that.
        if entry.active && entry.needs_permits && !entry.waiting {
            entry.waiting = true;
            channel.global_prefetch.waiting.push_back(consumer);
        }
        self.core.grant_permits(&mut channel.global_prefetch, host);
    }

    fn return_permits(&mut self, consumer: u32, unused: u32, host: &mut impl Host) {
        let Some(entry) = self.core.consumers.get_mut(&consumer) else {
            return;
        };
        let Some(channel) = self.channels.get_mut(entry.channel) else {
            return;
        };
        let unused = unused.min(entry.granted);
        entry.granted -= unused;
        channel.global_prefetch.granted -= unused;
        self.core.grant_permits(&mut channel.global_prefetch, host);
    }

    /// Sends basic.cancel if the client supports cancel notifications.
    fn cancel_consumer(&mut self, consumer: u32, host: &mut impl Host) {
        let Some(entry) = self.core.consumers.get_mut(&consumer) else {
            return;
        };
        if !entry.active {
            return;
        }
        if !entry.consume_ok_sent {
            // The client does not know this consumer yet, so basic.cancel must wait for consume-ok.
            entry.queue_lost = true;
            return;
        }
        let Some(channel) = self.channels.get_mut(entry.channel) else {
            return;
        };
        // If this channel is deleting the queue, basic.cancel must wait for delete-ok.
        let first = channel.pending.front_mut().map(|p| &mut p.continuation);
        if let Some(lost) = first.and_then(Continuation::deferred_cancels) {
            lost.push(consumer);
        } else {
            channel.cancel_by_server(&mut self.core, consumer, host);
        }
    }

    fn deliver_reply(&mut self, consumer: u32, message: &Message<'_>) -> bool {
        let core = &mut self.core;
        let Some(entry) = core.consumers.get(&consumer) else {
            return false;
        };
        let Some(channel) = self.channels.get_mut(entry.channel) else {
            return false;
        };
        channel.last_tag += 1;
        write_deliver(
            &mut core.out,
            entry.channel,
            core.frame_max,
            &entry.tag,
            channel.last_tag,
            false,
            message.exchange,
            message.routing_key,
            message.properties,
            message.body,
        );
        channel.count(core, |counts| counts.deliver_no_ack += 1);
        true
    }

    fn supports_cancel_notify(&self) -> bool {
        self.core.consumer_cancel_notify
    }

    fn has_consumers(&self) -> bool {
        !self.core.consumers.is_empty()
    }

    fn consumers(&self) -> impl Iterator<Item = ConsumerStatus<'_>> {
        let entries = self.core.consumers.iter();
        entries
            .filter(|(_, entry)| entry.active && entry.consume_ok_sent)
            .map(|(&number, entry)| entry.status(number))
    }

    fn oldest_unacked(&self) -> BTreeMap<u32, OldestUnacked<'_>> {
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
}

impl Channel {
    pub(crate) fn cancel_by_server(
        &mut self,
        core: &mut SessionCore,
        consumer: u32,
        host: &mut impl Host,
    ) {
        let Some(entry) = core.consumers.get(&consumer) else {
            return;
        };
        let tag = entry.tag.clone();
        // If the tag is absent, the client is cancelling the consumer itself and will get
        // cancel-ok.
        let known = self.tags.get(&tag) == Some(&consumer);
        if known {
            self.tags.remove(&tag);
        }
        core.deactivate_consumer(consumer, &mut self.global_prefetch, host);
        if known && core.consumer_cancel_notify {
            Method::BasicCancel(BasicCancel {
                consumer_tag: short(&tag),
                no_wait: true,
            })
            .write(self.number, &mut core.out);
        }
    }

    /// Returns the consumer number and the `no_ack` flag of the pending basic.get with this request
    /// id.
    fn pending_get(&self, id: u64) -> Option<(u32, bool)> {
        let pending = self.pending.iter().find(|p| p.id == id)?;
        if let Continuation::Get(consumer, no_ack) = pending.continuation {
            Some((consumer, no_ack))
        } else {
            None
        }
    }
}
