//! Sends the retained messages of new subscriptions, one page of the store at a time.
//!
//! A subscriber binds before it reads, and the store routes every value that it gets. The subscriber
//! therefore misses none. Three rules keep a topic from going back to an older value:
//!
//! - Deliveries wait until the last page is sent.
//! - A subscription begins where its first page was read. It does not get the [earlier](super::order)
//!   publishes as deliveries, nor the later ones as retained messages.
//! - If an older subscription may have matched a value too, the queues' [`backlog`] is sent first.
//!
//! A persistent session stores its [`progress`], so that its next connection can continue.

mod backlog;
mod begin;
mod progress;

use super::deliver::Outbound;
use super::steps::{into_result, opening_failure};
use super::{Connection, channel};
use crate::failure::Failure;
use crate::message;
use backlog::Backlog;
use progress::{Progress, SentValue};
use std::collections::{BTreeMap, BTreeSet};
use warren_model::message::Message;
use warren_model::metadata::OrderStamp;
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::{Qos, Store};
use warren_model::mutant;
use warren_session_host::{Host, HostReply, HostRequest, StoredPage};

/// The next page is read only while the output is shorter than this.
const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// The size up to which a page grows while the backlog replaces its values.
const REPLACED_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct RetainedReads {
    /// The filters whose retained messages are not all sent and acknowledged.
    reads: BTreeMap<Vec<u8>, Read>,
    /// Those of them whose first page has not been requested.
    waiting: BTreeSet<Vec<u8>>,
    page: Option<Box<Page>>,
    beginning: Option<Box<begin::Beginning>>,
    /// The filter and the topic of each unacknowledged message of a stored read, by packet identifier.
    unacknowledged: BTreeMap<u16, (Vec<u8>, Vec<u8>)>,
    /// The session's queues hold no publish of a value before this position.
    delivered_end: u64,
}

#[derive(Debug, Default)]
struct Read {
    /// The position in the store at which the SUBSCRIBE took effect, unless an earlier connection got it.
    start: Option<u64>,
    progress: Progress,
    /// Whether the store of packet identifiers has the progress.
    is_stored: bool,
}

#[derive(Debug)]
struct Page {
    filter: Vec<u8>,
    stage: Stage,
    /// The values that have not been sent, by topic, and the total size of their records.
    values: BTreeMap<Vec<u8>, Value>,
    bytes: usize,
    /// The key that the next page follows. The last page has none.
    next: Option<Vec<u8>>,
}

#[derive(Debug)]
enum Stage {
    Requested(u64),
    /// The values have not been compared with the subscriptions.
    Arrived,
    Behind(Backlog),
    Sending,
}

#[derive(Debug)]
struct Value {
    /// The position in the store, unless the host does not order publishes.
    position: Option<u64>,
    record: Vec<u8>,
}

impl Page {
    fn fill(&mut self, page: StoredPage) {
        let mut positions = page.order.unwrap_or_default().positions.into_iter();
        for record in page.records {
            let position = positions.next();
            if let Ok(message) = Message::read(&record, 0) {
                self.insert(message.routing_key.to_vec(), Value { position, record });
            }
        }
        (self.stage, self.next) = (Stage::Arrived, page.next);
    }

    fn insert(&mut self, topic: Vec<u8>, value: Value) {
        self.remove(&topic);
        self.bytes += value.record.len();
        self.values.insert(topic, value);
    }

    fn remove(&mut self, topic: &[u8]) {
        self.bytes -= self.values.remove(topic).map_or(0, |old| old.record.len());
    }

    /// Returns whether this page or a later one may have a topic's value at `position`.
    fn may_send(&self, topic: &[u8], position: u64) -> bool {
        matches!(self.stage, Stage::Requested(_))
            || self.next.as_deref().is_some_and(|last| topic > last)
            || (self.values.get(topic)).is_some_and(|value| value.position == Some(position))
    }

    /// Replaces a value by the newer one that the client has just got as a delivery.
    fn update(&mut self, order: OrderStamp, message: &Message<'_>) {
        let (topic, position) = (message::topic_of(message), Some(order.number - 1));
        let is_retained = MqttPart::read(message.native).is_some_and(|part| part.retain);
        if is_retained
            && self
                .values
                .get(&topic)
                .is_some_and(|old| old.position < position)
        {
            self.remove(&topic);
            if !message.body.is_empty() && self.bytes < REPLACED_BYTES_MAX {
                let record = message.to_record();
                self.insert(topic, Value { position, record });
            }
        }
    }
}

