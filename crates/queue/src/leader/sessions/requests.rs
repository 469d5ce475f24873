//! Handles requests from sessions: gets, consumer changes, counts, purges, deletions and
//! administrative operations.
//!
//! Sessions retry the requests that were in flight on a broken link. A retried get returns one message and
//! requeues any other, and a retried purge reports its last run. A new leader refuses gets, purges and
//! conditional deletes until their node has reported, because they may date from an earlier term.
//!
//! Invariants:
//!
//! - A request that changes a queue gets its response only after the change is applied, because the
//!   leader may be replaced before that.
//! - A response that depends on consumers waits until the leader may deliver. During consumer
//!   recovery the leader knows only some of them, and without a valid lease it may have been
//!   replaced.

use crate::leader::activity::served::ServedQueue;
use crate::leader::context::QueueContext;
use crate::leader::proposals::DeferredAction;
use crate::leader::streams::survey_stream;
use crate::leader::term::ShardTerm;
use crate::leader::{DeletionWaiter, QueueLeader, StepContext};
use crate::protocol::link::LinkEvent;
use crate::protocol::survey::Survey;
use crate::protocol::{QueueOperation, QueueRequest, QueueRequestKind, QueueResponse, ToSession};
use crate::queue::{EventSink, QueueEnv, ServiceMode, consumers_of};
use crate::replica::index::{QueueIndex, USED_BY_CONSUMERS, USED_BY_GETS};
use crate::types::discard::DiscardReason;
use std::ops::RangeInclusive;
use std::time::Duration;
use warren_model::{ConsumerId, Credit, QueueId, SessionId, Subscription, mutant};

/// How long a request may wait for its queue; slightly less than the session's own timeout.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(9);
/// How long a request other than a get waits for the queue to expire or drop overdue messages.
pub(in crate::leader) const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a get waits for the repair of the first message, before it finds the queue empty.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for a store's leader to sort its keys, or to route a publish. Its response then
/// reports no progress, so that the session asks again instead of timing out.
const STORE_WAIT_MAX: Duration = Duration::from_secs(3);

/// When the response to a request is sent.
enum Disposition {
    Now(QueueResponse),
    /// The response is already in the outbox, or the request has none.
    Handled,
    WhenApplied(QueueResponse),
    /// The request cancelled the last consumer. For an auto-delete queue, respond after the
    /// deletion.
    WhenUnused,
    /// The requested deletion sends the response.
    WhenDeleted,
    /// Retry the request on the queue's next tick.
    Later,
}

