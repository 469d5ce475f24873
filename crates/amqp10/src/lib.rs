//! The AMQP 1.0 type system and message format, with conversion to and from AMQP 0-9-1 messages.
//!
//! Clients of the stream protocol encode their messages as AMQP 1.0 sections. A stream stores each
//! message as it was published, and the node calls [`to_amqp091`] or [`from_amqp091`] only for a
//! consumer of the other protocol.
//!
//! [`Value`] decodes the type system, [`Encoder`] encodes it, and [`Sections`] splits a message.
//!
//! # Invariants
//!
//! - Decoding never allocates or panics. Values borrow from the input, every length is checked
//!   against the available bytes, and nesting is limited to [`MAX_NESTING`].
//! - Conversion never fails. A value without a counterpart is left out or becomes a string, and
//!   bytes that are not an AMQP 1.0 message become the body.
//!
//! # Cost
//!
//! Decoding and conversion are linear in the size of the message.
//!
//! # Sources
//!
//! OASIS AMQP 1.0, part 1 (types) and part 3, section 3.2 (message format). The conversion follows
//! RabbitMQ 4.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod encode;
mod from_amqp091;
mod names;
mod sections;
mod to_amqp091;
mod value;

pub use encode::Encoder;
pub use from_amqp091::from_amqp091;
pub use sections::{Body, SectionKind, Sections};
pub use to_amqp091::to_amqp091;
pub use value::{DecodeError, Described, Elements, MAX_NESTING, Value};
