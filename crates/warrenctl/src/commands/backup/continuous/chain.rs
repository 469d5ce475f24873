//! Fetches the instants of one chain from the cluster, and stores them.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::json;
use warren_backup::repository::{ChainId, ChainWriter, FinishedInstant};
use warren_backup::{FollowError, Follower, Increment, InstantSummary, MissingQueue, Received};

use super::encryption::EncryptedStore;
use super::time;
use super::timeout::ResponseTimeout;
use crate::cli::Format;
use crate::client::{Client, Method, Request};
use crate::commands::backup::TIMEOUT;
use crate::commands::backup::progress::Progress;
use crate::failure::Failure;
use crate::output::{self, count};

/// The most requests for one instant that the protocol may ask to repeat at once.
const REQUESTS_MAX: u32 = 4;
/// The nodes spend at most about one part in this many of their time on copying their indexes.
const COPY_PAUSE_FACTOR: u64 = 10;
const READ_BYTES: usize = 128 << 10;

/// The options and the state that all chains of a follower share.
pub(super) struct Settings {
    pub(super) client: Client,
    pub(super) store: EncryptedStore,
    /// The destination's name in messages.
    pub(super) destination: String,
    pub(super) interval: Duration,
    pub(super) keep: Duration,
    pub(super) format: Format,
    pub(super) quiet: bool,
    /// The time of the last complete instant that any chain has stored, or 0.
    pub(super) stored_ms: AtomicU64,
    /// The chains that the last expiry spared for the missing queues that they hold.
    pub(super) holders: Mutex<BTreeSet<ChainId>>,
}

/// A chain that this process writes.
pub(super) struct LiveChain {
    settings: Arc<Settings>,
    client: Client,
    follower: Follower,
    /// Exists from the first response on, which has the cluster's id.
    writer: Option<ChainWriter>,
    /// An instant whose file may or may not be stored. No other can take its place.
    uncommitted: Option<(FinishedInstant, Received)>,
    /// When the first instant was stored, and the last one's summary.
    stored: Option<(Instant, InstantSummary)>,
    /// The copying time of the instant before the last.
    earlier_copy_ms: u64,
    timeout: ResponseTimeout,
    /// For a successor's first instant, the only queues that it may lack.
    may_lack: Option<BTreeSet<String>>,
}

/// Why a request has not produced an instant.
enum AttemptError {
    /// The follower's next request differs, and may succeed at once.
    AskAgain,
    Failed(Failure),
}

impl<T: Into<Failure>> From<T> for AttemptError {
    fn from(failure: T) -> Self {
        Self::Failed(failure.into())
    }
}

impl LiveChain {
    /// Prepares a chain that accepts only the cluster with this id, if one is given.
    pub(super) fn new(settings: &Arc<Settings>, cluster: Option<&str>) -> Self {
        Self {
            settings: settings.clone(),
            client: settings.client.reselecting(),
            follower: Follower::new(cluster.map(str::to_owned)),
            writer: None,
            uncommitted: None,
            stored: None,
            earlier_copy_ms: 0,
            timeout: ResponseTimeout::default(),
            may_lack: None,
        }
    }

    /// Prepares a chain that replaces `old`, whose last instant lacks the queues `missing`.
    ///
    /// It must read all other queues. A damaged message keeps a queue out of a full backup, while the
    /// old chain still gets the queue's new messages.
    pub(super) fn successor(
        settings: &Arc<Settings>,
        old: &ChainId,
        missing: &[MissingQueue],
    ) -> Self {
        Self {
            may_lack: Some(missing.iter().map(MissingQueue::to_string).collect()),
            ..Self::new(settings, Some(old.cluster()))
        }
    }

    /// Returns the chain's writer and its last instant, once it has one.
    pub(super) fn last(&self) -> Option<(&ChainWriter, &InstantSummary)> {
        Some((self.writer.as_ref()?, &self.stored.as_ref()?.1))
    }

