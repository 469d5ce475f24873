//! The coordinator's view of its sources. It sends and repeats requests, renews the copies while it
//! exists, and releases them when it is dropped.

use super::BackupError;
use super::protocol::{self, Outcome, Position, Request, Response, ShardRequest, SourceError};
use super::source::{self, COPY_LEASE};
use crate::admin::Admin;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_core::tasks::SpawnBoxed as _;
use warren_transport::Frame;

/// How long a backup waits for an election, or for a source that does not respond.
pub(super) const OUTAGE_MAX: Duration = Duration::from_secs(10);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Bounds the copying that a queue worker does in one iteration, and the blocking threads in use.
pub(super) const CONCURRENT_SHARDS: usize = 8;
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a request that reads from the disk.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const RENEWALS_PER_LEASE: u32 = 10;

/// For each shard, the node that holds its copy, and the copy's position.
pub(super) type Pins = BTreeMap<ShardId, (NodeId, Position)>;

pub(super) struct Sources {
    caller: Caller,
    pins: watch::Sender<Pins>,
    /// The shards whose leader has been awaited in vain. They get only single attempts.
    silent: Mutex<BTreeSet<ShardId>>,
    /// The time that each node has spent on copying.
    copy_times: Mutex<BTreeMap<NodeId, Duration>>,
}

/// Sends the requests of one backup.
#[derive(Clone)]
struct Caller {
    admin: Arc<Admin>,
    backup: String,
}

impl Sources {
    pub(super) fn new(admin: &Arc<Admin>, silent: BTreeSet<ShardId>) -> Self {
        let local = &admin.cluster.local;
        let caller = Caller {
            admin: admin.clone(),
            backup: local.unique_name(),
        };
        let (pins, watched) = watch::channel(Pins::new());
        local
            .runtime
            .spawn_boxed(caller.clone().maintain_copies(watched));
        Self {
            caller,
            pins,
            silent: silent.into(),
            copy_times: Mutex::default(),
        }
    }

    /// Returns the backup's id.
    pub(super) fn backup(&self) -> &str {
        &self.caller.backup
    }

    pub(super) fn silent(&self) -> BTreeSet<ShardId> {
        self.silent.lock().clone()
    }

    pub(super) fn add_copy_time(&self, node: NodeId, duration: Duration) {
        *self.copy_times.lock().entry(node).or_default() += duration;
    }

    pub(super) fn longest_copy_time(&self) -> Duration {
        self.copy_times
            .lock()
            .values()
            .copied()
            .max()
            .unwrap_or_default()
    }

    pub(super) fn admin(&self) -> &Admin {
        &self.caller.admin
    }

    pub(super) fn pins(&self) -> Pins {
        self.pins.borrow().clone()
    }

    /// Lets the copies of the other shards expire.
    pub(super) fn retain(&self, is_needed: impl Fn(&ShardId) -> bool) {
        self.pins
            .send_modify(|pins| pins.retain(|shard, _| is_needed(shard)));
    }

    /// Sends a request to the leaders of `shards`, and returns the responses. A shard gets one attempt,
    /// and more while `patience` lasts.
    pub(super) async fn ask_leaders(
        &self,
        shards: Vec<ShardId>,
        request: &ShardRequest,
        patience: Duration,
    ) -> Result<BTreeMap<ShardId, Response>, BackupError> {
        let (until, mut responses) = (Instant::now() + patience, BTreeMap::new());
        let ask = |shard| async move { (shard, self.ask_leader(shard, request, until).await) };
        let mut failure = None;
        let mut results = stream::iter(shards)
            .map(ask)
            .buffer_unordered(CONCURRENT_SHARDS);
        while let Some((shard, result)) = results.next().await {
            let Some((node, outcome)) = result else {
                self.silent
                    .lock()
                    .extend((!patience.is_zero()).then_some(shard));
                continue;
            };
            self.silent.lock().remove(&shard);
            // A failure waits for the other requests. The release could otherwise overtake a pin, whose
            // copy would then stay for a lease and make the next attempt fail as well.
            let response = match outcome {
                Ok(response) => response,
                Err(error) => {
                    failure.get_or_insert_with(|| self.failure(shard, node, &error));
                    continue;
                }
            };
            if matches!(request, ShardRequest::Pin | ShardRequest::PinBriefly) {
                self.add_copy_time(node, Duration::from_micros(response.copy_us.unwrap_or(0)));
                self.pins
                    .send_modify(|pins| pins.extend([(shard, (node, response.position))]));
            }
            responses.insert(shard, response);
        }
        failure.map_or(Ok(responses), Err)
    }

