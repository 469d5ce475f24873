//! Admits a binding's replay only if every node has room for all of it.
//!
//! A replay that raised an alarm could neither finish nor be consumed, because its bind has not
//! completed. It therefore starts only if it stays within the disk budget and the memory watermark.
//! A small replay may go a little beyond both, so that the consumers that would clear an alarm can
//! still bind. No replay may add to a virtual host that has reached its `max-bytes`, because a client
//! could otherwise fill the cluster through small ones.
//!
//! All rounds run on the metadata leader. Its [`RoomLedger`] keeps concurrent rounds from counting
//! on the same room.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;
use warren_admission::{Account, Writer};
use warren_memory::pools::low_mark;
use warren_model::command::QueueLocation;
use warren_node_core::alarms::Alarms;
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_core::publish::PublishHandles;
use warren_storage::Purpose;

/// The largest replay that counts as small.
const SMALL: Amount = Amount {
    disk: 1 << 20,
    memory: 1 << 20,
};
/// A small replay may fill this much memory even under a tiny watermark.
const SMALL_MEMORY_LIMIT_MIN: u64 = 16 << 20;
/// An upper bound for the bytes that a queue adds to a message's record.
const MESSAGE_OVERHEAD_BYTES: u64 = 128;
/// A message is written to the log, and to a chunk before that part of the log is freed.
const DISK_COPIES: u64 = 2;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Bytes of disk space and of memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Amount {
    pub(super) disk: u64,
    pub(super) memory: u64,
}

/// The room that a node has for a replay. It is the response to [`AdminRequest::ReplayRoom`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::admin) struct ReplayRoom {
    large: Amount,
    small: Amount,
}

/// The running totals of the replays on this node.
#[derive(Default)]
pub(super) struct RoomLedger {
    admitted: Mutex<Amount>,
    completed: Mutex<Amount>,
}

/// The replays that one round has admitted. They count as completed once this value is dropped.
pub(super) struct Admissions<'a> {
    ledger: &'a RoomLedger,
    /// The cluster's room, and the completed replays that it is known to reflect.
    measured: Option<(ReplayRoom, Amount)>,
    own: Amount,
}

impl Amount {
    const UNLIMITED: Self = Self {
        disk: u64::MAX,
        memory: u64::MAX,
    };

    /// Adds the cost of storing records in a queue at `location`.
    pub(super) fn add_records(&mut self, location: QueueLocation, count: u64, bytes: u64) {
        let bytes = bytes + count * MESSAGE_OVERHEAD_BYTES;
        match location {
            QueueLocation::Shard(_) => self.disk += DISK_COPIES * bytes,
            QueueLocation::Node(..) => self.memory += bytes,
        }
    }

    /// Returns a replay with this cost, to which the limit of `vhost` applies if it `is_limited`.
    pub(super) fn writer(self, vhost: &str, is_limited: bool) -> Writer<'_> {
        let is_large = !SMALL.covers(self);
        Writer::Replay {
            vhost: Account::new(vhost, is_limited && self != Self::default()),
            takes_disk: is_large && self.disk > 0,
            takes_memory: is_large && self.memory > 0,
        }
    }

    fn covers(self, other: Self) -> bool {
        self.disk >= other.disk && self.memory >= other.memory
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            disk: operation(self.disk, other.disk),
            memory: operation(self.memory, other.memory),
        }
    }
}

impl ReplayRoom {
    /// Measures this node.
    pub(in crate::admin) fn of_node(alarms: &Alarms) -> Self {
        if alarms.is_withdrawn() {
            let (large, small) = (Amount::UNLIMITED, Amount::UNLIMITED);
            return Self { large, small };
        }
        let disk = alarms
            .disk_status()
            .filter(|_| !alarms.is_own_disk_unneeded());
        let (limit, used) = (
            alarms.memory.alarm_threshold(),
            alarms.memory.message_bytes(),
        );
        let small_limit = limit.saturating_add(limit / 10).max(SMALL_MEMORY_LIMIT_MIN);
        Self {
            large: Amount {
                disk: disk.map_or(u64::MAX, |status| {
                    let available = status.available(Purpose::Growth);
                    available.bytes * u64::from(available.files > 0)
                }),
                // Stay below the level at which the alarm clears, which leaves publishers some room.
                memory: low_mark(limit).saturating_sub(used),
            },
            small: Amount {
                disk: disk.map_or(u64::MAX, |disk| disk.bytes_until_exhausted()),
                memory: small_limit.saturating_sub(used),
            },
        }
    }

