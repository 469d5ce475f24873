//! A dead letter's history in its header `x-death`, as RabbitMQ 4 writes it, and the cycle rule.
//!
//! The header has one entry for each pair of queue and reason, the latest death first. Only a
//! header that the broker wrote counts ([`Flags::DEAD_LETTER`]): a client's own is replaced.

use crate::headers::{HEADER_BYTES, carried_over, record_of};
use crate::mark::Reason;
use warren_model::head::Flags;
use warren_model::message::Message;
use warren_model::rules::DeadLetters;
use warren_protocol::{Array, Properties, Table, TableBuilder, Value};

const HISTORY: &str = "x-death";
const FIRST: [&str; 3] = [
    "x-first-death-exchange",
    "x-first-death-queue",
    "x-first-death-reason",
];
const LAST: [&str; 3] = [
    "x-last-death-exchange",
    "x-last-death-queue",
    "x-last-death-reason",
];

/// One death of a message.
#[derive(Clone, Copy, Debug)]
pub struct Death<'a> {
    /// The queue that it dies in.
    pub queue: &'a str,
    /// Why.
    pub reason: Reason,
    /// When, in seconds since the Unix epoch.
    pub time_s: u64,
}

/// A message on its way to a dead-letter exchange.
#[derive(Clone, Debug)]
pub struct Letter {
    /// Its record, with the exchange and its new history.
    pub record: Vec<u8>,
    /// The keys that it is routed by.
    pub keys: Vec<Vec<u8>>,
    /// Queues that get no copy, since it would go round in a circle without a rejection.
    pub barred: Vec<Vec<u8>>,
}

