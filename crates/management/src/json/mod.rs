//! Conversions between the broker's values and the JSON of RabbitMQ's API.

pub(crate) mod arguments;
pub(crate) mod growth;
pub(crate) mod phash;
pub(crate) mod properties;
pub(crate) mod stats;
