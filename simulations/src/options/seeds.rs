//! The range of seeds that selects each family of runs.

use crate::placement::PLACEMENT_SEEDS;
use std::ops::Range;

/// First seed of the family that targets replicated queues.
pub const QUEUE_SEEDS: u64 = 1_000_000;
/// First seed of the family that targets cluster metadata.
pub const METADATA_SEEDS: u64 = 2_000_000;
/// First seed of the family that isolates leaders until they are replaced.
pub const LEADER_SEEDS: u64 = 3_000_000;
/// First seed of the family that performs rolling upgrades.
pub const UPGRADE_SEEDS: u64 = 4_000_000;
/// First seed of the family that counts, purges and deletes queues while they are in use.
pub const INSPECTION_SEEDS: u64 = 5_000_000;
/// First seed of the family of short general runs. Several of them fit into the time of one
/// ordinary run.
pub const SHORT_SEEDS: u64 = 6_000_000;
/// First seed of the family of short runs that target queue settings.
pub const SETTINGS_SEEDS: u64 = 7_000_000;
/// Seeds of that family from this one on also test `x-consumer-disconnected-timeout`.
pub(super) const LOST_NODE_SEEDS: u64 = 7_500_000;
/// Seeds of that family that keep killed nodes down until they are marked down.
pub(super) const LONG_KILL_SEEDS: Range<u64> = 7_600_000..7_700_000;
/// Seeds of that family that mostly delete queues with pending dead letters.
pub(super) const DELETED_SOURCE_SEEDS: Range<u64> = 7_700_000..7_800_000;
/// Seeds of the main family that may do so.
pub(super) const EXPLORED_DELETED_SOURCE_SEEDS: Range<u64> = 20_700_000..21_000_000;
/// First seed of the family of short runs with five voters per shard.
pub const VOTER_SEEDS: u64 = 8_000_000;
/// First seed of the family in which log reads miss committed entries.
pub(super) const MISSED_READ_SEEDS: u64 = 9_000_000;
/// First seed of the family with hundreds of shards. These runs are expensive.
pub(super) const MANY_SHARD_SEEDS: u64 = 10_000_000;
/// First seed of the family in which nodes treat every start as a possible restore from backup.
pub(super) const BACKUP_SEEDS: u64 = 11_000_000;
/// First seed of the family in which a node catches up on a backlog through a slow snapshot.
pub(super) const CATCH_UP_SEEDS: u64 = 12_000_000;
/// The family in which a cluster loses its majority and a new one is forced.
pub(super) const DISASTER_SEEDS: Range<u64> = 14_000_000..15_000_000;
/// The family of short runs that target deduplication and history replay.
pub(super) const MESSAGE_KEY_SEEDS: Range<u64> = 15_000_000..16_000_000;
/// Seeds of that family that target message groups instead.
pub(super) const MESSAGE_GROUP_SEEDS: Range<u64> = 15_500_000..15_600_000;
/// Seeds of the main family that may have message groups.
pub(super) const EXPLORED_GROUP_SEEDS: Range<u64> = 20_700_000..21_000_000;
/// The family of short runs that target streams.
pub(super) const STREAM_SEEDS: Range<u64> = 17_000_000..17_500_000;
/// The seeds of the family whose clients form a consumer group over the stream protocol.
pub(super) const CONSUMER_GROUP_SEEDS: Range<u64> = 17_500_000..18_000_000;
/// First seed of the family with round-trip times of 2, 50 and 200 ms.
pub(super) const SLOW_NETWORK_SEEDS: u64 = 18_000_000;
/// The seeds of the family in which the nodes that run shovels fail.
pub(super) const SHOVEL_SEEDS: Range<u64> = 16_000_000..17_000_000;
/// Seeds of that family in which shovels share network connections, or a policymaker's shovel stops
/// at times.
pub(super) const VARIED_SHOVEL_SEEDS: Range<u64> = 16_100_000..16_250_000;
/// Seeds of that family in which destinations fail, and sources are streams or have delivery limits.
pub(super) const FAILING_DESTINATION_SEEDS: Range<u64> = 16_250_000..16_500_000;
/// Seeds of that family in which a shovel's destination is full and refuses messages.
pub(super) const FULL_DESTINATION_SEEDS: Range<u64> = 16_500_000..17_000_000;
/// Those of them in which one shovel keeps the routes of its messages, as in a migration.
pub(super) const KEPT_ROUTE_SEEDS: Range<u64> = 16_510_000..17_000_000;
/// The family in which a single node with a slow disk loses power.
pub(super) const POWER_LOSS_SEEDS: Range<u64> = 19_000_000..20_000_000;

