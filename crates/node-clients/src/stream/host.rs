//! The node's side of a stream protocol session: its permissions, and the operations that it
//! has started.
//!
//! An operation that must wait is a future that yields a [`Completion`]. The connection's task
//! polls these futures itself, so they end with the connection.

use super::appends::{AppendResult, Appends};
use super::definitions::Definitions;
use super::groups::Membership;
use super::readers::{Delivered, Fetched, Readers};
use crate::ConnectionHandles;
use crate::identity::ClientIdentity;
use crate::lease::LeaseWatch;
use crate::registry::QueueUse;
use crate::unread::StreamAllowance;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::Instant;
use warren_admission::{Cost, Writer};
use warren_model::stream::{Amqp10Entry, StreamFilter, StreamStart, SubBatch};
use warren_model::{Refusal, SessionId};
use warren_node_core::audit;
use warren_node_core::auth::permissions::Access;
use warren_node_core::publish::quotas::Throttle;
use warren_node_core::streams::{StreamAppend, StreamError, StreamSession, super_streams};
use warren_routing::{Publish, Route, STREAM, Table};
use warren_session_host::{Identity, NoLease};
use warren_stream_protocol::{
    Filter, Host, Permission, PublishedEntry, Reply, Request, Resource, ResponseCode, Session,
    Start, StreamKey, StreamStats, SubscriptionKey,
};

/// The result of an operation.
pub(super) enum Completion {
    /// The authorization backend has answered.
    Authorized,
    Appended(u64, AppendResult),
    Queried(u64, Result<Reply, StreamError>),
    /// A stream or super stream was created or deleted.
    Defined(u64, Result<(), ResponseCode>),
    Fetched(Box<Fetched>),
    Joined(SubscriptionKey, Result<(), ResponseCode>),
    Rejoined(SubscriptionKey, Result<(), warren_model::Refusal>),
    SteppedDown(SubscriptionKey),
    StreamDeleted(StreamKey),
    /// The operation has no result.
    Nothing,
}

pub(super) struct StreamHost {
    pub(super) handles: Arc<ConnectionHandles>,
    pub(super) id: SessionId,
    pub(super) identity: ClientIdentity,
    lease: LeaseWatch,
    pub(super) throttle: Throttle,
    /// Whether the authorization backend is being asked.
    is_asking: bool,
    /// Opened on first use.
    streams: Option<StreamSession>,
    /// The operations that must finish before the client's Close is answered.
    operations: FuturesUnordered<BoxFuture<'static, Completion>>,
    appends: Appends,
    watched: BTreeSet<StreamKey>,
    deletions: FuturesUnordered<BoxFuture<'static, StreamKey>>,
    pub(super) readers: Readers,
    pub(super) memberships: BTreeMap<SubscriptionKey, Membership>,
}

impl StreamHost {
    pub(super) fn new(identity: ClientIdentity) -> Self {
        Self {
            handles: identity.handles.clone(),
            id: identity.id,
            lease: LeaseWatch::new(identity.handles.cluster.clone()),
            throttle: Throttle::new(identity.handles.publish.quotas.clone()),
            identity,
            is_asking: false,
            streams: None,
            operations: FuturesUnordered::new(),
            appends: Appends::default(),
            watched: BTreeSet::new(),
            deletions: FuturesUnordered::new(),
            readers: Readers::default(),
            memberships: BTreeMap::new(),
        }
    }

    /// Refreshes the lease and the permissions at the start of an iteration.
    pub(super) fn refresh(&mut self, session: &mut Session, now: Instant) {
        self.lease.refresh(&self.identity);
        self.identity.expire_answers(now);
        // A member's group may soon have another active member. If the node only lags, the group
        // waits until the member leaves.
        if self.lease.is_overdue() && !self.memberships.is_empty() {
            session.abort(&NoLease.to_string(), self);
        }
    }

    /// Appends the results of the operations that have finished.
    pub(super) fn poll_completions(&mut self, done: &mut Vec<Completion>, cx: &mut Context<'_>) {
        self.appends.poll(cx, |ticket, result| {
            done.push(Completion::Appended(ticket, result))
        });
        while let Poll::Ready(Some(stream)) = self.deletions.poll_next_unpin(cx) {
            done.push(Completion::StreamDeleted(stream));
        }
        while let Poll::Ready(Some(completion)) = self.operations.poll_next_unpin(cx) {
            done.push(completion);
        }
        while let Poll::Ready(fetched) = self.readers.poll_fetched(cx) {
            done.push(Completion::Fetched(Box::new(fetched)));
        }
    }

