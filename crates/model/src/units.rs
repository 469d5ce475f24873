//! Parses sizes, durations and percentages, for the configuration file and for `warrenctl`.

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

    /// Returns the duration as a multiple of `base_ms`, which is also the unit of a plain number.
    #[must_use]
    pub fn duration(&self, base_ms: u128) -> Option<u64> {
        let unit_ms = match self.unit.as_str() {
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

    /// Returns the number times `factor` divided by `divisor`, if that is a whole number.
    fn whole_multiple(&self, factor: u128, divisor: u128) -> Option<u64> {
        let (numerator, denominator) = self.ratio()?;
        let numerator = numerator.checked_mul(factor)?;
        let denominator = denominator.checked_mul(divisor)?;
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

#[cfg(test)]
mod tests {
    use super::*;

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
