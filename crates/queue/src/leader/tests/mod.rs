//! Leader tests, run against an in-memory log, store and session with a simulated clock.

mod causes;
mod clocks;
mod damage;
mod deduplication;
mod delayed;
mod deleted;
mod failover;
mod groups;
mod groups_model;
mod growth;
mod harness;
mod idle_queues;
mod links;
mod links_model;
mod load;
mod memory;
mod modifications;
#[cfg(feature = "mutants")]
mod mutants;
mod naive;
mod preview;
mod progress;
mod reading;
mod redelivery;
mod refusals;
mod settings;
mod settings_combined;
mod silent_nodes;
mod slow_disk;
mod streams;
mod ttl_changes;
