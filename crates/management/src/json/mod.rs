//! Conversions between the broker's values and the JSON of RabbitMQ's API.

pub(crate) mod amqp10;
pub(crate) mod arguments;
pub(crate) mod footprint;
pub(crate) mod growth;
pub(crate) mod phash;
pub(crate) mod properties;
pub(crate) mod property_edits;
pub(crate) mod samples;
pub(crate) mod stats;
pub(crate) mod time;
