//! A complete broker node as a library. The server binary and the simulator run this same code.
//!
//! [`Node::start`] loads the node's identity from storage, opens the metadata group and connects to
//! peers. [`Node::serve`] runs one client connection. A published message travels from its session
//! ([`sessions`]) to a queue worker on the queue leader ([`workers`]), and from there to the
//! consumer's session.
//!
//! # Structure
//!
//! Subsystems import each other in one direction: [`admin`] → [`shards`] → [`workers`] →
//! [`sessions`] → [`access`]. [`node`] holds their state and counters, and passes messages between
//! them using its directory of queue leaders. A subsystem adds no methods to [`Node`]; it exposes a
//! handle of its own: [`Admin`], [`PlacementView`], [`Alarms`] or [`AccessControl`].
//!
//! The crate may depend on the protocol, model, session, routing, queue, placement, storage,
//! transport and consensus crates. The caller supplies the storage engine, the UDP network and each
//! client's byte stream. Time comes from tokio and randomness from one seed, so that a node can be
//! simulated.
//!
//! # Invariants
//!
//! - A node routes only while it holds its lease.
//! - A session's traffic to one queue is never reordered.
//! - Memory per connection is bounded.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod access;
mod config;
mod lanes;
mod node;
mod operators;
mod sessions;
mod shards;
pub mod spans;
#[cfg(test)]
mod testing;
mod told;
mod wire;

pub use access::credentials::check_argon2id;
pub use access::login_counts::{LoginCount, LoginProtocol};
pub use access::tickets::{Ticket, TicketError};
pub use access::{AccessControl, audit};
pub use config::{Config, ProcessFiles, Settings, ShardLogLimits};
pub use node::counters::Counters;
pub use node::counters::intake::PublishTotals;
pub use node::counters::latency::Latency;
pub use node::counters::meter::{CountAndRate, MessageStats, add_stats};
pub use node::counters::queue_rows::QueueStats;
pub use node::directory::owners::preferred_leader_among;
pub use node::directory::ownership::LeaderDirectory;
pub use node::inquiry::{ConnectionDetail, NodeResponses};
pub use node::{CLUSTER_NAME, Node, NodeError};
pub use operators::Admin;
pub use operators::counts::QueueCounts;
pub use operators::history::{HistorySample, NodeLoad, QueueMetrics, TopObjects};
pub use operators::process::{LinkStatus, LinkTraffic, NodeInfo};
pub use operators::shelves;
pub use operators::table_diff::{DiffRecord, Difference, TableDiff, TableDigest};
pub use operators::vhosts::VhostTotals;
pub use sessions::alarms::watermarks::{WatermarkAmount, WatermarkUpdate};
pub use sessions::alarms::{Alarms, FreeDiskProbe, LowResources};
pub use sessions::publisher::OutgoingMessage;
pub use sessions::publisher::single::{PublishError, publish};
pub use sessions::registry::{
    Certificate, ChannelInfo, ConnectionInfo, ConnectionOrigin, ConnectionStatus, ConsumerInfo,
    TlsPeer,
};
pub use shards::PlacementView;
pub use shards::moves::ReplicaMove;
pub use shards::older_data::RecoveryAction;
pub use shards::quorum_critical::CriticalShards;
pub use warren_consensus::{RollbackStatus, ShardStatus};
pub use warren_model::command::PasswordHashing;
pub use warren_placement::REPLICAS;
pub use warren_queue::MessageCounts;
pub use warren_session::Limits;
pub use warren_storage::StorageStats;
pub use warren_transport::{ClassTraffic, TrafficVolume};
