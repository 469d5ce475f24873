//! Derives the decoder and the encoder of a composite type (part 1, section 1.4) from its fields.

use super::field::Field;
use crate::value::{DecodeError, Value};

/// A type that is encoded as a described list of fields.
pub(super) trait Composite<'a>: Sized {
    const NAME: &'static str;
    const CODE: u64;
    const SYMBOL: &'static str;

    /// Decodes the list. Omitted fields are null, and surplus fields are ignored.
    fn from_list(list: Value<'a>) -> Result<Self, DecodeError>;

    fn has_descriptor(descriptor: Value<'_>) -> bool {
        descriptor.is_descriptor(Self::CODE, Self::SYMBOL)
    }
}

/// Whether a field may be null.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    /// Null stands for the default.
    Optional,
    /// Null is an error.
    Mandatory,
    /// The standard demands a value, but some clients send null for an empty one.
    Expected,
}

impl Presence {
    /// Decodes `value` into `slot`, which holds the default of the field.
    pub(super) fn read<'a, F: Field<'a>>(
        self,
        slot: &mut F,
        value: Option<Value<'a>>,
        field: &'static str,
    ) -> Result<(), DecodeError> {
        let invalid = DecodeError::InvalidField { field };
        match value {
            None | Some(Value::Null) if self == Self::Mandatory => return Err(invalid),
            None | Some(Value::Null) => {}
            Some(value) => *slot = F::read(value)?.ok_or(invalid)?,
        }
        Ok(())
    }
}

/// Defines a struct with its [`Default`], [`Composite`] and [`Field`] implementations. Each field
/// is written as `Presence name: Type`, optionally followed by `as symbol` or `= default`.
macro_rules! composite {
    (@writer) => { Field::write };
    (@writer symbol) => { Field::write_symbol };
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
    (
        $(#[$doc:meta])*
        $vis:vis struct $name:ident $(<$life:lifetime>)? ($code:literal, $symbol:literal) {
            $(
                $(#[$field_doc:meta])*
                $presence:ident $field:ident: $type:ty $(as $text:ident)? $(= $default:expr)?,
            )+
        }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Debug)]
        $vis struct $name $(<$life>)? {
            $($(#[$field_doc])* pub $field: $type,)+
        }

        const _: () = {
            use $crate::frame::composite::{Composite, Presence};
            use $crate::frame::field::Field;
            use $crate::{DecodeError, Encoder, Value};

            impl $(<$life>)? Default for $name $(<$life>)? {
                fn default() -> Self {
                    Self { $($field: composite!(@default $($default)?),)+ }
                }
            }

            impl<'a> Composite<'a> for $name $(<$life>)? {
                const NAME: &'static str = $symbol;
                const CODE: u64 = $code;
                const SYMBOL: &'static str = concat!("amqp:", $symbol, ":list");

                fn from_list(list: Value<'a>) -> Result<Self, DecodeError> {
                    let Value::List(list) = list else {
                        return Err(DecodeError::InvalidField { field: $symbol });
                    };
                    let (mut decoded, mut values) = (Self::default(), list.iter());
                    $(
                        let name = concat!($symbol, ".", stringify!($field));
                        Presence::$presence.read(&mut decoded.$field, values.next(), name)?;
                    )+
                    Ok(decoded)
                }
            }

            impl<'a> Field<'a> for $name $(<$life>)? {
                fn read(value: Value<'a>) -> Result<Option<Self>, DecodeError> {
                    if let Value::Described(described) = value
                        && Self::has_descriptor(described.descriptor())
                    {
                        return Self::from_list(described.value()).map(Some);
                    }
                    Ok(None)
                }

                /// Omits the trailing optional fields that have their defaults.
                fn write(&self, encoder: &mut Encoder<'_>) {
                    let default = Self::default();
                    let needed = [$(
                        !matches!(Presence::$presence, Presence::Optional)
                            || self.$field != default.$field,
                    )+];
                    let last = needed.iter().rposition(|needed| *needed);
                    let mut remaining = 0..last.map_or(0, |last| last + 1);
                    encoder.descriptor(Value::Ulong($code)).list(|list| {
                        $(if remaining.next().is_some() {
                            composite!(@writer $($text)?)(&self.$field, list);
                        })+
                    });
                }
            }
        };
    };
}

pub(super) use composite;
