//! Feature levels, which determine the formats that nodes may store and send during a rolling
//! upgrade.
//!
//! A release supports all levels up to [`FeatureLevel::NEWEST`]. The cluster's level is stored in
//! the routing table. It rises once all nodes support a higher level, and never falls. A format is
//! used only after the cluster has reached its level, so an older node never sees data that it
//! cannot read. A node that does not support the cluster's level cannot join.
//!
//! Each level adds:
//!
//! 1. The baseline that every release supports.
//! 2. [`Command::Import`] and [`Command::RaiseLevel`]. Before it comes up, a node checks whether
//!    the cluster has been running without interruption.
//! 3. Exchange of data generations between two nodes that both support it; lookaround in policy
//!    patterns; policies skip queues whose type does not support one of their keys; direct
//!    reply-to; enforcement of queue settings.
//! 4. [`Command::Barrier`]; versioned messages between queue workers; records with a header
//!    extension; logged causes for removals and requeues; idle times and unacked ages that survive
//!    a leader change; PCRE semantics for policy patterns.
//! 5. Paged storage of delivery states in a queue's index.
//! 6. A node whose data may be a restored copy queries its peers' positions in each Raft group.
//! 7. Authenticated encryption in login tickets; chunk files for stored messages and in snapshots;
//!    delivery horizons in shard log entries and queue indexes;
//!    consumers that start with less than the full credit window.
//! 8. Streams; one heartbeat request for all shards that a node leads; the random, modulus-hash
//!    and history exchange types, with [`Command::Replay`]; message keys for deduplication in shard
//!    log entries and queue indexes; incremental shard snapshots; [`Command::Ring`];
//!    [`Command::ChangeLink`] and `x-federation-upstream`; the event exchange and the firehose;
//!    [`Command::ChangeConsumerGroup`].
//! 9. Checks that nodes run on each other; see the constants of [`FeatureLevel`].
//! 10. Safeguards against mistakes and pauses; see the constants of [`FeatureLevel`].
//! 11. Protection against overload and other tenants; see the constants of [`FeatureLevel`].
//! 12. Safe defaults; see the constants of [`FeatureLevel`].
//!
//! A new command or request gets the next level, in the release that introduces it. Released
//! formats are immutable, which the golden tests enforce.

use crate::command::{Command, VhostLimit};
use crate::{Definition, QueueId, SessionId};

