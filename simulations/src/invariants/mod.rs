//! The invariants that must hold in every run, one per module. Each receives observations from the
//! [`crate::oracle`] or from clients, and returns a description when it is violated.
//!
//! A few stateless invariants are checked elsewhere. [`crate::client`] checks that no operation
//! hangs and that no connection is lost in steady state. The probes check that the cluster serves
//! again soon after the last fault. The run itself checks that nothing panics and that every node
//! starts.

mod backups;
mod bare_messages;
mod cancellations;
mod cluster;
mod consumer_groups;
mod deadlines;
mod deduplication;
mod deletions;
mod delivery_rate;
pub(crate) mod discards;
mod flows;
mod inspections;
mod message_groups;
mod message_spans;
mod messages;
pub(crate) mod mqtt;
mod no_ack_losses;
mod positions;
mod retry_loops;
mod routing;
mod rules;
mod selections;
mod settled_mark;
mod shovels;
mod slow_entries;
mod steady_state;
mod streams;
mod unacked;

pub(crate) use backups::Backups;
pub(crate) use bare_messages::BareMessages;
pub(crate) use cancellations::Cancellations;
pub use cluster::availability::Availability;
pub use cluster::committed_entries::CommittedEntries;
pub(crate) use cluster::committed_entries::{METADATA_GROUP, first_store_index};
pub use cluster::forced_recovery::ForcedRecovery;
pub(crate) use cluster::isolated_leaders::IsolatedLeaders;
pub(crate) use cluster::lagging_nodes::LaggingNode;
pub use cluster::leaders::Leaders;
pub use cluster::levels::Levels;
pub use cluster::memory::Memory;
pub use cluster::moves::Moves;
pub(crate) use cluster::moves::{ObservedShard, Role};
pub(crate) use cluster::overload::Overload;
pub use cluster::placement::{Balance, Growth};
pub use cluster::space::Space;
pub(crate) use cluster::suspensions::Suspensions;
pub use consumer_groups::ConsumerGroups;
pub(crate) use deadlines::Deadline;
pub(crate) use deduplication::Deduplication;
pub(crate) use deletions::Deletions;
pub(crate) use delivery_rate::DeliveryRates;
pub(crate) use flows::{Flow, Promise};
pub use inspections::{Inspection, InspectionResponse, Inspections, QueueBounds, QueueModel};
pub(crate) use message_groups::MessageGroups;
pub(crate) use message_spans::MessageSpans;
pub use messages::{Delivery, Messages};
pub use no_ack_losses::NoAckRisk;
pub(crate) use positions::{Assignment, Positions};
pub(crate) use retry_loops::RetryLoops;
pub(crate) use routing::binding_counts::BindingCounts;
pub use routing::declares::{Declares, Fact};
pub use routing::digests::Digests;
pub use routing::exclusives::Exclusives;
pub use routing::hash_ring::HashRing;
pub(crate) use routing::history_replay::HistoryReplay;
pub use routing::homes::Homes;
pub use routing::patterns::matches;
pub(crate) use routing::routing_history::{HistorySample, RoutingHistories};
pub use rules::SettingsChecker;
pub(crate) use rules::{Arrival, ArrivalOrder, Guarantees, LengthLimit};
pub(crate) use selections::Selections;
pub(crate) use settled_mark::SettledMark;
pub use shovels::Shovels;
pub(crate) use slow_entries::SlowEntries;
pub(crate) use steady_state::{Breach, SteadyState, Verdict};
pub(crate) use streams::{StreamModel, StreamReading};
pub use unacked::UnackedTracker;

pub(crate) const DYNAMIC_QUEUES: &str = "dynamic-queues";
pub(crate) const ISOLATION: &str = "isolation";
pub(crate) const LINK_CREDIT: &str = "link-credit";
pub(crate) const LINKS_CONTINUE: &str = "links-continue";
pub(crate) const PAGE_FILES: &str = "page-files";
pub(crate) const UPDATE: &str = "update";

