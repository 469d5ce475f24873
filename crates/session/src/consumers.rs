//! The session's side of its consumers: what they are delivered, and the prefetch limit that a channel's consumers share.

use crate::basic::short;
use crate::channel::{Channel, ChannelState};
use crate::connection::{Session, SessionCore};
use crate::requests::Continuation;
use crate::unacked::{LOST_POSITION, Unacked};
use crate::{Host, HostReply, ProtocolError, host::GetDelivery};
use std::collections::VecDeque;
use warren_model::message::Message;
use warren_model::{Credit, Settlement};
use warren_protocol::{
    BasicCancel, BasicGetOk, CLASS_BASIC, Method, RESOURCE_ERROR, write_content, write_deliver,
};

/// Credit goes back to a queue's owner in pieces of at least so many bytes.
const CREDIT_BATCH_BYTES: u32 = Credit::WINDOW.bytes / 8;
/// Bytes of a consumer's arguments that are kept at most: a connection may have many consumers.
const SHOWN_ARGUMENTS_MAX: usize = 1024;

/// A message for one of the session's consumers.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerDelivery<'a> {
    /// The consumer's number.
    pub consumer: u32,
    /// Position, to settle it by.
    pub position: u64,
    /// It was delivered before.
    pub redelivered: bool,
    /// The message.
    pub message: Message<'a>,
}

#[derive(Debug)]
pub(crate) struct ConsumerEntry {
    pub(crate) channel: u16,
    pub(crate) tag: Vec<u8>,
    /// To show to operators: raw entries of a field table, none of one that is large.
    pub(crate) arguments: Box<[u8]>,
    pub(crate) no_ack: bool,
    pub(crate) needs_permits: bool,
    /// Subscribed; a getter never is.
    pub(crate) active: bool,
    /// consume-ok is written.
    pub(crate) consume_ok_sent: bool,
    /// Its queue went away before consume-ok could be written.
    pub(crate) queue_lost: bool,
    /// Gets are outside of prefetch limits.
    getter: bool,
    unacked: u32,
    credit_due: u32,
    /// Leave that it was granted and has not used or given back.
    granted: u32,
    /// Listed among those that wait for leave.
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
            unacked: 0,
            credit_due: 0,
            granted: 0,
            waiting: false,
        }
    }

    /// Remembers what it was declared with.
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

    pub(crate) fn has_unacked(&self) -> bool {
        self.unacked > 0
    }

    /// The owner forgets leave when it hears of this, and so does the session.
    pub(crate) fn set_needs_permits(&mut self, needs_permits: bool) {
        (self.needs_permits, self.granted, self.waiting) = (needs_permits, 0, false);
    }
}

/// basic.qos with global: at most `limit` unacknowledged deliveries over all consumers of a
/// channel. Consumers that do not acknowledge use up none of it, and wait like the others while
/// there is none. Owners ask for leave; all of the room is granted to one at a time, which gives
/// back at once what it cannot use.
/// Invariant: `granted` is the sum of the channel's consumers' own, so what a consumer that goes
/// had of it is free again.
#[derive(Debug, Default)]
pub(crate) struct GlobalPrefetch {
    /// 0: none.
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

    /// The limit is set or lifted: whoever needs leave asks anew.
    pub(crate) fn reset_permits(&mut self) {
        self.granted = 0;
        self.waiting.clear();
    }

    /// `consumer` goes.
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

    /// Grants what room there is to the first consumer that waits for it.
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

    /// A consumer is no longer subscribed; its entry stays while it holds messages.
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
        prefetch.remove_consumer(number, entry);
        if !entry.has_unacked() {
            self.consumers.remove(&number);
            host.forget(number);
        }
        self.grant_permits(prefetch, host);
    }

    /// Settles a message, which may be the last that a cancelled consumer holds.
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
        entry.unacked = entry.unacked.saturating_sub(1);
        if !entry.getter {
            prefetch.used = prefetch.used.saturating_sub(1);
            if !entry.active && entry.unacked == 0 {
                self.consumers.remove(&number);
                host.forget(number);
            }
        }
    }
}