/// A version of the cluster-wide formats and protocols.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// The level that every release supports.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// The lowest level at which a node serves, and that a peer must support. It is that of 1.1.0.
    pub const OLDEST_SERVED: FeatureLevel = FeatureLevel(11);
    /// The highest level that this release supports.
    pub const NEWEST: FeatureLevel = FeatureLevel(12);
    /// Enables [`Command::Import`].
    pub const IMPORTS: FeatureLevel = FeatureLevel(2);
    /// Enables the check, before a node comes up, of whether the cluster has run without
    /// interruption.
    pub const CONTINUITY: FeatureLevel = FeatureLevel(2);
    /// Enables [`crate::ring::RingCommand::KeepExchanges`] and its record.
    pub const KEPT_EXCHANGES: FeatureLevel = FeatureLevel(10);
    /// Enables [`Command::ChangeLink`], requests for the status of shovels and federation links,
    /// and the exchange type `x-federation-upstream`.
    pub const LINKS: FeatureLevel = FeatureLevel(8);
    /// Enables [`Command::Authored`] and the records of authors.
    pub const LINK_AUTHORS: FeatureLevel = FeatureLevel(9);
    /// A node reports its clocks to a peer that supports this level, whatever the cluster's level.
    pub const CLOCK_COMPARISON: FeatureLevel = FeatureLevel(9);
    /// A node can ask a peer that supports this level whether it serves clients.
    pub const SERVING_CHECKS: FeatureLevel = FeatureLevel(9);
    /// Enables requests for the room that a node has for a history, and reports of an exhausted disk.
    pub const ROOM_REPORTS: FeatureLevel = FeatureLevel(9);
    /// Enables the report that only the buffers of connections sustain a node's memory alarm.
    pub const BUFFER_ALARMS: FeatureLevel = FeatureLevel(9);
    /// Enables [`crate::link::LinkAction::Store`] and its record, and a second upstream queue for
    /// a federated exchange.
    pub const LINK_PROGRESS: FeatureLevel = FeatureLevel(9);
    /// Enables requests for the totals of a peer's queues, and for selections of their rows.
    pub const QUEUE_TOTALS: FeatureLevel = FeatureLevel(9);
    /// Adds the consumer capacity over time to the statistics of a peer's queues.
    pub const CONSUMER_CAPACITY: FeatureLevel = FeatureLevel(10);
    /// Adds the discarded messages to the statistics of a peer's queues, and enables the request that
    /// deletes messages instead of moving them.
    pub const DISCARD_COUNTS: FeatureLevel = FeatureLevel(11);
    /// A full queue refuses the records marked by
    /// [`crate::metadata::forbid_displacement`], and can refuse to unpark messages.
    pub const DISPLACEMENT_CHECKS: FeatureLevel = FeatureLevel(11);
    /// A search can select messages by their correlation id.
    pub const CORRELATION_SEARCH: FeatureLevel = FeatureLevel(11);
    /// Enables the forwarded batches and appends that share the bodies of a fanout.
    pub const SHARED_BODIES: FeatureLevel = FeatureLevel(9);
    /// A node that supports this level accepts striped messages, whatever the cluster's level.
    pub const STRIPING: FeatureLevel = FeatureLevel(9);
    /// Enables message groups, and the requests that inspect them.
    pub const MESSAGE_GROUPS: FeatureLevel = FeatureLevel(9);
    /// Enables the history of routing changes, and undoing them.
    pub const ROUTING_HISTORY: FeatureLevel = FeatureLevel(9);
    /// Enables online backups, and restoring them through the shard logs.
    pub const BACKUPS: FeatureLevel = FeatureLevel(9);
    /// Shard logs record where a queue's dead letters go, so that they outlive the queue. The routing
    /// table records when each new virtual host was created.
    pub const DEAD_LETTER_SOURCES: FeatureLevel = FeatureLevel(9);
    /// Enables AMQP 1.0 connections, with link credit and records that have a native part.
    pub const AMQP_1_0: FeatureLevel = FeatureLevel(9);
    /// Reads of a stream that stop before a large entry.
    pub const LARGE_STREAM_ENTRIES: FeatureLevel = FeatureLevel(9);
    /// Enables direct reply-to between nodes.
    pub const DIRECT_REPLIES: FeatureLevel = FeatureLevel(3);
    /// Enables [`Command::Ring`], and with it bounded loads, zones, pins and shard growth.
    pub const BALANCED_PLACEMENT: FeatureLevel = FeatureLevel(8);
    /// A node that supports this level lists its missing members in its hello, and answers probes.
    pub const MEMBER_CLAIMS: FeatureLevel = FeatureLevel(9);
    /// Enables [`crate::ring::RingCommand::MarkAbsent`] and its record.
    pub const ABSENT_NODES: FeatureLevel = FeatureLevel(9);
    /// Enables [`crate::ring::RingCommand::SetLagging`] and its record, busy notices, and a lagging
    /// node's request for its standing.
    pub const LAGGING_NODES: FeatureLevel = FeatureLevel(9);
    /// Enables the reports in which nodes describe their disks and links to each other, and the
    /// record with which a node probes its idle disk.
    pub const NODE_CONDITIONS: FeatureLevel = FeatureLevel(9);
    /// Enables checksums over the stored routing table and shard checkpoints, and requests for a
    /// node's table digest, its shard checksums and its intent to quarantine its data.
    pub const STATE_CHECKSUMS: FeatureLevel = FeatureLevel(9);
    /// A node reports the state of each of its shard replicas to peers that support it.
    pub const REPLICA_REPORTS: FeatureLevel = FeatureLevel(9);
    /// Enables the offer that precedes a shard snapshot, the record of a pruned shard state, and the
    /// snapshot record that announces its size.
    pub const SNAPSHOT_OFFERS: FeatureLevel = FeatureLevel(9);
    /// A node sends log entries to a peer that supports this level and has found its own damaged.
    /// Once the cluster has the level, a replica may discard what its leader can send again.
    pub const LOG_REPAIR: FeatureLevel = FeatureLevel(9);
    /// Enables the recovery of one shard: its ring commands and its record.
    pub const SHARD_RECOVERY: FeatureLevel = FeatureLevel(9);
    /// Enables [`Command::Barrier`].
    pub const BARRIERS: FeatureLevel = FeatureLevel(4);
    /// Enables admin requests for the management UI's history and for replica lag.
    pub const HISTORY: FeatureLevel = FeatureLevel(3);
    /// Enables data generations, by which peers detect rolled-back data.
    pub const DATA_GENERATIONS: FeatureLevel = FeatureLevel(3);
    /// Enables [`crate::QueueSettings`], and arrival times and delivery states in shard log
    /// entries.
    pub const QUEUE_SETTINGS: FeatureLevel = FeatureLevel(3);
    /// Enables lookaround in policy patterns.
    pub const PATTERN_LOOKAROUND: FeatureLevel = FeatureLevel(3);
    /// Makes a policy skip queues whose type does not support one of its keys.
    pub const KEYS_BY_TYPE: FeatureLevel = FeatureLevel(3);
    /// Makes messages between queue workers carry the feature level that they are encoded for.
    pub const VERSIONED_CALLS: FeatureLevel = FeatureLevel(4);
    /// Enables the record header extension, which holds the priority, TTL and delay.
    pub const HEADER_EXTENSIONS: FeatureLevel = FeatureLevel(4);
    /// Makes shard log entries record why messages were removed or requeued.
    pub const CAUSES: FeatureLevel = FeatureLevel(4);
    /// Passes queue idle times and unacked ages on to a new leader.
    pub const AGES: FeatureLevel = FeatureLevel(4);
    /// Makes policy patterns follow PCRE semantics.
    pub const PCRE_PATTERNS: FeatureLevel = FeatureLevel(4);
    /// Makes queue indexes store delivery states in pages.
    pub const PAGED_DELIVERY_STATES: FeatureLevel = FeatureLevel(5);
    /// Enables requests for a node's position in each Raft group.
    pub const RAFT_POSITIONS: FeatureLevel = FeatureLevel(6);
    /// One request carries the heartbeats of all shards that a node leads.
    pub const NODE_HEARTBEATS: FeatureLevel = FeatureLevel(8);
    /// Makes shard leaders log how far into a backlog they may deliver.
    pub const DELIVERY_HORIZONS: FeatureLevel = FeatureLevel(7);
    /// Lets a session attach a consumer with less than the full credit window.
    pub const INITIAL_CREDIT: FeatureLevel = FeatureLevel(7);
    /// Enables the offers with which consumers that share a prefetch limit keep their turns.
    pub const CONSUMER_TURNS: FeatureLevel = FeatureLevel(10);
    /// Makes login tickets encrypt their passwords with an AEAD.
    pub const AEAD_TICKETS: FeatureLevel = FeatureLevel(7);
    /// Nodes report the message counts of replicas that they do not lead.
    pub const STORED_COUNTS: FeatureLevel = FeatureLevel(7);
    /// Stores messages that leave the log in chunks, and sends chunks in shard snapshots.
    pub const CHUNKS: FeatureLevel = FeatureLevel(7);
    /// Lets checkpoints store large queue indexes as journals of their changes.
    pub const INDEX_JOURNALS: FeatureLevel = FeatureLevel(9);
    /// Lets chunks hold a queue's messages in delivery order.
    pub const ORDERED_CHUNKS: FeatureLevel = FeatureLevel(9);
    /// Makes queue statistics carry the timestamp of the first message.
    pub const HEAD_TIMESTAMPS: FeatureLevel = FeatureLevel(7);
    /// A node can ask a peer to change its log level.
    pub const LOG_LEVEL_REQUESTS: FeatureLevel = FeatureLevel(7);
    /// Enables streams: their queue type, log operations, indexes and requests.
    pub const STREAMS: FeatureLevel = FeatureLevel(8);
    /// All nodes hold back named stream publishers while disk space is short, so leaders need not
    /// refuse them.
    pub const WAITING_STREAM_PUBLISHERS: FeatureLevel = FeatureLevel(9);
    /// Enables the exchange types `x-random`, `x-local-random` and `x-modulus-hash`.
    pub const SINGLE_DESTINATION_EXCHANGES: FeatureLevel = FeatureLevel(8);
    /// Enables deduplication: message keys in shard log entries and queue indexes, and their
    /// statistics.
    pub const DEDUPLICATION: FeatureLevel = FeatureLevel(8);
    /// Makes queues exempt moved messages from deduplication, and lets shard log entries name a
    /// duplicate as the cause of a removal.
    pub const DEDUPLICATION_EXEMPTIONS: FeatureLevel = FeatureLevel(9);
    /// All nodes translate LavinMQ's spellings of arguments, and queues can name their
    /// deduplication header.
    pub const ARGUMENT_ALIASES: FeatureLevel = FeatureLevel(9);
    /// Lets replicas fetch damaged messages from each other, and lets a leader remove those that
    /// have no intact copy, also from the middle of a stream.
    pub const MESSAGE_REPAIR: FeatureLevel = FeatureLevel(9);
    /// Lets nodes ask a queue leader to list and remove delayed messages.
    pub const DELAYED_BROWSING: FeatureLevel = FeatureLevel(9);
    /// Enables the exchange types `x-recent-history` and `x-lvc`, and [`Command::Replay`].
    pub const EXCHANGE_HISTORY: FeatureLevel = FeatureLevel(8);
    /// Adds the event exchange and the firehose, and lets nodes share their open connections.
    pub const SYSTEM_EXCHANGES: FeatureLevel = FeatureLevel(8);
    /// Lets a global parameter give another virtual host than `/` the event exchange.
    pub const EVENT_VHOST: FeatureLevel = FeatureLevel(9);
    /// Enables [`Command::ChangeConsumerGroup`] and the records of consumer groups.
    pub const CONSUMER_GROUPS: FeatureLevel = FeatureLevel(8);
    /// A node that supports this level exchanges the evidence that verifies a member's identity.
    pub const VERIFIED_IDENTITY: FeatureLevel = FeatureLevel(10);
    /// A silent node keeps its in-memory queues and its connections for a grace period.
    pub const GRACE_PERIODS: FeatureLevel = FeatureLevel(10);
    /// Nodes report the packet loss of their peer connections.
    pub const LOSS_REPORTS: FeatureLevel = FeatureLevel(10);
    /// Nodes agree on a time for messages that steps of their wall clocks do not affect.
    pub const STEADY_CLOCKS: FeatureLevel = FeatureLevel(10);
    /// Enables requests that search a queue for selected messages.
    pub const MESSAGE_SEARCH: FeatureLevel = FeatureLevel(10);
    /// Enables requests for the messages that a change would remove from a queue.
    pub const PREVIEWS: FeatureLevel = FeatureLevel(10);
    /// Enables [`Command::UpdateArguments`] and the records of previous arguments.
    pub const ARGUMENT_UPDATES: FeatureLevel = FeatureLevel(10);
    /// A new or shorter TTL of a queue applies only to later messages.
    pub const FIXED_DEADLINES: FeatureLevel = FeatureLevel(10);
    /// An undo accepts objects that were declared again, and skips temporary ones that have gone.
    pub const TOLERANT_UNDO: FeatureLevel = FeatureLevel(10);
    /// Enables [`Command::Apply`], pruned and sealed queues, and bindings that hold publishes until
    /// their replay.
    pub const TOPOLOGY_CHANGES: FeatureLevel = FeatureLevel(10);
    /// A restore keeps every message of a bounded queue, and the offsets of shovels.
    pub const COMPLETE_RESTORES: FeatureLevel = FeatureLevel(10);
    /// A redeclare counts the publishes that are not committed yet, instead of waiting for them.
    pub const EARLY_COUNTS: FeatureLevel = FeatureLevel(10);
    /// Enables shovels that use AMQP 1.0.
    pub const AMQP_1_0_LINKS: FeatureLevel = FeatureLevel(10);
    /// A queue has the consumer's node reserve memory before it sends a large message.
    pub const DELIVERY_RESERVATIONS: FeatureLevel = FeatureLevel(10);
    /// A busy shard leader notifies sessions that it still holds their batches, and nodes report the age
    /// of such publishes to each other.
    pub const HELD_BATCHES: FeatureLevel = FeatureLevel(11);
    /// Enables [`crate::ring::RingCommand::TakeOverQueue`].
    pub const QUEUE_TAKEOVERS: FeatureLevel = FeatureLevel(11);
    /// Makes [`Command::NodeUp`] refuse an incarnation that has been marked down.
    pub const FINAL_NODE_DOWN: FeatureLevel = FeatureLevel(11);
    /// Nodes notify each other of routing changes that may commit late.
    pub const PENDING_CHANGES: FeatureLevel = FeatureLevel(11);
    /// Nodes apply large entries of the metadata log beside their routing, and notify each other of that.
    pub const LARGE_ENTRIES: FeatureLevel = FeatureLevel(11);
    /// Enables MQTT and STOMP connections, and the records, commands and requests of MQTT.
    pub const MQTT_AND_STOMP: FeatureLevel = FeatureLevel(11);
    /// Enables [`Command::Sweep`], and the records of its step size and of hidden objects.
    pub const SWEEPS: FeatureLevel = FeatureLevel(11);
    /// Nodes count the direct replies between them, and compare the counts after a link has failed.
    pub const REPLY_COUNTS: FeatureLevel = FeatureLevel(11);
    /// Enables [`VhostLimit::MaxBytes`], and requests for the bytes that count towards it.
    pub const VHOST_BYTE_LIMITS: FeatureLevel = FeatureLevel(11);
    /// A full disk blocks only the shards that lack a majority with room, and nodes report their room
    /// to each other.
    pub const DISK_MAJORITIES: FeatureLevel = FeatureLevel(11);
    /// A node that supports this level reports the traffic of its bindings and exchanges.
    pub const ROUTING_TRAFFIC: FeatureLevel = FeatureLevel(11);
    /// A request to delete or prune a queue names the client's protocol before its address.
    pub const FORWARDED_PROTOCOLS: FeatureLevel = FeatureLevel(11);
    /// Queues keep the messages that earlier levels dropped by default: the backlogs of offline MQTT
    /// sessions and of shovels, parked messages, and dead letters that a skipped policy routes.
    pub const SAFE_DEFAULTS: FeatureLevel = FeatureLevel(12);
    /// The leader of a store of retained messages routes them, in the order of its log.
    pub const ORDERED_RETAINED: FeatureLevel = FeatureLevel(12);
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::FIRST
    }
}