    /// Whether the chain is too old or too long.
    pub(super) fn needs_successor(&self) -> bool {
        let (Some(writer), Some((began, last))) = (&self.writer, &self.stored) else {
            return false;
        };
        began.elapsed() > self.settings.keep || writer.has_outgrown(last.live_bytes)
    }

    /// Returns the shortest pause that the nodes need between two requests.
    pub(super) fn pause_min(&self) -> Duration {
        let copy_ms = self.last().map_or(0, |(_, last)| last.copy_ms);
        // One slow copy may have been a stall of the machine.
        let copy_ms = copy_ms.min(self.earlier_copy_ms);
        Duration::from_millis(copy_ms.saturating_mul(COPY_PAUSE_FACTOR))
    }

    /// Stores one instant. After a failure, the next call covers the same changes.
    pub(super) fn advance(&mut self) -> Result<(), Failure> {
        let result = self.fetch().and_then(|()| self.commit());
        self.timeout.adapt(result.is_ok());
        if result.is_err() {
            self.client = self.client.preferring_another_node();
        }
        result
    }

    fn fetch(&mut self) -> Result<(), Failure> {
        if self.uncommitted.is_some() {
            return Ok(());
        }
        for _ in 0..REQUESTS_MAX {
            let attempt = self.request().and_then(|body| self.receive(body));
            if let (Err(_), Some(writer)) = (&attempt, &mut self.writer) {
                writer.abandon(&self.settings.store);
            }
            match attempt {
                Ok(instant) => {
                    self.uncommitted = Some(instant);
                    return Ok(());
                }
                Err(AttemptError::AskAgain) => {}
                Err(AttemptError::Failed(failure)) => return Err(failure),
            }
        }
        let reason = "the leaders or the data of the shards keep changing".to_owned();
        Err(Failure::Unavailable(reason))
    }

    fn request(&mut self) -> Result<Box<dyn Read>, AttemptError> {
        let request = Request {
            query: &[("follow", "true")],
            timeout: Some(self.last().map_or(TIMEOUT, |_| self.timeout.get())),
            ..Request::new(Method::Post, "/api/backup")
        };
        let stored_ms = self.settings.stored_ms.load(Ordering::Relaxed);
        let body = self.follower.request(stored_ms);
        let body = Some(("application/json", body.as_slice()));
        let refusal = match self
            .timeout
            .measure(|| self.client.stream(&request, body))?
        {
            Ok(frames) => return Ok(frames),
            Err(refusal) => refusal,
        };
        Err(match refusal.status {
            409 => {
                self.follower.on_conflict();
                AttemptError::AskAgain
            }
            412 => other_cluster(&self.settings).into(),
            501 => unsupported().into(),
            _ => {
                let empty = Failure::Protocol("the node's response is empty".to_owned());
                let failure = self.client.parse_response(refusal).err();
                failure.unwrap_or(empty).into()
            }
        })
    }

    /// Stores the parts of a response.
    fn receive(
        &mut self,
        mut body: Box<dyn Read>,
    ) -> Result<(FinishedInstant, Received), AttemptError> {
        let (settings, is_full) = (&*self.settings, self.stored.is_none());
        let failed = |error| attempt_error(error, settings);
        if is_full {
            self.writer = None;
        }
        let (mut increment, mut progress) = (self.follower.receive(), None);
        let mut may_lack = self.may_lack.as_ref().filter(|_| is_full);
        let (mut piece, mut bytes) = (vec![0; READ_BYTES], Vec::new());
        while let length @ 1.. = self.timeout.measure(|| read(&mut body, &mut piece))? {
            increment
                .push(&piece[..length], &mut bytes)
                .map_err(failed)?;
            if increment.messages() > 0 {
                check_missing(&increment, may_lack.take())?;
            }
            let Some(header) = increment.header() else {
                continue;
            };
            let writer = match &mut self.writer {
                Some(writer) => writer,
                None => self.writer.insert(begin_chain(&header.cluster_id)?),
            };
            writer.write(&settings.store, &bytes)?;
            bytes.clear();
            let total = header.expected_messages;
            progress
                .get_or_insert_with(|| Progress::new("copying", total, settings.quiet).if_slow())
                .update(increment.messages());
        }
        check_missing(&increment, may_lack)?;
        let received = increment.finish().map_err(failed)?;
        let (summary, writer) = (received.summary(), self.writer.as_mut());
        let writer = writer.ok_or_else(|| broken_transfer("the response is empty"))?;
        let is_complete = summary.missing.is_empty();
        let instant = writer.finish(&settings.store, summary.time_ms, is_complete)?;
        Ok((instant, received))
    }