/// The main family, in which a random operator works amid random workloads and faults.
pub const EXPLORATION_SEEDS: Range<u64> = 20_000_000..21_000_000;

/// Seeds of the main family in which the destinations of shovels fail.
pub(super) const EXPLORED_FAILURE_SEEDS: Range<u64> = 20_100_000..21_000_000;

/// Those of them in which a shovel may instead share connections or belong to a policymaker.
pub(super) const EXPLORED_SHOVEL_SEEDS: Range<u64> = 20_200_000..21_000_000;

/// Seeds of the main family in which virtual hosts may be deleted.
pub(super) const EXPLORED_VHOST_SEEDS: Range<u64> = 20_400_000..21_000_000;

/// Those of them in which delayed messages may be cancelled.
pub(super) const EXPLORED_CANCEL_SEEDS: Range<u64> = 20_500_000..21_000_000;

/// Seeds of the main family in which a node may lag behind the metadata log.
pub(super) const EXPLORED_LAG_SEEDS: Range<u64> = 20_700_000..21_000_000;

/// Seeds of the main family that may create and restore backups.
pub(super) const EXPLORED_RESTORE_SEEDS: Range<u64> = 20_700_000..21_000_000;
/// Those of them that always do.
pub(super) const RESTORE_SEEDS: Range<u64> = 20_770_000..20_771_000;

/// Seeds of the main family that may undo routing changes.
pub(super) const EXPLORED_UNDO_SEEDS: Range<u64> = 20_700_000..21_000_000;
/// Those of them that always do.
pub(super) const UNDO_SEEDS: Range<u64> = 20_780_000..20_781_000;

/// Seeds of the main family that may have AMQP 1.0 clients.
pub(super) const EXPLORED_AMQP10_SEEDS: Range<u64> = 20_800_000..21_000_000;
/// Those of them that always do.
pub(super) const AMQP10_SEEDS: Range<u64> = 20_800_000..20_801_000;
/// Seeds of the main family whose scrub rate allows for small chunks.
pub(super) const FAST_SCRUB_SEEDS: Range<u64> = 20_800_000..21_000_000;
/// Short runs with AMQP 1.0 clients: half of those that the standard tier runs.
pub(super) const SHORT_AMQP10_SEEDS: Range<u64> = 6_000_050..6_000_100;
/// Seeds of the main family whose AMQP 1.0 clients also use management links, dynamic queues and
/// detaches.
pub(super) const EXPLORED_LINK_SEEDS: Range<u64> = 20_900_000..21_000_000;
/// The short runs that always have such clients. The standard tier runs the first range.
pub(super) const SHORT_LINK_SEEDS: [Range<u64>; 2] = [6_000_030..6_000_050, 6_900_000..6_910_000];

/// Seeds of the main family in which light traffic is striped, and shard threads lose their packets.
pub(super) const EXPLORED_STRIPING_SEEDS: Range<u64> = 20_200_000..21_000_000;
/// The same for the other families, as a range within each million.
pub(super) const STRIPING_OFFSETS: Range<u64> = 750_000..900_000;

/// The scripted families from which fresh seeds come, in turn. The main family rarely reaches their
/// scenarios. The remaining families are kept for their pinned seeds.
pub const SCRIPTED_FAMILIES: [Range<u64>; 13] = [
    METADATA_SEEDS..LEADER_SEEDS,
    LEADER_SEEDS..UPGRADE_SEEDS,
    UPGRADE_SEEDS..INSPECTION_SEEDS,
    SETTINGS_SEEDS..VOTER_SEEDS,
    VOTER_SEEDS..MISSED_READ_SEEDS,
    BACKUP_SEEDS..CATCH_UP_SEEDS,
    CATCH_UP_SEEDS..PLACEMENT_SEEDS.start,
    PLACEMENT_SEEDS,
    DISASTER_SEEDS,
    FAILING_DESTINATION_SEEDS,
    FULL_DESTINATION_SEEDS,
    SLOW_NETWORK_SEEDS..POWER_LOSS_SEEDS.start,
    POWER_LOSS_SEEDS,
];