impl std::fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl VhostLimit {
    /// Returns the lowest feature level at which all nodes know this limit.
    #[must_use]
    pub fn level(self) -> FeatureLevel {
        match self {
            Self::MaxConnections | Self::MaxQueues => FeatureLevel::FIRST,
            Self::MaxBytes => FeatureLevel::VHOST_BYTE_LIMITS,
        }
    }
}

impl Definition {
    fn level(&self) -> FeatureLevel {
        if let Self::VhostLimit { limit, .. } = self {
            limit.level()
        } else if let Self::Arguments(_) = self {
            FeatureLevel::ARGUMENT_UPDATES
        } else if let Self::Author(_) = self {
            FeatureLevel::LINK_AUTHORS
        } else {
            FeatureLevel::IMPORTS
        }
    }
}

impl Command {
    /// Returns the lowest feature level at which all nodes can decode this command.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        match self {
            Command::SetVhostLimit { limit, .. } => limit.level(),
            Command::BootstrapCluster { .. }
            | Command::NodeUp(_)
            | Command::NodeDown { .. }
            | Command::NodeForgotten { .. }
            | Command::PutVhost { .. }
            | Command::DeleteVhost { .. }
            | Command::PutUser(_)
            | Command::DeleteUser { .. }
            | Command::SetPermission(_)
            | Command::ClearPermission { .. }
            | Command::DeclareExchange(_)
            | Command::DeleteExchange { .. }
            | Command::DeclareQueue(_)
            | Command::DeleteQueue { .. }
            | Command::Bind(_)
            | Command::Unbind(_)
            | Command::SessionClosed { .. }
            | Command::MoveShard { .. }
            | Command::PlaceShards { .. }
            | Command::PutPolicy(_)
            | Command::DeletePolicy { .. }
            | Command::PutGlobalParameter { .. }
            | Command::DeleteGlobalParameter { .. }
            | Command::SetTopicPermission(_)
            | Command::ClearTopicPermissions { .. }
            | Command::DrainNode { .. }
            | Command::SetVhostDetails { .. }
            | Command::PutParameter { .. }
            | Command::DeleteParameter(_)
            | Command::SetUserLimit { .. } => FeatureLevel::FIRST,
            Command::Ring(command) => command.level(),
            Command::Import { definitions } => {
                let levels = definitions.iter().map(Definition::level);
                levels.fold(FeatureLevel::IMPORTS, FeatureLevel::max)
            }
            Command::UpdateArguments(_) => FeatureLevel::ARGUMENT_UPDATES,
            Command::RaiseLevel { .. } => FeatureLevel(2),
            Command::Barrier => FeatureLevel::BARRIERS,
            Command::CreateStore(_) | Command::ChangeMqttClient(_) => FeatureLevel::MQTT_AND_STOMP,
            Command::Replay(_) => FeatureLevel::EXCHANGE_HISTORY,
            Command::ChangeLink(change) => change.action.level(),
            Command::Attributed(attributed) => attributed.level(),
            Command::Sweep(_) => FeatureLevel::SWEEPS,
            Command::RecordExposures(_) => FeatureLevel::SAFE_DEFAULTS,
            Command::Undo(_) => FeatureLevel::ROUTING_HISTORY,
            Command::Apply(_) => FeatureLevel::TOPOLOGY_CHANGES,
            Command::Authored(_) => FeatureLevel::LINK_AUTHORS,
            Command::ChangeConsumerGroup(_) => FeatureLevel::CONSUMER_GROUPS,
        }
    }

    /// Returns a barrier that a cluster at `level` can decode. Before [`Command::Barrier`] existed,
    /// a barrier was the deletion of a queue that cannot exist.
    #[must_use]
    pub fn barrier_at(level: FeatureLevel, vhost: &str, session: SessionId) -> Self {
        if level >= FeatureLevel::BARRIERS {
            return Self::Barrier;
        }
        Self::DeleteQueue {
            vhost: vhost.to_owned(),
            name: String::new(),
            only: Some(QueueId::default()),
            session,
        }
    }
}
