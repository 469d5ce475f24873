//! The headers exchange type: a binding matches if the message's headers satisfy its arguments.
//!
//! Arguments are parsed into typed conditions when the binding is added. A message's headers are
//! parsed and sorted once, however many exchanges it visits. Values are compared by type and value,
//! with one class for all integer types, one for both float types, and one for strings and byte
//! arrays: clients differ in which of the two they send.
//!
//! `x-match` is `all` (the default), `any`, `all-with-x` or `any-with-x`. Without `-with-x`,
//! arguments that start with `x-` are ignored. A void argument only requires the header to be
//! present. With no conditions, `all` matches every message and `any` matches none.
//!
//! Cost: an index of the conditions' fingerprints finds the candidates, so routing costs about as
//! much as the message's headers and the bindings that match. An `all` binding also costs as far as
//! its conditions hold in the index's order, and bindings share that cost if they begin alike.

mod fingerprint;
mod subsets;

use super::{
    BadProperties, ExchangeType, MatchContext, MatcherStore, NewBinding, ParsedProperties, Scratch,
};
use crate::arguments::{as_float, as_text};
use crate::table::slab::Slab;
use crate::text;
use smallvec::SmallVec;
use subsets::SubsetIndex;
use warren_amqp091::{Table, Value};
use warren_model::Refusal;

/// Up to this number of bindings, or as many as a message has headers, testing each binding is
/// faster than hashing the headers.
const LINEAR_SEARCH_MAX: usize = 8;

#[derive(Clone, Debug, Default)]
pub(crate) struct Headers {
    /// One entry per binding. A binding's matcher data is its slot here.
    rules: Slab<HeadersRule>,
    /// The bindings' numbers, by the fingerprints that they require. Boxed, because every exchange
    /// has the size of the largest matcher.
    index: Box<SubsetIndex>,
}

#[derive(Clone, Debug)]
struct HeadersRule {
    binding: u32,
    any: bool,
    conditions: Box<[(Box<[u8]>, ExpectedValue)]>,
    /// Those of the conditions, sorted and distinct.
    fingerprints: Box<[u64]>,
}

/// An owned, parsed argument value that headers are compared with.
#[derive(Clone, Debug)]
enum ExpectedValue {
    Void,
    Integer(i128),
    Float(f64),
    Bool(bool),
    Bytes(Box<[u8]>),
    Timestamp(u64),
    Decimal { scale: u8, value: u32 },
    Array(Box<[ExpectedValue]>),
    Table(Box<[(Box<[u8]>, ExpectedValue)]>),
}

impl ExpectedValue {
    fn new(value: &Value<'_>) -> Self {
        match *value {
            Value::Bool(value) => Self::Bool(value),
            Value::I8(value) => Self::Integer(value.into()),
            Value::U8(value) => Self::Integer(value.into()),
            Value::I16(value) => Self::Integer(value.into()),
            Value::U16(value) => Self::Integer(value.into()),
            Value::I32(value) => Self::Integer(value.into()),
            Value::U32(value) => Self::Integer(value.into()),
            Value::I64(value) | Value::L64(value) => Self::Integer(value.into()),
            Value::F32(value) => Self::Float(value.into()),
            Value::F64(value) => Self::Float(value),
            Value::Decimal { scale, value } => Self::Decimal { scale, value },
            Value::Array(array) => {
                Self::Array(array.iter().map(|value| Self::new(&value)).collect())
            }
            Value::Timestamp(seconds) => Self::Timestamp(seconds),
            Value::Table(table) => Self::Table(
                table
                    .iter()
                    .map(|(key, value)| (key.as_bytes().into(), Self::new(&value)))
                    .collect(),
            ),
            Value::Void => Self::Void,
            Value::LongStr(bytes) | Value::Bytes(bytes) => Self::Bytes(bytes.into()),
        }
    }