impl QueueLeader {
    /// Handles a request for one of this leader's queues.
    pub fn handle_request(&mut self, request: QueueRequest, step: &mut StepContext<'_>) {
        let (session, id) = (request.session, request.queue);
        if !self.open(id, step) {
            let response = request.kind.response_for_deleted_queue();
            return step.out.outbox.respond(session, request.id, response);
        }
        if let QueueRequestKind::Admin(operation) = &request.kind
            && let QueueOperation::Load(load) = &**operation
        {
            return self.handle_load((session, request.id), load, step);
        }
        // A request must not overtake the batches that it depends on.
        self.settle_waiting(session, None, step);
        if matches!(
            request.kind,
            QueueRequestKind::Delete { .. } | QueueRequestKind::Purge
        ) {
            self.hurry_batches(session, step);
        }
        let Some(request) = self.intercept_link_request(request, step) else {
            return;
        };
        let Some(request) = self.intercept_stream_request(request, step) else {
            return;
        };
        if self.may_be_stale(&request) {
            return step
                .out
                .outbox
                .respond(session, request.id, QueueResponse::NotLeader);
        }
        if self
            .queues
            .get(&id)
            .is_some_and(|served| served.is_duplicate_get(&request))
        {
            return;
        }
        if let QueueRequestKind::EarlyCount {
            batch,
            awaits_confirm,
        } = request.kind
        {
            if !self.has_accepted(session, batch) {
                return step
                    .out
                    .outbox
                    .respond(session, request.id, QueueResponse::NeedsCommit);
            }
            let counts = self.queues[&id].counts();
            if !awaits_confirm && (counts.ready > 0 || counts.consumers == 0) {
                self.expect_burst(session, step.now.monotonic);
            }
        }
        if request.kind.consumer().is_some() {
            self.track_session_queue(session, id);
        }
        if request.kind.resets_idle_timer() {
            self.reset_idle_timer(id, step);
        }
        let delivered_to = match request.kind {
            QueueRequestKind::Consume { .. }
            | QueueRequestKind::Reattach {
                subscription: Some(_),
                ..
            } => USED_BY_CONSUMERS,
            QueueRequestKind::Get { .. }
            | QueueRequestKind::GetMany { .. }
            | QueueRequestKind::Reattach { .. } => USED_BY_GETS,
            QueueRequestKind::Count
            | QueueRequestKind::EarlyCount { .. }
            | QueueRequestKind::Cancel { .. }
            | QueueRequestKind::Purge
            | QueueRequestKind::Delete { .. }
            | QueueRequestKind::Prune { .. }
            | QueueRequestKind::Fence
            | QueueRequestKind::ConsumerOptions { .. }
            | QueueRequestKind::InitialCredit { .. }
            | QueueRequestKind::UnackedAges { .. }
            | QueueRequestKind::Stream(_)
            | QueueRequestKind::Link(_)
            | QueueRequestKind::Admin(_) => 0,
        };
        if let Some(term) = &mut self.term
            && step.state.queue(id).map_or(0, QueueIndex::delivered_to) < delivered_to
        {
            term.proposals.urgently().delivered_to(id, delivered_to);
        }
        self.with_queue(id, step, |served, _| {
            served.was_consumed_from |= delivered_to > 0;
            served
                .waiting
                .discard(session, |earlier| supersedes(&request, earlier));
        });
        if request.kind.store_read().is_some() {
            // An admitted write may already have been routed to subscribers.
            return self.defer_until_applied(DeferredAction::ReadStore(request), step);
        }
        self.process_request(step.now.monotonic, request, step);
    }

    /// Whether the request may have been meant for an earlier term of this node.
    ///
    /// A stalled link can deliver a request that another leader has already handled; a late purge
    /// would then remove newer messages. No such request can arrive after its node has reported to
    /// this term, so the check applies only while that report is awaited. A session that still
    /// needs the response retries.
    fn may_be_stale(&self, request: &QueueRequest) -> bool {
        let is_early = |term: &ShardTerm| term.recovery.awaits(request.session.node);
        request.kind.is_harmful_if_late() && self.term.as_ref().is_some_and(is_early)
    }

    /// Retries the requests that are waiting for a queue.
    pub(in crate::leader) fn retry_requests(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        let is_served =
            |served: &&mut Box<ServedQueue>| served.queue.mode() != ServiceMode::Suspended;
        let Some(served) = self.queues.get_mut(&id).filter(is_served) else {
            return;
        };
        for (since, request) in served.waiting.take() {
            // The session has failed a timed-out request or is about to, so it must not take
            // effect.
            if !request.kind.can_time_out() || step.now.monotonic < since + REQUEST_TIMEOUT {
                self.process_request(since, request, step);
            }
        }
    }

    pub(in crate::leader) fn process_request(
        &mut self,
        since: Duration,
        request: QueueRequest,
        step: &mut StepContext<'_>,
    ) {
        let (session, id, queue) = (request.session, request.id, request.queue);
        let waited = step.now.monotonic.saturating_sub(since);
        self.check_auto_delete_candidate(queue, step);
        let disposition = self.with_queue(queue, step, |served, context| {
            let can_respond = served.can_respond(&request, waited, context);
            match can_respond.then(|| served.execute(&request, context)) {
                None | Some(Disposition::Later) => {
                    served.waiting.push(since, request.clone());
                    Disposition::Later
                }
                Some(disposition) => disposition,
            }
        });
        match disposition.unwrap_or(Disposition::Now(QueueResponse::NotLeader)) {
            Disposition::Now(response) => step.out.outbox.respond(session, id, response),
            Disposition::Handled | Disposition::Later => {}
            Disposition::WhenApplied(response) => {
                self.defer_until_applied(DeferredAction::Respond(session, id, response), step)
            }
            Disposition::WhenUnused => {
                self.delete_unused(queue, Some(DeletionWaiter::Cancel(session, id)), step)
            }
            // Messages that are still in flight in the log also count for `if-empty`.
            Disposition::WhenDeleted => {
                self.defer_until_applied(DeferredAction::Delete(request), step)
            }
        }
    }
}