impl Session {
    /// A message for a consumer. One for a channel that is closed is dropped, and false comes back:
    /// its owner puts it back when it hears of the close.
    #[inline]
    pub fn deliver(&mut self, d: &ConsumerDelivery<'_>, host: &mut impl Host) -> bool {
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
            entry.unacked += 1;
            channel.global_prefetch.used += 1;
        }
        let mut frees_permits = false;
        if entry.granted > 0 {
            entry.granted -= 1;
            channel.global_prefetch.granted -= 1;
            frees_permits = entry.no_ack && entry.granted == 0;
        }
        let m = &d.message;
        write_deliver(
            &mut core.out,
            entry.channel,
            core.frame_max,
            &entry.tag,
            tag,
            d.redelivered,
            m.exchange,
            m.routing_key,
            m.properties,
            m.body,
        );
        entry.credit_due += m.record_len() as u32 + Credit::OVERHEAD;
        if entry.credit_due >= CREDIT_BATCH_BYTES {
            host.credit(d.consumer, std::mem::take(&mut entry.credit_due));
        }
        if frees_permits {
            core.grant_permits(&mut channel.global_prefetch, host);
        }
        true
    }

    /// The message that a [`crate::Request::Get`] found.
    pub fn deliver_get(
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
                entry.unacked += 1;
            }
        }
        let m = &delivery.message;
        let ok = BasicGetOk {
            delivery_tag: tag,
            redelivered: delivery.redelivered,
            exchange: short(m.exchange),
            routing_key: short(m.routing_key),
            message_count: crate::requests::clamp(delivery.remaining),
        };
        Method::BasicGetOk(ok).write(channel, &mut core.out);
        write_content(
            &mut core.out,
            channel,
            core.frame_max,
            CLASS_BASIC,
            m.properties,
            m.body,
        );
        self.reply(channel, id, HostReply::Done, host);
    }

    /// Everything that waits for an acknowledgement: consumer, position and time of delivery, for a
    /// queue's new leader that does not know.
    pub fn for_each_unacked(&self, mut each: impl FnMut(u32, u64, u64)) {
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

    /// A queue's leader says what a consumer does not hold of what it said it does: while its link was cut, others were given it. The client may settle it, to no
    /// effect.
    pub fn mark_deliveries_lost(&mut self, consumer: u32, positions: &[u64]) {
        let mut positions = positions.to_vec();
        positions.sort_unstable();
        for channel in self.channels.iter_mut() {
            channel.unacked.mark_lost(consumer, &positions);
        }
    }

    /// A consumer has held messages for too long, and its queue has cancelled it. A client that
    /// cannot be told so, or that got them one by one, loses its channel instead.
    pub fn handle_consumer_timeout(
        &mut self,
        consumer: u32,
        timeout_ms: u64,
        host: &mut impl Host,
    ) {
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
                warren_protocol::PRECONDITION_FAILED,
                &text,
                (0, 0),
                host,
            );
        }
    }

    /// A queue's owner has messages for a consumer that needs leave.
    pub fn request_permits(&mut self, consumer: u32, host: &mut impl Host) {
        let Some(entry) = self.core.consumers.get_mut(&consumer) else {
            return;
        };
        let Some(channel) = self.channels.get_mut(entry.channel) else {
            return;
        };
        // If it needs none any more its owner is about to hear so.
        if entry.active && entry.needs_permits && !entry.waiting {
            entry.waiting = true;
            channel.global_prefetch.waiting.push_back(consumer);
        }
        self.core.grant_permits(&mut channel.global_prefetch, host);
    }

    /// Leave that was granted and not used. After a change of owner, which may have taken leave with it: `u32::MAX`, all there was.
    pub fn return_permits(&mut self, consumer: u32, unused: u32, host: &mut impl Host) {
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

    /// A consumer's queue is gone, or its owner is: the consumer is told, if the client announced that it understands.
    pub fn cancel_consumer(&mut self, consumer: u32, host: &mut impl Host) {
        let Some(entry) = self.core.consumers.get_mut(&consumer) else {
            return;
        };
        if !entry.active {
            return;
        }
        if !entry.consume_ok_sent {
            // The client does not know of it yet: first consume-ok, then this.
            entry.queue_lost = true;
            return;
        }
        let Some(channel) = self.channels.get_mut(entry.channel) else {
            return;
        };
        // It may be this channel that deletes the queue: first delete-ok, then this.
        let first = channel.pending.front_mut().map(|p| &mut p.continuation);
        if let Some(Continuation::Deleted(lost)) = first {
            lost.push(consumer);
        } else {
            channel.cancel_by_server(&mut self.core, consumer, host);
        }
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
        // Not there: the client is cancelling it itself and will get its answer.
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

    /// The getter of the get with this id, if the channel still waits for it.
    fn pending_get(&self, id: u64) -> Option<(u32, bool)> {
        let pending = self.pending.iter().find(|p| p.id == id)?;
        if let Continuation::Get(consumer, no_ack) = pending.continuation {
            Some((consumer, no_ack))
        } else {
            None
        }
    }
}
