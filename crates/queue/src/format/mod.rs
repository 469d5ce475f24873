//! Byte formats of shard log entries and stored messages. Released formats are immutable; the
//! golden test pins their bytes.

pub mod entry;
pub mod stored;
#[cfg(test)]
mod tests;
