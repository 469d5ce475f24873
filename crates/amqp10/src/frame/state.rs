//! Delivery states and outcomes (part 3, section 3.4).

use super::composite::{Composite, composite};
use super::field::Field;
use super::{AmqpError, Symbols};
use crate::encode::Encoder;
use crate::value::{DecodeError, Described, Elements, Value};

const ACCEPTED_CODE: u64 = 0x24;
const ACCEPTED: &str = "amqp:accepted:list";
const RELEASED_CODE: u64 = 0x26;
const RELEASED: &str = "amqp:released:list";

/// The descriptors of the four standard outcomes.
pub const OUTCOMES: Symbols<'static> =
    Symbols::new(&[ACCEPTED, Rejected::SYMBOL, RELEASED, Modified::SYMBOL]);

/// The state of a delivery.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum DeliveryState<'a> {
    /// A part of the message has arrived. This state is not an outcome.
    Received(Received),
    /// The message was processed.
    Accepted,
    /// The message cannot be processed.
    Rejected(Option<AmqpError<'a>>),
    /// The message was not processed, and is unchanged.
    Released,
    /// The message was not processed, and is changed.
    Modified(Modified<'a>),
    /// A transactional or unknown state.
    Other(Described<'a>),
}

composite! {
    /// The position from which a delivery can be resumed.
    pub struct Received(0x23, "received") {
        /// The first incomplete section.
        Mandatory section_number: u32,
        /// The first missing byte of that section.
        Mandatory section_offset: u64,
    }
}

composite! {
    /// The encoding of [`DeliveryState::Rejected`].
    struct Rejected<'a>(0x25, "rejected") {
        /// The reason for the rejection.
        Optional error: Option<AmqpError<'a>>,
    }
}

composite! {
    /// The changes to a message that its receiver returns.
    pub struct Modified<'a>(0x27, "modified") {
        /// Whether the delivery counts as a failed attempt.
        Optional delivery_failed: bool,
        /// Whether the message must not be redelivered on this link.
        Optional undeliverable_here: bool,
        /// A map to merge into the message's annotations.
        Optional message_annotations: Elements<'a>,
    }
}

impl<'a> Field<'a> for DeliveryState<'a> {
    fn read(value: Value<'a>) -> Result<Option<Self>, DecodeError> {
        let Value::Described(state) = value else {
            return Ok(None);
        };
        let descriptor = state.descriptor();
        let state = if descriptor.is_descriptor(ACCEPTED_CODE, ACCEPTED) {
            Self::Accepted
        } else if descriptor.is_descriptor(RELEASED_CODE, RELEASED) {
            Self::Released
        } else if Rejected::has_descriptor(descriptor) {
            Self::Rejected(Rejected::from_list(state.value())?.error)
        } else if Modified::has_descriptor(descriptor) {
            Self::Modified(Modified::from_list(state.value())?)
        } else if Received::has_descriptor(descriptor) {
            Self::Received(Received::from_list(state.value())?)
        } else {
            Self::Other(state)
        };
        Ok(Some(state))
    }

    fn write(&self, encoder: &mut Encoder<'_>) {
        match *self {
            Self::Received(received) => received.write(encoder),
            Self::Accepted => encoder.descriptor(Value::Ulong(ACCEPTED_CODE)).fields(&[]),
            Self::Rejected(error) => Rejected { error }.write(encoder),
            Self::Released => encoder.descriptor(Value::Ulong(RELEASED_CODE)).fields(&[]),
            Self::Modified(modified) => modified.write(encoder),
            Self::Other(state) => _ = encoder.value(Value::Described(state)),
        }
    }
}
