//! Byte formats of shard log entries and stored messages. Released formats are immutable; the
//! golden test pins their bytes.

pub(crate) mod codec;
pub mod entry;
#[cfg(test)]
mod golden;
pub mod stand_in;
pub mod stored;
