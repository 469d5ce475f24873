//! Sends the retained messages of new subscriptions, one page of the store at a time.
//!
//! A publisher stores a retained message before it routes it, and a subscriber binds before it reads.
//! The subscriber therefore misses no value. Deliveries wait until the last page is sent, so that no
//! retained value follows a newer one.

use super::deliver::Outbound;
use super::steps::{into_result, opening_failure};
use super::{Connection, channel};
use crate::failure::Failure;
use crate::message;
use std::collections::{BTreeSet, VecDeque};
use warren_host::{Host, HostReply, HostRequest};
use warren_model::message::Message;
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::{Qos, Store};

/// The next page is read only while the output is shorter than this.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct RetainedReads {
    /// The filters whose reads have not begun.
    waiting: BTreeSet<Vec<u8>>,
    current: Option<Box<Read>>,
}

#[derive(Debug)]
struct Read {
    filter: Vec<u8>,
    /// The records that have not been sent, and their total size.
    records: VecDeque<Vec<u8>>,
    bytes: usize,
    /// The key that the next page follows. The last page has none.
    next: Option<Vec<u8>>,
    awaits_page: bool,
}

impl RetainedReads {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.current.is_none() && self.waiting.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.current.as_ref().map_or(0, |read| read.bytes)
    }

    pub(super) fn add(&mut self, filter: &[u8]) {
        self.waiting.insert(filter.to_vec());
    }

    pub(super) fn remove(&mut self, filter: &[u8]) {
        self.waiting.remove(filter);
    }

    /// A failed read ends the connection, because the client would otherwise miss messages without notice.
    pub(super) fn record_reply(&mut self, reply: HostReply) -> Result<(), Failure> {
        let Some(read) = &mut self.current else {
            return Ok(());
        };
        read.awaits_page = false;
        if let HostReply::Stored(page) = into_result(reply).map_err(opening_failure)? {
            read.bytes = page.records.iter().map(Vec::len).sum();
            (read.records, read.next) = (page.records.into(), page.next);
        }
        Ok(())
    }
}

impl Connection {
    /// Returns whether the connection continues as soon as its output is written.
    pub fn awaits_empty_output(&self) -> bool {
        let needs_page = |read: &Read| !read.awaits_page && read.records.is_empty();
        !self.retained.is_idle() && self.retained.current.as_deref().is_none_or(needs_page)
    }

    /// Requests the next page, once the previous one is sent.
    pub(super) fn read_retained(&mut self, host: &mut impl Host) {
        if !self.may_send()
            || !self.awaits_empty_output()
            || self.output.bytes.len() >= OUTPUT_BYTES_MAX
        {
            return;
        }
        let continued = self
            .retained
            .current
            .take()
            .map(|read| (read.filter, read.next));
        let Some((filter, after)) =
            continued.or_else(|| Some((self.retained.waiting.pop_first()?, None)))
        else {
            return;
        };
        self.retained.current = Some(Box::new(Read {
            filter: filter.clone(),
            records: VecDeque::new(),
            bytes: 0,
            next: None,
            awaits_page: true,
        }));
        let store = Store::Retained;
        self.request(
            channel::RETAINED,
            HostRequest::ReadStore {
                store,
                filter,
                after,
            },
            host,
        );
    }

    /// Sends the current page, as far as the client's window allows.
    pub(super) fn send_retained(&mut self) {
        let Some(mut read) = self.retained.current.take_if(|read| !read.awaits_page) else {
            return;
        };
        // The client may have unsubscribed meanwhile.
        let Some(options) = self
            .subscriptions
            .get(&read.filter)
            .map(|found| found.options)
        else {
            return;
        };
        while let Some(record) = read.records.front() {
            if let Ok(message) = Message::read(record, 0) {
                let part = MqttPart::read(message.native);
                let qos = options.qos.min(message::qos_of(&message, part.as_ref()));
                let id = if qos == Qos::AtMostOnce {
                    Some(0)
                } else {
                    self.in_flight.next_id(None)
                };
                let Some(id) = id else { break };
                let outbound = Outbound {
                    qos,
                    id,
                    is_duplicate: false,
                    retain: true,
                    topic: message.routing_key,
                    subscription_ids: options.id.as_slice(),
                };
                if self.write_publish(outbound, &message, part.as_ref()) && qos != Qos::AtMostOnce {
                    self.in_flight.insert(id, qos, None, None);
                }
            }
            read.bytes -= record.len();
            read.records.pop_front();
        }
        self.retained.current =
            Some(read).filter(|read| !read.records.is_empty() || read.next.is_some());
    }
}
