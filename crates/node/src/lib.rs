//! A whole node as a library: the server binary and the simulator run the same code.
//!
//! Flow: [`Node::start`] opens the storage's identity, the metadata group and the links; [`Node::serve`] runs one client connection. A publish goes from
//! its session ([`client`]) to the lane of its queue's owner ([`lanes`]) and from there to the consumer's session ([`connection`]).
//! Seams: the storage, the UDP network and the byte stream of a client are given by the caller; time is tokio's, randomness comes from one seed.
//! Invariants: a node routes only while it holds its lease; a session's traffic to one queue is never reordered; memory a connection is bounded.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod alarms;
pub mod audit;
mod churn;
mod client;
mod config;
mod connection;
mod counts;
mod credentials;
mod denials;
mod dispensable;
mod history;
mod intake;
mod lag;
mod lanes;
mod latency;
mod leaders;
mod limits;
mod login_counts;
mod logins;
mod meter;
mod moves;
mod node;
mod observe;
mod older;
mod owners;
mod parting;
mod permissions;
mod publisher;
mod queue_rows;
mod recovery;
mod registry;
mod replicas;
mod replies;
mod roster;
pub mod shelves;
pub mod spans;
mod table_diff;
#[cfg(test)]
mod testing;
mod tickets;
mod traffic;
mod turns;
mod vhosts;
mod view;
mod wire;
mod wrong_logins;

pub use alarms::{FreeDisk, Low};
pub use config::{Config, Files, Settings, ShardLogs};
pub use counts::QueueCounts;
pub use credentials::check_argon2id;
pub use dispensable::InNeed;
pub use history::{Busiest, Figures, Load, Sample};
pub use intake::Intake;
pub use latency::Latency;
pub use login_counts::{LoginCount, LoginOver};
pub use meter::{MessageStats, Rated, add_stats};
pub use moves::ReplicaMove;
pub use node::{CLUSTER_NAME, Node, NodeError};
pub use observe::{LinkStatus, LinkTraffic, NodeInfo, Observed};
pub use older::Remedy;
pub use owners::leader_among;
pub use publisher::Draft;
pub use publisher::single::{PublishError, publish};
pub use queue_rows::QueueStats;
pub use registry::{
    Certificate, ChannelInfo, ConnectionInfo, ConsumerInfo, Detail, Live, Origin, TlsPeer,
};
pub use table_diff::{Described, Difference, TableDiff, TableDigest};
pub use tickets::{Ticket, TicketError};
pub use vhosts::VhostTotals;
pub use view::Ownership;
pub use warren_consensus::{ShardStatus, Standing};
pub use warren_model::command::PasswordHashing;
pub use warren_placement::REPLICAS;
pub use warren_queue::Counts;
pub use warren_session::Limits;
pub use warren_storage::StorageStats;
pub use warren_transport::{LaneTraffic, Volume};
