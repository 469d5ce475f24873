//! [`LocalNode`]: this node's identity, configuration, runtime and source of randomness.

use crate::config::Config;
use crate::spans::MarkBudget;
use crate::tasks::SpawnBoxed as _;
use base64::Engine;
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::StdRng;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;
use warren_consensus::HeartbeatSchedule;
use warren_memory::Ledger;
use warren_model::{Incarnation, NodeId, SessionId};
use warren_storage::{Space, Storage, StorageError, Write};

/// The facts about this node that do not depend on its peers.
pub struct LocalNode {
    pub(crate) id: NodeId,
    pub config: Config,
    pub(crate) memory: Arc<Ledger>,
    /// The runtime for sessions and background tasks.
    pub runtime: Handle,
    /// The seeded generator. Simulations replay only if the order of draws stays the same.
    pub random: Mutex<StdRng>,
    pub started: Instant,
    /// Lets periodic tasks share their wake-ups.
    pub schedule: Arc<HeartbeatSchedule>,
    /// Whether clients must wait for definitions that are imported at startup.
    pub importing_definitions: watch::Sender<bool>,
    /// The listeners of [`Config::listeners`], and those that were opened later.
    pub listeners: Mutex<Vec<(String, String)>>,
    /// The incarnation with which this process started.
    pub first_incarnation: Incarnation,
    pub(crate) mark_budget: MarkBudget,
    incarnation: AtomicU64,
    has_announced_stop: AtomicBool,
    stopping: AtomicBool,
    /// One bit for each shard thread that is opening the queues of a new leader.
    opening_threads: AtomicU64,
}

impl LocalNode {
    pub fn new(
        id: NodeId,
        incarnation: Incarnation,
        config: Config,
        runtime: Handle,
        random: StdRng,
        schedule: Arc<HeartbeatSchedule>,
    ) -> Self {
        let settings = &config.settings;
        let (available, watermark) = (settings.memory_bytes, settings.memory_watermark);
        Self {
            id,
            memory: Ledger::new(available, watermark, settings.limits.message_max),
            listeners: Mutex::new(config.listeners.clone()),
            config,
            runtime,
            random: Mutex::new(random),
            started: Instant::now(),
            schedule,
            importing_definitions: watch::Sender::new(false),
            first_incarnation: incarnation,
            mark_budget: MarkBudget::default(),
            incarnation: AtomicU64::new(incarnation.0),
            has_announced_stop: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            opening_threads: AtomicU64::new(0),
        }
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(Ordering::Acquire))
    }

    /// Makes the log show `name` instead of the node's id.
    pub fn name_in_log(&self, node: NodeId, name: &str) {
        if let Some(log) = &self.config.log {
            log.name_node(node, name);
        }
    }

    /// Returns whether this node is about to stop. Unlike [`Self::is_stopping`], this includes the
    /// time in which its shovels and federation links finish.
    pub(crate) fn has_announced_stop(&self) -> bool {
        self.has_announced_stop.load(Ordering::Acquire)
    }

    /// Returns whether shutdown has begun.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Records whether the shard thread with this index is opening the queues of a new leader.
    pub fn set_opening_queues(&self, thread: usize, is_opening: bool) {
        if is_opening {
            self.opening_threads
                .fetch_or(1 << thread, Ordering::Relaxed);
        } else {
            self.opening_threads
                .fetch_and(!(1 << thread), Ordering::Relaxed);
        }
    }

    pub(crate) fn is_opening_queues(&self, thread: usize) -> bool {
        self.opening_threads.load(Ordering::Relaxed) & (1 << thread) != 0
    }

    /// Returns the session id that represents the node itself in commands.
    pub fn own_session(&self) -> SessionId {
        SessionId {
            node: self.id,
            incarnation: self.incarnation(),
            number: 0,
        }
    }

    pub(crate) fn random_number(&self) -> u64 {
        self.random.lock().next_u64()
    }

    /// Generates a random, globally unique name of 22 characters.
    pub fn unique_name(&self) -> String {
        base64::engine::general_purpose::URL_SAFE_NO_PAD
            .encode(random_bytes::<16>(&mut self.random.lock()))
    }

    /// Runs blocking work, such as disk I/O, off the async worker threads.
    pub fn spawn_blocking(&self, work: impl FnOnce() + Send + 'static) {
        // All callers then share one instance of tokio's task harness.
        self.spawn_boxed_blocking(Box::new(work));
    }

    fn spawn_boxed_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        if self.config.seed.is_some() {
            // A simulation has one thread. The delay lets other tasks interleave, as they would in
            // production.
            drop(self.runtime.spawn_boxed(async {
                tokio::time::sleep(Duration::from_millis(1)).await;
                work();
            }));
        } else {
            drop(self.runtime.spawn_blocking(work));
        }
    }

    /// Returns the number of tasks waiting for a thread on the runtime of workers and sessions.
    pub fn run_queue_depth(&self) -> usize {
        self.runtime.metrics().global_queue_depth()
    }

    pub fn set_incarnation(&self, incarnation: Incarnation) {
        self.incarnation.store(incarnation.0, Ordering::Release);
    }

    pub(crate) fn announce_stop(&self) {
        self.has_announced_stop.store(true, Ordering::Release);
    }

    pub fn begin_shutdown(&self) {
        self.stopping.store(true, Ordering::Release);
    }
}

/// Reads the node's `identity` or `incarnation`. Fails with [`io::ErrorKind::InvalidData`] if the
/// record is not a number.
pub fn load_number(storage: &dyn Storage, key: &str) -> io::Result<Option<u64>> {
    let stored = storage.state().get(Space::Node, key.as_bytes());
    let number = |bytes: bytes::Bytes| bytes[..].try_into().map(u64::from_be_bytes);
    let number = stored.map_err(io::Error::other)?.map(number).transpose();
    number.map_err(|_| io::Error::new(io::ErrorKind::InvalidData, format!("its {key} is corrupt")))
}

/// Persists the incarnation, so that the next start uses a later one.
pub fn store_incarnation(
    storage: &dyn Storage,
    incarnation: Incarnation,
) -> Result<(), StorageError> {
    let state = storage.state();
    state.write(
        Space::Node,
        vec![Write::Put(
            "incarnation".into(),
            incarnation.0.to_be_bytes().to_vec().into(),
        )],
    )?;
    state.sync()
}

pub fn random_bytes<const N: usize>(random: &mut StdRng) -> [u8; N] {
    let mut bytes = [0; N];
    random.fill_bytes(&mut bytes);
    bytes
}