impl RetainedReads {
    /// Returns whether deliveries must wait for retained messages.
    #[inline]
    pub(super) fn holds_deliveries(&self) -> bool {
        match &self.page {
            Some(page) => match &page.stage {
                Stage::Behind(backlog) => !backlog.awaits_routing() && !backlog.is_due(),
                Stage::Requested(_) | Stage::Arrived | Stage::Sending => true,
            },
            None => !self.waiting.is_empty(),
        }
    }

    /// Returns whether one delivery must wait, because it may be newer than its topic's value.
    #[inline]
    pub(super) fn holds_topic_of(&self, message: &Message<'_>) -> bool {
        self.page.as_ref().is_some_and(|page| {
            matches!(&page.stage, Stage::Behind(backlog) if backlog.awaits_routing())
                && page.values.contains_key(&message::topic_of(message))
        })
    }

    pub(super) fn bytes(&self) -> usize {
        self.page.as_ref().map_or(0, |page| page.bytes)
    }

    /// Records that a delivery was sent or dropped. Returns whether retained messages wait for that.
    #[inline]
    pub(super) fn record_delivery(
        &mut self,
        consumer: u32,
        order: Option<OrderStamp>,
        message: &Message<'_>,
    ) -> bool {
        let Some(page) = &mut self.page else {
            return false;
        };
        if let Stage::Behind(backlog) = &mut page.stage {
            backlog.record_delivery(consumer, order);
        }
        if let Some(order) = order {
            page.update(order, message);
        }
        true
    }
}

impl Connection {
    /// A failed request ends the connection, because the client would otherwise miss messages without notice.
    pub(super) fn handle_retained_reply(
        &mut self,
        id: u64,
        reply: HostReply,
    ) -> Result<(), Failure> {
        let reply = into_result(reply).map_err(opening_failure)?;
        if let (Some(beginning), HostReply::Stored(page)) = (&mut self.retained.beginning, &reply) {
            beginning.record_page(id, page);
        }
        let Some(page) = &mut self.retained.page else {
            return Ok(());
        };
        match (&mut page.stage, reply) {
            (Stage::Requested(request), HostReply::Stored(stored)) if *request == id => {
                page.fill(stored)
            }
            (Stage::Behind(backlog), reply) => backlog.record_reply(id, &reply, &self.outbox),
            (Stage::Requested(_) | Stage::Arrived | Stage::Sending, _) => {}
        }
        Ok(())
    }

    /// Returns whether the connection continues as soon as its output is written.
    pub fn awaits_empty_output(&self) -> bool {
        match &self.retained.page {
            Some(page) => matches!(page.stage, Stage::Sending) && page.values.is_empty(),
            None => !self.retained.waiting.is_empty(),
        }
    }

    /// Makes the request that the retained messages wait for, if there is one.
    pub(super) fn read_retained(&mut self, host: &mut impl Host) {
        if !self.may_send() {
            return;
        }
        self.await_backlog(host);
        if !self.awaits_empty_output() || self.output.bytes.len() >= OUTPUT_BYTES_MAX {
            return;
        }
        let (filter, after) = match self.retained.page.take() {
            Some(page) => {
                self.save_read(&page.filter, channel::UNAWAITED);
                (page.filter, page.next)
            }
            None => (self.retained.waiting.pop_first().unwrap_or_default(), None),
        };
        let read = self.retained.reads.get(&filter);
        let after = read.and_then(|read| read.progress.skip_sent(after));
        self.request_page(filter, after, host);
    }

    fn request_page(
        &mut self,
        filter: Vec<u8>,
        after: Option<Vec<u8>>,
        host: &mut impl Host,
    ) -> u64 {
        let id = self.request_values(filter.clone(), after, host);
        self.retained.page = Some(Box::new(Page {
            filter,
            stage: Stage::Requested(id),
            values: BTreeMap::new(),
            bytes: 0,
            next: None,
        }));
        id
    }

    fn request_values(
        &mut self,
        filter: Vec<u8>,
        after: Option<Vec<u8>>,
        host: &mut impl Host,
    ) -> u64 {
        let store = Store::Retained;
        let request = HostRequest::ReadStore {
            store,
            filter,
            after,
        };
        self.request(channel::RETAINED, request, host)
    }

