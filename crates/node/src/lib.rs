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

mod admin;
mod alarms;
mod auth;
mod cluster;
mod config;
mod connection;
mod node;
mod placement;
mod publish;
mod recovery;
pub mod spans;
mod stats;
#[cfg(test)]
mod testing;
mod worker;

pub use admin::Admin;
pub use admin::browse;
pub use admin::counts::QueueCounts;
pub use admin::history::{HistorySample, NodeLoad, QueueMetrics, TopObjects};
pub use admin::process::{LinkStatus, LinkTraffic, NodeInfo};
pub use admin::table_diff::{DiffRecord, Difference, TableDiff, TableDigest};
pub use admin::vhosts::VhostTotals;
pub use alarms::watermarks::{WatermarkAmount, WatermarkUpdate};
pub use alarms::{Alarms, FreeDiskProbe, LowResources};
pub use auth::login::counts::{LoginCount, LoginProtocol};
pub use auth::tickets::{Ticket, TicketError};
pub use auth::{AccessControl, audit};
pub use cluster::directory::assignment::preferred_leader_among;
pub use cluster::directory::leader_directory::LeaderDirectory;
pub use cluster::rpc::{ConnectionDetail, NodeResponses};
pub use config::{Config, ProcessFiles, Settings, ShardLogLimits};
pub use connection::registry::{
    Certificate, ChannelInfo, ConnectionInfo, ConnectionOrigin, ConnectionStatus, ConsumerInfo,
    TlsPeer,
};
pub use node::{CLUSTER_NAME, Node, NodeError};
pub use placement::PlacementView;
pub use placement::moves::ReplicaMove;
pub use placement::quorum_critical::CriticalShards;
pub use publish::OutgoingMessage;
pub use publish::single::{PublishError, publish};
pub use recovery::RecoveryAction;
pub use recovery::supervisor::{RecoveryEvent, RecoveryHost};
pub use stats::Counters;
pub use stats::latency::Latency;
pub use stats::meter::{CountAndRate, MessageStats, add_stats};
pub use stats::publish_totals::PublishTotals;
pub use stats::queue_rows::QueueStats;
pub use warren_consensus::{RollbackStatus, ShardStatus};
pub use warren_model::command::PasswordHashing;
pub use warren_passwords::check_argon2id;
pub use warren_placement::REPLICAS;
pub use warren_queue::MessageCounts;
pub use warren_session::Limits;
pub use warren_storage::StorageStats;
pub use warren_transport::{ClassTraffic, TrafficVolume};
