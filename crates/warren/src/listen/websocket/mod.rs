//! The server side of WebSockets (RFC 6455), as a byte stream for MQTT and STOMP.
//!
//! Both protocols delimit and limit their own packets, so no message is ever assembled. Input is
//! unmasked in the reader's buffer, and a frame's announced length only sets a counter. Output waits
//! in one bounded buffer, which the connection counts as unread output until a flush completes. An idle
//! connection has no buffer.
//!
//! No extension is negotiated, so messages are not compressed.

mod decoder;
mod encoder;
mod endpoint;
mod handshake;
mod stream;
#[cfg(test)]
mod tests;

pub use endpoint::{AllowedOrigin, Endpoint, EndpointPath, Protocol};
pub use handshake::accept;

/// The bit of a frame's first byte that ends a message.
const FINAL: u8 = 0x80;
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
/// The status of a normal close.
const NORMAL_CLOSURE: u16 = 1000;
