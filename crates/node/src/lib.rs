//! A complete broker node as a library. The server binary and the simulator run this same code.
//!
//! [`Node::start`] loads the node's identity from storage, opens the metadata group and connects to
//! peers. [`Node::serve`] runs one client connection. A published message travels from its session
//! to a queue worker on the queue leader, and from there to the consumer's session.
//!
//! # Structure
//!
//! `warren-node-core` has what all parts of a node share, `warren-node-clients` the client connections,
//! and `warren-node-shards` the queue workers and the placement of replicas. This crate joins them, and
//! re-exports what programs need. Each of its modules imports only the modules above it in this table.
//!
//! | module | job | main types |
//! |---|---|---|
//! | `links` | the node's side of shovels and federation | `LinkHost` |
//! | `admin` | queries and operations for the HTTP API | [`Admin`] |
//! | `recovery` | recovery from a data rollback or a lost majority | [`RecoveryAction`] |
//! | `node` | assembly, callbacks and the public API | [`Node`] |
//!
//! The caller supplies the storage engine, the UDP network and each client's byte stream. Time comes
//! from tokio and randomness from one seed, so that a node can be simulated.
//!
//! # Invariants
//!
//! - A node routes only while it holds its lease.
//! - A session's traffic to one queue is never reordered.
//! - Memory per connection is bounded.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod admin;
pub use warren_node_core::audit;
mod links;
mod node;
mod recovery;
pub use warren_node_core::spans;
pub use warren_node_core::streams;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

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
pub use node::lost_shards::{LostShardError, RecoveryPlan};
pub use node::{Node, NodeError, publish};
pub use recovery::RecoveryAction;
pub use recovery::force_guard::ForceRefusal;
pub use recovery::peer_access::{PeerAccess, RunningPeer};
pub use recovery::stored_cluster::{
    OfflineError, QueueReport, ShardReport, StoredCluster, Survivor,
};
pub use recovery::stored_shard::StoredMessage;
pub use recovery::supervisor::{RecoveryEvent, RecoveryHost};
pub use warren_admission::{Resource, ShareBlock};
pub use warren_amqp091_session::Limits;
pub use warren_consensus::{
    ElectionLog, LeaseClock, LogPosition, RollbackStatus, ShardStatus, StoredGenerations, WrongName,
};
pub use warren_model::command::PasswordHashing;
pub use warren_node_clients::registry::{
    ClientGauges, ConnectionCounts, ConnectionInfo, ConnectionOrigin, ConnectionOutline,
    ConsumerOutline, TlsPeer,
};
pub use warren_node_clients::sockets::{SocketBudget, SocketKind, SocketPermit};
pub use warren_node_clients::stream::StreamListener;
pub use warren_node_core::alarms::Alarms;
pub use warren_node_core::alarms::holders::{ALIVENESS_QUEUE, VhostHoldings};
pub use warren_node_core::alarms::status::{DiskAlarmScope, LowResources};
pub use warren_node_core::alarms::vhosts::VhostUsage;
pub use warren_node_core::auth::AccessControl;
pub use warren_node_core::auth::limits::{ApiSession, CountLimit, LimitUsage};
pub use warren_node_core::auth::login::backends::{LoginError, LoginReport, RenewalError};
pub use warren_node_core::auth::login::counts::{LoginCount, LoginProtocol};
pub use warren_node_core::auth::login::refusal::UserRefusal;
pub use warren_node_core::auth::principal::Principal;
pub use warren_node_core::auth::recovery::RecoverAdministratorError;
pub use warren_node_core::auth::tickets::{Ticket, TicketError};
pub use warren_node_core::cluster::clock::ClockStatus;
pub use warren_node_core::cluster::directory::assignment::{
    PlannedShard, plan_drain, preferred_leader_among,
};
pub use warren_node_core::cluster::directory::leader_directory::LeaderDirectory;
pub use warren_node_core::cluster::rpc::{ConnectionDetail, NodeResponses, WatermarkUpdate};
pub use warren_node_core::cluster::{COMPATIBLE_VERSION, DEFAULT_CLUSTER_NAME};
pub use warren_node_core::config::{
    Config, FirstUser, LogControl, PagingLimits, ProcessFiles, RingConfig, Runtimes, Settings,
    Stamping, WebSocketPaths,
};
pub use warren_node_core::events::{Event, Events};
pub use warren_node_core::health::detect::disk::DiskReport;
pub use warren_node_core::health::{Health, HealthReport};
pub use warren_node_core::publish::OutgoingMessage;
pub use warren_node_core::publish::single::PublishError;
pub use warren_node_core::stats::Counters;
pub use warren_node_core::stats::client_load::{ClientGrouping, ClientLoad};
pub use warren_node_core::stats::connection::{
    ChannelInfo, ConnectionStatus, ConsumerInfo, StreamConsumerInfo, StreamPublisherInfo,
};
pub use warren_node_core::stats::connection_filter::{ConnectionFilter, UsedQueues};
pub use warren_node_core::stats::deleted_queues::StuckDeadLetters;
pub use warren_node_core::stats::latency::Latency;
pub use warren_node_core::stats::losses::{Loss, LossKind};
pub use warren_node_core::stats::meter::{CountAndRate, MessageStats, RateWindow, add_stats};
pub use warren_node_core::stats::protocol::{Carrier, ClientProtocol};
pub use warren_node_core::stats::publish_totals::PublishTotals;
pub use warren_node_core::stats::queue_load::{QueueLoad, QueueOrder, QueueRanking, RankedQueue};
pub use warren_node_core::stats::queue_rows::QueueStats;
pub use warren_node_core::stats::queue_totals::{MessageTotals, NodeQueueTotals};
pub use warren_node_core::stats::repairs::{QuarantinedMessages, RepairReport};
pub use warren_node_core::stats::sessions::{
    FilterInfo, IncomingLinkInfo, OutgoingLinkInfo, SessionInfo,
};
pub use warren_node_core::stats::unroutable::UnroutableMessages;
pub use warren_node_core::streams::super_streams;
pub use warren_node_shards::placement::PlacementView;
pub use warren_node_shards::placement::lag::ReplicaLag;
pub use warren_node_shards::placement::moves::ReplicaMove;
pub use warren_node_shards::placement::status::loss::{NotLost, Remains};
pub use warren_node_shards::placement::status::shard::{
    ReplicaHealth, ReplicaState, ShardHealth, ShardState,
};
pub use warren_node_shards::placement::status::survey::ShardSurvey;
pub use warren_node_shards::placement::stop_turn::StopRefusal;
pub use warren_passwords::{check_argon2id, is_unchosen, verify_password};
pub use warren_queue::MessageCounts;
pub use warren_shard_store::{DamagedReplica, ShardLogLimits};
pub use warren_storage::StorageStats;
pub use warren_transport::{ClassTraffic, TrafficVolume};
