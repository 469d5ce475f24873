//! Converts RabbitMQ's configuration to Warren's. The server does that at startup, and
//! `warrenctl config from-rabbitmq` prints the result.
//!
//! [`Settings`] reads `rabbitmq.conf` and the files in Erlang's format, [`EnvFile`] reads
//! `rabbitmq-env.conf`, and [`Plugins`] reads `enabled_plugins`. A
//! [`Conversion`] takes the settings that it can express and explains the rest, so that none is
//! dropped silently. Values appear only in the converted keys, because the others may hold the
//! secrets of plugins.
//!
//! Within the workspace, this crate may depend only on `warren-model` and `warren-text`.

mod arguments;
mod auth;
mod convert;
mod default_limits;
mod env_file;
mod environment;
mod erlang;
mod error;
mod files;
mod first_boot;
mod mqtt_stomp;
mod network;
mod parse;
mod plugins;
mod reasons;
mod restrictions;
mod term;
#[cfg(test)]
mod tests;

pub use convert::Conversion;
pub use env_file::EnvFile;
pub use environment::Variables;
pub use error::Error;
pub use files::{advanced_file, classic_file, conf_files};
pub use parse::Settings;
pub use plugins::Plugins;
