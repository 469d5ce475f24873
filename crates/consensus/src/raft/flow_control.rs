//! Limits on bulk traffic that apply across groups: the bytes in flight to each peer, and the rate
//! at which a node sends snapshots.
//!
//! A limit per group is not enough, because all shards share one stream to a peer. Large entries of
//! a few shards would overflow its send queue, and the transport would close the link together with
//! its heartbeats.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Maximum bytes of entries and snapshot parts in flight to one peer. A larger entry travels alone.
pub(crate) const WINDOW_BYTES: u32 = 64 << 20;
/// Maximum number of snapshots being sent to one peer. Each holds two parts in memory.
const SNAPSHOTS_MAX: usize = 8;
/// The slowest rate, in bytes per second, at which a healthy peer receives and stores data.
const PEER_RATE_MIN: u64 = 8 << 20;

/// Returns how long a healthy peer may take to receive and store `bytes`.
pub(crate) fn transmission_time(bytes: usize) -> Duration {
    time_at_rate(bytes, PEER_RATE_MIN)
}

fn time_at_rate(bytes: usize, bytes_per_second: u64) -> Duration {
    Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / bytes_per_second)
}

/// The capacity for bulk traffic to one peer, which is granted in request order. Clones share it.
#[derive(Clone)]
pub(crate) struct PeerWindow {
    bytes: Arc<Semaphore>,
    snapshots: Arc<Semaphore>,
}

/// Capacity of a [`PeerWindow`], which is returned when this value is dropped.
pub(crate) type Reservation = Option<OwnedSemaphorePermit>;

impl Default for PeerWindow {
    fn default() -> Self {
        Self {
            bytes: Arc::new(Semaphore::new(WINDOW_BYTES as usize)),
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
        }
    }
}

impl PeerWindow {
    /// Reserves room for `bytes` if that needs no waiting. It never does for a heartbeat.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        if bytes == 0 {
            return Some(None);
        }
        let permit = Arc::clone(&self.bytes).try_acquire_many_owned(permits(bytes));
        permit.ok().map(Some)
    }

    /// Waits for room for `bytes`.
    pub(crate) fn reserve(&self, bytes: usize) -> BoxFuture<'static, Reservation> {
        let permit = Arc::clone(&self.bytes).acquire_many_owned(permits(bytes));
        permit.map(Result::ok).boxed()
    }

    /// Waits until another snapshot may be sent.
    pub(crate) async fn reserve_snapshot(&self) -> Reservation {
        Arc::clone(&self.snapshots).acquire_owned().await.ok()
    }

    /// Returns the time to add to the timeout of a request whose `bytes` are reserved. The request
    /// may wait behind everything else in flight, and resending it early would only add to that.
    pub(crate) fn extra_timeout(&self, bytes: usize) -> Duration {
        let reserved = WINDOW_BYTES as usize - self.bytes.available_permits();
        transmission_time(reserved.max(bytes))
    }
}

fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes).map_or(WINDOW_BYTES, |bytes| bytes.min(WINDOW_BYTES))
}

/// Limits the rate of all snapshots that a node sends.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// 0 means unlimited.
    bytes_per_second: u64,
    /// The earliest time for the next part.
    next: Mutex<Option<Instant>>,
}

