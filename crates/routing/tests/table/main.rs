//! Tests of the routing table through its commands and lookups.

#![allow(clippy::unwrap_used)]

mod aliases;
mod binding_scan;
mod byte_limit;
mod cascades;
mod changes;
mod client_shard;
mod consistent_hash;
mod consumer_groups;
mod declarers;
mod declares;
mod exchanges;
mod headers;
mod history;
mod imports;
mod lagging;
mod large_entries;
mod limits;
mod links;
mod message_groups;
mod mqtt;
mod mqtt_clients;
mod old_logs;
mod parameters;
mod plans;
mod policies;
mod properties;
mod recorded;
mod records;
mod ring;
mod single_destination;
mod sweeps;
mod updates;
mod vhost_details;
mod world;
