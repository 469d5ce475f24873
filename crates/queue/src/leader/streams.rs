//! The leader's side of streams: serves reads and queries, and enforces retention.
//!
//! A stream is served as a queue that stays empty, which handles deletion, timers and statistics,
//! together with a [`ServedStream`].
//!
//! Invariants:
//! - A stream's layout is in the log before its first entry, so replicas know that it is a stream.
//! - Reads need no lease, because applied entries never change. Queries do need one.

use super::context::QueueContext;
use super::proposals::DeferredAction;
use super::stream_room::StreamRoom;
use super::{QueueLeader, StepContext};
use crate::protocol::survey::{Survey, SurveyRequest};
use crate::protocol::{QueueOperation, QueueRequest, QueueRequestKind, QueueResponse};
use crate::queue::QueueEnv;
use crate::replica::index::QueueIndex;
use crate::stats::StreamGauges;
use crate::stream::{
    ReadRequest, ReaderLabel, ReaderProgress, ReaderStats, StreamChange, StreamIndex, StreamLayout,
    StreamQuery, StreamRequest, StreamResponse, StreamStats,
};
use crate::stream_read::ReadSource;
use crate::types::discard::DiscardReason;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use warren_amqp091::NOT_IMPLEMENTED;
use warren_model::stream::StreamSettings;
use warren_model::{ConsumerId, QueueId, SessionId};

/// How soon retention is checked again while the routing table may be stale.
const STALE_TABLE_RETRY_MS: u64 = 1000;

/// A stream's readers and waiting requests.
#[derive(Debug, Default)]
pub(super) struct ServedStream {
    /// The number of messages, as of the last applied entry.
    pub(super) messages: u64,
    /// Whether this leader has accepted an entry, which may still be in flight.
    pub(super) was_written: bool,
    pub(super) room: StreamRoom,
    pub(super) readers: BTreeMap<ConsumerId, (ReaderProgress, ReaderLabel)>,
    /// The reads of offsets that the stream has not reached, with their request ids and their
    /// limits on the size of an entry.
    reads: BTreeMap<ConsumerId, (u64, ReadRequest, u32)>,
    /// The stream's next offset when `reads` was last checked.
    reads_checked_at: u64,
    /// Queries that wait for a valid lease.
    queries: Vec<PendingQuery>,
    /// The layout that the log has, or will have once the proposed entries are applied.
    layout: Option<StreamLayout>,
    /// The highest offset to which this leader has proposed to trim.
    trimmed_to: u64,
}

/// A query and the request to which it responds.
#[derive(Debug)]
pub(super) struct PendingQuery {
    queue: QueueId,
    to: (SessionId, u64),
    query: StreamQuery,
}

impl ServedStream {
    pub(super) fn new(stream: Option<&StreamIndex>) -> Self {
        Self {
            messages: stream.map_or(0, StreamIndex::messages),
            layout: stream.map(StreamIndex::layout),
            ..Self::default()
        }
    }

    pub(super) fn gauges(&self, stream: &StreamIndex) -> StreamGauges {
        let (stats, readers) = (stream.stats(), self.readers.values());
        let slowest = readers.map(|(progress, _)| progress.next_offset).min();
        let stored = stream.lowest_stored_offset();
        StreamGauges {
            segments: stats.segments,
            consumer_lag: slowest.map_or(0, |next| stats.lag(next)),
            stored_offset_lag: stored.map_or(0, |last| stats.lag(last.saturating_add(1))),
        }
    }

    pub(super) fn remove_readers(&mut self, readers: RangeInclusive<ConsumerId>) {
        self.readers
            .extract_if(readers.clone(), |_, _| true)
            .for_each(drop);
        self.reads.extract_if(readers, |_, _| true).for_each(drop);
    }

    pub(super) fn has_readers(&self, readers: RangeInclusive<ConsumerId>) -> bool {
        self.readers.range(readers.clone()).next().is_some()
            || self.reads.range(readers).next().is_some()
    }
}

