//! A whole node as a library: the server binary and the simulator run the same code.
//!
//! Flow: [`Node::start`] opens the storage's identity, the metadata group and the links;
//! [`Node::serve`] runs one client connection. A publish goes from its session ([`sessions`]) to
//! the lane of its queue's owner ([`workers`]) and from there to the consumer's session. Imports go
//! one way: [`admin`] → [`shards`] → [`workers`] → [`sessions`] → [`access`]. [`node`] holds
//! their state and counters, and carries messages between them by its directory of owners. A room
//! adds no methods to [`Node`]: it has a type of its own, such as [`Admin`].
//! Seams: the storage, the UDP network and the byte stream of a client are given by the caller;
//! time is tokio's, randomness comes from one seed.
//! Invariants: a node routes only while it holds its lease; a session's traffic to one queue is
//! never reordered; memory a connection is bounded.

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
