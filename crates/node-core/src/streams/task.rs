//! The task behind a [`StreamSession`]. It sends appends and requests to the streams' leaders,
//! resends them to each new leader, and passes the results back.
//!
//! Invariant: the requests to one shard are sent in order, also when they are resent. An idle task
//! has no timer.

use super::{StreamAppend, StreamError, StreamProgress, StreamSession, Streams};
use crate::cluster::inbox::InboxMessage;
use crate::cluster::messaging::RECOVERED_REASON;
use crate::cluster::wire::{
    QueueRequest, QueueRequestKind, QueueResponse, ToQueueLeader, ToSession,
};
use crate::proposals::COMMAND_TIMEOUT;
use crate::publish::{PublishTag, Publisher};
use crate::reclaim::spare::{SpareReview, SpareUse};
use crate::tasks::SpawnBoxed as _;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use warren_model::command::QueueLocation;
use warren_model::{QueueId, QueueRef, SessionId, ShardId};
use warren_queue::stream::{StreamRequest, StreamResponse};

/// How often requests are retried or timed out, and readers' progress is reported.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a reader's removal waits for the leader.
const DETACH_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum commands per iteration.
const BATCH_MAX: usize = 256;
/// Maximum requests without a response, other than those of readers, which have two at most.
const PENDING_MAX: usize = 16 * 1024;
/// The id of a request whose response is not awaited.
const UNAWAITED: u64 = 0;

type Reply = oneshot::Sender<Result<StreamResponse, StreamError>>;

/// The replica to which a request is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Target {
    Leader,
    /// This node's replica, and then the leader if that cannot serve the request.
    LocalReplica,
}

pub(super) enum Command {
    Append(QueueRef, StreamAppend, oneshot::Sender<Vec<u32>>),
    Request(QueueRef, StreamRequest, Target, Reply),
    /// Attach this reader to each new leader, until it is detached.
    AddReader(u32, QueueRef, StreamProgress),
    /// The reader has progress to report.
    Progressed(u32),
}

struct PendingAppend {
    /// The entries without an outcome.
    remaining: usize,
    refused: Vec<u32>,
    is_deduplicated: bool,
    reply: oneshot::Sender<Vec<u32>>,
}

struct PendingRequest {
    stream: QueueRef,
    request: StreamRequest,
    target: Target,
    /// `None` for a read, which waits for as long as the stream exists.
    deadline: Option<Instant>,
    reply: Reply,
}

struct SessionTask {
    streams: Arc<Streams>,
    id: SessionId,
    /// The connection that the session belongs to.
    owner: Option<SessionId>,
    publisher: Publisher,
    /// Keyed by the publish sequence number of their first entry.
    appends: BTreeMap<u64, PendingAppend>,
    next_sequence: u64,
    appended_bytes: u64,
    spare_review: SpareReview,
    requests: BTreeMap<u64, PendingRequest>,
    last_request: u64,
    /// The requests that no leader has, by the location of their stream.
    unsent: BTreeMap<ShardId, BTreeSet<u64>>,
    /// The latest pending change of each stored offset.
    offset_changes: BTreeMap<(QueueId, Vec<u8>), u64>,
    readers: BTreeMap<u32, (QueueRef, StreamProgress)>,
    progressed: BTreeSet<u32>,
    tick_at: Option<Instant>,
}