impl QueueLeader {
    /// Handles a request for an open queue if it concerns streams, and otherwise returns it.
    pub(super) fn intercept_stream_request(
        &mut self,
        request: QueueRequest,
        step: &mut StepContext<'_>,
    ) -> Option<QueueRequest> {
        let (served, to) = (&self.queues[&request.queue], (request.session, request.id));
        let operation = match (&request.kind, served.stream.is_some()) {
            (QueueRequestKind::Stream(operation), true) => {
                self.handle_stream_request(request.queue, to, (**operation).clone(), step);
                return None;
            }
            (QueueRequestKind::Stream(_), false) => {
                let response = served.refusal(406, "is not a stream");
                step.out.outbox.respond(to.0, to.1, response);
                return None;
            }
            (QueueRequestKind::Admin(operation), true)
                if matches!(**operation, QueueOperation::Survey(_)) =>
            {
                return Some(request);
            }
            (QueueRequestKind::Get { .. } | QueueRequestKind::GetMany { .. }, true) => "basic.get",
            (QueueRequestKind::Purge, true) => "queue.purge",
            (QueueRequestKind::Admin(_) | QueueRequestKind::Consume { .. }, true) => {
                "this operation is"
            }
            (_, _) => return Some(request),
        };
        let queue = served.description();
        let response = QueueResponse::Refused {
            code: NOT_IMPLEMENTED,
            text: format!("{operation} not supported by stream queues {queue}"),
        };
        step.out.outbox.respond(to.0, to.1, response);
        None
    }

    fn handle_stream_request(
        &mut self,
        queue: QueueId,
        to: (SessionId, u64),
        request: StreamRequest,
        step: &mut StepContext<'_>,
    ) {
        if request.reader().is_some() {
            self.track_session_queue(to.0, queue);
        }
        let (session, _) = to;
        let consumer = |number| ConsumerId { session, number };
        let (change, query) = match request {
            StreamRequest::Attach {
                reader,
                progress,
                label,
            } => {
                self.with_queue(queue, step, |served, _| {
                    let stream = served.stream.as_mut()?;
                    let (before, _) = stream.readers.insert(consumer(reader), (progress, label))?;
                    served.queue.flow.deliver +=
                        progress.delivered.saturating_sub(before.delivered);
                    Some(())
                });
                return respond(to, StreamResponse::Done, step);
            }
            StreamRequest::Detach { reader } => {
                if let Some(stream) = self.stream_mut(queue) {
                    stream.remove_readers(consumer(reader)..=consumer(reader));
                }
                return respond(to, StreamResponse::Done, step);
            }
            StreamRequest::Read(read) => return self.read_stream(queue, to, read, u32::MAX, step),
            StreamRequest::ReadWithin(read, entry_bytes_max) => {
                return self.read_stream(queue, to, *read, entry_bytes_max, step);
            }
            StreamRequest::SetOffset { name, offset } => {
                let change = match offset.filter(|_| step.env.keys_may_grow(queue)) {
                    Some(at) => StreamChange::store_offset(name.clone(), at, step.now.level),
                    None => StreamChange::Offset(name.clone(), offset),
                };
                (Some(change), StreamQuery::Offset(name))
            }
            StreamRequest::Truncate { before } => {
                self.record_trim(queue, before, DiscardReason::Purged, step);
                (Some(StreamChange::Trim(before)), StreamQuery::Stats)
            }
            StreamRequest::Query(query) => (None, query),
        };
        if let Some((term, change)) = self.term.as_mut().zip(change) {
            term.proposals.urgently().stream(queue, &change);
        }
        if matches!(query, StreamQuery::Sequence(_)) {
            self.hurry_named_publishers(queue, step);
        }
        let query = PendingQuery { queue, to, query };
        self.defer_until_applied(DeferredAction::StreamQuery(query), step);
    }