impl Throttle {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            next: Mutex::default(),
        }
    }

    /// Returns the bytes allowed in a tenth of a second, which bounds a burst.
    pub(crate) fn burst_bytes(&self) -> usize {
        match self.bytes_per_second {
            0 => usize::MAX,
            rate => usize::try_from(rate.div_ceil(10)).unwrap_or(usize::MAX),
        }
    }

    /// Waits until `bytes` may be sent.
    pub(crate) async fn acquire(&self, bytes: usize) {
        if self.bytes_per_second == 0 {
            return;
        }
        let now = Instant::now();
        let start = {
            let mut next = self.next.lock();
            let start = next.map_or(now, |next| next.max(now));
            *next = Some(start + time_at_rate(bytes, self.bytes_per_second));
            start
        };
        if start > now {
            tokio::time::sleep_until(start).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::StreamExt;
    use openraft::network::RPCOption;
    use openraft::raft::AppendEntriesRequest;
    use openraft::{RaftNetworkFactory, RaftNetworkV2};
    use tokio::sync::{mpsc, oneshot};
    use warren_model::{NodeId, ShardId};
    use warren_storage::memory::Disk;
    use warren_transport::{Frame, PeerAddress, RequestError, TrafficClass};

    use super::*;
    use crate::DataGenerations;
    use crate::raft::blocking::BlockingPool;
    use crate::raft::entry::proposed_payload;
    use crate::raft::leadership::follower_acks::FollowerAcks;
    use crate::raft::leadership::lease_clock::testing::CLOCK;
    use crate::raft::messages::{GroupId, Reply};
    use crate::raft::network::{GroupNetwork, NetworkConfig};
    use crate::raft::wire::{Wire, WireSlot};
    use crate::raft::{Entry, EntryPayload, LeaderId, LogId, Member, Vote};

    /// A request's bulk size and timeout, and the sender of its reply.
    type Sent = (usize, Duration, oneshot::Sender<Frame>);

    /// A link whose requests the test answers.
    struct ManualWire(mpsc::UnboundedSender<Sent>);

    impl Wire for ManualWire {
        fn send(&self, _: NodeId, _: TrafficClass, _: Frame) {}

        fn request(
            &self,
            _: NodeId,
            _: TrafficClass,
            frame: Frame,
            timeout: Duration,
        ) -> BoxFuture<'static, Result<Frame, RequestError>> {
            let (reply, replied) = oneshot::channel();
            self.0.send((frame.bulk.len(), timeout, reply)).unwrap();
            replied
                .map(|reply| reply.map_err(|_| RequestError::LinkLost))
                .boxed()
        }

        fn request_for_shard(
            &self,
            to: NodeId,
            _: ShardId,
            frame: Frame,
            timeout: Duration,
        ) -> BoxFuture<'static, Result<Frame, RequestError>> {
            self.request(to, TrafficClass::Shard, frame, timeout)
        }

        fn round_trip(&self, _: NodeId) -> Option<Duration> {
            Some(Duration::ZERO)
        }

        fn is_linked(&self, _: NodeId) -> bool {
            true
        }

        fn set_peers(&self, _: Vec<PeerAddress>) {}

        fn set_cluster(&self, _: u128) {}

        fn close_link(&self, _: NodeId, _: &str) {}
    }

    /// Starts an append of one entry of `bytes` in its own group, or a heartbeat if `bytes` is 0.
    async fn append(wire: &Arc<WireSlot>, shard: u16, bytes: usize) {
        let mut network = GroupNetwork {
            wire: Arc::clone(wire),
            config: NetworkConfig {
                group: GroupId::Shard(ShardId(shard)),
                ..NetworkConfig::metadata(Duration::from_millis(100))
            },
            bounds: Arc::new(DataGenerations::unchecked(Arc::new(Disk::new().open()))),
            blocking: BlockingPool::Threads,
            throttle: Arc::default(),
            acks: Arc::new(FollowerAcks::new(Duration::ZERO, CLOCK)),
            heartbeat_deferral: None,
            health: Arc::default(),
            stall: Arc::default(),
            on_no_space: None,
            bodies: Arc::default(),
        };
        let mut connection = network.new_client(NodeId(2), &Member::default()).await;
        let leader = LeaderId {
            term: 1,
            node_id: NodeId(1),
        };
        let entry = Entry {
            log_id: LogId::new(leader, 0),
            payload: EntryPayload::Normal(proposed_payload(
                &leader,
                &[Bytes::from(vec![0; bytes])],
            )),
        };
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(1, NodeId(1)),
            prev_log_id: None,
            entries: (bytes > 0).then_some(entry).into_iter().collect(),
            leader_commit: None,
        };
        drop(tokio::spawn(async move {
            let (input, option) = (
                futures::stream::iter([request]),
                RPCOption::new(Duration::ZERO),
            );
            let results = connection.stream_append(input, option).await;
            results.unwrap().count().await
        }));
        // Time is paused, so this returns once the task is idle.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn groups_share_window_and_heartbeats_bypass_it() {
        let (wire, (sender, mut sent)) = (Arc::<WireSlot>::default(), mpsc::unbounded_channel());
        wire.set(Some(Arc::new(ManualWire(sender))));
        let large = WINDOW_BYTES as usize / 2 + 1;
        for (shard, bytes) in [(0, large), (1, large), (2, 0)] {
            append(&wire, shard, bytes).await;
        }
        let (bytes, timeout, reply) = sent.try_recv().unwrap();
        assert!(bytes >= large && timeout > transmission_time(large));
        assert_eq!(sent.try_recv().unwrap().0, 0, "the heartbeat is next");
        assert!(sent.try_recv().is_err());
        reply
            .send(Frame::from_head(Reply::Appended.encode().unwrap()))
            .unwrap();
        assert!(sent.recv().await.unwrap().0 >= large);
    }
}
