//! The AMQP 0-9-1 wire format: frames, methods, content headers, basic properties and field tables.
//!
//! The main types are [`RawFrame`], [`Method`], [`Properties`] and [`Table`]. This crate depends on
//! no other Warren crate.
//!
//! To read, split the receive buffer with [`parse_frame`], then pass method payloads to
//! [`Method::decode`] and header payloads to [`parse_content_header`]. To write, append to a send
//! buffer with [`Method::write`], [`write_content`] and [`write_deliver`].
//!
//! # Invariants
//!
//! - The crate performs no I/O and reads no clock.
//! - Decoding never allocates or panics. Decoded values borrow from the input, every length is
//!   checked against the available bytes, and nesting is limited to [`MAX_NESTING`].
//! - Client input can be forwarded byte for byte. Tables and property lists keep their raw bytes,
//!   which preserves field types, order, duplicate keys and non-canonical booleans.
//!
//! # Cost
//!
//! Decoding is linear in the size of the payload. A table in a method is validated only once, when
//! the method is decoded.
//!
//! # Sources
//!
//! The AMQP 0-9-1 specification (section 4.2 for the wire format), RabbitMQ's errata for the field
//! types, and RabbitMQ's extensions (`exchange.bind`, `basic.nack`, `confirm`,
//! `connection.blocked`, `connection.update-secret`).

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod constants;
pub mod error;
pub mod frame;
pub mod method;
pub mod owned;
pub mod properties;
pub mod sasl;
pub mod shortstr;
pub mod table;
mod wire;

pub use constants::*;
pub use error::DecodeError;
pub use frame::*;
pub use method::*;
pub use owned::{OwnedTable, OwnedValue, TableBuilder};
pub use properties::{
    Properties, PropertyFlags, delivery_mode, priority_and_expiration, property_flags,
    validate_properties,
};
pub use sasl::{parse_amqplain, parse_plain};
pub use shortstr::ShortStr;
pub use table::{Array, ArrayIter, MAX_NESTING, Table, TableIter, Value};
