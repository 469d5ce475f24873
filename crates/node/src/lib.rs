//! A complete broker node as a library. The server binary and the simulator run this same code.
//!
//! [`Node::start`] loads the node's identity from storage, opens the metadata group and connects to
//! peers. [`Node::serve`] runs one client connection. A published message travels from its session
//! to a queue worker on the queue leader, and from there to the consumer's session.
//!
//! # Structure
//!
//! Each module imports only the modules above it in this table.
//!
//! | module | job | main types |
//! |---|---|---|
//! | `config`, `spans` | configuration and tracing spans | [`Config`] |
//! | `local` | this node's identity, runtime and randomness | `LocalNode` |
//! | `stats` | counters and rates | [`Counters`] |
//! | `events` | reports for the event exchange | [`Events`], [`Event`] |
//! | `cluster` | the leader directory, the cluster's time, and messages to nodes and tasks | `Cluster`, `Messenger` |
//! | `health` | this node's faults, and its reactions to them | [`Health`], `Stance` |
//! | `audit`, `proposals` | the audit log, and the path of a change to the routing table | `Proposer` |
//! | `auth` | logins, permissions and limits | [`AccessControl`] |
//! | `reclaim` | caches and buffers that give memory back | `Evictable` |
//! | `alarms` | memory and disk alarms, and the verdict on each write | [`Alarms`] |
//! | `publish` | routing, batching and confirms | `Publisher` |
//! | `streams` | appending to and reading streams | [`streams::Streams`] |
//! | `connection` | client connections of all protocols | `Protocol`, `SessionHost` |
//! | `worker` | the tasks that own queues | `Worker` |
//! | `placement` | moves of replicas and leadership | `Placer`, [`PlacementView`] |
//! | `links` | the node's side of shovels and federation | `LinkHost` |
//! | `admin` | queries and operations for the HTTP API | [`Admin`] |
//! | `recovery` | recovery from a data rollback or a lost majority | [`RecoveryAction`] |
//! | `node` | assembly, callbacks and the public API | [`Node`] |
//!
//! A subsystem holds handles to the earlier subsystems that it uses, never to [`Node`]. To notify a
//! later one it defines a trait, such as `Loopback` or `LeadershipObserver`.
//!
//! The crate may depend on the protocol, model, host, session, routing, queue, placement, storage,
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
pub mod audit;
mod auth;
mod cluster;
mod config;
mod connection;
mod events;
mod health;
mod links;
mod local;
mod node;
mod placement;
mod proposals;
mod publish;
mod reclaim;
mod recovery;
pub mod spans;
mod stats;
pub mod streams;
mod tasks;
#[cfg(test)]
mod testing;
mod worker;