    /// Plans a read, or keeps it until the stream has reached its offset.
    fn read_stream(
        &mut self,
        queue: QueueId,
        (session, id): (SessionId, u64),
        read: ReadRequest,
        entry_bytes_max: u32,
        step: &mut StepContext<'_>,
    ) {
        let source = self.read_source(queue, step);
        if let Some(source) = source.filter(|source| source.has_reached(&read)) {
            step.out
                .stream_reads
                .push(source.read((session, id), read, entry_bytes_max));
        } else if let Some(stream) = self.stream_mut(queue) {
            let number = read.reader;
            stream
                .reads
                .insert(ConsumerId { session, number }, (id, read, entry_bytes_max));
        }
    }

    /// Responds to a query, or keeps it until the leader's lease is valid.
    pub(super) fn answer_stream_query(
        &mut self,
        pending: PendingQuery,
        step: &mut StepContext<'_>,
    ) {
        let (queue, to, can_answer) = (pending.queue, pending.to, self.can_deliver());
        let source = self.read_source(queue, step);
        let Some((served, source)) = self.stream_mut(queue).zip(source) else {
            // The stream has been deleted, which the session learns when it retries.
            return step
                .out
                .outbox
                .respond(to.0, to.1, QueueResponse::NotLeader);
        };
        if !can_answer {
            return served.queries.push(pending);
        }
        // The names are restored last. The session retries, instead of finding none.
        if matches!(
            pending.query,
            StreamQuery::Sequence(_) | StreamQuery::Offset(_)
        ) && step
            .state
            .queue(queue)
            .is_some_and(QueueIndex::is_restoring)
        {
            return step
                .out
                .outbox
                .respond(to.0, to.1, QueueResponse::NotLeader);
        }
        let stream = source.stream;
        let response = match pending.query {
            StreamQuery::Resolve(start) => match stream.resolve(start) {
                Ok(offset) => StreamResponse::Number(Some(offset)),
                Err(time_ms) => return step.out.stream_reads.push(source.seek(to, time_ms)),
            },
            StreamQuery::Sequence(name) => StreamResponse::Number(stream.sequence(&name)),
            StreamQuery::Offset(name) => StreamResponse::Number(stream.stored_offset(&name)),
            StreamQuery::Tracking => StreamResponse::Tracking(stream.tracking()),
            StreamQuery::Stats => {
                let readers = served
                    .readers
                    .iter()
                    .map(|(id, (progress, label))| ReaderStats {
                        label: label.clone(),
                        id: *id,
                        next_offset: progress.next_offset.max(stream.first_offset()),
                    });
                StreamResponse::Stats(StreamStats {
                    term: source.term,
                    readers: readers.collect(),
                    ..stream.stats()
                })
            }
        };
        respond(to, response, step);
    }

    /// Called when an applied entry has changed a stream and added `appended` messages to it.
    pub(super) fn stream_changed(
        &mut self,
        id: QueueId,
        appended: u64,
        step: &mut StepContext<'_>,
    ) {
        let messages = step.state.stream(id).map_or(0, StreamIndex::messages);
        let is_restoring = step.state.queue(id).is_some_and(QueueIndex::is_restoring);
        self.with_queue(id, step, |served, _| {
            if !is_restoring {
                served.queue.flow.publish += appended;
            }
            if let Some(stream) = &mut served.stream {
                stream.messages = messages;
            }
        });
    }

    /// Proposes the layout of an open stream, unless the log already has it.
    pub(super) fn log_stream_layout(&mut self, id: QueueId, step: &StepContext<'_>) {
        if let Some((served, term)) = self.queues.get_mut(&id).zip(self.term.as_mut())
            && let Some(settings) = served.definition.settings.stream
            && let bytes = step
                .state
                .stream(id)
                .map_or(0, |stream| stream.stats().bytes)
            && let layout = StreamLayout::new(settings, bytes)
            && let Some(stream) = &mut served.stream
            && stream.layout.replace(layout) != Some(layout)
        {
            term.proposals
                .lazily()
                .stream(id, &StreamChange::Layout(layout));
        }
    }

