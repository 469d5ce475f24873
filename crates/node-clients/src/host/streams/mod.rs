//! Consumers of streams, for the protocols that treat a stream as a queue.
//!
//! Each consumer has a [`task`] that fetches one batch on demand. The connection writes that batch
//! ([`delivery`]) as far as the socket and the prefetch count or the [`link`] credit allow, and only
//! then asks for the next. A settlement at most frees prefetch credit, so the leader sees none.
//!
//! A batch is [`Evictable`] between iterations. If the node drops it, the consumer fetches its
//! remaining messages again once it may receive them.

mod delivery;
mod link;
mod task;

use super::SessionHost;
use super::consumer_memory::{AdmittedConsumer, STREAM_CONSUMER_BYTES};
use link::{BoundsTask, LinkCredit};
use std::collections::{BTreeMap, BTreeSet};
use task::{ConsumerTask, TaskCommand};
use tokio::sync::mpsc;
use warren_model::{QueueId, QueueRef, Refusal, Subscription};
use warren_node_core::cluster::inbox::{ReadRoom, StreamEvent};
use warren_node_core::reclaim::evictable::Evictable;
use warren_node_core::stats::connection::ConsumerInfo;
use warren_node_core::streams::convert::{BatchMessages, Condition, Converter, Selection};
use warren_node_core::streams::{ReaderLabel, StreamSession};
use warren_node_core::tasks;
use warren_routing::{STREAM, stream_consumer};
use warren_session_host::LinkFlow;

/// A connection's consumers share this many bytes of batches, within the bounds below.
const BUDGET_BYTES: usize = 4 << 20;
const BATCH_BYTES_MIN: usize = 16 << 10;
const BATCH_BYTES_MAX: usize = 512 << 10;

/// A connection's consumers of streams.
#[derive(Default)]
pub(super) struct StreamConsumers {
    /// Opened for the first consumer.
    session: Option<StreamSession>,
    consumers: BTreeMap<u32, StreamConsumer>,
    /// The consumers with link credit. Unlike `consumers`, this map is complete during a delivery.
    links: BTreeMap<u32, LinkCredit>,
    /// The links that wait for their session's window, longest first.
    parked: Vec<u32>,
    /// The consumers that may be able to deliver.
    ready: BTreeSet<u32>,
    /// The consumer that delivered last. The others take their turns before it delivers again.
    last_served: u32,
    /// The stream whose messages are being written, for the firehose.
    pub(super) delivering: Option<QueueId>,
    /// Whether a [`StreamEvent::Resume`] is in the inbox.
    is_resuming: bool,
    /// The consumers whose next message needs a reservation, with its size.
    waiting: BTreeMap<u32, usize>,
    /// The consumers whose batches have arrived in this iteration. Their permits last until the
    /// batches are delivered or evictable.
    arrived: Vec<(u32, Option<ReadRoom>)>,
    /// Scratch space for a delivery's properties.
    properties: Vec<u8>,
}

struct StreamConsumer {
    stream: QueueId,
    _admitted: AdmittedConsumer,
    converter: Converter,
    condition: Option<Condition>,
    /// `None` if the consumer uses link credit.
    prefetch: Option<Prefetch>,
    /// The offset of the next message to deliver. A sub-batch may start before it.
    next_offset: u64,
    /// `None` while a batch is being fetched.
    batch: Option<Evictable<BatchMessages>>,
    /// Dropping this ends the consumer's task.
    task: mpsc::UnboundedSender<TaskCommand>,
}

struct Prefetch {
    count: u32,
    unacked: u32,
    /// The prefetch count, or less for a shovel or federation link that receives large messages.
    unacked_max: u32,
}

impl StreamConsumers {
    /// Returns each consumer with its stream.
    pub(super) fn streams(&self) -> impl Iterator<Item = (u32, QueueId)> {
        self.consumers
            .iter()
            .map(|(number, consumer)| (*number, consumer.stream))
    }

    /// Returns the settings of a consumer for the admin API.
    pub(super) fn describe(&self, number: u32) -> Option<ConsumerInfo> {
        self.consumers.get(&number).map(|consumer| ConsumerInfo {
            queue: consumer.stream.0,
            prefetch: consumer.prefetch.as_ref().map_or(0, |p| p.count),
            active: true,
            ..ConsumerInfo::default()
        })
    }

    /// Frees a delivery's share of the prefetch count.
    pub(super) fn settle(&mut self, number: u32) {
        let consumer = self.consumers.get_mut(&number);
        if let Some(prefetch) = consumer.and_then(|consumer| consumer.prefetch.as_mut()) {
            if prefetch.unacked == prefetch.unacked_max {
                self.ready.insert(number);
            }
            prefetch.unacked = prefetch.unacked.saturating_sub(1);
        }
    }

    /// Implements [`warren_session_host::Consuming::set_link_credit`].
    pub(super) fn set_link_credit(&mut self, number: u32, flow: LinkFlow) {
        if let Some(link) = self.links.get_mut(&number) {
            link.handle_flow(flow);
            self.ready.insert(number);
        }
    }

