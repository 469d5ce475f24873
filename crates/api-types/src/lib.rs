//! The responses of Warren's own HTTP routes. The server produces them and `warrenctl` reads them.
//! The OpenAPI document and the management UI's type declarations are generated from them, so a
//! doc comment on a field is also its public description.
//!
//! The routes that Warren shares with RabbitMQ have no types here, except for links. Their lists
//! are streamed, and their fields depend on the request.
//!
//! # Compatibility
//!
//! `warrenctl` also reads the responses of other releases, from 1.1.0 on.
//!
//! - A field that one of them omits is an `Option` or has a default. Any other missing field is an
//!   error.
//! - Unknown fields are ignored. A set of names that may grow is a `String`, or an enum with a
//!   variant for unknown names.
//! - Fields are serialized in the order of their declaration, in which `warrenctl` prints them.

pub mod changes;
pub mod cluster;
pub mod definitions;
pub mod doctor;
pub mod history;
pub mod links;
pub mod listeners;
pub mod local;
pub mod login;
pub mod migration;
pub mod plan;
pub mod preview;
pub mod queues;
pub mod restore;
pub mod restore_preview;
pub mod ring;
pub mod routing;
pub mod top;
pub mod topology;
pub mod traffic;
