//! The management UI: its static [`files`], and the routes that it needs beyond RabbitMQ's API.
//!
//! The UI is an ordinary API client. It has no rights beyond those of its user, and every route
//! that it calls is in the OpenAPI document.

mod activity;
mod binding_summary;
pub(crate) mod files;
pub(crate) mod history;
pub(crate) mod move_preview;
mod name_groups;
pub(crate) mod preview;
pub(crate) mod routes;
mod schemas;
pub(crate) mod session;
pub(crate) mod sign_on;
pub(crate) mod topology;
mod verdict;
pub(crate) mod what_if;
