//! Builds dead letters: updates the `x-death` header as RabbitMQ 4 does, chooses the routing keys
//! and detects cycles. Queue workers call this before they republish a message.
//!
//! The header has one entry for each pair of queue and reason, most recent first. Only a header
//! written by the broker ([`RecordFlags::DEAD_LETTER`]) or moved by it ([`RecordFlags::MOVED`]) is
//! continued; one sent by a client is replaced.

use crate::message::headers::{HEADER_BYTES, copy_headers, encode_record};
use crate::types::delivery_state::DeathReason;
use warren_amqp091::{Array, Properties, Table, TableBuilder, Value};
use warren_model::message::Message;
use warren_model::metadata::{DeliveryCounts, RecordFlags, RecordMetadata, has_spans};
use warren_model::queue_settings::DeadLetterTarget;
use warren_model::spans::ROUNDS_MAX;

const X_DEATH: &str = "x-death";
const FIRST_DEATH_HEADERS: [&str; 3] = [
    "x-first-death-exchange",
    "x-first-death-queue",
    "x-first-death-reason",
];
const LAST_DEATH_HEADERS: [&str; 3] = [
    "x-last-death-exchange",
    "x-last-death-queue",
    "x-last-death-reason",
];

/// One dead-lettering event of a message.
#[derive(Clone, Copy, Debug)]
pub struct Death<'a> {
    /// The queue that dead-letters the message.
    pub queue: &'a str,
    /// Why the message is dead-lettered.
    pub reason: DeathReason,
    /// The time of the event, in seconds since the Unix epoch.
    pub time_s: u64,
}

/// A message that is ready to be published to a dead-letter exchange.
#[derive(Clone, Debug)]
pub struct DeadLetterPublish {
    /// The record, with the dead-letter exchange and the updated headers.
    pub record: Vec<u8>,
    /// The routing keys.
    pub keys: Vec<Vec<u8>>,
    /// Queues that must not receive the message, because that would form a cycle without a
    /// rejection.
    pub excluded_queues: Vec<Vec<u8>>,
    /// How many of them the message has left since it last exceeded a delivery limit.
    left_since_limit: usize,
}

impl DeadLetterPublish {
    /// Whether the message has exceeded a delivery limit in the cycle that returns to `queue`.
    pub fn closes_retry_cycle(&self, queue: &[u8]) -> bool {
        let latest = self.excluded_queues.iter().position(|name| name == queue);
        latest.is_some_and(|index| index >= self.left_since_limit)
    }
}

/// Returns the copy of a [`DeadLetterPublish::record`] for the queues behind a delayed-message
/// exchange, or `None` if it has no headers.
pub fn with_exchange_delay(record: &[u8]) -> Option<Vec<u8>> {
    let message = Message::read(record, 0).ok()?;
    let headers = Properties::parse(message.properties).ok()?.headers?;
    // The header extension must be rebuilt, because it has no delay and overrides the headers.
    let mut copy = Vec::with_capacity(record.len());
    message.append(&mut copy);
    (RecordFlags::of(record) | RecordFlags::for_publish(headers, true)).set_in(&mut copy);
    inherit_extension(record, has_spans(record), &mut copy);
    Some(copy)
}

/// Gives a copy that has its final flags the failed deliveries of its original, and the mark for spans.
fn inherit_extension(original: &[u8], has_spans: bool, copy: &mut Vec<u8>) {
    let counts = DeliveryCounts::of(original);
    if counts.failures > 0 || has_spans {
        let metadata = RecordMetadata {
            has_spans,
            ..RecordMetadata::of(copy)
        };
        copy.reserve_exact(RecordMetadata::EXTENSION_BYTES_MAX);
        metadata.write_with_counts(counts, copy, 0);
    }
}

