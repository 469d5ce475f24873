//! The filters with which an AMQP 1.0 receiver selects messages of a stream.
//!
//! The session reduces a source's filter set to a [`StreamSource`], and passes its arguments to the
//! host. The node turns them into a [`Selection`], and evaluates its [`Condition`] for each message.
//! Property filters and SQL filters compile to the same expressions.
//!
//! Invariant: the filters that the client sees in the broker's `attach` are exactly those in effect.
//! As in RabbitMQ, an invalid or unknown filter is omitted there, and excludes no message.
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
use warren_model::stream::{StreamFilter, StreamStart, parse_age_ms};
use warren_protocol::{Table, TableBuilder, Value as Field};

/// The capabilities that a link from a stream offers.
pub const CAPABILITIES: Symbols<'static> =
    Symbols::new(&["AMQP_FILTEX_PROP_V1_0", "AMQP_FILTEX_SQL_V1_0"]);

/// The consumer argument that holds the encoded filter set.
const ARGUMENT: &str = "filter-set";

/// The memory of a filter value besides its text, in the copies of a reader and its waiting read.
const VALUE_OVERHEAD: usize = 128;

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

    /// Keeps the valid filters. Of two that exclude each other, the later one applies.
    #[must_use]
    pub fn new(filter_set: Elements<'_>) -> Self {
        let named = filter_set
            .pairs()
            .filter(|(key, _)| key.as_text().is_some());
        let (mut filters, mut set) = (named.collect::<Vec<_>>(), FilterSet::default());
        filters.reverse();
        filters.retain(|(key, filter)| set.add(*key, *filter, 0));
        if filters.is_empty() {
            return Self::default();
        }
        let applied = OwnedMap::new(|map| {
            for (key, filter) in filters.into_iter().rev() {
                map.value(key).value(filter);
            }
        });
        let (mut encoded, mut arguments) = (Vec::new(), TableBuilder::new());
        Encoder::new(&mut encoded).value(Value::Map(applied.elements()));
        arguments.put_value(ARGUMENT.as_bytes(), &Field::Bytes(&encoded));
        Self {
            applied,
            arguments: arguments.into_bytes(),
        }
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
    /// Adds a filter. Returns false if it is invalid or unknown, or conflicts with another.
    fn add(&mut self, key: Value<'_>, filter: Value<'_>, now_ms: u64) -> bool {
        let name = key.as_text().unwrap_or_default();
        let (descriptor, value) = if let Value::Described(filter) = filter {
            (filter.descriptor(), filter.value())
        } else if name.starts_with(b"rabbitmq:stream-") {
            // RabbitMQ's JavaScript client omits these descriptors.
            (Value::Symbol(name), filter)
        } else {
            return false;
        };
        let has_property_filter =
            self.properties.is_some() || self.application_properties.is_some();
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
                self.sql.is_none() && fill(&mut self.properties, properties::standard(map))
            }
            (
                Value::Symbol(b"amqp:application-properties-filter") | Value::Ulong(0x174),
                Value::Map(map),
            ) => {
                let expression = properties::application(map);
                self.sql.is_none() && fill(&mut self.application_properties, expression)
            }
            (Value::Symbol(b"amqp:sql-filter") | Value::Ulong(0x120), Value::String(_)) => {
                let expression = value.as_str().and_then(sql::parse);
                name == b"sql-filter" && !has_property_filter && fill(&mut self.sql, expression)
            }
            (_, _) => false,
        }
    }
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
    let texts = values.iter_bounded().filter_map(|value| value.as_text());
    let distinct: std::collections::BTreeSet<_> = texts.collect();
    (!distinct.is_empty()).then(|| distinct.into_iter().map(<[u8]>::to_vec).collect())
}