/// The name and description of every invariant.
pub const ALL: [(&str, &str); 64] = [
    (
        BindingCounts::NAME,
        "a confirmed message counts for the bindings that it matched, and a watch shows or skips it, unless a node is reported as not observed",
    ),
    (
        discards::NAME,
        "messages are counted as discarded only for reasons that the run's workloads and faults can cause",
    ),
    (
        crate::random_operator::DAMAGE_HEALS,
        "damaged log entries and chunks are found and repaired while one copy of each survives",
    ),
    (
        crate::random_operator::GUARDS,
        "retiring or recovering a shard, and forcing a new cluster, are refused while the data is intact",
    ),
    (
        crate::random_operator::STRAYS_REFUSED,
        "a node with a wrong name, cluster name or copied disk is refused, and displaces no member",
    ),
    (
        crate::random_operator::ADVICE,
        "the recommended recovery of a shard keeps every entry that a running node has applied",
    ),
    (
        CommittedEntries::NAME,
        "replicas never apply different entries at the same index",
    ),
    (
        Availability::NAME,
        "while a fault lasts, a shard with a connected majority on working disks commits within 10 s, and so does one that is reported as running; a node that reports ready gets its publishes to both confirmed",
    ),
    (
        crate::random_operator::OPERATIONS_FINISH,
        "every operation that the manual allows completes once the faults have ended",
    ),
    (
        Digests::NAME,
        "routing tables at the same applied index have the same digest, and a node with a damaged one stops routing soon after it reaches an intact majority",
    ),
    (
        RoutingHistories::NAME,
        "all nodes that route have the same routing history",
    ),
    (
        crate::workloads::apply::ATOMIC_APPLY,
        "each message is routed by the topology before or after an apply or its undo, and pruning loses none",
    ),
    (
        crate::workloads::undo::UNDO,
        "an acknowledged change is in the routing history, and exactly one of two concurrent undos reverses it",
    ),
    (
        UPDATE,
        "an updated queue delivers all its messages, flags redeliveries, and accepts only its current and previous arguments",
    ),
    (
        Declares::NAME,
        "a node that may route has every acknowledged declare and bind in its table, and nothing that was refused or deleted",
    ),
    (
        "read-your-declares",
        "a declare, bind or unbind through one node takes effect immediately on every other node",
    ),
    (
        LaggingNode::NAME,
        "a node that only lags behind the metadata log is not marked down",
    ),
    (
        Deletions::NAME,
        "a node is marked down, absent or replaced, and a non-durable exchange, a replica or a data directory is discarded, only under the conditions in the manual; unless a node is marked down, a subscriber keeps its auto-delete queue, and gets each confirmed message once and in order",
    ),
    (
        Homes::NAME,
        "in-memory queues exist only while their node's incarnation is up or silent",
    ),
    (
        IsolatedLeaders::NAME,
        "a node that has been isolated for a leader lease answers no basic.get on a replicated queue",
    ),
    (
        Suspensions::NAME,
        "a node whose machine was suspended holds no lease until its peers have responded",
    ),
    (
        HashRing::NAME,
        "a consistent-hash exchange always maps keys the same way for the same bindings, and a binding change moves no key between unchanged queues",
    ),
    (
        Messages::NAME,
        "every delivery was published, is intact, matches a binding, is in order, and is neither nacked nor an unflagged duplicate; every confirmed message is delivered and acked by the end",
    ),
    (
        UnackedTracker::NAME,
        "an unacked or acked message is not redelivered while its consumer's node is up and fault-free, except once, flagged, after an election has lost its early delivery",
    ),
    (
        Positions::NAME,
        "a position of a replicated queue never names two messages, even if the first was not committed",
    ),
    (
        Inspections::NAME,
        "a consumer on a fault-free node is counted, its unacked messages are neither ready nor purged, and its queue is not deleted as unused or empty",
    ),
    (
        SettingsChecker::NAME,
        "no message is lost during dead-lettering, or delivered after it, early, out of order or beyond a limit; only one consumer is active; in steady state nothing is late or duplicated",
    ),
    (
        RetryLoops::NAME,
        "a loop of dead letters loses no message, and holds each once after only restarts, leader transfers and stops of all nodes",
    ),
    (
        DeliveryRates::NAME,
        "across failovers, a queue delivers no more than its rate and burst allow; in steady state it reaches 95 % of the rate and lists the unacked messages that its client holds, which is reported with the queue rules",
    ),
    (
        MessageGroups::NAME,
        "a message group never goes backwards or passes an unsettled message; in steady state an unblocked group makes progress, which is reported with the queue rules",
    ),
    (
        MessageSpans::NAME,
        "each marked copy of a message that was published in steady state has exactly one final span",
    ),
    (
        Deduplication::NAME,
        "a queue with deduplication holds one message for each confirmed key, and never two for any key",
    ),
    (
        Backups::NAME,
        "a backup holds every message that was confirmed before its instant, and an interrupted restore loads each once and in order",
    ),
    (
        Selections::NAME,
        "deleting or moving selected messages removes exactly those, loses no moved one, and keeps the order of the others",
    ),
    (
        Cancellations::NAME,
        "a cancelled message never returns, and every other confirmed delayed message stays, under one id",
    ),
    (
        SettledMark::NAME,
        "a queue is reported as settled only when its earlier messages are finished, and none of them is delivered again",
    ),
    (
        HistoryReplay::NAME,
        "a new binding gets every confirmed message, from the history or live; in steady state once and in order",
    ),
    (
        Shovels::NAME,
        "a shovel runs on at most one node, belongs to a node that is up, and moves every confirmed message",
    ),
    (
        Leaders::NAME,
        "soon after the last fault, all nodes see every shard led by its preferred leader",
    ),
    (
        Moves::NAME,
        "a fault-free leader keeps its shard unless it hands over to the preferred leader or the replicas change",
    ),
    (
        Balance::NAME,
        "in the end, leaders and replicas are spread by weight and over zones, and pinned shards are led by their nodes",
    ),
    (
        Growth::NAME,
        "in the end, the cluster has its number of shards per node, and each has a leader and the voters that it is placed on",
    ),
    (
        Levels::NAME,
        "the cluster's feature level never exceeds that of any node, and reaches the newest soon after the last upgrade",
    ),
    (
        Space::NAME,
        "after the queues are drained, disk usage is bounded by the remaining messages and the log limits",
    ),
    (
        Memory::NAME,
        "no memory pool exceeds its limit, and after the queues are drained, memory usage is bounded by the remaining messages",
    ),
    (
        ISOLATION,
        "without a fault, a tenant that exhausts memory or disk space is stopped, and a modest one beside it is never blocked, closed or nacked",
    ),
    (
        PAGE_FILES,
        "once the in-memory queues are deleted, no node has or counts a page file",
    ),
    (
        Overload::NAME,
        "while disks are only slow, nodes only stall and clients are only greedy, no client that reads its socket is closed or nacked, elections end within 10 s, and each shard commits at least every 25 s",
    ),
    (
        ConsumerGroups::NAME,
        "two members of a stream's consumer group never consume at the same time, and in steady state one is soon active",
    ),
    (
        Exclusives::NAME,
        "exclusive queues are deleted after their connection ends",
    ),
    (
        ForcedRecovery::NAME,
        "a forced recovery keeps the messages that its report promises, and no former member routes again with its old data",
    ),
    (
        StreamModel::NAME,
        "a stream's offsets have no gaps and never change, confirmed entries and stored offsets survive, and a repeated publishing id is stored once",
    ),
    (
        BareMessages::NAME,
        "from one AMQP 1.0 client to another, the bare message and the footer keep their bytes",
    ),
    (
        LINK_CREDIT,
        "no transfer exceeds the link credit or the session window, and a drain uses up exactly its credit; in steady state each drain and echo is answered and a link with credit gets ready messages, which is reported with the queue rules",
    ),
    (
        LINKS_CONTINUE,
        "an AMQP 1.0 link to an exchange or a durable queue stays attached for as long as its connection lasts",
    ),
    (
        DYNAMIC_QUEUES,
        "a dynamic queue accepts messages through any node, delivers them only to its own connection, and is deleted with its link",
    ),
    (
        Flow::NAME,
        "every acknowledged MQTT or STOMP message arrives, and no uncommitted one does; between persistent MQTT sessions in order, at QoS 1 under one packet identifier, and at QoS 2 exactly once",
    ),
    (
        mqtt::NAME,
        "a persistent session resumes on any node, a connection that was taken over publishes nothing, retained values have one order, never go back and outlast a lost connection, a will is published unless DISCONNECT has discarded it, and no client record remains",
    ),
    (
        "no-hang",
        "every client operation completes within its timeout",
    ),
    (
        "calm",
        "in steady state, no client is refused or disconnected",
    ),
    (
        "no-internal-error",
        "a well-behaved client never receives a protocol error or an internal error",
    ),
    (
        "serves-again",
        "soon after the last fault, every node serves clients again",
    ),
    (
        "nodes-start",
        "a node starts from any disk state that a crash can leave, and detects a restored disk",
    ),
    ("no-panic", "no simulated code panics"),
];
