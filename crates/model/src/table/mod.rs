//! The commands that change the replicated routing table, and their outcomes.

pub mod author;
pub mod change;
pub mod command;
pub mod consumer_group;
pub mod definition;
pub mod exposure;
pub mod global_parameter;
pub mod link;
pub mod mqtt_client;
pub mod outcome;
pub mod ring;
pub mod sweep;
pub mod topology;
pub mod update;