    fn equals(&self, value: &Value<'_>) -> bool {
        match self {
            Self::Void => matches!(value, Value::Void),
            Self::Integer(expected) => value.as_integer() == Some(*expected),
            Self::Float(expected) => as_float(value) == Some(*expected),
            Self::Bool(expected) => matches!(value, Value::Bool(value) if value == expected),
            Self::Bytes(expected) => {
                matches!(value, Value::LongStr(value) | Value::Bytes(value) if **value == **expected)
            }
            Self::Timestamp(expected) => {
                matches!(value, Value::Timestamp(value) if value == expected)
            }
            Self::Decimal {
                scale,
                value: expected,
            } => {
                matches!(value, Value::Decimal { scale: s, value: v } if s == scale && v == expected)
            }
            Self::Array(expected) => {
                let Value::Array(array) = value else {
                    return false;
                };
                let mut expected = expected.iter();
                array.iter().all(|value| {
                    expected
                        .next()
                        .is_some_and(|expected| expected.equals(&value))
                }) && expected.next().is_none()
            }
            Self::Table(expected) => {
                let Value::Table(table) = value else {
                    return false;
                };
                let mut expected = expected.iter();
                let entry_matches = |(key, value): (warren_amqp091::ShortStr<'_>, Value<'_>)| {
                    expected.next().is_some_and(|(name, expected)| {
                        **name == *key.as_bytes() && expected.equals(&value)
                    })
                };
                table.iter().all(entry_matches) && expected.next().is_none()
            }
        }
    }
}

impl HeadersRule {
    /// Names the first of the binding's `arguments` that looks like a condition but is none.
    fn describe_ignored(&self, arguments: Table<'_>) -> Option<String> {
        let (_, with_x) = match_mode(arguments).ok()?;
        let is_ignored = |key: &&[u8]| !with_x && key.starts_with(b"x-") && *key != b"x-match";
        let mut keys = arguments.iter().map(|(key, _)| key.as_bytes());
        let key = String::from_utf8_lossy(keys.find(is_ignored)?);
        let mode = if self.any { "any" } else { "all" };
        Some(format!(
            "; '{key}' is ignored unless x-match is {mode}-with-x"
        ))
    }

    /// Returns sets of fingerprints. A message that matches has all those of at least one set.
    fn required_sets(&self) -> impl Iterator<Item = &[u64]> {
        let each = self.any.then(|| self.fingerprints.chunks(1));
        let all = (!self.any).then_some(&*self.fingerprints);
        each.into_iter().flatten().chain(all)
    }

    /// Returns whether the rule matches the message, and the key of the first condition that
    /// decided the result.
    fn evaluate(&self, message: &ParsedProperties<'_>) -> (bool, Option<&[u8]>) {
        let holds =
            |(key, expected): &&(Box<[u8]>, ExpectedValue)| match (message.header(key), expected) {
                (None, _) => false,
                (Some(_), ExpectedValue::Void) => true,
                (Some(value), expected) => expected.equals(value),
            };
        let deciding = if self.any {
            self.conditions.iter().find(holds)
        } else {
            self.conditions.iter().find(|condition| !holds(condition))
        };
        (
            deciding.is_some() == self.any,
            deciding.map(|(key, _)| &**key),
        )
    }
}

/// Parses `x-match` into `(any, with_x)`.
fn match_mode(arguments: Table<'_>) -> Result<(bool, bool), Refusal> {
    let Some(value) = arguments.get("x-match") else {
        return Ok((false, false));
    };
    match as_text(&value) {
        Some(b"all") => Ok((false, false)),
        Some(b"any") => Ok((true, false)),
        Some(b"all-with-x") => Ok((false, true)),
        Some(b"any-with-x") => Ok((true, true)),
        Some(other) => Err(Refusal::precondition_failed(format!(
            "Invalid x-match field value {}; expected all, any, all-with-x, or any-with-x",
            text::erlang_binary(other)
        ))),
        None => Err(Refusal::precondition_failed(format!(
            "Invalid x-match field type {} (value {}); expected longstr",
            value.type_name(),
            crate::arguments::format_value(&value)
        ))),
    }
}

impl Headers {
    /// Returns the numbers of the bindings that match, and rarely of others.
    fn candidates(&self, message: &ParsedProperties<'_>) -> SmallVec<u32, 16> {
        let mut numbers = SmallVec::new();
        let present = fingerprint::of_message(message);
        self.index
            .find_subsets(present, |number| numbers.push(number));
        // An `any` binding is found once for each condition that holds.
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }
}

impl ExchangeType for Headers {
    fn new(_: Table<'_>, _: &str) -> Result<Self, Refusal> {
        Ok(Self::default())
    }

    fn check_binding(&self, _: &[u8], arguments: Table<'_>) -> Result<(), Refusal> {
        match_mode(arguments).map(drop)
    }

