//! The parts of a node that its client connections and its queue workers share. Only `warren-node`,
//! `warren-node-clients` and `warren-node-shards` use this crate.
//!
//! Each module imports only the modules above it in this table.
//!
//! | module | job | main types |
//! |---|---|---|
//! | `spans`, `config`, `tasks` | exported spans, configuration, and tasks | `Config` |
//! | `local` | this node's identity, runtime and randomness | `LocalNode` |
//! | `stats` | counters and rates | `Counters` |
//! | `events` | reports for the event exchange | `Events`, `Event` |
//! | `cluster` | the leader directory, the cluster's time, and messages to nodes and tasks | `Cluster`, `Messenger` |
//! | `health` | this node's faults, and its reactions to them | `Health`, `Stance` |
//! | `audit`, `proposals` | the audit log, and the path of a change to the routing table | `Proposer` |
//! | `auth` | logins, permissions and limits | `AccessControl` |
//! | `reclaim` | caches and buffers that give memory back | `Evictable` |
//! | `alarms` | memory and disk alarms, and the verdict on each write | `Alarms` |
//! | `publish` | routing, batching and confirms | `Publisher` |
//! | `streams` | appending to and reading streams | `Streams` |
//!
//! A subsystem holds handles to the earlier subsystems that it uses. To notify a later one, or a later
//! crate, it defines a trait, such as `Loopback` or `LeadershipObserver`.

#![allow(
    missing_docs,
    reason = "most items are public only for the other crates of a node"
)]
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "these pages are read with their private items"
)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod alarms;
pub mod audit;
pub mod auth;
pub mod cluster;
pub mod config;
pub mod events;
pub mod health;
pub mod local;
pub mod proposals;
pub mod publish;
pub mod reclaim;
pub mod spans;
pub mod stats;
pub mod streams;
pub mod tasks;