/// Starts a session's task, and returns its handle.
pub(super) fn spawn(streams: Arc<Streams>, owner: Option<SessionId>) -> StreamSession {
    let ((sender, inbox), (commands, receiver)) =
        (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let id = streams.handles.messenger.register_session(sender);
    let task = SessionTask {
        publisher: Publisher::new(streams.handles.clone(), id),
        streams: streams.clone(),
        id,
        owner,
        appends: BTreeMap::new(),
        next_sequence: 0,
        appended_bytes: 0,
        spare_review: SpareReview::default(),
        requests: BTreeMap::new(),
        last_request: UNAWAITED,
        unsent: BTreeMap::new(),
        offset_changes: BTreeMap::new(),
        readers: BTreeMap::new(),
        progressed: BTreeSet::new(),
        tick_at: None,
    };
    streams
        .handles
        .cluster
        .local
        .runtime
        .spawn_boxed(task.run(receiver, inbox));
    StreamSession {
        streams,
        id,
        commands,
        last_reader: Arc::default(),
    }
}

impl SessionTask {
    async fn run(
        mut self,
        mut commands: mpsc::UnboundedReceiver<Command>,
        mut inbox: mpsc::UnboundedReceiver<InboxMessage>,
    ) {
        let (mut taken, mut has_callers) = (Vec::new(), true);
        // Finish what the callers have started, even if they are gone.
        while has_callers || !self.requests.is_empty() || !self.appends.is_empty() {
            let wake = self
                .publisher
                .next_deadline()
                .into_iter()
                .chain(self.tick_at)
                .chain(self.spare_review.deadline())
                .min();
            let timer = async {
                match wake {
                    Some(wake) => sleep_until(wake).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Some(message) = inbox.recv() => if self.handle_message(message).is_break() {
                    return;
                },
                count = commands.recv_many(&mut taken, BATCH_MAX), if has_callers => {
                    has_callers = count > 0;
                    taken.drain(..).for_each(|command| self.handle_command(command));
                }
                () = timer => {}
            }
            if self.tick_at.is_some_and(|at| at <= Instant::now()) {
                self.tick();
            }
            self.publisher.flush();
            let outcomes = self.publisher.outcomes().collect();
            self.complete_appends(outcomes);
            let expired = self.publisher.expire_batches();
            let unsent: Vec<_> = self.publisher.outcomes().collect();
            // After a refusal, a later publishing id would be stored and make the retry count as a
            // duplicate. A client that has lost its connection resends in order.
            if unsent.iter().any(|(tag, _)| self.is_deduplicated(*tag)) {
                return tracing::debug!("stream session ended: a named publisher found no leader");
            }
            self.complete_appends(unsent);
            if let Err(error) = expired {
                return tracing::debug!(%error, "stream session ended");
            }
            self.release_idle_buffers();
        }
    }

    fn release_idle_buffers(&mut self) {
        let spare = SpareUse {
            bytes: self.publisher.spare_bytes() as u64,
            transferred: self.appended_bytes,
        };
        let is_scarce = self.streams.handles.alarms.memory.is_scarce();
        if self
            .spare_review
            .should_release(Instant::now(), spare, is_scarce)
        {
            self.publisher.release_spare_memory();
        }
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Append(_, entries, reply) if entries.is_empty() => {
                drop(reply.send(Vec::new()));
            }
            Command::Append(stream, entries, reply) => {
                let first = self.next_sequence;
                self.next_sequence += entries.len() as u64;
                self.appended_bytes += entries.bytes() as u64;
                self.publisher
                    .append_records(stream, entries.records(), entries.bytes(), first);
                let append = PendingAppend {
                    remaining: entries.len(),
                    refused: Vec::new(),
                    is_deduplicated: entries.is_deduplicated,
                    reply,
                };
                self.appends.insert(first, append);
            }
            Command::Request(stream, request, target, reply) => {
                self.start_request(stream, request, target, reply)
            }
            Command::AddReader(reader, stream, progress) => {
                self.readers.insert(reader, (stream, progress));
            }
            Command::Progressed(reader) => {
                self.progressed.insert(reader);
                self.schedule_tick();
            }
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other messages concern only connections and consumers of queues"
    )]
    fn handle_message(&mut self, message: InboxMessage) -> ControlFlow<()> {
        match message {
            InboxMessage::Queue(ToSession::Published {
                shard,
                number,
                refused,
            }) => self.publisher.handle_outcome(shard, number, &refused),
            InboxMessage::Queue(ToSession::Held { shard, number }) => {
                self.publisher.extend_deadlines(shard, number);
            }
            InboxMessage::Queue(ToSession::Response { id, response }) => {
                self.handle_response(id, response)
            }
            InboxMessage::LeaderAnnounced(guard) => {
                self.leader_announced(guard.shard, guard.leader.term)
            }
            InboxMessage::ShardRecovered(shard) if self.has_used(shard) => {
                if let Some(owner) = self.owner {
                    let close = InboxMessage::Close(RECOVERED_REASON.into());
                    self.streams
                        .handles
                        .messenger
                        .notify_local_session(owner, close);
                }
                return ControlFlow::Break(());
            }
            InboxMessage::Close(_) => return ControlFlow::Break(()),
            _ => {}
        }
        ControlFlow::Continue(())
    }

    /// Returns whether the session has appended to a shard, or reads from it.
    fn has_used(&self, shard: ShardId) -> bool {
        let mut streams = self.readers.values().map(|(stream, _)| stream.location);
        self.publisher.has_used(shard) || streams.any(|at| at == QueueLocation::Shard(shard))
    }

    fn start_request(
        &mut self,
        stream: QueueRef,
        request: StreamRequest,
        target: Target,
        reply: Reply,
    ) {
        let QueueLocation::Shard(shard) = stream.location else {
            return drop(reply.send(Err(StreamError::NotFound)));
        };
        if request.reader().is_none() && self.requests.len() >= PENDING_MAX + 2 * self.readers.len()
        {
            return drop(reply.send(Err(StreamError::Unavailable)));
        }
        self.last_request += 1;
        let (id, mut timeout) = (self.last_request, Some(COMMAND_TIMEOUT));
        match &request {
            StreamRequest::Read(_) | StreamRequest::ReadWithin(..) => timeout = None,
            StreamRequest::Detach { reader } => {
                if !self.remove_reader(*reader) {
                    return drop(reply.send(Ok(StreamResponse::Done)));
                }
                timeout = Some(DETACH_TIMEOUT);
            }
            StreamRequest::SetOffset { name, .. } => {
                self.offset_changes.insert((stream.id, name.clone()), id);
            }
            StreamRequest::Attach { .. }
            | StreamRequest::Truncate { .. }
            | StreamRequest::Query(_) => {}
        }
        if timeout.is_some() {
            self.schedule_tick();
        }
        let pending = PendingRequest {
            stream,
            request,
            target,
            deadline: timeout.map(|timeout| Instant::now() + timeout),
            reply,
        };
        self.requests.insert(id, pending);
        self.unsent.entry(shard).or_default().insert(id);
        self.send_unsent(shard);
    }

    /// Reports a reader's final progress and drops its requests. Returns false if it is unknown.
    fn remove_reader(&mut self, reader: u32) -> bool {
        self.attach(reader);
        self.requests
            .retain(|_, pending| pending.request.reader() != Some(reader));
        self.readers.remove(&reader).is_some()
    }

    fn handle_response(&mut self, id: u64, response: QueueResponse) {
        let Some(pending) = self.requests.get_mut(&id) else {
            return;
        };
        if let QueueResponse::Stream(response) = response {
            return self.complete(id, Ok(*response));
        }
        if let QueueLocation::Shard(shard) = pending.stream.location {
            self.unsent.entry(shard).or_default().insert(id);
            match std::mem::replace(&mut pending.target, Target::Leader) {
                Target::LocalReplica => self.send_unsent(shard),
                // The node no longer leads, or its routing table is behind this one. If the stream
                // is deleted, the tick will notice.
                Target::Leader => self.schedule_tick(),
            }
        }
    }

    fn complete(&mut self, id: u64, result: Result<StreamResponse, StreamError>) {
        let Some(pending) = self.requests.remove(&id) else {
            return;
        };
        if let StreamRequest::SetOffset { name, .. } = pending.request {
            let key = (pending.stream.id, name);
            if self.offset_changes.get(&key) == Some(&id) {
                self.offset_changes.remove(&key);
            }
        }
        // The caller may not be waiting for the result.
        let _ = pending.reply.send(result);
    }

    fn is_deduplicated(&self, tag: PublishTag) -> bool {
        let append = self.appends.range(..=tag.sequence).next_back();
        append.is_some_and(|(_, append)| append.is_deduplicated)
    }

    fn complete_appends(&mut self, outcomes: Vec<(PublishTag, bool)>) {
        for (PublishTag { sequence, .. }, is_accepted) in outcomes {
            let Some((&first, append)) = self.appends.range_mut(..=sequence).next_back() else {
                continue;
            };
            append
                .refused
                .extend((!is_accepted).then_some((sequence - first) as u32));
            append.remaining -= 1;
            if append.remaining == 0
                && let Some(mut append) = self.appends.remove(&first)
            {
                append.refused.sort_unstable();
                let _ = append.reply.send(append.refused);
            }
        }
    }

    /// Resends a shard's appends and requests, and attaches its readers.
    fn leader_announced(&mut self, shard: ShardId, term: u64) {
        if !self.publisher.leader_announced(shard, term) {
            return;
        }
        let is_of_shard = |stream: &QueueRef| stream.location == QueueLocation::Shard(shard);
        let requests = self.requests.iter();
        let ids = requests.filter_map(|(id, pending)| is_of_shard(&pending.stream).then_some(*id));
        self.unsent.insert(shard, ids.collect());
        self.send_unsent(shard);
        let readers = self.readers.iter();
        let readers = readers.filter_map(|(id, (stream, _))| is_of_shard(stream).then_some(*id));
        for reader in readers.collect::<Vec<_>>() {
            self.attach(reader);
        }
    }

    fn tick(&mut self) {
        self.tick_at = None;
        let (now, mut failed) = (Instant::now(), Vec::new());
        let unsent: BTreeSet<u64> = self.unsent.values().flatten().copied().collect();
        for (id, pending) in &self.requests {
            let is_overdue = pending.deadline.is_some_and(|deadline| deadline <= now);
            if (is_overdue || unsent.contains(id)) && !self.streams.exists(pending.stream.id) {
                failed.push((*id, StreamError::NotFound));
            } else if is_overdue {
                failed.push((*id, StreamError::Unavailable));
            }
        }
        for (id, error) in failed {
            self.complete(id, Err(error));
        }
        for shard in self.unsent.keys().copied().collect::<Vec<_>>() {
            self.send_unsent(shard);
        }
        for reader in std::mem::take(&mut self.progressed) {
            self.attach(reader);
        }
        if self
            .requests
            .values()
            .any(|pending| pending.deadline.is_some())
        {
            self.schedule_tick();
        }
    }

    fn schedule_tick(&mut self) {
        self.tick_at
            .get_or_insert_with(|| Instant::now() + TICK_INTERVAL);
    }

    /// Sends a shard's unsent requests in order, until its leader is unreachable.
    fn send_unsent(&mut self, shard: ShardId) {
        let mut unsent = self.unsent.remove(&shard).unwrap_or_default();
        while let Some(&id) = unsent.first() {
            if let Some((stream, request)) = self.request_to_send(id)
                && !self.send(stream, id, request)
            {
                self.unsent.insert(shard, unsent);
                return self.schedule_tick();
            }
            unsent.pop_first();
        }
    }

    /// Returns a pending request. A change of a stored offset that is retried must not undo a later
    /// one, so it takes the value of the latest, or fails if that has already completed.
    fn request_to_send(&mut self, id: u64) -> Option<(QueueRef, StreamRequest)> {
        let mut pending = self.requests.get(&id)?;
        if let StreamRequest::SetOffset { name, .. } = &pending.request {
            let latest = self.offset_changes.get(&(pending.stream.id, name.clone()));
            let Some(latest) = latest.and_then(|latest| self.requests.get(latest)) else {
                self.complete(id, Err(StreamError::Unavailable));
                return None;
            };
            pending = latest;
        }
        Some((pending.stream, pending.request.clone()))
    }

    /// Sends a reader's progress. If that fails, the next leader's announcement repeats it.
    fn attach(&mut self, reader: u32) {
        if let Some((stream, progress)) = self.readers.get(&reader) {
            self.send(*stream, UNAWAITED, progress.attach_request());
        }
    }

    fn send(&mut self, stream: QueueRef, id: u64, request: StreamRequest) -> bool {
        self.publisher.flush();
        self.publisher.shard_watches.add(stream.location);
        let handles = &self.streams.handles;
        let Some(mut address) = handles.cluster.worker_for_queue(stream) else {
            return false;
        };
        if self
            .requests
            .get(&id)
            .is_some_and(|pending| pending.target == Target::LocalReplica)
        {
            address.node = handles.cluster.id();
        }
        self.publisher.add_contacted_worker(address);
        let request = ToQueueLeader::Request(QueueRequest {
            session: self.id,
            id,
            queue: stream.id,
            kind: QueueRequestKind::Stream(Box::new(request)),
        });
        handles.messenger.send_to_worker(address, request).is_ok()
    }
}

impl Drop for SessionTask {
    fn drop(&mut self) {
        self.publisher.notify_session_end();
        self.streams.handles.messenger.unregister_session(self.id);
    }
}
