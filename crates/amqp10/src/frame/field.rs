//! Converts between AMQP values and the Rust types of a composite's fields.
//!
//! Decoding is lenient: any integer type stands for another if the number fits, and strings and
//! symbols stand for each other. Encoding uses the types of the standard.

use crate::encode::Encoder;
use crate::value::{DecodeError, Elements, Value};

/// The type of a field.
pub(super) trait Field<'a>: Sized {
    /// Converts a value other than null. Returns `None` if the value has the wrong type, and an
    /// error if a field nested in it has.
    fn read(value: Value<'a>) -> Result<Option<Self>, DecodeError>;

    /// Appends exactly one value.
    fn write(&self, encoder: &mut Encoder<'_>);

    /// Appends the value of a field whose text, if any, is a symbol.
    fn write_symbol(&self, encoder: &mut Encoder<'_>) {
        self.write(encoder);
    }
}

impl<'a, F: Field<'a>> Field<'a> for Option<F> {
    fn read(value: Value<'a>) -> Result<Option<Self>, DecodeError> {
        Ok(F::read(value)?.map(Some))
    }

    fn write(&self, encoder: &mut Encoder<'_>) {
        match self {
            Some(field) => field.write(encoder),
            None => _ = encoder.value(Value::Null),
        }
    }

    fn write_symbol(&self, encoder: &mut Encoder<'_>) {
        match self {
            Some(field) => field.write_symbol(encoder),
            None => self.write(encoder),
        }
    }
}

impl Field<'_> for bool {
    fn read(value: Value<'_>) -> Result<Option<Self>, DecodeError> {
        let Value::Bool(flag) = value else {
            return Ok(None);
        };
        Ok(Some(flag))
    }

    fn write(&self, encoder: &mut Encoder<'_>) {
        encoder.value(Value::Bool(*self));
    }
}

impl<'a> Field<'a> for &'a str {
    fn read(value: Value<'a>) -> Result<Option<Self>, DecodeError> {
        Ok(value.as_str())
    }

    fn write(&self, encoder: &mut Encoder<'_>) {
        encoder.string(self);
    }

    fn write_symbol(&self, encoder: &mut Encoder<'_>) {
        encoder.symbol(self);
    }
}

impl<'a> Field<'a> for &'a [u8] {
    fn read(value: Value<'a>) -> Result<Option<Self>, DecodeError> {
        let Value::Binary(bytes) = value else {
            return Ok(value.as_text());
        };
        Ok(Some(bytes))
    }

    fn write(&self, encoder: &mut Encoder<'_>) {
        encoder.value(Value::Binary(self));
    }
}

/// A map. An empty one is encoded as null.
impl<'a> Field<'a> for Elements<'a> {
    fn read(value: Value<'a>) -> Result<Option<Self>, DecodeError> {
        let Value::Map(map) = value else {
            return Ok(None);
        };
        Ok(Some(map))
    }

    fn write(&self, encoder: &mut Encoder<'_>) {
        encoder.value(if self.is_empty() {
            Value::Null
        } else {
            Value::Map(*self)
        });
    }
}

macro_rules! unsigned_fields {
    ($($type:ty => $variant:ident),*) => {$(
        impl Field<'_> for $type {
            fn read(value: Value<'_>) -> Result<Option<Self>, DecodeError> {
                Ok(value.as_integer().and_then(|n| Self::try_from(n).ok()))
            }

            fn write(&self, encoder: &mut Encoder<'_>) {
                encoder.value(Value::$variant(*self));
            }
        }
    )*};
}

unsigned_fields!(u8 => Ubyte, u16 => Ushort, u32 => Uint, u64 => Ulong);

/// Defines an enum whose variants stand for the values of another field type.
macro_rules! choices {
    (
        $(#[$doc:meta])*
        pub enum $name:ident: $type:ty { $($(#[$($meta:tt)*])* $variant:ident = $value:literal,)+ }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub enum $name {
            $($(#[$($meta)*])* $variant,)+
        }

        impl $crate::frame::field::Field<'_> for $name {
            fn read(value: $crate::Value<'_>) -> Result<Option<Self>, $crate::DecodeError> {
                Ok(match <$type>::read(value)? {
                    $(Some($value) => Some(Self::$variant),)+
                    _ => None,
                })
            }

            fn write(&self, encoder: &mut $crate::Encoder<'_>) {
                match self {
                    $(Self::$variant => <$type>::write(&$value, encoder),)+
                }
            }
        }
    };
}

pub(super) use choices;