    fn commit(&mut self) -> Result<(), Failure> {
        if let (Some(writer), Some((instant, _))) = (&mut self.writer, &self.uncommitted) {
            writer.commit(&self.settings.store, instant)?;
        }
        if let Some((_, received)) = self.uncommitted.take() {
            let summary = received.summary().clone();
            self.follower.commit(received);
            if summary.missing.is_empty() {
                let stored_ms = &self.settings.stored_ms;
                stored_ms.store(summary.time_ms, Ordering::Relaxed);
            }
            self.earlier_copy_ms = self.last().map_or(0, |(_, last)| last.copy_ms);
            let began = self.stored.take().map(|(began, _)| began);
            if began.is_none() {
                announce(&summary, self.settings.format);
            }
            self.stored = Some((began.unwrap_or_else(Instant::now), summary));
        }
        Ok(())
    }
}

fn check_missing(
    increment: &Increment<'_>,
    may_lack: Option<&BTreeSet<String>>,
) -> Result<(), Failure> {
    let mut missing = increment.missing().map(MissingQueue::to_string);
    match may_lack.and_then(|may_lack| missing.find(|queue| !may_lack.contains(queue))) {
        Some(queue) => Err(Failure::Unavailable(format!(
            "it would lack {queue}, which is unavailable or damaged; see `warrenctl doctor`"
        ))),
        None => Ok(()),
    }
}

fn begin_chain(cluster: &str) -> Result<ChainWriter, Failure> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new())
        .map_err(|_| Failure::Software("failed to get random bytes".to_owned()))?;
    let id = ChainId::new(cluster, time::now_ms(), u64::from_le_bytes(random.expose()));
    let invalid = || Failure::Protocol("the node sent an invalid cluster id".to_owned());
    id.map(ChainWriter::new).ok_or_else(invalid)
}

fn announce(first: &InstantSummary, format: Format) {
    let fields = json!({
        "time": time::format(first.time_ms),
        "messages": first.messages,
        "queues": first.queues,
        "bytes": first.live_bytes,
    });
    // The backup must outlive the reader of its output.
    let _ = output::print(format, &fields, || {
        format!(
            "{} started a chain: {} in {}, {}\n",
            time::format(time::now_ms()),
            count(first.messages as usize, "message"),
            count(first.queues as usize, "queue"),
            output::format_size(first.live_bytes)
        )
    });
}

fn read(body: &mut dyn Read, piece: &mut [u8]) -> Result<usize, Failure> {
    loop {
        match body.read(piece) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            result => return result.map_err(|error| broken_transfer(&error.to_string())),
        }
    }
}

fn attempt_error(error: FollowError, settings: &Settings) -> AttemptError {
    match error {
        FollowError::Diverged => AttemptError::AskAgain,
        FollowError::OtherCluster(_) => other_cluster(settings).into(),
        FollowError::Unsupported => unsupported().into(),
        FollowError::Invalid(cause) => broken_transfer(&cause).into(),
        FollowError::Failed(reason) => Failure::Unavailable(reason).into(),
    }
}

fn broken_transfer(cause: &str) -> Failure {
    Failure::Unavailable(format!("the transfer from the node failed: {cause}"))
}

fn other_cluster(settings: &Settings) -> Failure {
    Failure::Data(format!(
        "{} has the chains of another cluster than the one at this address; check --url, or follow a new, restored or forced cluster into a new destination",
        settings.destination
    ))
}

fn unsupported() -> Failure {
    Failure::Data(
        "continuous backup requires feature level 12; upgrade all nodes, and use `warrenctl backup create` until then".to_owned(),
    )
}
