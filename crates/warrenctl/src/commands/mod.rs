//! The commands. Each noun has a module that defines the options of its verbs, calls the API and
//! prints the response. `main` calls [`run`], which passes a [`Context`] to the noun's module.

pub mod arguments;
pub mod backup;
pub mod clients;
pub mod cluster;
mod context;
pub mod definitions;
mod dispatch;
pub mod doctor;
mod follow;
pub mod links;
mod listing;
pub mod local;
pub mod message;
pub mod migrate;
mod preview;
pub mod rabbitmqctl;
mod read_only;
pub mod routing;
pub mod top;
pub mod topology;
pub mod trace;
pub mod users;

pub use context::Context;
pub use dispatch::run;