    pub(super) fn complete(&mut self, session: &mut Session, completion: Completion) {
        match completion {
            Completion::Authorized => self.is_asking = false,
            Completion::Appended(ticket, result) => {
                let result = result.map_err(|error| self.code_for(session, &error));
                session.confirm(ticket, result.as_deref().map_err(|code| *code));
            }
            Completion::Queried(ticket, result) => {
                let result = match result {
                    // Of the queries, only the one for a stored offset can find nothing.
                    Ok(Reply::Done) => Err(ResponseCode::NoOffset),
                    result => result.map_err(|error| self.code_for(session, &error)),
                };
                session.reply(ticket, result);
            }
            Completion::Defined(ticket, result) => {
                session.reply(ticket, result.map(|()| Reply::Done))
            }
            Completion::Fetched(fetched) => {
                if let Some((key, result)) = self.readers.accept(*fetched) {
                    let result = result.map_err(|error| self.code_for(session, &error));
                    session.subscribed(key, result, self);
                }
            }
            Completion::Joined(key, result) => {
                session.subscribed(key, result, self);
                self.finish_join(session, key);
            }
            Completion::Rejoined(key, Ok(())) => self.finish_join(session, key),
            Completion::Rejoined(_, Err(refusal)) => session.abort(&refusal.text, self),
            Completion::SteppedDown(key) => {
                session.stepped_down(key);
                self.update_role(session, key);
            }
            Completion::StreamDeleted(stream) => {
                self.watched.remove(&stream);
                session.stream_deleted(stream, self);
            }
            Completion::Nothing => {}
        }
    }

    /// Returns the code for a failed operation. If the outcome is unknown, the connection ends.
    fn code_for(&mut self, session: &mut Session, error: &StreamError) -> ResponseCode {
        match error {
            StreamError::NotFound => ResponseCode::StreamNotFound,
            StreamError::Unavailable => ResponseCode::StreamUnavailable,
            StreamError::Refused(_) => ResponseCode::PreconditionFailed,
            StreamError::Closed => {
                session.abort(&error.to_string(), self);
                ResponseCode::StreamUnavailable
            }
        }
    }

    /// Delivers fetched entries until the output has `output_max` bytes. Returns the number of
    /// messages.
    pub(super) fn deliver(
        &mut self,
        session: &mut Session,
        allowance: StreamAllowance,
    ) -> Delivered {
        let has_lease = self.lease.is_held();
        let may_receive = |key| has_lease || !self.memberships.contains_key(&key);
        self.readers
            .deliver(session, (allowance, &self.handles.alarms), may_receive)
    }

    /// Returns whether every operation has finished.
    pub(super) fn is_idle(&self) -> bool {
        self.operations.is_empty() && self.appends.is_empty()
    }

    pub(super) fn start(&self, operation: impl Future<Output = Completion> + Send + 'static) {
        self.operations.push(operation.boxed());
    }

    pub(super) fn streams(&mut self) -> &StreamSession {
        self.streams
            .get_or_insert_with(|| self.handles.streams.session_of(self.id))
    }

    pub(super) fn with_table<T>(&self, read: impl FnOnce(&Table) -> T) -> T {
        read(&self.handles.cluster.metadata().table().read())
    }

    fn check(&self, resource: Resource<'_>) -> Result<(), Refusal> {
        self.with_table(|table| {
            let (kind, name, permission) = match resource {
                Resource::Vhost(vhost) => {
                    return self.identity.principal().check_vhost(table, vhost);
                }
                Resource::Stream(name, permission) => ("queue", name, permission),
                Resource::SuperStream(name, permission) => ("exchange", name, permission),
            };
            let may = |access| {
                self.identity
                    .principal()
                    .check(table, self.identity.vhost(), access, kind, name)
            };
            match permission {
                Permission::Read if kind == "queue" => self.identity.check_receiving(table, name),
                Permission::Read => may(Access::Read),
                Permission::Write => may(Access::Write),
                Permission::ReadOrWrite => may(Access::Read).or_else(|_| may(Access::Write)),
            }
        })
    }

    fn query<T>(
        &self,
        ticket: u64,
        result: impl Future<Output = Result<T, StreamError>> + Send + 'static,
        reply: impl FnOnce(T) -> Reply + Send + 'static,
    ) {
        self.start(async move { Completion::Queried(ticket, result.await.map(reply)) });
    }

    fn define<F>(&self, ticket: u64, change: impl FnOnce(Definitions) -> F)
    where
        F: Future<Output = Result<(), ResponseCode>> + Send + 'static,
    {
        let changed = change(Definitions {
            proposer: self.handles.proposer.clone(),
            alarms: self.handles.alarms.clone(),
            principal: self.identity.principal().clone(),
            actor: self.identity.actor(),
            vhost: self.identity.vhost().to_owned(),
        });
        self.start(changed.map(move |result| Completion::Defined(ticket, result)));
    }
}