    async fn ask_leader(
        &self,
        shard: ShardId,
        request: &ShardRequest,
        until: Instant,
    ) -> Option<(NodeId, Outcome)> {
        loop {
            if let Some(leader) = self.admin().cluster.leaders().get(shard) {
                let request = Request::Shard(shard.0, request.clone());
                match self.caller.call(leader.node, request, LEADER_TIMEOUT).await {
                    Err(SourceError::Unavailable) => {}
                    outcome => return Some((leader.node, outcome)),
                }
            }
            if Instant::now() >= until || self.silent.lock().contains(&shard) {
                return None;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Sends a request to the node that holds a shard's copy, whether or not it still leads.
    pub(super) async fn ask_holder(
        &self,
        shard: ShardId,
        node: NodeId,
        request: ShardRequest,
    ) -> Result<Response, BackupError> {
        let (until, request) = (
            Instant::now() + OUTAGE_MAX,
            Request::Shard(shard.0, request),
        );
        loop {
            match self.caller.call(node, request.clone(), READ_TIMEOUT).await {
                Err(SourceError::Unavailable) if Instant::now() < until => sleep(RETRY_DELAY).await,
                outcome => return outcome.map_err(|error| self.failure(shard, node, &error)),
            }
        }
    }

    /// Asks the sources to keep their copies. The next instant notices if one has failed to.
    pub(super) async fn keep_copies(&self, replaces: Option<String>) {
        let request = &ShardRequest::Keep { replaces };
        let keep = |(shard, (node, _)): (ShardId, (NodeId, Position))| async move {
            let request = Request::Shard(shard.0, request.clone());
            let _ = self.caller.call(node, request, LEADER_TIMEOUT).await;
        };
        stream::iter(self.pins())
            .for_each_concurrent(CONCURRENT_SHARDS, keep)
            .await;
    }

    pub(super) fn failure(&self, shard: ShardId, node: NodeId, error: &SourceError) -> BackupError {
        let table = self.admin().cluster.metadata().table().read();
        let node = table
            .node(node)
            .map_or_else(|| node.to_string(), |node| node.name.clone());
        match error {
            SourceError::NotKept => BackupError::NeedsWitnesses,
            SourceError::DiskAlarm => BackupError::DiskAlarm,
            SourceError::MemoryAlarm => BackupError::MemoryAlarm(node),
            SourceError::Unavailable
            | SourceError::Lost
            | SourceError::Busy
            | SourceError::Unreadable(_) => BackupError::Source {
                shard: shard.0,
                node,
                cause: error.to_string(),
            },
        }
    }
}

impl Caller {
    async fn call(&self, node: NodeId, request: Request, limit: Duration) -> Outcome {
        let (cluster, backup) = (&self.admin.cluster, self.backup.clone());
        let outcome = async {
            if node == cluster.id() {
                return timeout(limit, source::serve(&self.admin, backup, request))
                    .await
                    .ok();
            }
            let request = serde_json::to_value(request).ok()?;
            let request = serde_json::to_vec(&AdminRequest::Backup { backup, request }).ok()?;
            let response = cluster.request_peer(node, Frame::new(Bytes::new(), request), limit);
            protocol::decode(&response.await?.bulk)
        };
        outcome.await.unwrap_or(Err(SourceError::Unavailable))
    }

    /// Renews the copies until the sender of `pins` is dropped, and then releases them.
    async fn maintain_copies(self, mut pins: watch::Receiver<Pins>) {
        let interval = COPY_LEASE / RENEWALS_PER_LEASE;
        while timeout(interval, pins.wait_for(|_| false)).await.is_err() {
            let mut held: BTreeMap<NodeId, Vec<u16>> = BTreeMap::new();
            for (shard, (node, _)) in pins.borrow().iter() {
                held.entry(*node).or_default().push(shard.0);
            }
            let renew = |(node, shards)| self.call(node, Request::Renew(shards), interval);
            // The next read reports a copy that has expired.
            futures::future::join_all(held.into_iter().map(renew)).await;
        }
        // Any node may hold a copy whose response was lost.
        let mut nodes = self.admin.cluster.linked_peers();
        nodes.push(self.admin.cluster.id());
        let release = |node| self.call(node, Request::Release, interval);
        futures::future::join_all(nodes.into_iter().map(release)).await;
    }
}
