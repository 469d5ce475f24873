//! Test support: a builder for message records, and a counter of steps.

use crate::Annotations;
use std::cell::Cell;
use warren_amqp091::{OwnedTable, OwnedValue, Properties, ShortStr, Table};
use warren_model::message::{Message, Native};
use warren_model::metadata::{RecordFlags, RecordMetadata};

/// A test message whose body is its number in decimal.
#[derive(Clone, Debug, Default)]
pub(crate) struct TestMessage {
    pub(crate) number: u64,
    /// `k` if it is not set.
    pub(crate) routing_key: Option<&'static str>,
    pub(crate) priority: Option<u8>,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) headers: OwnedTable,
    /// Flags to set in addition to those derived from the headers.
    pub(crate) flags: RecordFlags,
    /// Whether the record is marked for spans.
    pub(crate) has_spans: bool,
}

pub(crate) fn plain(number: u64) -> TestMessage {
    TestMessage {
        number,
        ..TestMessage::default()
    }
}

impl TestMessage {
    pub(crate) fn with_header(mut self, header: &str, value: impl Into<OwnedValue>) -> Self {
        self.headers.put(header, value);
        self
    }

    pub(crate) fn with_ttl(self, ttl_ms: u64) -> Self {
        Self {
            ttl_ms: Some(ttl_ms),
            ..self
        }
    }

    /// Encodes the record with an extended header, as from feature level 4.
    pub(crate) fn extended_record(&self) -> Vec<u8> {
        let mut record = self.record();
        if let Some(head) =
            Some(RecordMetadata::of(&record)).filter(RecordMetadata::needs_extension)
        {
            head.write(&mut record, 0);
        }
        record
    }

    pub(crate) fn record(&self) -> Vec<u8> {
        let (headers, ttl) = (
            self.headers.to_bytes(),
            self.ttl_ms.map(|ms| ms.to_string()),
        );
        let (headers, mut properties, mut record) =
            (Table::parse(&headers).unwrap(), Vec::new(), Vec::new());
        let list = Properties {
            headers: Some(headers).filter(|headers| !headers.is_empty()),
            priority: self.priority,
            expiration: ttl
                .as_ref()
                .map(|ttl| ShortStr::new(ttl.as_bytes()).unwrap()),
            ..Properties::default()
        };
        list.encode(&mut properties);
        let body = self.number.to_string();
        let message = Message {
            exchange: b"x",
            routing_key: self.routing_key.unwrap_or("k").as_bytes(),
            properties: &properties,
            body: body.as_bytes(),
            persistent: true,
            native: Native::NONE,
        };
        message.append(&mut record);
        (RecordFlags::for_publish(headers, true) | self.flags).set_in(&mut record);
        if self.has_spans {
            let mut metadata = RecordMetadata::of(&record);
            metadata.has_spans = true;
            metadata.write(&mut record, 0);
        }
        record
    }
}

pub(crate) fn annotations(name: &str, value: impl Into<OwnedValue>) -> Annotations {
    let entries = plain(0).with_header(name, value).headers.to_bytes();
    Annotations::merge(None, Table::parse(&entries).unwrap()).0
}

pub(crate) fn number_of(record: &[u8]) -> u64 {
    let body = Message::read(record, 0).unwrap().body;
    std::str::from_utf8(body).unwrap().parse().unwrap()
}

pub(crate) fn headers_of(record: &[u8]) -> Table<'_> {
    let properties = Properties::parse(Message::read(record, 0).unwrap().properties);
    properties.unwrap().headers.unwrap_or_default()
}

thread_local! {
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

/// Counts one visit to a consumer, a waiting request or a rank of ready messages.
pub(crate) fn count_step() {
    STEPS.set(STEPS.get() + 1);
}

/// Returns the steps that `work` counts.
pub(crate) fn steps_of(work: impl FnOnce()) -> u64 {
    let before = STEPS.get();
    work();
    STEPS.get() - before
}