    /// Returns the least room of any node.
    async fn of_cluster(handles: &PublishHandles) -> Self {
        let (cluster, mut room) = (&handles.cluster, Self::of_node(&handles.alarms));
        let (request, until) = (&AdminRequest::ReplayRoom, Instant::now() + REQUEST_TIMEOUT);
        let rooms = cluster.request_all(|node| cluster.admin_request::<Self>(node, request, until));
        for (_, other) in rooms.await.responses {
            room.large = room.large.combine(other.large, u64::min);
            room.small = room.small.combine(other.small, u64::min);
        }
        room
    }
}

impl<'a> Admissions<'a> {
    pub(super) fn new(ledger: &'a RoomLedger) -> Self {
        Self {
            ledger,
            measured: None,
            own: Amount::default(),
        }
    }

    /// Takes room for a replay. Returns false if some node or the virtual host lacks it.
    pub(super) async fn admit(
        &mut self,
        handles: &PublishHandles,
        vhost: &str,
        cost: Amount,
    ) -> bool {
        if handles
            .alarms
            .decide(cost.writer(vhost, true), || [])
            .is_err()
        {
            return false;
        }
        if self.measured.is_none() && cost != Amount::default() {
            let completed = *self.ledger.completed.lock();
            self.measured = Some((ReplayRoom::of_cluster(handles).await, completed));
        }
        self.admit_measured(cost)
    }

    fn admit_measured(&mut self, cost: Amount) -> bool {
        let Some((room, reflected)) = self.measured else {
            return true;
        };
        let room = if SMALL.covers(cost) {
            room.small
        } else {
            room.large
        };
        let mut admitted = self.ledger.admitted.lock();
        let taken = admitted.combine(reflected, u64::wrapping_sub);
        let fits = room.combine(taken, u64::saturating_sub).covers(cost);
        if fits {
            *admitted = admitted.combine(cost, u64::wrapping_add);
            self.own = self.own.combine(cost, u64::wrapping_add);
        }
        fits
    }
}

impl Drop for Admissions<'_> {
    fn drop(&mut self) {
        let mut completed = self.ledger.completed.lock();
        *completed = completed.combine(self.own, u64::wrapping_add);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(mib: u64) -> Amount {
        Amount {
            disk: mib << 20,
            memory: 0,
        }
    }

    fn round(ledger: &RoomLedger, large: Amount, small: Amount) -> Admissions<'_> {
        let mut admissions = Admissions::new(ledger);
        admissions.measured = Some((ReplayRoom { large, small }, *ledger.completed.lock()));
        admissions
    }

    #[test]
    fn concurrent_rounds_do_not_count_on_the_same_room() {
        let ledger = RoomLedger::default();
        let mut first = round(&ledger, disk(100), disk(100));
        assert!(first.admit_measured(disk(60)));
        let mut second = round(&ledger, disk(100), disk(100));
        assert!(!second.admit_measured(disk(60)));
        drop(first);
        assert!(!second.admit_measured(disk(60)), "its measurement is older");
        assert!(second.admit_measured(disk(40)));
        drop(second);
        assert!(round(&ledger, disk(60), disk(60)).admit_measured(disk(60)));
    }

    #[test]
    fn only_small_replays_continue_during_an_alarm_and_only_within_bounds() {
        let ledger = RoomLedger::default();
        let mut round = round(&ledger, disk(0), disk(2));
        let admitted = [2, 1, 1, 1].map(|mib| round.admit_measured(disk(mib)));
        assert_eq!(admitted, [false, true, true, false]);
        let replay = |takes_disk| Writer::Replay {
            vhost: Account::Vhost("/"),
            takes_disk,
            takes_memory: false,
        };
        assert_eq!(disk(2).writer("/", true), replay(true));
        assert_eq!(disk(1).writer("/", true), replay(false));
    }
}
