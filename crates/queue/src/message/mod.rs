//! The headers that the broker adds to a message.

pub(crate) mod amend;
pub mod death;
pub mod headers;
