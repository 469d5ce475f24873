//! Parses sizes, durations and percentages, for the configuration file, queue settings and `warrenctl`.

use warren_amqp091::Value;

const MINUTE_MS: u128 = 60_000;
const DAY_MS: u128 = 24 * 60 * MINUTE_MS;

/// A decimal number and its unit in lower case, which may be empty.
#[derive(Debug)]
pub struct Quantity {
    number: String,
    unit: String,
}

impl Quantity {
    /// Splits a text into its number and unit, ignoring letter case, underscores and spaces around
    /// either. The other methods return `None` if the text is not what they expect.
    #[must_use]
    pub fn new(text: &str) -> Self {
        let normalized = text.trim().to_ascii_lowercase().replace('_', "");
        let number = normalized.trim_end_matches(|c: char| c.is_ascii_alphabetic() || c == '%');
        Self {
            number: number.trim_end().to_owned(),
            unit: normalized[number.len()..].to_owned(),
        }
    }

    /// Returns a size. The units are RabbitMQ's: `kB` is 1000 bytes, and `k`, `Ki` and `KiB` are 1024.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        let Some((prefix, rest)) = self.unit.split_at_checked(1).filter(|_| self.unit != "b")
        else {
            return self.whole_multiple(1);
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

    /// Returns the duration as a multiple of `base_ms`, which is also the unit of a plain number.
    /// The text may have several parts, as in `1h30m`, or follow ISO 8601, as in `PT1H30M`.
    #[must_use]
    pub fn duration(&self, base_ms: u128) -> Option<u64> {
        if self.unit.is_empty() || self.number.is_empty() {
            return self.whole_multiple(1);
        }
        let text = format!("{}{}", self.number, self.unit);
        let (date, time) = match text.strip_prefix('p') {
            Some(period) => period.split_once('t').unwrap_or((period, "")),
            None => ("", text.as_str()),
        };
        let ms = sum_ms(date, 30 * DAY_MS)? + sum_ms(time, MINUTE_MS)?;
        u64::try_from(ms / base_ms)
            .ok()
            .filter(|_| ms.is_multiple_of(base_ms))
    }

    /// Returns a percentage as a fraction.
    #[must_use]
    pub fn percentage(&self) -> Option<f64> {
        let (numerator, denominator) = self.ratio().filter(|_| self.unit == "%")?;
        Some(numerator as f64 / (denominator as f64 * 100.0))
    }

    /// Returns the number if it has no unit.
    #[must_use]
    pub fn plain(&self) -> Option<f64> {
        self.number.parse().ok().filter(|_| self.unit.is_empty())
    }

    /// Returns the number times `factor`, if that is a whole number.
    fn whole_multiple(&self, factor: u128) -> Option<u64> {
        let (numerator, denominator) = self.ratio()?;
        let numerator = numerator.checked_mul(factor)?;
        let whole = (numerator % denominator == 0).then(|| numerator / denominator)?;
        u64::try_from(whole).ok()
    }

    /// Returns the number as an exact fraction.
    fn ratio(&self) -> Option<(u128, u128)> {
        let (whole, decimals) = self.number.split_once('.').unwrap_or((&self.number, ""));
        let denominator = 10_u128.checked_pow(u32::try_from(decimals.len()).ok()?)?;
        Some((format!("{whole}{decimals}").parse().ok()?, denominator))
    }
}

/// Returns a field value of any numeric type.
pub fn number(value: &Value<'_>) -> Option<f64> {
    if let Value::F64(float) = *value {
        Some(float)
    } else if let Value::F32(float) = *value {
        Some(float.into())
    } else if let Value::Decimal { scale, value } = *value {
        Some(f64::from(value) / 10f64.powi(scale.into()))
    } else {
        Some(value.as_integer()? as f64)
    }
}

/// Adds up the parts of a duration in lower case. The unit `m` lasts `m_ms`. As in RabbitMQ, a year
/// has 365 days.
fn sum_ms(mut text: &str, m_ms: u128) -> Option<u128> {
    let mut total = 0;
    while !text.is_empty() {
        let is_letter = |c: char| c.is_ascii_alphabetic();
        let rest = text[text.find(is_letter)?..].trim_start_matches(is_letter);
        let part = Quantity::new(text.strip_suffix(rest)?);
        let unit_ms = match part.unit.as_str() {
            "ms" => 1,
            "s" | "sec" | "second" | "seconds" => 1_000,
            "m" => m_ms,
            "min" | "minute" | "minutes" => MINUTE_MS,
            "h" | "hour" | "hours" => 60 * MINUTE_MS,
            "d" | "day" | "days" => DAY_MS,
            "w" | "week" | "weeks" => 7 * DAY_MS,
            "y" | "year" | "years" => 365 * DAY_MS,
            _ => return None,
        };
        total += u128::from(part.whole_multiple(unit_ms)?);
        text = rest;
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_add_up_their_parts() {
        let read = |text| Quantity::new(text).duration(1_000);
        for text in ["5400", "90m", "1.5H", "1h30m", "1 hour 30 min", "PT1H30M"] {
            assert_eq!(read(text), Some(5400), "{text}");
        }
        assert_eq!(read("P1MT1M"), Some(30 * 86_400 + 60));
        for text in [
            "", "h", "PT", "1h30", "1h-1m", "1,5h", "1 2s", "1500ms", "5%", "1üs",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_use_rabbitmq_units() {
        let read = |text| Quantity::new(text).bytes();
        assert_eq!(
            ["7", "2kB", "2k", "1MiB", "1.5GB", "1Gi"].map(read),
            [7, 2000, 2048, 1 << 20, 1_500_000_000, 1 << 30].map(Some)
        );
        assert_eq!(
            ["", "GB", "-1", "1.5", "1x", "1MBit", "99999PB", "1ü"].map(read),
            [None; 8]
        );
    }
}
