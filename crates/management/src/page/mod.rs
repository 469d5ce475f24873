//! The web page: its [`files`], and the routes that it needs beyond RabbitMQ's API.
//!
//! The page is a client like any other: it has no right that its user lacks, and all that it asks
//! for is in the API's description.

pub(crate) mod files;
pub(crate) mod history;
pub(crate) mod preview;
pub(crate) mod session;
pub(crate) mod topology;
pub(crate) mod what_if;
