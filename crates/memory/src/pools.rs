//! How much memory a node can use.
//!
//! The pools share the *ceiling*: 80% of the memory of the machine or container. If the
//! *watermark* (60% by default) and the 80 MiB of fixed pools need more, the ceiling is their sum.
//! A container of 512 MiB thus has a watermark of 307 MiB and a ceiling of 409 MiB.
//!
//! The memory above the ceiling is for the program's code, for short peaks, and for these exceptions,
//! which prevent deadlocks:
//! - A pool always gets its [minimum](Ledger::bounds), and may pass its limit by one message.
//! - During an alarm, the virtual hosts that hold little get a [reserve](Ledger::reserve_min).
//! - A queue's first consumer is always admitted.
//! - Links may take [allowances](Ledger::link_allowance) for large messages, and up to 1 MiB each.
//! - Each connection keeps its socket buffers and its smallest publish and delivery windows.
//! - One disk read at a time proceeds without room in [`Pool::Caches`].

use crate::Ledger;
use std::ops::RangeInclusive;

const MIB: u64 = 1 << 20;
/// The cache of recent Raft log entries.
pub const LOG_CACHE_BYTES: usize = 32 << 20;
/// RocksDB's write buffers.
pub const WRITE_BUFFER_BYTES: usize = 24 << 20;
/// RocksDB's block cache.
pub const BLOCK_CACHE_BYTES: usize = 8 << 20;
/// The buffer of the operator log, and that of the audit log.
pub const LOG_SINK_BYTES: usize = 4 << 20;
/// The number of shards that read committed entries from the disk at a time.
pub const REPLAY_READS: usize = 2;
/// The size of each of those reads.
pub const REPLAY_READ_BYTES: usize = 4 << 20;
/// The bytes in flight of a publisher with a [wide window](Ledger::allows_wide_windows).
pub const WIDE_WINDOW_BYTES: usize = 4 << 20;
/// The messages in a wide window, counted once for each queue. With more, publishers starve consumers.
pub const WIDE_WINDOW_ITEMS: usize = 4096;

/// How a pool is kept within its limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// Counts towards the memory alarm, which blocks publishers.
    Queued,
    /// Like `Queued`, but an alarm that needs these pools lets begun publishes finish.
    Buffered,
    /// Its owners release it while memory is [scarce](Ledger::is_scarce).
    Cache,
    /// Its owners wait, refuse or evict at the limit. Blocking publishers would not free it.
    Limited,
    /// Has no limit of its own, but leaves less of the ceiling to the others.
    Measured,
    /// Always counts in full.
    Fixed,
}