impl Host for StreamHost {
    fn identity(&mut self) -> &mut impl Identity {
        &mut self.identity
    }

    fn now_ms(&self) -> u64 {
        self.handles.cluster.local.started.elapsed().as_millis() as u64
    }

    fn may_look_up(&mut self) -> Result<bool, NoLease> {
        self.lease.check()
    }

    fn knows_permissions(&mut self, resources: &[Resource<'_>]) -> bool {
        if self.identity.principal().asks_backend() && !self.is_asking {
            resources
                .iter()
                .for_each(|resource| drop(self.check(*resource)));
            self.is_asking = self.identity.principal().has_open_questions();
            if self.is_asking {
                self.start(
                    self.identity
                        .principal()
                        .ask_open_questions()
                        .map(|()| Completion::Authorized),
                );
            }
        }
        !self.is_asking
    }

    fn check_super_stream(&self, name: &str, permission: Permission) -> Result<(), ResponseCode> {
        let checked = self.check(Resource::SuperStream(name, permission));
        checked.map_err(|_| ResponseCode::AccessRefused)
    }

    fn find_stream(&self, name: &str, permission: Permission) -> Result<StreamKey, ResponseCode> {
        if let Err(refusal) = self.check(Resource::Stream(name, permission)) {
            let action = match permission {
                Permission::Read => "queue.read",
                Permission::Write => "queue.write",
                Permission::ReadOrWrite => return Err(ResponseCode::AccessRefused),
            };
            audit::change_refused(
                &self.identity.actor(),
                action,
                self.identity.vhost(),
                name,
                &refusal.text,
            );
            return Err(ResponseCode::AccessRefused);
        }
        let found = self.handles.streams.find(self.identity.vhost(), name);
        found.map_err(|_| ResponseCode::StreamNotFound)
    }

    fn watch_stream(&mut self, stream: StreamKey) {
        if self.watched.insert(stream) {
            let deleted = self.handles.streams.deleted(stream);
            let queue_use = QueueUse::new(&self.handles.registry, self.id.number, stream.id);
            self.deletions.push(Box::pin(async move {
                deleted.await;
                drop(queue_use);
                stream
            }));
        }
    }

    fn partitions(&self, super_stream: &str) -> Result<Vec<String>, ResponseCode> {
        self.with_table(|table| {
            let partitions = super_streams::partitions(table, self.identity.vhost(), super_stream);
            let partitions = partitions.ok_or(ResponseCode::StreamNotFound)?;
            Ok(partitions
                .iter()
                .map(|stream| stream.name.to_owned())
                .collect())
        })
    }

    fn route(&self, super_stream: &str, key: &str) -> Result<Vec<String>, ResponseCode> {
        let publish = Publish {
            vhost: self.identity.vhost(),
            exchange: super_stream.as_bytes(),
            routing_keys: &[key.as_bytes()],
            mqtt_topic: None,
            properties: &[],
        };
        self.with_table(|table| {
            let mut route = Route::default();
            table
                .route(&publish, &mut route)
                .map_err(|_| ResponseCode::StreamNotFound)?;
            let queues = route
                .queues
                .iter()
                .filter_map(|target| table.queue_by_id(target.id));
            let streams = queues.filter(|queue| queue.kind == STREAM);
            Ok(streams.map(|stream| stream.name.to_owned()).collect())
        })
    }

    fn request(&mut self, ticket: u64, request: Request) {
        match request {
            Request::Create { name, arguments } => {
                self.define(ticket, |definitions| definitions.create(name, arguments))
            }
            Request::Delete(name) => self.define(ticket, |definitions| definitions.delete(name)),
            Request::CreateSuperStream {
                name,
                partitions,
                arguments,
            } => self.define(ticket, |definitions| {
                definitions.create_super_stream(name, partitions, arguments)
            }),
            Request::DeleteSuperStream(name) => {
                self.define(ticket, |definitions| definitions.delete_super_stream(name))
            }
            Request::PublisherSequence(stream, reference) => {
                let sequence = self
                    .streams()
                    .publisher_sequence(stream, reference.as_bytes());
                self.query(ticket, sequence, |id| Reply::Number(id.unwrap_or(0)));
            }
            Request::StoreOffset(stream, name, offset) => {
                let stored = self.streams().store_offset(stream, name.as_bytes(), offset);
                self.query(ticket, stored, move |()| Reply::Number(offset));
            }
            Request::StoredOffset(stream, name) => {
                let offset = self.streams().stored_offset(stream, name.as_bytes());
                self.query(ticket, offset, |offset| {
                    offset.map_or(Reply::Done, Reply::Number)
                });
            }
            Request::Resolve(stream, start) => {
                let offset = self.streams().resolve(stream, stream_start(start));
                self.query(ticket, offset, Reply::Number);
            }
            Request::Stats(stream) => {
                let stats = self.streams().stats(stream);
                self.query(ticket, stats, |stats| {
                    Reply::Stats(
                        (stats.next_offset > stats.first_offset).then(|| StreamStats {
                            first_offset: stats.first_offset,
                            last_chunk_offset: stats.last_chunk_offset,
                            last_offset: stats.next_offset - 1,
                        }),
                    )
                });
            }
        }
    }

    fn may_publish(&self, stream: StreamKey, is_deduplicated: bool) -> bool {
        let writer = Writer::publish(self.identity.vhost());
        self.handles
            .alarms
            .decide(writer, || [stream.location])
            .is_ok()
            && (!is_deduplicated || self.handles.streams.has_disk_space(stream))
    }

    fn pay_for(&mut self, entries: &[PublishedEntry<'_>]) -> bool {
        self.throttle.admit(self.identity.vhost(), cost_of(entries))
    }

    fn publish(
        &mut self,
        ticket: u64,
        stream: StreamKey,
        reference: &str,
        entries: &[PublishedEntry<'_>],
    ) {
        let sizes = entries
            .iter()
            .map(|entry| entry.data.len() + entry.filter_value.len() + reference.len());
        let bytes: usize = sizes.sum();
        let mut append = StreamAppend::with_capacity(entries.len(), bytes);
        for entry in entries {
            append.push(&Amqp10Entry {
                data: entry.data,
                sub_batch: entry.sub_batch.map(|batch| SubBatch {
                    compression: batch.compression,
                    records: batch.records,
                    uncompressed_bytes: batch.uncompressed_bytes,
                }),
                filter_value: (!entry.filter_value.is_empty()).then_some(entry.filter_value),
                publisher: (!reference.is_empty())
                    .then_some((reference.as_bytes(), entry.publishing_id)),
            });
        }
        self.throttle.record_publish(cost_of(entries));
        self.appends
            .meter(&self.handles.alarms, self.identity.vhost(), bytes as u64);
        let outcome = self.streams().append(stream, append);
        self.appends.push(stream.id, ticket, outcome);
    }

    fn start_reading(
        &mut self,
        key: SubscriptionKey,
        stream: StreamKey,
        start: Start,
        filter: Option<Filter>,
    ) {
        let filter = filter.map(|filter| StreamFilter {
            values: filter.values,
            match_unfiltered: filter.match_unfiltered,
        });
        let subscribed = self
            .streams()
            .subscribe(stream, stream_start(start), filter);
        let connection = self.handles.registry.get(self.id.number);
        let label = warren_node_core::streams::ReaderLabel {
            connection: connection.map_or_else(String::new, |entry| entry.info.name.clone()),
            consumer: format!("stream.subid-{}", key.id),
        };
        self.readers.start(key, async move {
            subscribed
                .await
                .inspect(|subscription| subscription.set_label(label))
        });
    }

    fn stop_reading(&mut self, key: SubscriptionKey) {
        self.readers.stop(key);
    }

    fn join_group(
        &mut self,
        key: SubscriptionKey,
        stream: StreamKey,
        name: &str,
        partition: Option<u32>,
    ) {
        self.propose_join(key, stream, name, partition);
    }

    fn step_down(&mut self, key: SubscriptionKey) {
        self.propose_step_down(key);
    }

    fn leave_group(&mut self, key: SubscriptionKey) {
        self.propose_leave(key);
    }
}

/// Counts each message of a batch, and the batch's size as it is stored.
fn cost_of(entries: &[PublishedEntry<'_>]) -> Cost {
    let costs = entries.iter().map(|entry| Cost {
        messages: entry.sub_batch.map_or(1, |batch| batch.records.into()),
        bytes: entry.data.len() as u64,
    });
    costs.fold(Cost::default(), Cost::saturating_add)
}

fn stream_start(start: Start) -> StreamStart {
    match start {
        Start::First => StreamStart::First,
        Start::Last => StreamStart::Last,
        Start::Next => StreamStart::Next,
        Start::Offset(offset) => StreamStart::OffsetOrNext(offset),
        Start::Timestamp(unix_ms) => StreamStart::Timestamp(unix_ms),
    }
}
