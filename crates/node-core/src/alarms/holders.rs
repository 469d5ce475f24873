//! What each virtual host holds of this node's memory and disk, and which ones wait for a shortage.
//!
//! The queue workers count their queues, indexes and page files. Connections charge their buffers to an
//! [`Owner`](warren_memory::Owner). [`Shares`] selects the large holders from the sums, and the node reports
//! them to its peers with its other resources. A cluster with one virtual host counts nothing.
//!
//! Cost: during a shortage, a pass over the virtual hosts for each count and each check of the disk, and
//! whenever messages have taken a quarter of the room that is left.

use super::Alarms;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use warren_admission::{
    DiskHeadroom, Holders, Holdings, MemoryLevel, MemoryShortage, NodeResources, ShareBlock, Shares,
};
use warren_memory::Observer as _;
use warren_model::FeatureLevel;
use warren_routing::Table;

/// The queue that RabbitMQ's health check leaves behind. It makes no virtual host active.
pub const ALIVENESS_QUEUE: &str = "aliveness-test";

/// The bytes that each virtual host holds on a node, or in one of its queue workers.
#[derive(Clone, Debug, Default)]
pub struct VhostHoldings {
    /// The memory that counts towards the alarm, and that of consumers and keys, which lowers its threshold.
    pub memory: Holdings,
    /// The messages in replicas, once for each queue, and the page files.
    pub disk: Holdings,
}

/// The counts of a node, and the state of its shortages. No other lock is taken under these.
#[derive(Default)]
pub(super) struct Tenants {
    workers: Mutex<BTreeMap<u8, VhostHoldings>>,
    memory: Mutex<Shares>,
    disk: Mutex<Shares>,
    /// Whether several virtual hosts have queues. A single one may use the disk's reserve.
    shares_disk: AtomicBool,
    is_disk_near_reserve: AtomicBool,
}

impl Alarms {
    /// Returns what the virtual hosts hold on this node, if there are several.
    pub fn holdings(&self) -> VhostHoldings {
        match self.memory.is_shared() {
            true => VhostHoldings {
                memory: self.memory_holdings(),
                disk: self.sum_of_workers(|held| &held.disk),
            },
            false => VhostHoldings::default(),
        }
    }

    /// Returns the virtual hosts that are blocked as large holders on any node, in order.
    pub fn share_blocks(&self) -> Vec<ShareBlock> {
        self.resources.borrow().share_blocks().to_vec()
    }

    /// Returns whether a shortage is so close that the workers' counts must be current.
    pub fn needs_current_holdings(&self) -> bool {
        self.tenants.is_disk_near_reserve.load(Relaxed)
            || self.memory.message_bytes() >= self.memory.message_limit() / 2
    }

    /// Replaces the counts of a queue worker.
    pub fn set_holdings(&self, worker: u8, holdings: VhostHoldings) {
        self.tenants.workers.lock().insert(worker, holdings);
    }

    /// Selects the large holders again, if this node has a memory alarm.
    pub fn review_memory_holders(&self) {
        if self.low().memory {
            self.alarm_is_outdated();
        }
    }

    /// Records whether the cluster has several tenants.
    pub(super) fn count_tenants(&self, table: &Table) {
        let has_level = table.level() >= FeatureLevel::RESOURCE_SHARES;
        let mut active = table.vhosts().filter(|name| {
            table.queue_count_of(name) > usize::from(table.queue(name, ALIVENESS_QUEUE).is_some())
        });
        let shares_disk = has_level && active.nth(1).is_some();
        self.tenants.shares_disk.store(shares_disk, Relaxed);
        self.follow_vhosts(table);
    }

    /// Records whether several virtual hosts share the memory. Call it after each entry, because a new one
    /// can fill the memory before the next periodic count.
    pub fn follow_vhosts(&self, table: &Table) {
        let has_level = table.level() >= FeatureLevel::RESOURCE_SHARES;
        (self.memory).set_shared(has_level && table.vhosts().nth(1).is_some());
    }

    /// Returns the virtual hosts to which the node's memory alarm applies, or none if it applies to all.
    pub(super) fn select_memory_holders(&self, own: &NodeResources) -> Holders {
        let memory = &self.memory;
        if own.memory == MemoryLevel::Free || own.is_memory_forced || !memory.is_shared() {
            *self.tenants.memory.lock() = Shares::default();
            return Holders::new();
        }
        let shortage = MemoryShortage {
            used: memory.message_bytes(),
            threshold: memory.alarm_threshold(),
            below_ceiling: memory.room_below_ceiling(),
            above_ceiling: memory.excess_over_ceiling(),
            reserve_min: memory.reserve_min(),
        };
        let held = self.memory_holdings();
        let selected = self.tenants.memory.lock().review_memory(&held, shortage);
        selected.map_or_else(Holders::new, |(holders, room)| {
            memory.review_alarm_after((room / 4).max(shortage.threshold / 1024));
            holders
        })
    }

    /// Returns the large holders of the node's disk, if only its reserve is left.
    pub(super) fn select_disk_holders(
        &self,
        disk: DiskHeadroom,
        was_within_reserve: bool,
    ) -> Option<Holders> {
        let tenants = &self.tenants;
        let is_shared = tenants.shares_disk.load(Relaxed);
        (tenants.is_disk_near_reserve).store(is_shared && disk.is_near_reserve(), Relaxed);
        if !is_shared || !disk.is_within_reserve(was_within_reserve) {
            *tenants.disk.lock() = Shares::default();
            return None;
        }
        let held = self.sum_of_workers(|held| &held.disk);
        Some(tenants.disk.lock().review_disk(&held, disk))
    }

    fn memory_holdings(&self) -> Holdings {
        let mut held = self.sum_of_workers(|held| &held.memory);
        for owner in self.memory.owners() {
            if let bytes @ 1.. = owner.message_bytes() + owner.consumer_bytes() {
                *held.entry(owner.name().clone()).or_default() += bytes;
            }
        }
        held
    }

    fn sum_of_workers(&self, part: fn(&VhostHoldings) -> &Holdings) -> Holdings {
        let mut sum = Holdings::new();
        for (vhost, bytes) in self.tenants.workers.lock().values().flat_map(part) {
            *sum.entry(vhost.clone()).or_default() += bytes;
        }
        sum
    }
}
