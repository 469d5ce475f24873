//! Compiles property filters: maps from field names to reference values, which must all match.

use super::expression::{Expression, Field, Operator};
use super::pattern::Pattern;
use super::scalar::{Comparison, Scalar};
use crate::{Elements, Value};

const FIELDS_MAX: usize = 16;

#[derive(Clone, Copy)]
enum FieldType {
    MessageId,
    Binary,
    String,
    Symbol,
    Timestamp,
    Uint,
}

/// The fields of the properties section, in order.
const PROPERTIES: [(&str, FieldType); 13] = [
    ("message-id", FieldType::MessageId),
    ("user-id", FieldType::Binary),
    ("to", FieldType::String),
    ("subject", FieldType::String),
    ("reply-to", FieldType::String),
    ("correlation-id", FieldType::MessageId),
    ("content-type", FieldType::Symbol),
    ("content-encoding", FieldType::Symbol),
    ("absolute-expiry-time", FieldType::Timestamp),
    ("creation-time", FieldType::Timestamp),
    ("group-id", FieldType::String),
    ("group-sequence", FieldType::Uint),
    ("reply-to-group-id", FieldType::String),
];

/// Compiles an `amqp:properties-filter`. Returns `None` if it is invalid.
pub(super) fn standard(filter: Elements<'_>) -> Option<Expression> {
    compile(filter, |key, reference| {
        let position = position(key.as_str()?)?;
        let is_valid = matches!(key, Value::Symbol(_)) && PROPERTIES[position].1.admits(reference);
        is_valid.then_some(Field::Property(position))
    })
}

/// Compiles an `amqp:application-properties-filter`. Returns `None` if it is invalid.
pub(super) fn application(filter: Elements<'_>) -> Option<Expression> {
    compile(filter, |key, _| {
        let name = key.as_str().filter(|_| matches!(key, Value::String(_)))?;
        Some(Field::Application(name.to_owned()))
    })
}

/// Returns the position of a field in the properties section.
pub(super) fn position(name: &str) -> Option<usize> {
    PROPERTIES.iter().position(|(field, _)| *field == name)
}

fn compile(
    filter: Elements<'_>,
    field: impl Fn(Value<'_>, Value<'_>) -> Option<Field>,
) -> Option<Expression> {
    if filter.len() > 2 * FIELDS_MAX {
        return None;
    }
    let terms = filter
        .pairs()
        .map(|(key, reference)| term(field(key, reference)?, reference));
    terms.reduce(|left, right| Some(left?.and(right?)))?
}

fn term(field: Field, mut reference: Value<'_>) -> Option<Expression> {
    if reference == Value::Null {
        return Some(Expression::Exists(field));
    }
    let subject = Expression::Field(field);
    if let Value::String([b'&', escaped @ ..]) = reference {
        if !escaped.starts_with(b"&") {
            let pattern = match reference.as_str()?.split_once(':')? {
                ("&p", prefix) => Pattern::affixes(prefix, ""),
                ("&s", suffix) => Pattern::affixes("", suffix),
                _ => return None,
            };
            return Some(Expression::Like(Box::new(subject), pattern));
        }
        reference = Value::String(escaped);
    }
    let literal = Expression::Literal(Scalar::from(reference).into_owned());
    Some(subject.binary(Operator::Comparison(Comparison::Equal), literal))
}

impl FieldType {
    fn admits(self, value: Value<'_>) -> bool {
        matches!(
            (self, value),
            (_, Value::Null)
                | (Self::MessageId, Value::Ulong(_) | Value::Uuid(_))
                | (Self::MessageId | Self::Binary, Value::Binary(_))
                | (Self::MessageId | Self::String, Value::String(_))
                | (Self::Symbol, Value::Symbol(_))
                | (Self::Timestamp, Value::Timestamp(_))
                | (Self::Uint, Value::Uint(_))
        )
    }
}
