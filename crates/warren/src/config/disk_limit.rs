//! The value of `limits.disk_free_bytes_min`.

use super::units;
use crate::memory;
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer};
use warren_memory::Amount;

/// Deserializes a size, a percentage of the disk, or a multiple of the memory size such as
/// `"1.5x memory"`.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Amount, D::Error> {
    let value = toml::Value::deserialize(deserializer)?;
    let text = value
        .as_str()
        .unwrap_or_default()
        .to_ascii_lowercase()
        .replace(' ', "");
    let Some(factor) = text.strip_suffix("xmemory") else {
        return units::bytes_or_percentage(value)
            .map_err(|error| D::Error::custom(error.message()));
    };
    let factor = factor
        .parse::<f64>()
        .ok()
        .filter(|factor| factor.is_finite() && *factor >= 0.0);
    let factor =
        factor.ok_or_else(|| D::Error::custom(r#"expected a multiple such as "1.5x memory""#))?;
    let memory = memory::available().unwrap_or(memory::FALLBACK_BYTES);
    Ok(Amount::Bytes(Amount::Fraction(factor).of(memory)))
}