    fn add(&mut self, store: &mut MatcherStore<'_>, binding: &NewBinding<'_>) {
        // Bindings are checked before they are recorded.
        let (any, with_x) = match_mode(binding.arguments).unwrap_or((false, false));
        let is_condition = |key: &[u8]| key != b"x-match" && (with_x || !key.starts_with(b"x-"));
        let conditions = || {
            let arguments = binding.arguments.iter();
            arguments
                .map(|(key, value)| (key.as_bytes(), value))
                .filter(|(key, _)| is_condition(key))
        };
        let rule = HeadersRule {
            binding: binding.number,
            any,
            conditions: conditions()
                .map(|(key, value)| (key.into(), ExpectedValue::new(&value)))
                .collect(),
            fingerprints: fingerprint::of_conditions(conditions()).into(),
        };
        for set in rule.required_sets() {
            self.index.insert(set, binding.number);
        }
        let slot = self.rules.insert(rule);
        store.bindings.set_matcher_data(binding.number, slot);
    }

    fn remove(&mut self, store: &mut MatcherStore<'_>, number: u32) {
        let slot = store.bindings.matcher_data(number);
        for set in self.rules.remove(slot).required_sets() {
            self.index.remove(set, number);
        }
    }

    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        _: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        if self.rules.len() == 0 {
            return Ok(());
        }
        let message = lookup.message.parsed()?;
        let matched = |rule: &HeadersRule| rule.evaluate(message).0.then_some(rule.binding);
        // A linear search also visits the free slots.
        if self.rules.end() as usize <= LINEAR_SEARCH_MAX.max(message.headers.len()) {
            let rules = (0..self.rules.end()).filter_map(|slot| self.rules.get(slot));
            hits.extend(rules.filter_map(matched));
        } else {
            let rule = |number| &self.rules[lookup.bindings.matcher_data(number)];
            let candidates = self.candidates(message).into_iter();
            hits.extend(candidates.map(rule).filter_map(matched));
        }
        Ok(())
    }

    fn explain(
        &self,
        lookup: &MatchContext<'_, '_>,
        number: u32,
    ) -> Result<(bool, String), BadProperties> {
        let message = lookup.message.parsed()?;
        let rule = &self.rules[lookup.bindings.matcher_data(number)];
        let (matched, deciding) = rule.evaluate(message);
        let why = match (matched, deciding) {
            (true, Some(key)) => format!("header '{}' matches", String::from_utf8_lossy(key)),
            (true, None) if rule.conditions.is_empty() => {
                "a binding without conditions matches every message".to_owned()
            }
            (true, None) => "all conditions match".to_owned(),
            (false, Some(key)) if message.header(key).is_none() => {
                format!("header '{}' is missing", String::from_utf8_lossy(key))
            }
            (false, Some(key)) => format!(
                "header '{}' has a different value or type",
                String::from_utf8_lossy(key)
            ),
            (false, None) => "no condition matches".to_owned(),
        };
        let arguments = lookup.names.get(lookup.bindings.get(number).arguments);
        let ignored = rule.describe_ignored(Table::parse(arguments).unwrap_or_default());
        Ok((matched, why + &ignored.unwrap_or_default()))
    }

    fn reads_message(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_amqp091::{OwnedTable, Properties};

    #[test]
    fn only_matching_bindings_are_candidates_in_a_grid() {
        let cell = |row: u32, column: u32| {
            let mut table = OwnedTable::new();
            table.put("kind", "order");
            table.put("row", i64::from(row));
            table.put("column", i64::from(column));
            table.to_bytes()
        };
        let mut exchange = Headers::default();
        for number in 0..900 {
            let arguments = cell(number / 30, number % 30);
            let conditions = Table::parse(&arguments).unwrap().iter();
            let conditions = conditions.map(|(key, value)| (key.as_bytes(), value));
            exchange
                .index
                .insert(&fingerprint::of_conditions(conditions), number);
        }
        let (headers, mut encoded) = (cell(2, 1), Vec::new());
        let properties = Properties {
            headers: Some(Table::parse(&headers).unwrap()),
            ..Properties::default()
        };
        properties.encode(&mut encoded);
        let message = ParsedProperties::new(&encoded).unwrap();
        assert_eq!(exchange.candidates(&message)[..], [61]);
    }
}