impl Death<'_> {
    /// Builds the dead letter for `record`. Returns `None` if the record is malformed.
    pub fn dead_letter(
        &self,
        record: &[u8],
        target: &DeadLetterTarget,
    ) -> Option<DeadLetterPublish> {
        let (message, flags) = (Message::read(record, 0).ok()?, RecordFlags::of(record));
        let properties = Properties::parse(message.properties).ok()?;
        let old_headers = properties.headers.unwrap_or_default();
        let died_before = flags.has(RecordFlags::DEAD_LETTER)
            || (flags.has(RecordFlags::MOVED) && entries(old_headers).next().is_some());
        let history: Vec<Table<'_>> = entries(old_headers).filter(|_| died_before).collect();
        let keeps_bcc = target.routing_key.is_none() && flags.has(RecordFlags::HAS_BCC);
        let mut headers = copy_headers(properties.headers, flags, |name| {
            let is_among = |names: [&str; 3]| names.map(str::as_bytes).contains(&name);
            name == X_DEATH.as_bytes()
                || is_among(LAST_DEATH_HEADERS)
                || (is_among(FIRST_DEATH_HEADERS) && !died_before)
                || (name == b"BCC" && !keeps_bcc)
        });
        let is_replaced = flags.has(RecordFlags::KEYS_REPLACED);
        let cc_keys = routing_keys(old_headers, "CC").filter(|_| !is_replaced);
        let visible_keys: Vec<_> = std::iter::once(message.routing_key)
            .chain(cc_keys)
            .collect();
        let first = || self.entry(message.exchange, &visible_keys, &properties);
        let deaths = self.updated_history(&history, first)?;
        headers.put_value(
            X_DEATH.as_bytes(),
            &Value::Array(Array::parse(&deaths).ok()?),
        );
        if !died_before {
            self.put_summary_headers(FIRST_DEATH_HEADERS, message.exchange, &mut headers);
        }
        self.put_summary_headers(LAST_DEATH_HEADERS, message.exchange, &mut headers);
        let keys: Vec<Vec<u8>> = match &target.routing_key {
            Some(key) => vec![key.clone()],
            None => visible_keys
                .into_iter()
                .chain(routing_keys(old_headers, "BCC"))
                .map(<[u8]>::to_vec)
                .collect(),
        };
        let letter = Message {
            exchange: &target.exchange,
            routing_key: keys.first()?,
            ..message
        };
        if letter.exchange.len().max(letter.routing_key.len()) > usize::from(u8::MAX) {
            return None;
        }
        let (expiration, original) = (None, record);
        let mut record = encode_record(
            letter,
            Properties {
                expiration,
                ..properties
            },
            &headers,
        );
        RecordFlags::DEAD_LETTER.set_in(&mut record);
        if keeps_bcc {
            RecordFlags::HAS_BCC.set_in(&mut record);
        }
        if is_replaced || target.routing_key.is_some() {
            RecordFlags::KEYS_REPLACED.set_in(&mut record);
        }
        let keeps_spans = has_spans(original) && death_count(&history) + 1 < i128::from(ROUNDS_MAX);
        inherit_extension(original, keeps_spans, &mut record);
        let deaths = self.deaths_since_rejection(&history);
        let limit = DeathReason::DeliveryLimit.name().as_bytes();
        Some(DeadLetterPublish {
            record,
            keys,
            excluded_queues: deaths.iter().map(|(queue, _)| queue.to_vec()).collect(),
            left_since_limit: deaths.iter().take_while(|death| death.1 != limit).count(),
        })
    }

    /// Encodes the elements of the `x-death` array. `first` builds the entry if none exists yet for
    /// this queue and reason.
    fn updated_history(
        &self,
        before: &[Table<'_>],
        first: impl FnOnce() -> Option<TableBuilder>,
    ) -> Option<Vec<u8>> {
        let is_same_death = |entry: &&Table<'_>| {
            text(**entry, "queue") == self.queue.as_bytes()
                && text(**entry, "reason") == self.reason.name().as_bytes()
        };
        let latest = match before.iter().find(is_same_death) {
            Some(entry) => increment_count(entry),
            None => first()?,
        };
        let others = before.iter().filter(|entry| !is_same_death(entry)).copied();
        Some(encode_values(
            std::iter::once(latest.as_table())
                .chain(others)
                .map(Value::Table),
        ))
    }

    /// Builds a new `x-death` entry. `visible_keys` are the routing keys that consumers may see:
    /// all except those from `BCC`.
    fn entry(
        &self,
        exchange: &[u8],
        visible_keys: &[&[u8]],
        properties: &Properties<'_>,
    ) -> Option<TableBuilder> {
        let mut entry = TableBuilder::with_capacity(HEADER_BYTES);
        if let Some(expiration) = properties.expiration {
            entry.put_value(
                b"original-expiration",
                &Value::LongStr(expiration.as_bytes()),
            );
        }
        let keys = encode_values(visible_keys.iter().copied().map(Value::LongStr));
        entry
            .put_value(b"count", &Value::I64(1))
            .put_value(b"reason", &Value::LongStr(self.reason.name().as_bytes()))
            .put_value(b"queue", &Value::LongStr(self.queue.as_bytes()))
            .put_value(b"time", &Value::Timestamp(self.time_s))
            .put_value(b"exchange", &Value::LongStr(exchange))
            .put_value(b"routing-keys", &Value::Array(Array::parse(&keys).ok()?));
        Some(entry)
    }

    fn put_summary_headers(&self, names: [&str; 3], exchange: &[u8], headers: &mut TableBuilder) {
        let values = [
            exchange,
            self.queue.as_bytes(),
            self.reason.name().as_bytes(),
        ];
        for (name, value) in names.iter().zip(values) {
            headers.put_value(name.as_bytes(), &Value::LongStr(value));
        }
    }

    /// Returns the queue and reason of each death since the last rejection, the most recent first.
    fn deaths_since_rejection<'a>(&'a self, before: &[Table<'a>]) -> Vec<(&'a [u8], &'a [u8])> {
        let earlier = before
            .iter()
            .map(|entry| (text(*entry, "queue"), text(*entry, "reason")));
        std::iter::once((self.queue.as_bytes(), self.reason.name().as_bytes()))
            .chain(earlier)
            .take_while(|(_, reason)| *reason != DeathReason::Rejected.name().as_bytes())
            .collect()
    }
}

