//! Sizes, durations and percentages, for use with `#[serde(deserialize_with)]`.
//!
//! A value is a plain number in the key's own unit, or a string with a unit. Units ignore case.

use serde::Deserializer;
use serde::de::{self, Visitor};
use std::fmt;
use warren_memory::Amount;
use warren_model::units::Quantity;

/// Deserializes a size in bytes.
pub fn bytes<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<T, D::Error> {
    let expected = r#"a number of bytes or a size such as "512kB" or "2GiB""#;
    narrow(parse_with(deserializer, expected, Quantity::bytes)?)
}

/// Deserializes a duration in whole seconds.
pub fn seconds<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<T, D::Error> {
    let expected = r#"a number of seconds or a duration in whole seconds such as "30s" or "2m""#;
    narrow(parse_with(deserializer, expected, |q| q.duration(1_000))?)
}

/// Deserializes a duration in whole milliseconds.
pub fn milliseconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let expected = r#"a number of milliseconds or a duration such as "500ms" or "30s""#;
    parse_with(deserializer, expected, |quantity| quantity.duration(1))
}

/// Deserializes an amount whose plain number is a size in bytes.
pub fn bytes_or_percentage<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Amount, D::Error> {
    let expected = r#"a number of bytes, a size such as "2GiB" or a percentage such as "10%""#;
    parse_with(deserializer, expected, amount)
}

/// Deserializes an amount whose plain number is a fraction.
pub fn fraction_or_size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Amount, D::Error> {
    let expected = r#"a fraction such as 0.4, a percentage such as "40%" or a size such as "2GiB""#;
    parse_with(deserializer, expected, |quantity| {
        quantity
            .plain()
            .map(Amount::Fraction)
            .or_else(|| amount(quantity))
    })
}

fn narrow<T: TryFrom<u64>, E: de::Error>(value: u64) -> Result<T, E> {
    T::try_from(value).map_err(|_| E::custom(format!("{value} is too large for this key")))
}

fn amount(quantity: &Quantity) -> Option<Amount> {
    quantity
        .percentage()
        .map(Amount::Fraction)
        .or_else(|| quantity.bytes().map(Amount::Bytes))
}

fn parse_with<'de, D: Deserializer<'de>, T>(
    deserializer: D,
    expected: &'static str,
    parse: impl Fn(&Quantity) -> Option<T>,
) -> Result<T, D::Error> {
    deserializer.deserialize_any(QuantityVisitor { expected, parse })
}

struct QuantityVisitor<F> {
    expected: &'static str,
    parse: F,
}

impl<T, F: Fn(&Quantity) -> Option<T>> Visitor<'_> for QuantityVisitor<F> {
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.expected)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        (self.parse)(&Quantity::new(text)).ok_or_else(|| {
            E::custom(format!(
                "invalid value {text:?}, expected {}",
                self.expected
            ))
        })
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }
}