pub use admin::Admin;
pub use admin::apply::prune::{PruneError, QueueUsage};
pub use admin::apply::{AppliedTopology, ApplyError};
pub use admin::backup;
pub use admin::browse;
pub use admin::history::{
    HistorySample, HistorySeries, NodeLoad, NodeMetrics, QueueMetrics, TopObjects,
};
pub use admin::nodes::certificates::{Certificate, CertificateUse};
pub use admin::nodes::identity::{IdentityReport, RefusedLink};
pub use admin::nodes::integrity::{DifferingState, IntegrityReport};
pub use admin::nodes::log_level::SetLogLevelError;
pub use admin::nodes::membership::{Forgotten, MembershipError, ReplicaCounts, takeover_nodes};
pub use admin::nodes::process::{CrowdedConnection, NodeInfo, PeerConnectionStatus, PeerTraffic};
pub use admin::queues::counts::QueueCounts;
pub use admin::queues::reorder::ReorderError;
pub use admin::queues::stored::StoredMessages;
pub use admin::restore;
pub use admin::retained;
pub use admin::table_diff::{DiffRecord, Difference, TableDiff, TableDigest};
pub use admin::traffic;
pub use admin::undo::{UndoError, UndoReport};
pub use admin::vhosts::VhostTotals;
pub use alarms::Alarms;
pub use alarms::status::{DiskAlarmScope, LowResources};
pub use alarms::vhosts::VhostUsage;
pub use auth::AccessControl;
pub use auth::limits::ApiSession;
pub use auth::login::backends::{LoginError, LoginReport, RenewalError};
pub use auth::login::counts::{LoginCount, LoginProtocol};
pub use auth::login::refusal::UserRefusal;
pub use auth::principal::Principal;
pub use auth::recovery::RecoverAdministratorError;
pub use auth::tickets::{Ticket, TicketError};
pub use cluster::clock::ClockStatus;
pub use cluster::directory::assignment::{PlannedShard, plan_drain, preferred_leader_among};
pub use cluster::directory::leader_directory::LeaderDirectory;
pub use cluster::rpc::{ConnectionDetail, NodeResponses, WatermarkUpdate};
pub use cluster::{CLUSTER_NAME, COMPATIBLE_VERSION, DEFAULT_CLUSTER_NAME};
pub use config::{
    Config, FirstUser, LogControl, PagingLimits, ProcessFiles, RingConfig, Runtimes, Settings,
    Stamping, WebSocketPaths,
};
pub use connection::registry::{
    ClientGauges, ConnectionCounts, ConnectionInfo, ConnectionOrigin, ConnectionOutline,
    ConsumerOutline, TlsPeer,
};
pub use connection::sockets::{SocketBudget, SocketKind, SocketPermit};
pub use connection::stream::StreamListener;
pub use events::{Event, Events};
pub use health::detect::disk::DiskReport;
pub use health::{Health, HealthReport};
pub use node::lost_shards::{LostShardError, RecoveryPlan};
pub use node::{Node, NodeError, publish};
pub use placement::PlacementView;
pub use placement::lag::ReplicaLag;
pub use placement::moves::ReplicaMove;
pub use placement::status::loss::{NotLost, Remains};
pub use placement::status::shard::{ReplicaHealth, ReplicaState, ShardHealth, ShardState};
pub use placement::status::survey::ShardSurvey;
pub use placement::stop_turn::StopRefusal;
pub use publish::OutgoingMessage;
pub use publish::single::PublishError;
pub use recovery::RecoveryAction;
pub use recovery::force_guard::ForceRefusal;
pub use recovery::peer_access::{PeerAccess, RunningPeer};
pub use recovery::stored_cluster::{
    OfflineError, QueueReport, ShardReport, StoredCluster, Survivor,
};
pub use recovery::stored_shard::StoredMessage;
pub use recovery::supervisor::{RecoveryEvent, RecoveryHost};
pub use stats::Counters;
pub use stats::connection::{
    ChannelInfo, ConnectionStatus, ConsumerInfo, StreamConsumerInfo, StreamPublisherInfo,
};
pub use stats::connection_filter::{ConnectionFilter, UsedQueues};
pub use stats::deleted_queues::StuckDeadLetters;
pub use stats::latency::Latency;
pub use stats::losses::{Loss, LossKind};
pub use stats::meter::{CountAndRate, MessageStats, RateWindow, add_stats};
pub use stats::protocol::{Carrier, ClientProtocol};
pub use stats::publish_totals::PublishTotals;
pub use stats::queue_rows::QueueStats;
pub use stats::queue_totals::{MessageTotals, NodeQueueTotals};
pub use stats::repairs::{QuarantinedMessages, RepairReport};
pub use stats::sessions::{FilterInfo, IncomingLinkInfo, OutgoingLinkInfo, SessionInfo};
pub use stats::unroutable::UnroutableMessages;
pub use streams::super_streams;
pub use warren_amqp091_session::Limits;
pub use warren_consensus::{
    ElectionLog, LeaseClock, LogPosition, RollbackStatus, ShardStatus, StoredGenerations, WrongName,
};
pub use warren_model::command::PasswordHashing;
pub use warren_passwords::{check_argon2id, is_unchosen, verify_password};
pub use warren_queue::MessageCounts;
pub use warren_shard_store::{DamagedReplica, ShardLogLimits};
pub use warren_storage::StorageStats;
pub use warren_transport::{ClassTraffic, TrafficVolume};
