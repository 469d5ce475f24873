//! The headers that the broker adds to a message.

pub mod death;
pub mod headers;