/// The origin of a dead letter, taken from its most recent `x-death` entry.
#[derive(Clone, Copy, Debug)]
pub struct DeathOrigin<'a> {
    /// The queue that dead-lettered the message.
    pub queue: &'a [u8],
    /// The `reason` field of the entry.
    pub reason: &'a [u8],
    /// The exchange that the message had been published to.
    pub exchange: &'a [u8],
    /// The routing key that the message had been published with.
    pub routing_key: &'a [u8],
}

impl<'a> DeathOrigin<'a> {
    /// Reads the origin from `headers`, without checking that the broker wrote them.
    pub fn from_headers(headers: Table<'a>) -> Option<Self> {
        let latest = entries(headers).next()?;
        let origin = Self {
            queue: text(latest, "queue"),
            reason: text(latest, "reason"),
            exchange: text(latest, "exchange"),
            routing_key: routing_keys(latest, "routing-keys")
                .next()
                .unwrap_or_default(),
        };
        (origin.exchange.len() <= usize::from(u8::MAX)).then_some(origin)
    }
}

/// Whether `record` is a dead letter that `queue` has dead-lettered before.
pub(crate) fn has_died_in(record: &[u8], queue: &str) -> bool {
    let headers = || {
        Properties::parse(Message::read(record, 0).ok()?.properties)
            .ok()?
            .headers
    };
    RecordFlags::of(record).has(RecordFlags::DEAD_LETTER)
        && names_queue(headers().unwrap_or_default(), queue)
}

/// Whether the `x-death` header has an entry for `queue`. A client may have written it.
pub fn names_queue(headers: Table<'_>, queue: &str) -> bool {
    entries(headers).any(|entry| text(entry, "queue") == queue.as_bytes())
}