/// Whether `request` makes `earlier`, a waiting request of the same session, obsolete.
///
/// A session resends a request if it cannot be sure that it arrived. Also, a getter's next get
/// shows that another leader served the previous one. Serving that again would take a message that
/// is then requeued and overtaken.
fn supersedes(request: &QueueRequest, earlier: &QueueRequest) -> bool {
    let getter = request.kind.getter();
    let is_next_get = getter.is_some() && getter == earlier.kind.getter();
    request.id == earlier.id || is_next_get && request.id > earlier.id
}

impl ServedQueue {
    /// Whether `request` repeats a get that was already served, as can happen around a leader
    /// change. The first response is in flight, and a second message would be requeued and
    /// overtaken by the next get.
    fn is_duplicate_get(&self, request: &QueueRequest) -> bool {
        let (session, Some(number)) = (request.session, request.kind.getter()) else {
            return false;
        };
        let last = self.last_gets.get(&ConsumerId { session, number });
        last.is_some_and(|last| *last >= request.id)
    }

    fn can_respond(
        &mut self,
        request: &QueueRequest,
        waited: Duration,
        context: &mut QueueContext<'_>,
    ) -> bool {
        let QueueRequest { session, kind, .. } = request;
        let is_get = kind.getter().is_some();
        if !kind.depends_on_consumers(self.definition.auto_delete) {
            return true;
        }
        // Responding now would imply that the queue stays, which is not yet certain.
        if self.idle.is_resetting || (self.deletions > 0 && kind.resets_idle_timer()) {
            return false;
        }
        if mutant!(AnswersTooEarly) && self.queue.mode() == ServiceMode::Suspended {
            return true;
        }
        match self.queue.mode() {
            ServiceMode::Suspended => return false,
            ServiceMode::NotInUse if is_get => return false,
            ServiceMode::NotInUse | ServiceMode::Full => {}
        }
        if let Some(number) = kind.getter() {
            let session = *session;
            self.queue
                .reset_if_disconnected(ConsumerId { session, number }, context);
        }
        if let Some(read) = kind.store_read() {
            return !self.queue.awaits_rebuild(read) || waited >= STORE_WAIT_MAX;
        }
        if let QueueRequestKind::Admin(operation) = kind
            && let QueueOperation::AwaitRouting(query) = &**operation
        {
            return self.queue.has_routed(query) || waited >= STORE_WAIT_MAX;
        }
        self.queue.prepare_response(context);
        if is_get {
            return !(self.queue.is_busy()
                || self.queue.is_behind()
                || self.queue.awaits_head(context)
                || (waited < REPAIR_TIMEOUT && self.queue.is_head_unreadable()));
        }
        let is_early =
            self.queue.is_behind() || (self.queue.is_busy() && *kind == QueueRequestKind::Count);
        !is_early || waited >= CATCH_UP_TIMEOUT
    }