impl Death<'_> {
    /// The dead letter of a record. None if the record is malformed.
    pub fn letter(&self, record: &[u8], to: &DeadLetters) -> Option<Letter> {
        let (message, flags) = (Message::read(record, 0).ok()?, Flags::of(record));
        let properties = Properties::parse(message.properties).ok()?;
        let before = properties.headers.unwrap_or_default();
        let died_before = flags.has(Flags::DEAD_LETTER);
        let history: Vec<Table<'_>> = entries(before).filter(|_| died_before).collect();
        let keeps_blind = to.routing_key.is_none() && flags.has(Flags::BLIND_COPIES);
        let mut headers = carried_over(properties.headers, flags, |name| {
            let is_among = |names: [&str; 3]| names.map(str::as_bytes).contains(&name);
            name == HISTORY.as_bytes()
                || is_among(LAST)
                || (is_among(FIRST) && !died_before)
                || (name == b"BCC" && !keeps_blind)
        });
        let is_replaced = flags.has(Flags::KEYS_REPLACED);
        let copies = texts(before, "CC").filter(|_| !is_replaced);
        let open_keys: Vec<_> = std::iter::once(message.routing_key).chain(copies).collect();
        let first = || self.entry(message.exchange, &open_keys, &properties);
        let deaths = self.history(&history, first)?;
        headers.put_value(
            HISTORY.as_bytes(),
            &Value::Array(Array::parse(&deaths).ok()?),
        );
        if !died_before {
            self.summarize(FIRST, message.exchange, &mut headers);
        }
        self.summarize(LAST, message.exchange, &mut headers);
        let keys: Vec<Vec<u8>> = match &to.routing_key {
            Some(key) => vec![key.clone()],
            None => (open_keys.into_iter().chain(texts(before, "BCC")))
                .map(<[u8]>::to_vec)
                .collect(),
        };
        let letter = Message {
            exchange: &to.exchange,
            routing_key: keys.first()?,
            ..message
        };
        if letter.exchange.len().max(letter.routing_key.len()) > usize::from(u8::MAX) {
            return None;
        }
        let expiration = None;
        let mut record = record_of(
            letter,
            Properties {
                expiration,
                ..properties
            },
            &headers,
        );
        Flags::DEAD_LETTER.set_in(&mut record);
        if keeps_blind {
            Flags::BLIND_COPIES.set_in(&mut record);
        }
        if is_replaced || to.routing_key.is_some() {
            Flags::KEYS_REPLACED.set_in(&mut record);
        }
        let barred = self.barred(&history);
        Some(Letter {
            record,
            keys,
            barred,
        })
    }

    /// The elements of the header `x-death`. `first` makes the entry of a first such death.
    fn history(
        &self,
        before: &[Table<'_>],
        first: impl FnOnce() -> Option<TableBuilder>,
    ) -> Option<Vec<u8>> {
        let is_again = |entry: &&Table<'_>| {
            text(**entry, "queue") == self.queue.as_bytes()
                && text(**entry, "reason") == self.reason.name().as_bytes()
        };
        let latest = match before.iter().find(is_again) {
            Some(entry) => counted_once_more(entry),
            None => first()?,
        };
        let others = before.iter().filter(|entry| !is_again(entry)).copied();
        Some(encoded(
            std::iter::once(latest.as_table())
                .chain(others)
                .map(Value::Table),
        ))
    }

    /// `open_keys` are those that consumers may know: all but the keys of `BCC`.
    fn entry(
        &self,
        exchange: &[u8],
        open_keys: &[&[u8]],
        properties: &Properties<'_>,
    ) -> Option<TableBuilder> {
        let mut entry = TableBuilder::with_capacity(HEADER_BYTES);
        if let Some(expiration) = properties.expiration {
            entry.put_value(
                b"original-expiration",
                &Value::LongStr(expiration.as_bytes()),
            );
        }
        let keys = encoded(open_keys.iter().copied().map(Value::LongStr));
        entry
            .put_value(b"count", &Value::I64(1))
            .put_value(b"reason", &Value::LongStr(self.reason.name().as_bytes()))
            .put_value(b"queue", &Value::LongStr(self.queue.as_bytes()))
            .put_value(b"time", &Value::Timestamp(self.time_s))
            .put_value(b"exchange", &Value::LongStr(exchange))
            .put_value(b"routing-keys", &Value::Array(Array::parse(&keys).ok()?));
        Some(entry)
    }

    fn summarize(&self, names: [&str; 3], exchange: &[u8], headers: &mut TableBuilder) {
        let values = [
            exchange,
            self.queue.as_bytes(),
            self.reason.name().as_bytes(),
        ];
        for (name, value) in names.iter().zip(values) {
            headers.put_value(name.as_bytes(), &Value::LongStr(value));
        }
    }

    /// The queues that the message has died in since it was last rejected.
    fn barred(&self, before: &[Table<'_>]) -> Vec<Vec<u8>> {
        let earlier = before
            .iter()
            .map(|entry| (text(*entry, "queue"), text(*entry, "reason")));
        std::iter::once((self.queue.as_bytes(), self.reason.name().as_bytes()))
            .chain(earlier)
            .take_while(|(_, reason)| *reason != Reason::Rejected.name().as_bytes())
            .map(|(queue, _)| queue.to_vec())
            .collect()
    }
}

/// Where a dead letter came from: its latest death.
#[derive(Clone, Copy, Debug)]
pub struct Origin<'a> {
    /// The queue.
    pub queue: &'a [u8],
    /// The reason's name.
    pub reason: &'a [u8],
    /// The exchange that it had been published to.
    pub exchange: &'a [u8],
    /// The key that it had been published with.
    pub routing_key: &'a [u8],
}

impl<'a> Origin<'a> {
    /// The origin that a message's headers name, whoever wrote them.
    pub fn of(headers: Table<'a>) -> Option<Self> {
        let latest = entries(headers).next()?;
        let origin = Self {
            queue: text(latest, "queue"),
            reason: text(latest, "reason"),
            exchange: text(latest, "exchange"),
            routing_key: texts(latest, "routing-keys").next().unwrap_or_default(),
        };
        (origin.exchange.len() <= usize::from(u8::MAX)).then_some(origin)
    }
}

fn counted_once_more(entry: &Table<'_>) -> TableBuilder {
    let mut counted = TableBuilder::with_capacity(entry.as_bytes().len());
    for (name, mut value) in entry.iter() {
        if let (b"count", Value::I64(count)) = (name.as_bytes(), &mut value) {
            *count = count.saturating_add(1);
        }
        counted.put_value(name.as_bytes(), &value);
    }
    counted
}

fn encoded<'a>(elements: impl Iterator<Item = Value<'a>>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES);
    elements.for_each(|element| element.encode(&mut bytes));
    bytes
}