/// Whether a dead letter from another broker got its `routing_key` from a dead-letter setting, so
/// that its `CC` header no longer routes it. Its last death then lists other keys.
pub fn has_replaced_keys(headers: Table<'_>, routing_key: &[u8]) -> bool {
    let current = std::iter::once(routing_key).chain(routing_keys(headers, "CC"));
    entries(headers)
        .next()
        .is_some_and(|latest| routing_keys(latest, "routing-keys").ne(current))
}

/// Returns how often a message with these `x-death` entries was dead-lettered.
fn death_count(history: &[Table<'_>]) -> i128 {
    let count = |entry: &Table<'_>| entry.get("count")?.as_integer();
    history
        .iter()
        .map(|entry| count(entry).unwrap_or(1).max(1))
        .sum()
}

fn increment_count(entry: &Table<'_>) -> TableBuilder {
    let mut counted = TableBuilder::with_capacity(entry.as_bytes().len());
    for (name, mut value) in entry.iter() {
        if let (b"count", Value::I64(count)) = (name.as_bytes(), &mut value) {
            *count = count.saturating_add(1);
        }
        counted.put_value(name.as_bytes(), &value);
    }
    counted
}

fn encode_values<'a>(elements: impl Iterator<Item = Value<'a>>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES);
    elements.for_each(|element| element.encode(&mut bytes));
    bytes
}

fn entries(headers: Table<'_>) -> impl Iterator<Item = Table<'_>> {
    elements(headers, X_DEATH).filter_map(|element| {
        let Value::Table(entry) = element else {
            return None;
        };
        Some(entry)
    })
}

/// Returns the elements of the array `name` that are valid routing keys.
fn routing_keys<'a>(table: Table<'a>, name: &'static str) -> impl Iterator<Item = &'a [u8]> {
    let strings = elements(table, name).filter_map(as_text);
    strings.filter(|text| text.len() <= usize::from(u8::MAX))
}

fn elements<'a>(table: Table<'a>, name: &'static str) -> impl Iterator<Item = Value<'a>> {
    let Some(Value::Array(array)) = table.get(name) else {
        return Array::EMPTY.iter();
    };
    array.iter()
}

fn text<'a>(table: Table<'a>, name: &str) -> &'a [u8] {
    table.get(name).and_then(as_text).unwrap_or_default()
}

