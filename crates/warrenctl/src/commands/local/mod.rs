//! Commands that generate files or text without contacting a node.

pub mod cert;
pub mod completions;
pub mod config;
mod from_rabbitmq;
pub mod manual;
