//! The consumers behind a connection's subscriptions, and their unacknowledged deliveries.
//!
//! A consumer outlives its subscription until the client has acknowledged its deliveries. Its tag may
//! be used again meanwhile. Delivery numbers increase across the connection, so the number identifies
//! one of that tag's consumers.

use super::CHANNEL;
use super::subscriptions::{NewSubscription, QueueKind};
use crate::error::Result;
use std::collections::BTreeMap;
use warren_amqp091::RESOURCE_ERROR;
use warren_model::{Refusal, Settlement};
use warren_session_host::{ConsumerProgress, ConsumerStatus, Host, Unacked, UnackedTags};

/// Larger arguments are not kept for display, because a connection may have many consumers.
const SHOWN_ARGUMENTS_MAX: usize = 1024;

/// RabbitMQ's consumer tag: `T_` and the subscription's id, or else `Q_` and its destination.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct ConsumerTag(Box<[u8]>);

impl ConsumerTag {
    pub(super) fn of_id(id: &[u8]) -> Self {
        Self([b"T_", id].concat().into())
    }

    pub(super) fn of_destination(destination: &[u8]) -> Self {
        Self([b"Q_", destination].concat().into())
    }

    pub(super) fn id(&self) -> Option<&[u8]> {
        self.0.strip_prefix(b"T_")
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// The `ack` header of a subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum AckMode {
    #[default]
    Auto,
    /// `client`: an acknowledgement also covers the subscription's earlier messages.
    Cumulative,
    Individual,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ConsumerState {
    Starting,
    Active,
    /// The client has unsubscribed, and deliveries may still arrive.
    Cancelling,
    /// Only unacknowledged deliveries remain.
    Ended,
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) tag: ConsumerTag,
    pub(super) queue: String,
    pub(super) kind: QueueKind,
    pub(super) ack_mode: AckMode,
    pub(super) unacked: UnackedTags,
    pub(super) progress: ConsumerProgress,
    state: ConsumerState,
    arguments: Box<[u8]>,
}

impl Consumer {
    pub(super) fn new(subscription: &NewSubscription) -> Self {
        let arguments =
            Some(&subscription.arguments[..]).filter(|all| all.len() <= SHOWN_ARGUMENTS_MAX);
        Self {
            tag: subscription.tag.clone(),
            queue: subscription.queue.clone(),
            kind: subscription.kind,
            ack_mode: subscription.ack_mode,
            unacked: UnackedTags::default(),
            progress: ConsumerProgress::default(),
            state: ConsumerState::Starting,
            arguments: arguments.unwrap_or_default().into(),
        }
    }

    pub(super) fn state(&self) -> ConsumerState {
        self.state
    }

    pub(super) fn status(&self, number: u32) -> ConsumerStatus<'_> {
        ConsumerStatus {
            number,
            channel: CHANNEL,
            tag: self.tag.as_bytes(),
            arguments: &self.arguments,
            no_ack: self.ack_mode == AckMode::Auto,
            unacked: self.progress.unacked(),
            stalled_since_ms: self.progress.stalled_since_ms(),
        }
    }
}

/// All consumers of a connection.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    /// Boxed, because a map allocates room for eleven values even if it has one.
    by_number: BTreeMap<u32, Box<Consumer>>,
    /// The numbers of each tag's consumers, oldest first, each after the last delivery that preceded
    /// it.
    by_tag: BTreeMap<Box<[u8]>, Vec<(u64, u32)>>,
    last_number: u32,
    last_delivery: u64,
}