    /// Runs a stream's due work, and returns the time of its next tick. Does nothing for a queue.
    pub(super) fn tick_stream(&mut self, id: QueueId, step: &mut StepContext<'_>) -> Option<u64> {
        let settings = self.queues.get(&id)?.definition.settings.stream?;
        self.log_stream_layout(id, step);
        for query in std::mem::take(&mut self.stream_mut(id)?.queries) {
            self.answer_stream_query(query, step);
        }
        let index = step.state.queue(id).filter(|index| !index.is_restoring())?;
        let start_ms = index.load_state().map_or(0, |load| load.ttl_start_ms);
        let source = self.read_source(id, step)?;
        let (served, stream) = (self.stream_mut(id)?, source.stream);
        if served.reads_checked_at != stream.next_offset() {
            served.reads_checked_at = stream.next_offset();
            let due = served
                .reads
                .extract_if(.., |_, (_, read, _)| source.has_reached(read));
            let reads = due.map(|(reader, (id, read, entry_bytes_max))| {
                source.read((reader.session, id), read, entry_bytes_max)
            });
            step.out.stream_reads.extend(reads);
        }
        let (offset, wake_ms) = stream.retention(settings, start_ms, step.now.wall_ms);
        if offset <= served.trimmed_to.max(stream.first_offset()) {
            return wake_ms;
        }
        // A policy that this node has not seen yet may keep the messages.
        if !step.now.table_is_current {
            return Some(step.now.wall_ms + STALE_TABLE_RETRY_MS);
        }
        self.record_trim(id, offset, DiscardReason::Retention, step);
        self.term
            .as_mut()?
            .proposals
            .urgently()
            .stream(id, &StreamChange::Trim(offset));
        wake_ms
    }

    /// Counts the messages that a proposal to trim a stream discards.
    fn record_trim(
        &mut self,
        id: QueueId,
        offset: u64,
        reason: DiscardReason,
        step: &mut StepContext<'_>,
    ) {
        let Some((served, stream)) = self.stream_mut(id).zip(step.state.stream(id)) else {
            return;
        };
        let first = served.trimmed_to.max(stream.first_offset());
        served.trimmed_to = offset.min(stream.next_offset()).max(first);
        let messages = served.trimmed_to - first;
        self.count_discarded(id, reason, messages, step);
    }

    fn stream_mut(&mut self, id: QueueId) -> Option<&mut ServedStream> {
        self.queues.get_mut(&id)?.stream.as_deref_mut()
    }

    fn read_source<'a>(&self, queue: QueueId, step: &StepContext<'a>) -> Option<ReadSource<'a>> {
        ReadSource::new(queue, step.state, step.env, self.term())
    }
}

/// Counts the messages that retention would remove under the limits of `request`.
pub(super) fn survey_stream(
    request: &SurveyRequest,
    present: StreamSettings,
    context: &QueueContext<'_>,
) -> Survey {
    let index = context.index();
    let start_ms = index
        .and_then(QueueIndex::load_state)
        .map_or(0, |load| load.ttl_start_ms);
    let removed = |bytes_max| {
        let settings = StreamSettings {
            bytes_max,
            age_max_ms: request.ttl_ms,
            ..present
        };
        index.and_then(QueueIndex::stream).map_or(0, |stream| {
            let (offset, _) = stream.retention(settings, start_ms, context.now_ms());
            offset.saturating_sub(stream.first_offset())
        })
    };
    let expired = removed(None);
    Survey::Stream {
        expired,
        overflowed: removed(request.bytes_max) - expired,
    }
}

fn respond((session, id): (SessionId, u64), response: StreamResponse, step: &mut StepContext<'_>) {
    let response = QueueResponse::Stream(Box::new(response));
    step.out.outbox.respond(session, id, response);
}