    /// Removes a consumer. Its task replies to `request`, if there is one. Returns false if no task
    /// is left to do so.
    pub(super) fn remove(&mut self, number: u32, request: Option<(u16, u64)>) -> bool {
        if self.links.remove(&number).is_some() {
            self.ready.remove(&number);
        }
        let Some(consumer) = self.consumers.remove(&number) else {
            return false;
        };
        self.waiting.remove(&number);
        request.is_some_and(|(channel, id)| {
            consumer.task.send(TaskCommand::Close(channel, id)).is_ok()
        })
    }

    fn fetch_command(&self) -> TaskCommand {
        let share = BUDGET_BYTES / self.consumers.len().max(1);
        TaskCommand::Fetch(share.clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX))
    }
}

impl SessionHost {
    pub(super) fn is_stream(&self, queue: QueueRef) -> bool {
        let table = self.handles.cluster.metadata().table().read();
        table
            .queue_by_id(queue.id)
            .is_some_and(|view| view.kind == STREAM)
    }

    /// Returns whether a consumer with link credit reads a stream.
    fn has_stream_links(&self) -> bool {
        !self.streams.links.is_empty()
    }

    /// Starts a consumer of a stream. Its task replies to the request. A consumer without a
    /// `subscription` uses link credit.
    pub(super) fn consume_stream(
        &mut self,
        request: (u16, u64),
        (number, stream): (u32, QueueRef),
        subscription: Option<Subscription>,
        (tag, arguments): (&[u8], &[u8]),
    ) -> Result<(), Refusal> {
        let (selection, converter) = self.stream_options(stream, subscription, arguments)?;
        let admitted = self.admit_consumer(stream.id, STREAM_CONSUMER_BYTES, tag.len())?;
        // Send earlier publishes first, so that the start is resolved after them.
        self.flush();
        let session = self
            .streams
            .session
            .get_or_insert_with(|| self.handles.streams.session_of(self.id));
        let subscribed = session.subscribe(stream, selection.start, selection.values);
        let bounds = subscription.is_none().then(|| {
            let (link, queries) = LinkCredit::new();
            self.streams.links.insert(number, link);
            BoundsTask {
                consumer: number,
                session: session.clone(),
                stream,
                queries,
                inbox: self.inbox.clone(),
            }
        });
        let (sender, commands) = mpsc::unbounded_channel();
        // The receiver is still here, so this cannot fail.
        let _ = sender.send(self.streams.fetch_command());
        let consumer = StreamConsumer {
            stream: stream.id,
            _admitted: admitted,
            converter,
            condition: selection.condition,
            prefetch: subscription.map(|subscription| Prefetch {
                count: subscription.prefetch,
                unacked: 0,
                unacked_max: subscription.prefetch,
            }),
            next_offset: 0,
            batch: None,
            task: sender,
        };
        self.streams.consumers.insert(number, consumer);
        let task = ConsumerTask {
            consumer: number,
            commands,
            inbox: self.inbox.clone(),
            bounds,
        };
        let (label, deleted) = (self.reader_label(tag), self.handles.streams.deleted(stream));
        tasks::spawn(async move { task.run(request, (subscribed.await, label), deleted).await });
        Ok(())
    }

    fn stream_options(
        &self,
        stream: QueueRef,
        subscription: Option<Subscription>,
        arguments: &[u8],
    ) -> Result<(Selection, Converter), Refusal> {
        let name = {
            let table = self.handles.cluster.metadata().table().read();
            let view = table.queue_by_id(stream.id);
            view.ok_or_else(Refusal::queue_deleted)?.name.to_owned()
        };
        let now_ms = self.handles.cluster.clock.now_ms();
        let Some(subscription) = subscription else {
            return Ok((Selection::new(arguments, now_ms), Converter::native(name)));
        };
        let queue = (self.identity.vhost(), name.as_str());
        let (start, values) = stream_consumer(queue, subscription, arguments, now_ms)?;
        let selection = Selection {
            start,
            values,
            condition: None,
        };
        let frame_max = self.handles.cluster.settings().limits.frame_max;
        let converter = match self.link_routing {
            Some(_) => Converter::native(name),
            None => Converter::new(name),
        };
        Ok((selection, converter.with_frame_max(frame_max)))
    }

    fn reader_label(&self, tag: &[u8]) -> ReaderLabel {
        let connection = self.handles.registry.get(self.id.number);
        ReaderLabel {
            connection: connection.map_or_else(String::new, |entry| entry.info.name.clone()),
            consumer: String::from_utf8_lossy(tag).into_owned(),
        }
    }

    pub(super) fn handle_stream_event(&mut self, event: StreamEvent) {
        let streams = &mut self.streams;
        match event {
            StreamEvent::Resume => streams.is_resuming = false,
            StreamEvent::Bounds {
                consumer,
                query,
                offsets,
            } => {
                if let Some(link) = streams.links.get_mut(&consumer) {
                    link.handle_bounds(query, offsets);
                    streams.ready.insert(consumer);
                }
            }
            StreamEvent::Batch {
                consumer: number,
                offset,
                batch,
                permit,
            } => {
                if let Some(consumer) = streams.consumers.get_mut(&number) {
                    let batch = Evictable::new(BatchMessages::new(batch));
                    streams.arrived.push((number, permit));
                    (consumer.next_offset, consumer.batch) = (offset, Some(batch));
                    streams.ready.insert(number);
                }
            }
        }
    }
}
