//! Sizes, durations and percentages, for use with `#[serde(deserialize_with)]`.
//!
//! A value is a plain number in the key's own unit, or a string with a unit. Units ignore case.

use serde::Deserializer;
use serde::de::{self, Visitor};
use std::fmt;

/// A quantity of memory or disk space.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Amount {
    /// A fixed size.
    Bytes(u64),
    /// A fraction of the total.
    Fraction(f64),
}

impl Amount {
    /// Returns the size in bytes, given the total that a fraction refers to.
    pub fn of(self, total_bytes: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Fraction(fraction) => (total_bytes as f64 * fraction) as u64,
        }
    }

    /// Whether the amount is zero, whatever the total.
    pub fn is_zero(self) -> bool {
        self == Self::Bytes(0) || self == Self::Fraction(0.0)
    }

    /// Whether the amount is a size, or a fraction from 0 to 1.
    pub(super) fn is_at_most_total(self) -> bool {
        match self {
            Self::Bytes(_) => true,
            Self::Fraction(fraction) => (0.0..=1.0).contains(&fraction),
        }
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bytes(bytes) => bytes.fmt(formatter),
            Self::Fraction(fraction) => fraction.fmt(formatter),
        }
    }
}

/// Deserializes a size in bytes.
pub fn bytes<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<T, D::Error> {
    let expected = r#"a number of bytes or a size such as "512kB" or "2GiB""#;
    narrow(parse_with(deserializer, expected, |quantity| {
        quantity.bytes()
    })?)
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
    parse_with(deserializer, expected, |quantity| quantity.amount())
}

/// Deserializes an amount whose plain number is a fraction.
pub fn fraction_or_size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Amount, D::Error> {
    let expected = r#"a fraction such as 0.4, a percentage such as "40%" or a size such as "2GiB""#;
    parse_with(deserializer, expected, |quantity| match quantity.unit {
        "" => quantity.number.parse().ok().map(Amount::Fraction),
        _ => quantity.amount(),
    })
}

fn narrow<T: TryFrom<u64>, E: de::Error>(value: u64) -> Result<T, E> {
    T::try_from(value).map_err(|_| E::custom(format!("{value} is too large for this key")))
}

/// A decimal number and its unit in lower case, which may be empty.
#[derive(Clone, Copy)]
struct Quantity<'a> {
    number: &'a str,
    unit: &'a str,
}

impl Quantity<'_> {
    /// The units are RabbitMQ's: `kB` is 1000 bytes, and `k`, `Ki` and `KiB` are 1024.
    fn bytes(self) -> Option<u64> {
        let Some((prefix, rest)) = self.unit.split_at_checked(1).filter(|_| self.unit != "b")
        else {
            return self.whole_multiple(1, 1);
        };
        let base: u128 = match rest {
            "b" => 1000,
            "" | "i" | "ib" => 1024,
            _ => return None,
        };
        let factor = base.pow("kmgtp".find(prefix)? as u32 + 1);
        let (numerator, denominator) = self.ratio()?;
        u64::try_from(numerator.checked_mul(factor)? / denominator).ok()
    }

    /// Returns the duration as a multiple of the key's unit, which is `base_ms` long.
    fn duration(self, base_ms: u128) -> Option<u64> {
        let unit_ms = match self.unit {
            "" => base_ms,
            "ms" => 1,
            "s" => 1_000,
            "m" | "min" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            _ => return None,
        };
        self.whole_multiple(unit_ms, base_ms)
    }

    fn amount(self) -> Option<Amount> {
        if self.unit != "%" {
            return self.bytes().map(Amount::Bytes);
        }
        let (numerator, denominator) = self.ratio()?;
        let fraction = numerator as f64 / (denominator as f64 * 100.0);
        Some(Amount::Fraction(fraction))
    }

    /// Returns the number times `factor` divided by `divisor`, if that is a whole number.
    fn whole_multiple(self, factor: u128, divisor: u128) -> Option<u64> {
        let (numerator, denominator) = self.ratio()?;
        let numerator = numerator.checked_mul(factor)?;
        let denominator = denominator.checked_mul(divisor)?;
        let whole = (numerator % denominator == 0).then(|| numerator / denominator)?;
        u64::try_from(whole).ok()
    }

    /// Returns the number as an exact fraction.
    fn ratio(self) -> Option<(u128, u128)> {
        let (whole, decimals) = self.number.split_once('.').unwrap_or((self.number, ""));
        let denominator = 10_u128.checked_pow(u32::try_from(decimals.len()).ok()?)?;
        Some((format!("{whole}{decimals}").parse().ok()?, denominator))
    }
}

fn parse_with<'de, D: Deserializer<'de>, T>(
    deserializer: D,
    expected: &'static str,
    parse: impl Fn(Quantity<'_>) -> Option<T>,
) -> Result<T, D::Error> {
    deserializer.deserialize_any(QuantityVisitor { expected, parse })
}

struct QuantityVisitor<F> {
    expected: &'static str,
    parse: F,
}

impl<T, F: Fn(Quantity<'_>) -> Option<T>> Visitor<'_> for QuantityVisitor<F> {
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.expected)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        let normalized = text.trim().to_ascii_lowercase().replace('_', "");
        let number = normalized.trim_end_matches(|c: char| c.is_ascii_alphabetic() || c == '%');
        let quantity = Quantity {
            number: number.trim_end(),
            unit: &normalized[number.len()..],
        };
        (self.parse)(quantity).ok_or_else(|| {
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