    fn execute(&mut self, request: &QueueRequest, context: &mut QueueContext<'_>) -> Disposition {
        let session = request.session;
        let id = |number: &u32| ConsumerId {
            session,
            number: *number,
        };
        if request.kind.resets_idle_timer() {
            self.idle.since_ms = context.now_ms();
        }
        match &request.kind {
            QueueRequestKind::Count => Disposition::Now(self.counts_response()),
            QueueRequestKind::EarlyCount { .. } => Disposition::Now(self.early_counts_response()),
            QueueRequestKind::UnackedAges { consumer, ages } => {
                self.queue.resolve_claims(id(consumer), ages, context);
                self.queue.backdate(id(consumer), ages, context.now_ms());
                Disposition::Handled
            }
            QueueRequestKind::ConsumerOptions { consumer, options } => {
                self.consumer_options.insert(id(consumer), *options);
                Disposition::Handled
            }
            QueueRequestKind::InitialCredit { consumer, credit } => {
                self.initial_credit.insert(id(consumer), *credit);
                Disposition::Handled
            }
            QueueRequestKind::Consume {
                consumer,
                subscription,
                ..
            } => self.attach(request, id(consumer), Some(*subscription), None, context),
            QueueRequestKind::Reattach {
                consumer,
                subscription,
                unacked,
            } => {
                if mutant!(HoldsIgnored) {
                    return self.attach(request, id(consumer), *subscription, Some(&[]), context);
                }
                self.attach(request, id(consumer), *subscription, Some(unacked), context)
            }
            QueueRequestKind::Cancel { consumer } if self.queue.cancel(id(consumer)) => {
                Disposition::WhenUnused
            }
            QueueRequestKind::Cancel { .. }
            | QueueRequestKind::Fence
            | QueueRequestKind::Link(_)
            | QueueRequestKind::Stream(_) => Disposition::Now(QueueResponse::Done),
            QueueRequestKind::Get { consumer, no_ack } => {
                Disposition::Now(self.serve_get(request.id, id(consumer), (1, *no_ack), context))
            }
            QueueRequestKind::GetMany { consumer, count } => {
                Disposition::Now(self.serve_get(request.id, id(consumer), (*count, false), context))
            }
            QueueRequestKind::Purge => {
                Disposition::WhenApplied(QueueResponse::MessageCount(self.queue.purge()))
            }
            QueueRequestKind::Delete { .. } | QueueRequestKind::Prune { .. } => {
                self.deletions += 1;
                Disposition::WhenDeleted
            }
            QueueRequestKind::Admin(operation) => self.execute_operation(operation, context),
        }
    }

    pub(in crate::leader) fn counts_response(&self) -> QueueResponse {
        let counts = self.counts();
        QueueResponse::Counts {
            messages: counts.ready,
            consumers: counts.consumers,
        }
    }

    fn early_counts_response(&self) -> QueueResponse {
        let ready = self.queue.ready_after_commit();
        ready.map_or(QueueResponse::NeedsCommit, |messages| {
            QueueResponse::Counts {
                messages,
                consumers: self.counts().consumers,
            }
        })
    }

    /// Attaches a new consumer, or reattaches one with its `unacked` messages.
    fn attach(
        &mut self,
        request: &QueueRequest,
        consumer: ConsumerId,
        subscription: Option<Subscription>,
        unacked: Option<&[u64]>,
        context: &mut QueueContext<'_>,
    ) -> Disposition {
        let options = self.consumer_options.remove(&consumer).unwrap_or_default();
        if let Some(credit) = self.initial_credit.remove(&consumer) {
            self.queue.set_initial_credit(consumer, credit);
        }
        if let Some(grant) = self
            .link_grants
            .remove(&consumer)
            .filter(|_| subscription.is_some())
        {
            self.queue.set_initial_grant(grant);
            context.link_event(consumer, grant.generation, LinkEvent::Attached);
        }
        // A message whose get response is still in flight is requeued now, so allow that get to be
        // repeated.
        self.last_gets.remove(&consumer);
        // Reserve the response's slot, because it must precede the first delivery.
        context
            .outbox()
            .respond(consumer.session, request.id, QueueResponse::Done);
        let at = context.outbox().events(consumer.session).len() - 1;
        let attached = match (subscription, unacked) {
            (Some(subscription), None) => self
                .queue
                .consume(consumer, subscription, options, context)
                .map(|()| QueueResponse::Done),
            (_, unacked) => self
                .queue
                .reattach(
                    consumer,
                    subscription,
                    options,
                    unacked.unwrap_or_default(),
                    context,
                )
                .map(|lost| QueueResponse::Attached { lost }),
        };
        let (id, response) = (
            request.id,
            attached.unwrap_or_else(|_| self.refusal(403, "in exclusive use")),
        );
        context.outbox().events(consumer.session)[at] = ToSession::Response { id, response };
        if unacked.is_some() && self.queue.has_claims() {
            self.reattaches.insert(consumer, id);
        }
        Disposition::Handled
    }