fn as_text(value: Value<'_>) -> Option<&[u8]> {
    let Value::LongStr(text) = value else {
        return None;
    };
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::headers::rewrite_for_delivery;
    use crate::testing::{headers_of, plain};
    use warren_amqp091::OwnedValue;

    fn die(
        record: &[u8],
        queue: &str,
        reason: DeathReason,
        key: Option<&str>,
    ) -> DeadLetterPublish {
        let routing_key = key.map(Vec::from);
        let to = DeadLetterTarget {
            exchange: b"dead".into(),
            routing_key,
            strategy: None,
        };
        Death {
            queue,
            reason,
            time_s: 5,
        }
        .dead_letter(record, &to)
        .unwrap()
    }

    fn history(letter: &DeadLetterPublish) -> Vec<(&[u8], Option<i128>)> {
        let count = |entry: Table<'_>| entry.get("count")?.as_integer();
        entries(headers_of(&letter.record))
            .map(|entry| (text(entry, "queue"), count(entry)))
            .collect()
    }

    #[test]
    fn deaths_are_counted_per_queue_and_reason_and_rejection_breaks_cycle() {
        let first = die(
            &plain(1).with_ttl(7).record(),
            "a",
            DeathReason::Expired,
            None,
        );
        let second = die(&first.record, "b", DeathReason::Maxlen, None);
        assert_eq!(second.excluded_queues, [b"b", b"a"]);
        let third = die(&second.record, "c", DeathReason::Rejected, None);
        assert!(third.excluded_queues.is_empty());
        let fourth = die(&third.record, "b", DeathReason::Maxlen, None);
        assert_eq!(fourth.excluded_queues, [b"b"]);
        assert_eq!(
            history(&fourth),
            [(&b"b"[..], Some(2)), (b"c", Some(1)), (b"a", Some(1))]
        );
        let headers = headers_of(&fourth.record);
        assert_eq!(
            FIRST_DEATH_HEADERS.map(|name| text(headers, name)),
            [&b"x"[..], b"a", b"expired"]
        );
        assert_eq!(
            LAST_DEATH_HEADERS.map(|name| text(headers, name)),
            [&b"dead"[..], b"b", b"maxlen"]
        );
        assert_eq!(
            text(entries(headers).last().unwrap(), "original-expiration"),
            b"7"
        );
        assert_eq!(
            warren_model::metadata::RecordMetadata::of(&first.record).ttl_ms,
            None
        );
    }

    #[test]
    fn mark_for_spans_ends_in_a_loop() {
        let mut message = plain(1);
        message.has_spans = true;
        let circle = |record: &Vec<u8>| Some(die(record, "a", DeathReason::Rejected, None).record);
        let records = std::iter::successors(Some(message.record()), circle).take(100);
        let marked = records.take_while(|record| has_spans(record)).count();
        assert_eq!(marked, ROUNDS_MAX as usize);
    }

    #[test]
    fn cycle_is_a_retry_only_if_it_includes_the_delivery_limit() {
        let failed = die(&plain(1).record(), "work", DeathReason::DeliveryLimit, None);
        assert!(failed.closes_retry_cycle(b"work"));
        let waited = die(&failed.record, "retry", DeathReason::Expired, None);
        let closes = [&b"work"[..], b"retry", b"other"].map(|to| waited.closes_retry_cycle(to));
        assert_eq!(closes, [true, false, false]);
    }

    #[test]
    fn client_supplied_x_death_is_replaced() {
        let mut draft = plain(1);
        draft.headers = headers_of(&die(&draft.record(), "a", DeathReason::Expired, None).record)
            .to_owned_table();
        let letter = die(&draft.record(), "b", DeathReason::Expired, None);
        assert_eq!(
            (history(&letter), letter.excluded_queues.len()),
            (vec![(&b"b"[..], Some(1))], 1)
        );
        assert_eq!(
            text(headers_of(&letter.record), "x-first-death-queue"),
            b"b"
        );
    }

    #[test]
    fn moved_message_continues_its_history_and_keeps_replaced_keys() {
        let original = plain(1).with_header("CC", vec![OwnedValue::from("c")]);
        let dead = die(&original.record(), "a", DeathReason::Rejected, None);
        let mut moved = plain(1);
        (moved.headers, moved.flags) = (
            headers_of(&dead.record).to_owned_table(),
            RecordFlags::MOVED,
        );
        let letter = die(&moved.record(), "a", DeathReason::Rejected, None);
        assert_eq!(history(&letter), [(&b"a"[..], Some(2))]);
        assert!(!has_replaced_keys(headers_of(&dead.record), b"k"));
        assert!(has_replaced_keys(headers_of(&dead.record), b"new"));
    }

    #[test]
    fn bcc_keys_are_routed_but_never_delivered() {
        let keys = |key: &str| vec![OwnedValue::from(key)];
        let record = plain(1)
            .with_header("CC", keys("c"))
            .with_header("BCC", keys("secret"))
            .record();
        let (by_own, by_new) = (
            die(&record, "a", DeathReason::Expired, None),
            die(&record, "a", DeathReason::Expired, Some("n")),
        );
        assert_eq!(by_own.keys, [&b"k"[..], b"c", b"secret"]);
        assert_eq!(by_new.keys, [b"n"]);
        let again =
            |letter: &DeadLetterPublish| die(&letter.record, "b", DeathReason::Rejected, None);
        assert_eq!(again(&by_own).keys, by_own.keys);
        assert_eq!(again(&again(&by_new)).keys, [b"n"]);
        for record in [record, by_own.record, by_new.record] {
            let shown = rewrite_for_delivery(&record, None).unwrap_or(record.into());
            assert!(!shown.windows(6).any(|part| part == b"secret"));
        }
    }
}
