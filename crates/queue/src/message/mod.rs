//! The headers that the broker adds to a message, and the causes of a message's state changes.

pub mod cause;
pub mod death;
pub mod headers;
