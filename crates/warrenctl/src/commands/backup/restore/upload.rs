//! Sends the messages that the cluster lacks, and then the keys and the streams' names.
//!
//! Several partitions are loaded at a time. Each prepares its next request while the last is in flight.
//!
//! Invariant: a partition sends a request only after its previous one has succeeded, so a queue's progress
//! never passes a message that it has not received.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::resume_unwind;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, Scope, ScopedJoinHandle};

use warren_api_types::restore::RestoreState;
use warren_backup::{Frame, MessageFrame, QueueInfo, QueueNumber, StoredQueue};

use super::api::{PAGE_QUEUES, RestoreApi, Step};
use super::claims::Claims;
use super::partitions::{self, Partition};
use super::source::Source;
use crate::commands::backup::progress::Progress;
use crate::failure::Failure;
use crate::output;

const REQUEST_BYTES_MIN: usize = 4 << 20;
const REQUEST_BYTES_MAX: usize = 8 << 20;
const IN_FLIGHT_BYTES_MAX: u64 = 48 << 20;
/// The bytes that a message adds to a request once a node has decoded it.
const DECODED_MESSAGE_BYTES: usize = 128;
/// A node accepts requests of this size plus that of its largest message.
const ALWAYS_ACCEPTED_BYTES: usize = 32 << 20;

struct Upload<'a> {
    source: &'a Source,
    api: &'a RestoreApi<'a>,
    /// The queues to load, each with the first position that it lacked at the start.
    queues: BTreeMap<QueueNumber, (&'a QueueInfo, u64)>,
    /// Whether they are exempt from `max-bytes`.
    is_exempt: bool,
    in_flight_bytes: usize,
    shared: &'a Mutex<Shared>,
}

/// The state of all workers.
struct Shared {
    waiting: Vec<Partition>,
    workers: usize,
    messages: u64,
    progress: Progress,
    /// The first failure, which stops the other workers.
    failure: Option<Failure>,
}

/// Keeps about `budget` bytes in flight, or one request if that is more.
pub(super) fn run(
    source: &Source,
    api: &RestoreApi<'_>,
    claims: &Claims,
    budget: u64,
    quiet: bool,
) -> Result<(), Failure> {
    let (messages, mut progress) = (
        claims.loaded_messages(),
        Progress::new("loading", source.messages(), quiet),
    );
    progress.update(messages);
    let shared = Mutex::new(Shared {
        waiting: Vec::new(),
        workers: 0,
        messages,
        progress,
        failure: None,
    });
    for is_exempt in [true, false] {
        let unfinished = claims.filter(|queue, target| {
            target.state != RestoreState::Loaded && api.is_exempt(&queue.info.vhost) == is_exempt
        });
        let upload = Upload {
            source,
            api,
            queues: unfinished
                .iter()
                .map(|(queue, target)| (queue.info.number, (&queue.info, target.next_position)))
                .collect(),
            is_exempt,
            in_flight_bytes: budget.min(IN_FLIGHT_BYTES_MAX) as usize,
            shared: &shared,
        };
        if !unfinished.queues.is_empty() {
            upload.load(&unfinished.queues)?;
        }
    }
    Ok(())
}

