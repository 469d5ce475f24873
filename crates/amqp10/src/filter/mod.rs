//! The filters with which an AMQP 1.0 receiver selects messages of a stream.
//!
//! The session reduces a source's filter set to a [`StreamSource`], and passes its arguments to the
//! host. The node turns them into a [`Selection`], and evaluates its [`Condition`] for each message.
//! Property filters and SQL filters compile to the same expressions.
//!
//! Invariant: the filters that the client sees in the broker's `attach` are exactly those in effect.
//! A set with an invalid or unknown filter is refused, so only empty filters are omitted there.
//!
//! Cost: parsing is linear, and one evaluation takes at most about [`STEPS_MAX`] steps.
//!
//! Sources: OASIS AMQP Filter Expressions 1.0, sections 4 and 6, in the subset of RabbitMQ 4.2.

mod budget;
mod expression;
mod lexer;
mod pattern;
mod properties;
mod scalar;
mod sql;

pub use budget::STEPS_MAX;
pub use expression::{Condition, Verdict};

use crate::{Elements, Encoder, OwnedMap, Symbols, Value};
use expression::Expression;
use warren_amqp091::{Table, TableBuilder, Value as Field};
use warren_model::stream::{StreamFilter, StreamStart, parse_age_ms};

/// The capabilities that a link from a stream offers.
pub const CAPABILITIES: Symbols<'static> =
    Symbols::new(&["AMQP_FILTEX_PROP_V1_0", "AMQP_FILTEX_SQL_V1_0"]);

const STREAM_PREFIX: &[u8] = b"rabbitmq:stream-";

/// The consumer argument that holds the encoded filter set.
const ARGUMENT: &str = "filter-set";

/// The memory of a filter value besides its text, in the copies of a reader and its waiting read.
const VALUE_OVERHEAD: usize = 128;

/// A filter that cannot be applied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the filter '{key:.100}' is invalid, unknown or repeated")]
pub struct InvalidFilter {
    key: String,
}

/// The result of negotiating the filters of a link from a stream.
#[derive(Clone, Debug, Default)]
pub struct StreamSource {
    /// The filters in effect, for the broker's `attach`.
    pub applied: OwnedMap,
    /// The consumer's arguments, as raw field table entries.
    pub arguments: Vec<u8>,
}

/// The messages of a stream that a link receives.
#[derive(Debug)]
pub struct Selection {
    /// The place of the first message.
    pub start: StreamStart,
    /// The filter values, which the stream's replica matches.
    pub values: Option<StreamFilter>,
    /// The property filters or the SQL filter.
    pub condition: Option<Condition>,
}

/// At most one filter of each kind.
#[derive(Default)]
struct FilterSet {
    start: Option<StreamStart>,
    values: Option<Vec<Vec<u8>>>,
    match_unfiltered: Option<bool>,
    properties: Option<Expression>,
    application_properties: Option<Expression>,
    sql: Option<Expression>,
}

impl StreamSource {
    /// Estimates the memory that the filter values of a set take beyond their encoded size.
    #[must_use]
    pub fn overhead(filter_set: Elements<'_>) -> usize {
        let values = filter_set.pairs().map(|(_, mut filter)| {
            if let Value::Described(described) = filter {
                filter = described.value();
            }
            let (Value::List(values) | Value::Array(values)) = filter else {
                return 0;
            };
            values.iter_bounded().count()
        });
        values.sum::<usize>() * VALUE_OVERHEAD
    }

    /// Validates a filter set.
    ///
    /// # Errors
    /// Fails if a filter is invalid or unknown, or if two are of the same kind.
    pub fn new(filter_set: Elements<'_>) -> Result<Self, InvalidFilter> {
        let (mut filters, mut set) = (Vec::new(), FilterSet::default());
        for (key, filter) in filter_set
            .pairs()
            .filter(|(key, filter)| !is_empty(*key, *filter))
        {
            if key.as_text().is_none() || !set.add(key, filter, 0) {
                let key = String::from_utf8_lossy(key.as_text().unwrap_or_default()).into_owned();
                return Err(InvalidFilter { key });
            }
            filters.push((key, filter));
        }
        if filters.is_empty() {
            return Ok(Self::default());
        }
        let applied = OwnedMap::new(|map| {
            for (key, filter) in filters {
                map.value(key).value(filter);
            }
        });
        let (mut encoded, mut arguments) = (Vec::new(), TableBuilder::new());
        Encoder::new(&mut encoded).value(Value::Map(applied.elements()));
        arguments.put_value(ARGUMENT.as_bytes(), &Field::Bytes(&encoded));
        Ok(Self {
            applied,
            arguments: arguments.into_bytes(),
        })
    }
}