fn entries(headers: Table<'_>) -> impl Iterator<Item = Table<'_>> {
    elements(headers, HISTORY).filter_map(|element| {
        let Value::Table(entry) = element else {
            return None;
        };
        Some(entry)
    })
}

/// The elements of an array that could be routing keys.
fn texts<'a>(table: Table<'a>, name: &'static str) -> impl Iterator<Item = &'a [u8]> {
    let texts = elements(table, name).filter_map(as_text);
    texts.filter(|text| text.len() <= usize::from(u8::MAX))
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
    use crate::headers::presented;
    use crate::testing::{headers_of, plain};
    use warren_protocol::OwnedValue;

    fn die(record: &[u8], queue: &str, reason: Reason, key: Option<&str>) -> Letter {
        let routing_key = key.map(Vec::from);
        let to = DeadLetters {
            exchange: b"dead".into(),
            routing_key,
            strategy: None,
        };
        Death {
            queue,
            reason,
            time_s: 5,
        }
        .letter(record, &to)
        .unwrap()
    }

    fn history(letter: &Letter) -> Vec<(&[u8], Option<i128>)> {
        let count = |entry: Table<'_>| entry.get("count")?.as_integer();
        entries(headers_of(&letter.record))
            .map(|entry| (text(entry, "queue"), count(entry)))
            .collect()
    }

    #[test]
    fn deaths_are_counted_by_queue_and_reason_and_a_rejection_opens_the_circle() {
        let first = die(&plain(1).living(7).record(), "a", Reason::Expired, None);
        let second = die(&first.record, "b", Reason::Maxlen, None);
        assert_eq!(second.barred, [b"b", b"a"]);
        let third = die(&second.record, "c", Reason::Rejected, None);
        assert!(third.barred.is_empty());
        let fourth = die(&third.record, "b", Reason::Maxlen, None);
        assert_eq!(fourth.barred, [b"b"]);
        assert_eq!(
            history(&fourth),
            [(&b"b"[..], Some(2)), (b"c", Some(1)), (b"a", Some(1))]
        );
        let headers = headers_of(&fourth.record);
        assert_eq!(
            FIRST.map(|name| text(headers, name)),
            [&b"x"[..], b"a", b"expired"]
        );
        assert_eq!(
            LAST.map(|name| text(headers, name)),
            [&b"dead"[..], b"b", b"maxlen"]
        );
        assert_eq!(
            text(entries(headers).last().unwrap(), "original-expiration"),
            b"7"
        );
        assert_eq!(warren_model::head::Head::of(&first.record).ttl_ms, None);
    }

    #[test]
    fn a_history_that_a_client_sends_is_replaced() {
        let mut draft = plain(1);
        draft.headers =
            headers_of(&die(&draft.record(), "a", Reason::Expired, None).record).to_owned_table();
        let letter = die(&draft.record(), "b", Reason::Expired, None);
        assert_eq!(
            (history(&letter), letter.barred.len()),
            (vec![(&b"b"[..], Some(1))], 1)
        );
        assert_eq!(
            text(headers_of(&letter.record), "x-first-death-queue"),
            b"b"
        );
    }

    #[test]
    fn blind_copies_are_routed_by_and_never_shown() {
        let keys = |key: &str| vec![OwnedValue::from(key)];
        let record = plain(1)
            .with("CC", keys("c"))
            .with("BCC", keys("secret"))
            .record();
        let (by_own, by_new) = (
            die(&record, "a", Reason::Expired, None),
            die(&record, "a", Reason::Expired, Some("n")),
        );
        assert_eq!(by_own.keys, [&b"k"[..], b"c", b"secret"]);
        assert_eq!(by_new.keys, [b"n"]);
        let again = |letter: &Letter| die(&letter.record, "b", Reason::Rejected, None);
        assert_eq!(again(&by_own).keys, by_own.keys);
        assert_eq!(again(&again(&by_new)).keys, [b"n"]);
        for record in [record, by_own.record, by_new.record] {
            let shown = presented(&record, None).unwrap_or(record.into());
            assert!(!shown.windows(6).any(|part| part == b"secret"));
        }
    }
}