    /// Ends claim resolution, and sends a second response to consumers whose claims were rejected.
    pub(in crate::leader) fn close_claims(&mut self, context: &mut QueueContext<'_>) {
        let reattaches = std::mem::take(&mut self.reattaches);
        for (consumer, lost) in self.queue.close_claims() {
            if let Some(&id) = reattaches.get(&consumer) {
                let response = QueueResponse::Attached { lost };
                context.outbox().respond(consumer.session, id, response);
            }
        }
    }

    fn serve_get(
        &mut self,
        request: u64,
        getter: ConsumerId,
        (count, no_ack): (u32, bool),
        context: &mut QueueContext<'_>,
    ) -> QueueResponse {
        let reserved = self.initial_credit.remove(&getter);
        if let Some(bytes) = self.queue.reservation_for_get(context)
            && reserved.is_none_or(|reserved| reserved.bytes < bytes)
        {
            return QueueResponse::NeedsReservation(bytes);
        }
        self.last_gets.insert(getter, request);
        let options = self.consumer_options.remove(&getter);
        let response = self.get(getter, (count, no_ack), context);
        if options.is_some_and(|options| options.no_ack)
            && matches!(response, QueueResponse::GetOk { .. })
        {
            // The session settles the message for its client.
            self.queue.flow.get -= u64::from(!no_ack);
            self.queue.flow.get_no_ack += u64::from(!no_ack);
        }
        response
    }

