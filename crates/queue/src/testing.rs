//! Test helpers: a seeded random number generator and a builder for message records.

use warren_model::message::Message;
use warren_model::metadata::{RecordFlags, RecordMetadata};
use warren_protocol::{OwnedTable, OwnedValue, Properties, ShortStr, Table};

pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) + 1)
    }

    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % n
    }

    /// Returns a number below `n` with probability 1/3.
    pub(crate) fn sometimes(&mut self, n: u64) -> Option<u64> {
        (self.below(3) == 0).then(|| self.below(n))
    }
}

/// A test message whose body is its number in decimal.
#[derive(Clone, Debug, Default)]
pub(crate) struct TestMessage {
    pub(crate) number: u64,
    pub(crate) priority: Option<u8>,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) headers: OwnedTable,
    /// Flags to set in addition to those derived from the headers.
    pub(crate) flags: RecordFlags,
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
            routing_key: b"k",
            properties: &properties,
            body: body.as_bytes(),
            persistent: true,
        };
        message.append(&mut record);
        (RecordFlags::for_publish(headers, true) | self.flags).set_in(&mut record);
        record
    }
}

pub(crate) fn number_of(record: &[u8]) -> u64 {
    let body = Message::read(record, 0).unwrap().body;
    std::str::from_utf8(body).unwrap().parse().unwrap()
}

pub(crate) fn headers_of(record: &[u8]) -> Table<'_> {
    let properties = Properties::parse(Message::read(record, 0).unwrap().properties);
    properties.unwrap().headers.unwrap_or_default()
}