    /// Sends the current page, as far as the backlog and the client's window allow.
    pub(super) fn send_retained(&mut self) {
        if self.in_flight.has_reserved() {
            self.release_abandoned();
        }
        let Some(mut page) = self.retained.page.take() else {
            return;
        };
        // A stored read may have outlived its subscription.
        let subscription = self.subscriptions.get(&page.filter);
        let (Some(options), Some(mut read)) = (
            subscription.map(|found| found.options),
            self.retained.reads.remove(&page.filter),
        ) else {
            return self
                .packet_ids
                .store_progress(&page.filter, None, channel::UNAWAITED);
        };
        if let Stage::Arrived = page.stage {
            page.stage = self.select_values(&mut page, &read);
        }
        while let Stage::Sending = page.stage
            && let Some((topic, value)) = page.values.pop_first()
        {
            if !self.send_value((&page.filter, &mut read), (&topic, &value), options) {
                page.values.insert(topic, value);
                break;
            }
            page.bytes -= value.record.len();
        }
        let is_sent = matches!(page.stage, Stage::Sending) && page.values.is_empty();
        if is_sent {
            read.progress.finish_page(page.next.as_deref());
        }
        self.keep_read(page.filter.clone(), read);
        self.retained.page = (!is_sent || page.next.is_some()).then_some(page);
    }

    /// Removes the values that the client must not get, and returns the page's next stage.
    fn select_values(&self, page: &mut Page, read: &Read) -> Stage {
        let mut awaited = Vec::new();
        page.values.retain(|topic, value| {
            let since = || self.subscriptions.matching_since(topic).unwrap_or(0);
            let is_due = read.progress.is_due(topic);
            let Some(position) = value.position.filter(|_| is_due) else {
                return is_due;
            };
            let since = since();
            if position >= since {
                // Its publish is a delivery too, and must not follow a newer value.
                if Some(since) == read.start {
                    return false;
                }
                awaited.extend((position >= self.retained.delivered_end).then_some(position));
            }
            true
        });
        page.bytes = page.values.values().map(|value| value.record.len()).sum();
        match !awaited.is_empty() && !mutant!(RetainedBeforeBacklog) {
            true => Stage::Behind(Backlog::new(awaited)),
            false => Stage::Sending,
        }
    }

    /// Returns false if the value must wait for the window.
    fn send_value(
        &mut self,
        (filter, read): (&[u8], &mut Read),
        (topic, value): (&[u8], &Value),
        options: crate::subscriptions::Options,
    ) -> bool {
        let Ok(message) = Message::read(&value.record, 0) else {
            return true;
        };
        let part = MqttPart::read(message.native);
        let qos = options.qos.min(message::qos_of(&message, part.as_ref()));
        let earlier_id = read.progress.id_of(topic, value.position, qos);
        let earlier_id = earlier_id.filter(|id| self.in_flight.may_reuse(*id));
        let id = match qos {
            Qos::AtMostOnce => Some(0),
            Qos::AtLeastOnce | Qos::ExactlyOnce => {
                earlier_id.or_else(|| self.in_flight.next_id(None))
            }
        };
        let Some(id) = id else { return false };
        let outbound = Outbound {
            qos,
            id,
            is_duplicate: earlier_id.is_some(),
            retain: true,
            topic,
            subscription_ids: options.id.as_slice(),
        };
        let awaits_ack =
            self.write_publish(outbound, &message, part.as_ref()) && qos != Qos::AtMostOnce;
        if awaits_ack {
            self.in_flight.insert(id, qos, None, None);
        }
        let position = value.position.filter(|_| awaits_ack && read.is_stored);
        if position.is_some() {
            self.retained
                .unacknowledged
                .insert(id, (filter.to_vec(), topic.to_vec()));
        }
        read.progress.record_sent(
            topic,
            position.map(|position| SentValue { id, position, qos }),
        );
        true
    }

    /// Handles any PUBACK or PUBREC. From PUBREC on, the stored packet identifier is enough.
    #[inline]
    pub(super) fn acknowledge_retained(&mut self, id: u16) {
        if !self.retained.reads.is_empty()
            && let Some((filter, topic)) = self.retained.unacknowledged.remove(&id)
            && let Some(mut read) = self.retained.reads.remove(&filter)
        {
            read.progress.record_acknowledged(&topic, id);
            self.keep_read(filter, read);
        }
    }

    /// Puts a read back, unless it is finished.
    fn keep_read(&mut self, filter: Vec<u8>, read: Read) {
        if !read.progress.is_finished() {
            self.retained.reads.insert(filter, read);
        } else if read.is_stored {
            self.packet_ids
                .store_progress(&filter, None, channel::UNAWAITED);
        }
    }

    /// Sends no more retained messages for a filter.
    pub(super) fn end_read(&mut self, filter: &[u8]) {
        let retained = &mut self.retained;
        retained.waiting.remove(filter);
        retained.page.take_if(|page| page.filter == filter);
        if retained
            .reads
            .remove(filter)
            .is_some_and(|read| read.is_stored)
        {
            self.packet_ids
                .store_progress(filter, None, channel::UNAWAITED);
        }
    }
}