/// Defines [`Pool`] from rows of `Variant, "name", Kind;`.
macro_rules! pools {
    ($($(#[$doc:meta])* $pool:ident, $name:literal, $kind:ident;)*) => {
        /// A use of memory.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Pool { $($(#[$doc])* $pool,)* }

        pub(crate) const POOLS: &[(Pool, &str, Kind)] = &[$((Pool::$pool, $name, Kind::$kind),)*];
    };
}

pools! {
    /// Messages of in-memory queues, and the bookkeeping and indexes of all queues.
    Queues, "queues", Queued;
    /// The copies of indexes and definitions that backups hold.
    Backups, "backups", Queued;
    /// Deliveries and direct replies that clients have not read.
    Deliveries, "deliveries", Buffered;
    /// Partly received and uncommitted publishes, and those in flight beyond their publisher's window.
    Publishes, "publishes", Buffered;
    /// Cached messages and log entries of durable queues, and their reads from the disk.
    Caches, "caches", Cache;
    /// Spare buffers of connections, and publishes and restored messages that await their confirms.
    Buffers, "buffers", Cache;
    /// Message bodies that several shards replicate.
    SharedBodies, "shared_bodies", Cache;
    /// Entries that were read for idle stream consumers.
    StreamBatches, "stream_batches", Cache;
    /// Large entries on their way to stream consumers.
    StreamReads, "stream_reads", Limited;
    /// The filter values of stream consumers.
    StreamFilters, "stream_filters", Limited;
    /// Deduplication and last-value keys.
    Keys, "keys", Limited;
    /// The state of the clients' consumers, here and at their queues' leaders.
    Consumers, "consumers", Limited;
    /// Blocked AMQP 1.0 publishes that were read in order to reach the frames behind them.
    BlockedPublishes, "blocked_publishes", Limited;
    /// Messages that wait for the in-memory queues of unreachable nodes.
    SilentNodes, "silent_nodes", Limited;
    /// Messages that shovels and federation links hold.
    Links, "links", Limited;
    /// The bodies of HTTP publishes, imports and restores, and fetched messages.
    HttpBodies, "http_bodies", Limited;
    /// Parsed JSON and the models of previews.
    HttpWork, "http_work", Limited;
    /// The caches and write buffers of the storage engine.
    Storage, "storage", Fixed;
    /// Committed entries that are read from the disk, as after a crash.
    Replay, "replay", Fixed;
    /// Log lines that wait for a slow destination.
    Logging, "logging", Fixed;
    /// The rest of the process's heap and stacks, measured each second: the routing table, the fixed
    /// cost of connections and queues, frames for peers, and the allocator's overhead.
    Other, "other", Measured;
}

impl Ledger {
    /// Returns the limit on all pools together.
    pub fn ceiling(&self) -> u64 {
        (self.available() / 5 * 4).max(self.watermark() + self.total(Kind::Fixed))
    }

    /// Returns a pool's minimum and maximum. The maximums overlap, and [`Self::limit`] settles that.
    pub fn bounds(&self, pool: Pool) -> RangeInclusive<u64> {
        let (watermark, ceiling) = (self.watermark(), self.ceiling());
        let encoded_message = (self.message_max / 2 * 3).clamp(4 * MIB, 128 * MIB);
        let exactly = |bytes: usize| (bytes as u64, bytes as u64);
        let (minimum, maximum) = match pool {
            Pool::Queues if self.is_shared() => (0, ceiling + self.reserve_min()),
            Pool::Queues | Pool::Buffers => (0, watermark),
            // A message that was read must stay until its consumer is ready for it.
            Pool::Caches => (2 * self.message_max, watermark),
            Pool::Backups => (watermark / 16, watermark),
            // A delivery briefly has a second copy.
            Pool::Deliveries => ((watermark / 4).max(8 * MIB), watermark.min(ceiling / 3)),
            Pool::Publishes => (2 * self.message_max, watermark / 4 * 5 + self.message_max),
            Pool::SharedBodies if self.is_scarce() => (0, watermark / 128),
            Pool::SharedBodies => (0, (watermark / 16).min(32 * MIB)),
            Pool::StreamBatches if self.is_scarce() => (2 * MIB, watermark / 8),
            Pool::StreamBatches | Pool::StreamFilters | Pool::SilentNodes => {
                (4 * MIB, watermark / 4)
            }
            Pool::StreamReads => (16 * MIB, 16 * MIB),
            Pool::Keys => (4 * MIB, watermark / 2),
            Pool::Consumers => (watermark / 8, watermark / 2),
            Pool::BlockedPublishes => (16 * MIB, watermark / 4),
            Pool::Links => (4 * MIB, (ceiling / 8).min(256 * MIB)),
            Pool::HttpBodies => (encoded_message, 128 * MIB),
            Pool::HttpWork => (encoded_message, (ceiling / 3 * 2).min(512 * MIB)),
            Pool::Storage => exactly(LOG_CACHE_BYTES + WRITE_BUFFER_BYTES + BLOCK_CACHE_BYTES),
            Pool::Replay => exactly(REPLAY_READS * REPLAY_READ_BYTES),
            Pool::Other => (0, ceiling),
            Pool::Logging => exactly(2 * LOG_SINK_BYTES),
        };
        minimum..=maximum.max(minimum)
    }

    /// Returns the size that a pool may have now: the room that the others leave, within its bounds.
    pub fn limit(&self, pool: Pool) -> u64 {
        let (messages, limited) = (self.message_bytes(), self.total(Kind::Limited));
        let (bounds, shared) = (self.bounds(pool), self.shared_bytes());
        let (room, taken) = match (pool, pool.kind()) {
            // An evicted key is lost, so the other pools make room for keys.
            (Pool::Keys, _) | (_, Kind::Fixed | Kind::Measured) => return *bounds.end(),
            // These reserve their memory, and stop short of raising the alarm.
            (Pool::Deliveries | Pool::Backups, _) => (low_mark(self.message_limit()), messages),
            // Only growth completes a publish, so it may pass the watermark.
            (Pool::Publishes, _) => (shared + self.message_max, messages + limited),
            (Pool::Queues, _) if self.is_shared() => {
                let least = self.message_limit() + self.reserve_min();
                (least.max(shared.saturating_sub(limited)), messages)
            }
            (_, Kind::Queued | Kind::Buffered) => (self.message_limit(), messages),
            (_, Kind::Cache) => (shared, self.variable_bytes()),
            // Requests are short, so they may borrow the memory that is promised below.
            (Pool::HttpBodies | Pool::HttpWork, _) => (shared, messages + limited),
            (_, Kind::Limited) => {
                // Keys can still claim half of the watermark, and messages a quarter.
                let promised = (self.watermark() / 4 * 3).saturating_sub(self.used(Pool::Keys));
                (shared, messages.max(promised) + limited)
            }
        };
        let left = (room + self.used(pool)).saturating_sub(taken);
        left.clamp(*bounds.start(), *bounds.end())
    }

    /// Returns the limit on the pools that count towards the alarm. It is the watermark, unless the
    /// other pools leave less of the ceiling.
    pub fn message_limit(&self) -> u64 {
        let left = self
            .shared_bytes()
            .saturating_sub(self.total(Kind::Limited));
        let watermark = self.watermark();
        left.clamp(watermark / 4, watermark)
    }

    /// Returns the room that messages have left under the ceiling.
    pub fn room_below_ceiling(&self) -> u64 {
        (self.shared_bytes()).saturating_sub(self.total(Kind::Limited) + self.message_bytes())
    }

    /// Returns the bytes by which messages exceed the ceiling.
    pub fn excess_over_ceiling(&self) -> u64 {
        (self.total(Kind::Limited) + self.message_bytes()).saturating_sub(self.shared_bytes())
    }

    /// Returns the growth that the virtual hosts which hold little get during an alarm, even beyond the
    /// ceiling. The alarm of a small node is close to its ceiling, or at it.
    pub fn reserve_min(&self) -> u64 {
        self.available().saturating_sub(self.ceiling()) / 3
    }

    /// Returns the bytes that the links of administrators, or the limited links of one virtual host, may hold
    /// beyond a full pool. Those that empty a full queue get as much again.
    pub fn link_allowance(&self, is_limited: bool) -> u64 {
        match is_limited {
            true => self.bounds(Pool::Links).end() / 2,
            false => self.ceiling() / 8,
        }
    }

    /// Returns whether [`Pool::Publishes`] is small enough for publishers to exceed their usual window.
    pub fn allows_wide_windows(&self) -> bool {
        self.used(Pool::Publishes) < (self.watermark() / 16).min(64 * MIB)
    }

    /// Returns whether caches and windows must shrink.
    pub fn is_scarce(&self) -> bool {
        self.variable_bytes() >= low_mark(self.watermark().min(self.shared_bytes()))
    }

    fn shared_bytes(&self) -> u64 {
        (self.ceiling() - self.total(Kind::Fixed)).saturating_sub(self.used(Pool::Other))
    }
}

/// Returns 90% of a limit. The alarm clears below this level.
pub fn low_mark(limit: u64) -> u64 {
    limit - limit / 10
}

impl Pool {
    pub(crate) fn kind(self) -> Kind {
        POOLS[self as usize].2
    }
}
