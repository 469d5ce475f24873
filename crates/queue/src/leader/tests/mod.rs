//! Leader tests, run against an in-memory log, store and session with a simulated clock.

mod causes;
mod clocks;
mod commits;
mod consumers;
mod deduplication;
mod delayed;
mod deleted;
mod discards;
mod early_delivery;
mod failover;
mod harness;
mod load;
#[cfg(feature = "mutants")]
mod mutants;
mod naive;
mod ordered_publishes;
mod page_files;
mod paging;
mod preview;
mod progress;
mod prune;
mod reconfigure;
mod refusals;
mod resources;
mod seals;
mod search;
mod settings;
mod settings_combined;
mod spans;
mod stores;
mod streams;
mod ttl_changes;
