//! [`Amount`], the value of a watermark.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A quantity of memory or disk space.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Amount {
    /// A fixed size.
    Bytes(u64),
    /// A fraction of the total.
    #[serde(rename = "of_memory")]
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

    /// Whether the amount is zero, for any total.
    pub fn is_zero(self) -> bool {
        self == Self::Bytes(0) || self == Self::Fraction(0.0)
    }

    /// Whether the amount is a size, or a fraction from 0 to 1.
    pub fn is_at_most_total(self) -> bool {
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
