//! The handlers of the `/api` routes, grouped by topic.

pub(crate) mod cluster;
pub(crate) mod definitions;
pub(crate) mod health;
pub(crate) mod messages;
pub(crate) mod topology;
pub(crate) mod users;