    fn get(
        &mut self,
        id: ConsumerId,
        (count, no_ack): (u32, bool),
        context: &mut QueueContext<'_>,
    ) -> QueueResponse {
        if self.queue.settings().quorum && self.queue.settings().single_active_consumer {
            let reason = "basic.get operations are not supported by quorum queues with single active consumer";
            let text = format!(
                "cannot obtain access to locked {}. {reason}",
                self.description()
            );
            return QueueResponse::Refused { code: 405, text };
        }
        let take = |context: &mut QueueContext<'_>| {
            let is_found = self.queue.get(id, no_ack, context);
            // The session has reserved no memory for further messages.
            let mut room = i64::from(Credit::overdraft(context.unreserved_bytes_max()));
            for _ in (1..count).take_while(|_| is_found) {
                room -= Credit::cost(context.last_captured_len());
                if !(self.queue.next_get_fits(room, context) && self.queue.get(id, no_ack, context))
                {
                    break;
                }
            }
            is_found
        };
        match context.capture_delivery(take) {
            Some(deliveries) => QueueResponse::GetOk {
                remaining: self.queue.counts().ready,
                deliveries,
            },
            None => QueueResponse::Empty,
        }
    }

    fn execute_operation(
        &mut self,
        operation: &QueueOperation,
        context: &mut QueueContext<'_>,
    ) -> Disposition {
        let queue = &mut self.queue;
        Disposition::WhenApplied(match operation {
            QueueOperation::Browse {
                set,
                after,
                before,
                count,
            } => {
                let messages = queue.browse(*set, (*after, *before), *count, context);
                let next = queue.next();
                let respond =
                    |messages| Disposition::Now(QueueResponse::Browsed { messages, next });
                return messages.map_or(Disposition::Later, respond);
            }
            QueueOperation::Search(request) => {
                let respond = |step| Disposition::Now(QueueResponse::Searched(Box::new(step)));
                return queue
                    .search_step(request, context)
                    .map_or(Disposition::Later, respond);
            }
            QueueOperation::ReadStore(read) => {
                return match queue.read_store(read, context) {
                    Some(Ok(found)) => Disposition::Now(QueueResponse::Stored(found.page.into())),
                    Some(Err(bytes)) => Disposition::Now(QueueResponse::NeedsReservation(bytes)),
                    None => Disposition::Later,
                };
            }
            QueueOperation::ReadInOrder(read) => {
                return match queue.read_in_order(read, context) {
                    Some(Ok(found)) => Disposition::Now(QueueResponse::StoredInOrder(found.into())),
                    Some(Err(bytes)) => Disposition::Now(QueueResponse::NeedsReservation(bytes)),
                    None => Disposition::Later,
                };
            }
            QueueOperation::AwaitRouting(query) => {
                return Disposition::Now(queue.routing_response(query));
            }
            QueueOperation::LastValue { routing_key } => {
                // Position 0 is never used, so browsing before position 1 finds nothing.
                let position = queue.last_value(routing_key).unwrap_or(0);
                if position >= queue.next() {
                    return Disposition::Later;
                }
                let browse = QueueOperation::Browse {
                    set: crate::protocol::MessageSet::Ready,
                    after: Some(crate::protocol::BrowseCursor {
                        rank: 0,
                        due_ms: u64::MAX,
                        position: position.saturating_sub(1),
                    }),
                    before: position + 1,
                    count: 1,
                };
                return self.execute_operation(&browse, context);
            }
            // It concerns several queues, so the leader has handled it.
            QueueOperation::Load(_) => return Disposition::Handled,
            QueueOperation::Groups { count } => {
                let groups = queue.blocked_groups(*count, context);
                return Disposition::Now(QueueResponse::Groups(Box::new(groups)));
            }
            QueueOperation::Unacked { count } => {
                let messages = queue.oldest_unacked(*count, context.now_ms());
                return Disposition::Now(QueueResponse::Unacked(messages));
            }
            QueueOperation::Survey(request) => {
                let survey = match (queue.settings().stream, request.scale) {
                    (Some(settings), _) => Some(survey_stream(request, settings, context)),
                    (None, Some(scale)) => {
                        queue.survey_runs(request, scale, context).map(Survey::Runs)
                    }
                    (None, None) => queue
                        .survey(request, context.index(), context)
                        .map(Survey::Queue),
                };
                let respond = |survey| Disposition::Now(QueueResponse::Survey(Box::new(survey)));
                return survey.map_or(Disposition::Later, respond);
            }
            // A failover could revive a message whose settlement is not applied yet.
            QueueOperation::Progress => QueueResponse::Progress(Box::new(queue.progress())),
            QueueOperation::Pause(paused) => {
                queue.set_paused(*paused);
                QueueResponse::Done
            }
            QueueOperation::Remove { set, positions } => {
                QueueResponse::MessageCount(queue.remove_from(*set, positions, context))
            }
            QueueOperation::Delete { set, positions } => {
                let deleted = queue.remove_from(*set, positions, context);
                queue.count_discarded(DiscardReason::Deleted, deleted);
                QueueResponse::MessageCount(deleted)
            }
            QueueOperation::Unpark { positions } => {
                QueueResponse::MessageCount(queue.unpark(positions, context))
            }
            QueueOperation::UnparkIfRoom {
                positions,
                body_bytes,
            } => match queue.would_unpark_displace(positions, *body_bytes) {
                true => QueueResponse::Empty,
                false => QueueResponse::MessageCount(queue.unpark(positions, context)),
            },
        })
    }

    /// Discards the waiting requests and per-consumer state of one session's consumers and getters
    /// that have gone or will send their requests again.
    pub(in crate::leader) fn discard_requests(&mut self, consumers: RangeInclusive<ConsumerId>) {
        if let Some(stream) = &mut self.stream {
            stream.remove_readers(consumers.clone());
        }
        let options = self
            .consumer_options
            .extract_if(consumers.clone(), |_, _| true);
        options.for_each(drop);
        let credits = self
            .initial_credit
            .extract_if(consumers.clone(), |_, _| true);
        credits.for_each(drop);
        let grants = self.link_grants.extract_if(consumers.clone(), |_, _| true);
        grants.for_each(drop);
        let last_gets = self.last_gets.extract_if(consumers.clone(), |_, _| true);
        last_gets.for_each(drop);
        let session = consumers.start().session;
        self.waiting.discard(session, |request| {
            request
                .kind
                .consumer()
                .is_some_and(|number| consumers.contains(&ConsumerId { session, number }))
        });
    }

    /// Whether the session has a consumer, getter or waiting request in this queue.
    pub(super) fn has_session(&self, session: SessionId) -> bool {
        self.queue.has_session(session)
            || self.waiting.has_session(session)
            || self
                .stream
                .as_ref()
                .is_some_and(|s| s.has_readers(consumers_of(session)))
            || self.last_gets.range(consumers_of(session)).next().is_some()
    }
}