impl Selection {
    /// Reads [`StreamSource::arguments`]. `now_ms` is the Unix time to which an age refers.
    #[must_use]
    pub fn new(arguments: &[u8], now_ms: u64) -> Self {
        let mut set = FilterSet::default();
        if let Ok(arguments) = Table::parse(arguments)
            && let Some(Field::Bytes(encoded)) = arguments.get(ARGUMENT)
            && let Ok((Value::Map(filters), _)) = Value::decode(encoded)
        {
            for (key, filter) in filters.pairs() {
                set.add(key, filter, now_ms);
            }
        }
        let expressions = [set.properties, set.application_properties, set.sql];
        let expression = expressions.into_iter().flatten().reduce(Expression::and);
        Self {
            start: set.start.unwrap_or(StreamStart::Next),
            values: set.values.map(|values| StreamFilter {
                values,
                match_unfiltered: set.match_unfiltered.unwrap_or(false),
            }),
            condition: expression.map(Condition),
        }
    }
}

impl FilterSet {
    /// Adds a filter. Returns false if it is invalid or unknown, or if the set has one of its kind.
    fn add(&mut self, key: Value<'_>, filter: Value<'_>, now_ms: u64) -> bool {
        let (descriptor, value) = split(key, filter);
        match (descriptor, value) {
            (Value::Symbol(b"rabbitmq:stream-offset-spec"), _) => {
                fill(&mut self.start, start(value, now_ms))
            }
            (Value::Symbol(b"rabbitmq:stream-filter"), _) => {
                fill(&mut self.values, filter_values(value))
            }
            (Value::Symbol(b"rabbitmq:stream-match-unfiltered"), Value::Bool(matches)) => {
                fill(&mut self.match_unfiltered, Some(matches))
            }
            (Value::Symbol(b"amqp:properties-filter") | Value::Ulong(0x173), Value::Map(map)) => {
                fill(&mut self.properties, properties::standard(map))
            }
            (
                Value::Symbol(b"amqp:application-properties-filter") | Value::Ulong(0x174),
                Value::Map(map),
            ) => fill(
                &mut self.application_properties,
                properties::application(map),
            ),
            (Value::Symbol(b"amqp:sql-filter") | Value::Ulong(0x120), Value::String(_)) => {
                fill(&mut self.sql, value.as_str().and_then(sql::parse))
            }
            (_, _) => false,
        }
    }
}

/// Returns whether a filter set has a filter that is not empty.
#[must_use]
pub fn has_filters(filter_set: Elements<'_>) -> bool {
    filter_set
        .pairs()
        .any(|(key, filter)| !is_empty(key, filter))
}

/// Returns whether a filter asks for nothing. Libraries send these for options that are not set.
fn is_empty(key: Value<'_>, filter: Value<'_>) -> bool {
    match split(key, filter) {
        (Value::Null, Value::Null) => true,
        (Value::Symbol(name), Value::Null) => name.starts_with(STREAM_PREFIX),
        (Value::Symbol(b"rabbitmq:stream-filter"), Value::List(items) | Value::Array(items))
        | (
            Value::Symbol(b"amqp:properties-filter" | b"amqp:application-properties-filter")
            | Value::Ulong(0x173 | 0x174),
            Value::Map(items),
        ) => items.is_empty(),
        (
            Value::Symbol(b"amqp:sql-filter" | b"apache.org:selector-filter:string")
            | Value::Ulong(0x120 | 0x468c_0000_0004),
            Value::String(text),
        ) => text.trim_ascii().is_empty(),
        (_, _) => false,
    }
}

/// Returns a filter's descriptor, which is null if it has none, and its value.
fn split<'a>(key: Value<'a>, filter: Value<'a>) -> (Value<'a>, Value<'a>) {
    if let Value::Described(filter) = filter {
        return (filter.descriptor(), filter.value());
    }
    // RabbitMQ's JavaScript client omits these descriptors.
    let name = key.as_text().filter(|name| name.starts_with(STREAM_PREFIX));
    (name.map_or(Value::Null, Value::Symbol), filter)
}

/// Puts a value into an empty slot. Returns whether the slot has changed.
fn fill<T>(slot: &mut Option<T>, value: Option<T>) -> bool {
    let is_new = slot.is_none() && value.is_some();
    if is_new {
        *slot = value;
    }
    is_new
}

fn start(value: Value<'_>, now_ms: u64) -> Option<StreamStart> {
    if let Value::Timestamp(ms) = value {
        // RabbitMQ truncates the time to seconds.
        let seconds = u64::try_from(ms / 1000).unwrap_or(0);
        return Some(StreamStart::Timestamp(seconds * 1000));
    }
    if let Some(offset) = value.as_integer() {
        return u64::try_from(offset).ok().map(StreamStart::Offset);
    }
    Some(match value.as_text()? {
        b"first" => StreamStart::First,
        b"last" => StreamStart::Last,
        b"next" => StreamStart::Next,
        age => StreamStart::Timestamp(now_ms.saturating_sub(parse_age_ms(age)?)),
    })
}

fn filter_values(value: Value<'_>) -> Option<Vec<Vec<u8>>> {
    let (Value::List(values) | Value::Array(values)) = value else {
        return Some(vec![value.as_text()?.to_vec()]);
    };
    let texts = values.iter_bounded().map(|value| value.as_text());
    let distinct = texts.collect::<Option<std::collections::BTreeSet<_>>>()?;
    (!distinct.is_empty()).then(|| distinct.into_iter().map(<[u8]>::to_vec).collect())
}
