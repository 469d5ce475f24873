//! The setting that limits how fast a queue delivers: the queue arguments `x-delivery-rate` and
//! `x-delivery-burst`, or the policy keys without the prefix.

use crate::units::Quantity;
use std::num::NonZeroU64;
use warren_amqp091::Value;

const SECOND_MS: u32 = 1000;
const HOUR_MS: u32 = 3600 * SECOND_MS;
/// A number of messages per second is stored per this many seconds, which keeps six decimals.
const FRACTION_SECONDS: u32 = 1_000_000;
/// The length of the longest valid text.
const TEXT_LEN_MAX: usize = 64;

/// A number of deliveries per period, and how many may follow each other at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeliveryRate {
    messages: NonZeroU64,
    period_ms: u32,
    burst: u32,
}

impl DeliveryRate {
    /// The queue argument for the rate.
    pub const ARGUMENT: &str = "x-delivery-rate";
    /// The queue argument for the burst.
    pub const BURST_ARGUMENT: &str = "x-delivery-burst";
    /// The policy key for the rate.
    pub const POLICY_KEY: &str = "delivery-rate";
    /// The policy key for the burst.
    pub const BURST_POLICY_KEY: &str = "delivery-burst";
    /// The largest burst.
    pub const BURST_MAX: u32 = 1_000_000;
    /// Describes the valid rates.
    pub const ACCEPTED_VALUES: &str =
        "messages per second or text such as 100/m or 5/10s, from 1/h to 1000000/s";
    const SLOWEST: Self = Self::constant(1, HOUR_MS);
    const FASTEST: Self = Self::constant(1_000_000, SECOND_MS);

    const fn constant(messages: u64, period_ms: u32) -> Self {
        Self {
            messages: NonZeroU64::new(messages).expect("a rate is positive"),
            period_ms,
            burst: 1,
        }
    }

    /// Parses the value of the argument or policy key, with a burst of 1. Returns `None` if it is
    /// invalid, as do the other constructors.
    pub fn from_value(value: &Value<'_>) -> Option<Self> {
        if let Value::LongStr(text) = value {
            return Self::parse(std::str::from_utf8(text).ok()?);
        }
        Self::per_second(crate::units::number(value)?)
    }

    /// Parses a text such as `100`, `100/m` or `5/10s`.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() > TEXT_LEN_MAX {
            return None;
        }
        let Some((messages, period)) = text.split_once('/') else {
            return Self::per_second(Quantity::new(text).plain()?);
        };
        // A period needs a unit, and a unit alone stands for one of it.
        let period = Some(period.trim()).filter(|period| period.ends_with(char::is_alphabetic))?;
        let one = match period.starts_with(char::is_alphabetic) {
            true => "1",
            false => "",
        };
        let period_ms = Quantity::new(&format!("{one}{period}")).duration(1)?;
        Self::new(messages.trim().parse().ok()?, period_ms.try_into().ok()?)
    }

    /// Returns the rate of this many messages per second.
    pub fn per_second(messages: f64) -> Option<Self> {
        // The cast turns a negative number and NaN into 0.
        let messages = (messages * f64::from(FRACTION_SECONDS)).round() as u64;
        Self::new(messages, FRACTION_SECONDS * SECOND_MS)
    }

    fn new(messages: u64, period_ms: u32) -> Option<Self> {
        let rate = Self {
            messages: NonZeroU64::new(messages)?,
            period_ms,
            burst: 1,
        };
        (!rate.is_slower_than(Self::SLOWEST) && !Self::FASTEST.is_slower_than(rate)).then_some(rate)
    }

    /// Parses the value of the burst's argument or policy key.
    pub fn burst_from_value(value: &Value<'_>) -> Option<u32> {
        let burst = u32::try_from(value.as_integer()?).ok()?;
        (1..=Self::BURST_MAX).contains(&burst).then_some(burst)
    }

    /// Replaces the burst by a valid one.
    #[must_use]
    pub fn with_burst(self, burst: u32) -> Self {
        debug_assert!((1..=Self::BURST_MAX).contains(&burst));
        Self { burst, ..self }
    }

    /// Compares the rates, regardless of their bursts.
    pub fn is_slower_than(self, other: Self) -> bool {
        u128::from(self.messages()) * u128::from(other.period_ms)
            < u128::from(other.messages()) * u128::from(self.period_ms)
    }

    /// Returns the number of messages in each period.
    #[inline]
    pub fn messages(self) -> u64 {
        self.messages.get()
    }

    /// Returns the length of the period, which is not 0.
    #[inline]
    pub fn period_ms(self) -> u64 {
        self.period_ms.into()
    }

    /// Returns the time from one message to the next, rounded up.
    pub fn interval_ms(self) -> u64 {
        self.period_ms().div_ceil(self.messages())
    }

    /// Returns how many messages a queue may deliver at once after a pause.
    #[inline]
    pub fn burst(self) -> u64 {
        self.burst.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_a_number_or_a_count_per_period() {
        for (text, interval_ms) in [
            ("100", 10),
            ("0.5", 2000),
            ("100/m", 600),
            ("100 / min", 600),
            ("5/10s", 2000),
            ("1/h", 3_600_000),
            ("24/d", 3_600_000),
            ("1000000/s", 1),
        ] {
            let rate = DeliveryRate::parse(text);
            assert_eq!(
                rate.map(DeliveryRate::interval_ms),
                Some(interval_ms),
                "{text}"
            );
        }
        for value in [Value::U8(4), Value::F64(4.0), Value::LongStr(b"240/m")] {
            let rate = DeliveryRate::from_value(&value);
            assert_eq!(rate.map(DeliveryRate::interval_ms), Some(250));
        }
    }

    #[test]
    fn malformed_and_extreme_rates_are_refused() {
        for text in [
            "",
            "/",
            "0",
            "-1",
            "0/s",
            "-1/s",
            "1/0s",
            "1/-1s",
            "5/10",
            "5/",
            "/s",
            "1/s/s",
            "1/2h",
            "1.5/s",
            "1000001",
            "1001/ms",
            "nan",
            "inf",
            "1/ü",
            "1/9999999999999999999999d",
            "18446744073709551615/s",
        ] {
            assert_eq!(DeliveryRate::parse(text), None, "{text}");
        }
        for number in [f64::NAN, f64::INFINITY, -0.5, 0.0002] {
            assert_eq!(DeliveryRate::per_second(number), None, "{number}");
        }
        assert_eq!(DeliveryRate::from_value(&Value::Bool(true)), None);
    }
}
