//! The values of filter expressions, with their comparison and arithmetic.

use crate::Value;
use std::borrow::Cow;
use std::cmp::Ordering;

/// A value without the distinctions that filters ignore.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) enum Scalar<'a> {
    /// A missing field, or the result of an invalid operation.
    #[default]
    Unknown,
    Bool(bool),
    /// An integer of any width, a timestamp or a character.
    Integer(i128),
    /// A finite number.
    Float(f64),
    /// A string, symbol, binary or UUID.
    Bytes(Cow<'a, [u8]>),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

impl<'a> From<Value<'a>> for Scalar<'a> {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other types are integers or cannot be compared"
    )]
    fn from(value: Value<'a>) -> Self {
        match value {
            Value::Bool(value) => Self::Bool(value),
            Value::Float(number) => Self::float(number.into()),
            Value::Double(number) => Self::float(number),
            Value::Timestamp(ms) => Self::Integer(ms.into()),
            Value::Char(code) => Self::Integer(code.into()),
            Value::Uuid(bytes) => Self::Bytes(bytes.to_vec().into()),
            Value::Binary(bytes) | Value::String(bytes) | Value::Symbol(bytes) => {
                Self::Bytes(bytes.into())
            }
            other => other.as_integer().map_or(Self::Unknown, Self::Integer),
        }
    }
}

impl Scalar<'_> {
    pub(super) fn float(number: f64) -> Self {
        if number.is_finite() {
            Self::Float(number)
        } else {
            Self::Unknown
        }
    }

    pub(super) fn into_owned(self) -> Scalar<'static> {
        match self {
            Self::Unknown => Scalar::Unknown,
            Self::Bool(value) => Scalar::Bool(value),
            Self::Integer(number) => Scalar::Integer(number),
            Self::Float(number) => Scalar::Float(number),
            Self::Bytes(bytes) => Scalar::Bytes(bytes.into_owned().into()),
        }
    }

    /// Returns a copy without allocating.
    pub(super) fn borrowed(&self) -> Scalar<'_> {
        self.as_bytes()
            .map_or_else(|| self.clone(), |bytes| Scalar::Bytes(bytes.into()))
    }

    pub(super) fn as_bytes(&self) -> Option<&[u8]> {
        let Self::Bytes(bytes) = self else {
            return None;
        };
        Some(bytes)
    }

    pub(super) fn as_bool(&self) -> Option<bool> {
        let Self::Bool(value) = self else {
            return None;
        };
        Some(*value)
    }

    fn as_float(&self) -> Option<f64> {
        match self {
            Self::Integer(number) => Some(*number as f64),
            Self::Float(number) => Some(*number),
            Self::Unknown | Self::Bool(_) | Self::Bytes(_) => None,
        }
    }

    /// Orders two numbers or two byte strings.
    fn order(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Integer(left), Self::Integer(right)) => Some(left.cmp(right)),
            (Self::Float(left), Self::Float(right)) => left.partial_cmp(right),
            (Self::Integer(left), Self::Float(right)) => {
                // Integers above 2^53 may differ although they round to the same float.
                let rounded = (*left as f64).partial_cmp(right)?;
                Some(rounded.then(left.cmp(&(*right as i128))))
            }
            (Self::Float(_), Self::Integer(_)) => other.order(self).map(Ordering::reverse),
            (Self::Bytes(left), Self::Bytes(right)) => Some(left.cmp(right)),
            (_, _) => None,
        }
    }
}

impl Comparison {
    /// Returns `None` if an operand is unknown. Values of different kinds are unequal and unordered.
    pub(super) fn apply(self, left: &Scalar<'_>, right: &Scalar<'_>) -> Option<bool> {
        if *left == Scalar::Unknown || *right == Scalar::Unknown {
            return None;
        }
        let order = left.order(right);
        let is_equal = order.map_or_else(|| left == right, Ordering::is_eq);
        Some(match self {
            Self::Equal => is_equal,
            Self::NotEqual => !is_equal,
            Self::Less => order.is_some_and(Ordering::is_lt),
            Self::LessOrEqual => order.is_some_and(Ordering::is_le),
            Self::Greater => order.is_some_and(Ordering::is_gt),
            Self::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        })
    }
}

impl Arithmetic {
    /// A quotient is always a float, and so is a result that overflows 128 bits.
    pub(super) fn apply(self, left: &Scalar<'_>, right: &Scalar<'_>) -> Scalar<'static> {
        if let (Scalar::Integer(left), Scalar::Integer(right)) = (left, right)
            && let Some(result) = self.apply_exactly(*left, *right)
        {
            return Scalar::Integer(result);
        }
        let Some((left, right)) = left.as_float().zip(right.as_float()) else {
            return Scalar::Unknown;
        };
        match self {
            Self::Add => Scalar::float(left + right),
            Self::Subtract => Scalar::float(left - right),
            Self::Multiply => Scalar::float(left * right),
            Self::Divide => Scalar::float(left / right),
            Self::Remainder => Scalar::Unknown,
        }
    }

    fn apply_exactly(self, left: i128, right: i128) -> Option<i128> {
        match self {
            Self::Add => left.checked_add(right),
            Self::Subtract => left.checked_sub(right),
            Self::Multiply => left.checked_mul(right),
            Self::Divide => None,
            Self::Remainder => (right != 0).then(|| left.wrapping_rem(right)),
        }
    }
}