impl Upload<'_> {
    fn load(&self, queues: &[StoredQueue]) -> Result<(), Failure> {
        let mut waiting = partitions::divide(queues);
        let largest = queues
            .iter()
            .map(|queue| queue.record_bytes_max)
            .fold(REQUEST_BYTES_MIN, usize::max);
        let workers = (self.in_flight_bytes / largest).max(1).min(waiting.len());
        let first_partitions = waiting.split_off(waiting.len() - workers);
        self.shared().waiting = waiting;
        self.shared().workers = workers;
        thread::scope(|scope| {
            for partition in first_partitions {
                scope.spawn(|| self.work(partition));
            }
        });
        self.shared().failure.take().map_or(Ok(()), Err)?;
        self.with_requests(|requests| {
            self.source
                .backup
                .read_state(&mut |frame| requests.add_state(&frame))
        })
    }

    fn work(&self, first: Partition) {
        let next_partition = || self.shared().waiting.pop();
        let result = self.with_requests(|requests| {
            let partitions = [first]
                .into_iter()
                .chain(std::iter::from_fn(next_partition));
            let mut sections = partitions.flat_map(|partition| partition.sections);
            sections.try_for_each(|section| {
                self.source
                    .read_messages(section, &mut |message| requests.add_message(message))
            })
        });
        let mut shared = self.shared();
        shared.workers -= 1;
        shared.failure = shared.failure.take().or(result.err());
    }

    /// Sends everything that `fill` adds, in order.
    fn with_requests(
        &self,
        fill: impl FnOnce(&mut Requests<'_, '_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        thread::scope(|scope| {
            let mut requests = Requests {
                upload: self,
                scope,
                in_flight: None,
                bytes_max: self.request_bytes()?,
                frames: Vec::new(),
                referenced: BTreeSet::new(),
                messages: 0,
            };
            fill(&mut requests)?;
            requests.flush()?;
            requests.await_response()
        })
    }

    /// Returns a worker's share of the budget, or fails if it must stop.
    fn request_bytes(&self) -> Result<usize, Failure> {
        let shared = self.shared();
        match shared.failure {
            Some(_) => Err(Failure::Unavailable("another upload has failed".to_owned())),
            None => Ok((self.in_flight_bytes / shared.workers.max(1))
                .clamp(REQUEST_BYTES_MIN, REQUEST_BYTES_MAX)),
        }
    }

    fn send(&self, frames: &[u8], messages: u64) -> Result<(), Failure> {
        let sent = self.api.send_frames(Step::Load, self.is_exempt, frames);
        // The refusal may look like a broken connection, because the node stops reading.
        if sent.is_err() && frames.len() > ALWAYS_ACCEPTED_BYTES {
            output::write_status(&format!(
                "the next message has {}; if that exceeds limits.message_bytes_max, raise the limit and repeat the command",
                output::format_size(frames.len() as u64)
            ));
        }
        sent?;
        let shared = &mut *self.shared();
        shared.messages += messages;
        shared.progress.update(shared.messages);
        Ok(())
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The requests of one worker.
struct Requests<'scope, 'env> {
    upload: &'env Upload<'env>,
    scope: &'scope Scope<'scope, 'env>,
    in_flight: Option<ScopedJoinHandle<'scope, Result<(), Failure>>>,
    bytes_max: usize,
    /// The frames of the next request, the queues that they describe, and their messages.
    frames: Vec<u8>,
    referenced: BTreeSet<QueueNumber>,
    messages: u64,
}

impl Requests<'_, '_> {
    fn add_state(&mut self, frame: &Frame) -> Result<(), Failure> {
        if let Frame::Keys(queue, _) | Frame::Tracking(queue, _) = frame
            && self.upload.queues.contains_key(queue)
        {
            self.prepare(0, [*queue].into_iter())?;
            frame.encode(&mut self.frames);
        }
        Ok(())
    }

    fn add_message(&mut self, mut message: MessageFrame) -> Result<(), Failure> {
        message.placements.retain(|placement| {
            self.upload
                .queues
                .get(&placement.queue)
                .is_some_and(|(_, next)| placement.position >= *next)
        });
        if message.placements.is_empty() {
            return Ok(());
        }
        let queues = message.placements.iter().map(|placement| placement.queue);
        self.prepare(message.record.len(), queues)?;
        self.messages += message.placements.len() as u64;
        Frame::Message(message).encode(&mut self.frames);
        Ok(())
    }

    /// Makes room for a frame of about `bytes`, and describes its queues.
    fn prepare(
        &mut self,
        bytes: usize,
        queues: impl Iterator<Item = QueueNumber> + Clone,
    ) -> Result<(), Failure> {
        let new_queues = queues
            .clone()
            .filter(|queue| !self.referenced.contains(queue))
            .count();
        let has_too_many_queues =
            new_queues > 0 && self.referenced.len() + new_queues > PAGE_QUEUES;
        if has_too_many_queues
            || self.frames.len() + bytes + self.messages as usize * DECODED_MESSAGE_BYTES
                > self.bytes_max
        {
            self.flush()?;
        }
        for queue in queues.filter(|queue| self.referenced.insert(*queue)) {
            Frame::Queue(self.upload.queues[&queue].0.clone()).encode(&mut self.frames);
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        if self.frames.is_empty() {
            return Ok(());
        }
        self.await_response()?;
        self.bytes_max = self.upload.request_bytes()?;
        let frames = std::mem::replace(&mut self.frames, Vec::with_capacity(self.bytes_max));
        let (upload, messages) = (self.upload, std::mem::take(&mut self.messages));
        self.referenced.clear();
        self.in_flight = Some(self.scope.spawn(move || upload.send(&frames, messages)));
        Ok(())
    }

    fn await_response(&mut self) -> Result<(), Failure> {
        let request = self.in_flight.take();
        request.map_or(Ok(()), |request| {
            request.join().unwrap_or_else(|panic| resume_unwind(panic))
        })
    }
}
