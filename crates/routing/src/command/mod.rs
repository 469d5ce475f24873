//! Validates metadata commands and applies them to the table.

pub(crate) mod aliases;
pub(crate) mod apply;
pub(crate) mod check;
mod client_shard;
pub(crate) mod consumer_groups;
pub(crate) mod declare;
pub(crate) mod delete;
mod entry_size;
pub(crate) mod import;
pub(crate) mod import_filter;
pub(crate) mod members;
pub(crate) mod mqtt_clients;
pub(crate) mod mqtt_groups;
pub(crate) mod ring;
pub(crate) mod unsupported;
mod users;
