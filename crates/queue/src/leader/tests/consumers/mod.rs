//! Tests of deliveries and settlements.

mod gets;
pub(super) mod groups;
mod groups_model;
pub(super) mod links;
mod links_model;
mod modifications;
mod rate;
mod redelivery;
mod reservations;
mod silent_nodes;
mod turns;
mod unacked;
mod waits;