impl Consumers {
    pub(super) fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &Consumer)> {
        self.by_number
            .iter()
            .map(|(number, consumer)| (*number, &**consumer))
    }

    pub(super) fn unacked(&self) -> u64 {
        self.iter()
            .map(|(_, consumer)| consumer.unacked.len() as u64)
            .sum()
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut Consumer> {
        self.by_number
            .get_mut(&number)
            .map(|consumer| &mut **consumer)
    }

    pub(super) fn find_subscribed(&self, tag: &ConsumerTag) -> Option<(u32, &Consumer)> {
        let &(_, number) = self.by_tag.get(tag.as_bytes())?.last()?;
        let consumer = self.by_number.get(&number)?;
        (consumer.state != ConsumerState::Ended).then_some((number, &**consumer))
    }

    /// Returns the queue of the subscription with this id.
    pub(super) fn queue_of(&self, id: &[u8]) -> Option<&str> {
        let (_, consumer) = self.find_subscribed(&ConsumerTag::of_id(id))?;
        Some(&consumer.queue)
    }

    /// Returns the consumer that holds an unacknowledged delivery.
    pub(super) fn find_holder(&self, tag: &[u8], delivery: u64) -> Option<u32> {
        let numbers = self.by_tag.get(tag)?;
        let &(_, number) =
            numbers[..numbers.partition_point(|(before, _)| *before < delivery)].last()?;
        self.by_number
            .get(&number)?
            .unacked
            .contains(delivery)
            .then_some(number)
    }

    pub(super) fn add(&mut self, consumer: Consumer) -> Result<u32> {
        let text = "this connection has used up its consumer numbers; open another one";
        let number = self
            .last_number
            .checked_add(1)
            .ok_or_else(|| Refusal::new(RESOURCE_ERROR, text))?;
        self.last_number = number;
        let numbers = self
            .by_tag
            .entry(consumer.tag.as_bytes().into())
            .or_default();
        numbers.push((self.last_delivery, number));
        self.by_number.insert(number, Box::new(consumer));
        Ok(number)
    }

    /// Records that the queue has accepted a consumer.
    pub(super) fn activate(&mut self, number: u32, host: &mut impl Host) {
        if let Some(consumer) = self.get_mut(number) {
            consumer.state = ConsumerState::Active;
            host.consumer_started(&consumer.status(number));
        }
    }

    pub(super) fn begin_cancel(&mut self, number: u32) {
        if let Some(consumer) = self.get_mut(number) {
            consumer.state = ConsumerState::Cancelling;
        }
    }

    /// Records that the queue has cancelled a consumer.
    pub(super) fn end(&mut self, number: u32, host: &mut impl Host) {
        if let Some(consumer) = self.get_mut(number) {
            consumer.state = ConsumerState::Ended;
            host.consumer_cancelled(number);
            self.remove_if_finished(number, host);
        }
    }

    /// Returns a new delivery number and its consumer, unless that has ended.
    #[inline]
    pub(super) fn next_delivery(&mut self, number: u32) -> Option<(u64, &mut Consumer)> {
        let consumer = self.by_number.get_mut(&number)?;
        self.last_delivery += 1;
        (consumer.state != ConsumerState::Ended).then_some((self.last_delivery, &mut **consumer))
    }

    /// Settles the messages that the acknowledgement of `delivery` covers, and returns their number.
    pub(super) fn settle(
        &mut self,
        number: u32,
        delivery: u64,
        settlement: Settlement,
        host: &mut impl Host,
    ) -> u64 {
        let Some(consumer) = self.get_mut(number) else {
            return 0;
        };
        let (progress, mut count) = (&mut consumer.progress, 0);
        let mut settle = |unacked: Unacked| {
            host.settle(number, unacked.position, settlement);
            progress.record_settlement(number, host);
            count += 1;
        };
        if consumer.ack_mode == AckMode::Cumulative {
            consumer.unacked.take_through(Some(delivery), settle);
        } else if let Some(unacked) = consumer.unacked.take(delivery) {
            settle(unacked);
        }
        self.remove_if_finished(number, host);
        count
    }

    fn remove_if_finished(&mut self, number: u32, host: &mut impl Host) {
        let Some(consumer) = self.by_number.get(&number) else {
            return;
        };
        if consumer.state != ConsumerState::Ended || !consumer.unacked.is_empty() {
            return;
        }
        let tag = consumer.tag.as_bytes();
        if let Some(numbers) = self.by_tag.get_mut(tag)
            && let Ok(index) = numbers.binary_search_by_key(&number, |(_, number)| *number)
        {
            numbers.remove(index);
            if numbers.is_empty() {
                self.by_tag.remove(tag);
            }
        }
        self.by_number.remove(&number);
        host.forget(number);
    }

    /// Removes all consumers, which requeues their unacknowledged messages.
    pub(super) fn release_all(&mut self, host: &mut impl Host) {
        self.by_tag.clear();
        for number in std::mem::take(&mut self.by_number).into_keys() {
            host.release(number);
        }
    }
}
