//! Implements the host interface through which the AMQP session calls the node: authentication,
//! checks against the local routing table, publishes, queue requests and settlements.

use super::publish::PublishTiming;
use super::{ATTACHMENT_SHIFT, Attachment, Client, ResponseAction};
use crate::auth::audit::{self, Actor};
use crate::auth::permissions::Access;
use crate::auth::proposals::COMMAND_TIMEOUT;
use crate::auth::proposals::refusal_for;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::wire::{ControlAction, QueueRequestKind, SettlementItem};
use crate::connection::exclusives::InFlightCounter;
use crate::events::ClientObject;
use crate::publish::BatchTarget;
use crate::publish::replies::{self, Recipient, ReplyAddress};
use crate::stats::churn::ChurnEvent;
use tokio::time::Instant;
use warren_model::command::{
    Binding, DeclareExchange, DeclareQueue, Destination, QueueLocation, UserLimit,
};
use warren_model::message::Message;
use warren_model::{
    Command, ConsumerOptions, QueueRef, Refusal, SessionId, Settlement, ShardId, Subscription,
};
use warren_routing::{
    binding_record_key, check_not_default, exchange_record_key, queue_record_key,
};
use warren_session::{
    ConsumerStatus, DeclareCheck, Host, HostReply, HostRequest, Publish, PublishStatus,
};

impl Host for Client {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn session(&self) -> SessionId {
        self.id
    }

    fn unique_name_suffix(&mut self) -> String {
        self.handles.cluster.local.unique_name()
    }

    fn authenticate(&mut self, user: &[u8], password: &[u8]) -> Option<Result<(), String>> {
        let (access, peer) = (self.handles.access.clone(), self.peer.ip());
        let (user, password) = (user.to_vec(), password.to_vec());
        self.start_login(async move { access.authenticate(&user, &password, peer).await })
    }

    fn authenticate_certificate(&mut self, user: &str) -> Option<Result<(), String>> {
        if self.principal.is_link() {
            return Some(Ok(()));
        }
        let (access, peer, user) = (self.handles.access.clone(), self.peer.ip(), user.to_owned());
        self.start_login(async move { access.authenticate_certificate(&user, peer).await })
    }

    fn update_secret(&mut self, id: u64, secret: &[u8]) -> bool {
        self.start_renewal(id, secret)
    }

    fn adopt_identity(&mut self) -> Option<&str> {
        self.adopt_principal();
        Some(self.principal.name())
    }

    fn has_open_questions(&self) -> bool {
        self.principal.has_open_questions()
    }

    fn authenticate_external(&mut self, user: &str) -> Result<(), String> {
        if self.principal.is_link() {
            return Ok(());
        }
        self.handles.access.admit(user, self.peer.ip())
    }

    fn open_vhost(&mut self, user: &str, vhost: &str) -> Result<(), Refusal> {
        let actor = Actor {
            user: user.to_owned(),
            ..self.actor()
        };
        self.usage = self.handles.admit(&self.principal, &actor, vhost)?;
        self.vhost = vhost.to_owned();
        self.user = actor.user;
        Ok(())
    }

    fn open_channel(&mut self, open: usize) -> Result<(), Refusal> {
        let handles = &self.handles;
        let bound = {
            let table = handles.cluster.metadata().table().read();
            table.effective_user_limit(&self.user, UserLimit::MaxChannels)
        };
        if let Some(used) = &mut self.usage {
            let closed = used.channels().saturating_sub(open as u64);
            let opened = handles.access.usage.open_channel(used, open as u64, bound);
            handles
                .counters
                .churn
                .count(ChurnEvent::ChannelClosed, closed);
            opened?;
            handles.counters.churn.count(ChurnEvent::ChannelOpened, 1);
            handles.access.usage_changed();
        }
        Ok(())
    }

    fn channel_opened(&mut self, channel: u16) {
        self.report_channel(channel, true);
    }

    fn channel_closed(&mut self, channel: u16) {
        self.report_closed(ClientObject::Channel(channel));
    }

    fn consumer_started(&mut self, consumer: &ConsumerStatus<'_>) {
        self.report_consumer(consumer, true);
    }

    fn consumer_cancelled(&mut self, consumer: u32) {
        self.report_closed(ClientObject::Consumer(consumer));
    }

    #[inline]
    fn delivered(&mut self, consumer: u32, channel: u16, redelivered: bool, message: &Message<'_>) {
        self.trace_delivery(consumer, channel, redelivered, message);
    }

    fn can_buffer_content(&self) -> bool {
        !self.handles.alarms.is_active()
    }

    fn may_look_up(&mut self) -> Result<bool, Refusal> {
        if self.routable {
            return Ok(true);
        }
        let since = *self.unroutable_since.get_or_insert_with(Instant::now);
        if since.elapsed() < self.handles.cluster.settings().unroutable_wait {
            return Ok(false);
        }
        Err(Refusal::new(
            320,
            "this node has lost contact with the majority of the cluster and its definitions may be stale; connect to another node",
        ))
    }

    fn check_exchange(&self, command: &DeclareExchange) -> DeclareCheck {
        if let Err(refusal) = self.may_declare_exchange(command) {
            return DeclareCheck::Refused(self.audit_refusal(
                "exchange.declare",
                &command.name,
                refusal,
            ));
        }
        let record = || Ok(exchange_record_key(&command.vhost, &command.name));
        self.check(record, |table| table.check_exchange(command))
    }

    fn find_exchange(&self, name: &str) -> Result<(), Refusal> {
        check_not_default(name)?;
        let table = self.handles.cluster.metadata().table().read();
        self.principal
            .check_any(&table, &self.vhost, "exchange", name)?;
        table.check_passive_exchange(&self.vhost, name)
    }

    fn check_exchange_deletion(&self, name: &str) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        self.principal
            .check_exchange_deletion(&table, &self.vhost, name)
            .map_err(|refusal| self.audit_refusal("exchange.delete", name, refusal))
    }

    fn check_queue(&self, command: &DeclareQueue) -> DeclareCheck {
        let may = {
            let table = self.handles.cluster.metadata().table().read();
            table.check_server_named(command).and_then(|()| {
                self.principal.check_queue(&table, &self.vhost, command)?;
                table.check_supported_values(command)
            })
        };
        if let Err(refusal) = may {
            return DeclareCheck::Refused(self.audit_refusal(
                "queue.declare",
                &command.name,
                refusal,
            ));
        }
        let record = || Ok(queue_record_key(&command.vhost, &command.name));
        self.check(record, |table| table.check_queue(command))
    }

    fn channel_failed(&mut self, channel: u16, code: u16, text: &str) {
        self.log_channel_error(channel, code, text);
    }

    fn queue_declared(&mut self) {
        self.handles
            .counters
            .churn
            .count(ChurnEvent::QueueDeclared, 1);
    }

    fn check_any_permission(&self, queue: &str) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        self.principal
            .check_any(&table, &self.vhost, "queue", queue)
    }

    fn check_read_permission(&self, queue: &str) -> Result<(), Refusal> {
        self.may(Access::Read, "queue", queue)
            .map_err(|refusal| self.audit_refusal("queue.read", queue, refusal))
    }

    fn check_configure_permission(&self, queue: &str) -> Result<(), Refusal> {
        self.may(Access::Configure, "queue", queue)
            .map_err(|refusal| self.audit_refusal("queue.delete", queue, refusal))
    }

    fn check_consumer(&self, queue: &str, arguments: &[u8]) -> Result<(), Refusal> {
        let is_stream = self.handles.streams.find(&self.vhost, queue).is_ok();
        warren_routing::check_consumer(&self.vhost, queue, is_stream, arguments)
    }

    fn find_queue(&self, name: &str) -> Result<QueueRef, Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        let view = table.check_passive_queue(&self.vhost, name, self.id)?;
        Ok(QueueRef {
            id: view.id,
            location: view.place,
        })
    }

    fn is_locked_elsewhere(&self, queue: &str) -> bool {
        self.remote_lock(queue).is_some()
    }

    fn depends_on_other_nodes(&self, object: &Destination) -> bool {
        !self.dependencies(object).nodes.is_empty()
    }

    fn may_expire(&self, queue: &str) -> bool {
        let table = self.handles.cluster.metadata().table().read();
        let view = table.queue(&self.vhost, queue);
        view.is_some_and(|view| table.queue_settings(&view).expires_ms.is_some())
    }

    fn is_exchange_known_everywhere(&self, exchange: &str) -> bool {
        let record = exchange_record_key(&self.vhost, exchange);
        self.handles
            .cluster
            .metadata()
            .table()
            .is_known_everywhere(&record)
    }

    fn is_queue_known_everywhere(&self, queue: &str) -> bool {
        let record = queue_record_key(&self.vhost, queue);
        self.handles
            .cluster
            .metadata()
            .table()
            .is_known_everywhere(&record)
    }

    fn check_bind(&self, command: &Binding) -> DeclareCheck {
        if let Err(refusal) = self.may_bind(command) {
            return DeclareCheck::Refused(self.audit_refusal(
                "binding.declare",
                &command.source,
                refusal,
            ));
        }
        self.check(
            || binding_record_key(command),
            // A repeated bind also waits until the binding has its exchange's history.
            |table| match table.awaits_replay(command) {
                true => warren_routing::CheckResult::New,
                false => table.check_bind(command),
            },
        )
    }

    fn check_unbind(&self, command: &Binding) -> DeclareCheck {
        if let Err(refusal) = self.may_bind(command) {
            return DeclareCheck::Refused(self.audit_refusal(
                "binding.delete",
                &command.source,
                refusal,
            ));
        }
        self.check(
            || binding_record_key(command),
            |table| table.check_unbind(command),
        )
    }

    fn choose_queue_location(&mut self, queue: &DeclareQueue) -> QueueLocation {
        let own = QueueLocation::Node(self.handles.cluster.id(), self.id.incarnation);
        let table = self.handles.cluster.metadata().table().read();
        if queue.exclusive && !table.needs_disk(queue) {
            return own;
        }
        match self.handles.cluster.locate_new_queue(&table, queue) {
            Some(place) => place,
            // The routing table refuses a shard location before the cluster is bootstrapped.
            None if queue.durable => QueueLocation::Shard(ShardId(0)),
            None => own,
        }
    }

    fn may_impersonate(&self) -> bool {
        self.principal
            .may_impersonate(&self.handles.cluster.metadata().table().read())
    }

    #[inline]
    fn publish(&mut self, publish: &Publish<'_>) -> PublishStatus {
        self.submit_publish(publish, PublishTiming::Now)
    }

    fn stage(&mut self, publish: &Publish<'_>) -> PublishStatus {
        self.submit_publish(publish, PublishTiming::AtCommit)
    }

    fn roll_back(&mut self, channel: u16) {
        self.transactions.roll_back(channel);
    }

    fn open_reply_address(&mut self, consumer: u32) -> Result<String, Refusal> {
        let recipient = Recipient {
            vhost: self.vhost.clone(),
            consumer,
            inbox: self.inbox.clone(),
            waiting_bytes: self.reply_bytes.clone(),
        };
        let address = ReplyAddress::open(&self.handles.publish, recipient)?;
        let name = address.name.clone();
        self.reply_addresses.insert(consumer, address);
        Ok(name)
    }

    fn review_access(&self) -> Result<Vec<u32>, Refusal> {
        let (table, vhost) = (self.handles.cluster.metadata().table().read(), &self.vhost);
        if let Err(Refusal { text: reason, .. }) = self.principal.check_vhost(&table, vhost) {
            return Err(self.audit_refusal(
                "connection.update-secret",
                "",
                Refusal::new(530, reason),
            ));
        }
        let may_read = |name| {
            self.principal
                .allows(&table, vhost, Access::Read, "queue", name)
        };
        let barred = self.attachments.iter().filter(|(_, attachment)| {
            let queue = table.queue_by_id(attachment.queue.id);
            attachment.is_consuming && queue.is_some_and(|queue| !may_read(queue.name))
        });
        let mut consumers: Vec<u32> = barred.map(|(&consumer, _)| consumer).collect();
        let is_barred = |id| {
            table
                .queue_by_id(id)
                .is_some_and(|stream| !may_read(stream.name))
        };
        consumers.extend(
            self.streams
                .streams()
                .filter_map(|(n, id)| is_barred(id).then_some(n)),
        );
        consumers.sort_unstable();
        Ok(consumers)
    }

    fn request(&mut self, channel: u16, id: u64, request: HostRequest) {
        match request {
            HostRequest::Propose(mut command) => {
                if command == Command::Barrier {
                    let level = self.handles.cluster.metadata().table().level();
                    command = Command::barrier_at(level, &self.vhost, self.id);
                }
                if let Command::DeclareQueue(DeclareQueue {
                    exclusive: true, ..
                }) = &command
                {
                    self.exclusive = true;
                }
                self.flush();
                let actor = || self.actor();
                let proposed = self
                    .handles
                    .proposer
                    .propose_for(&actor, command, COMMAND_TIMEOUT);
                let (inbox, in_flight) =
                    (self.inbox.clone(), InFlightCounter::enter(&self.proposals));
                tokio::spawn(async move {
                    let reply = match proposed.await {
                        Ok(proposed) => HostReply::Outcome(proposed.outcome),
                        Err(error) => HostReply::Refused(refusal_for(&error)),
                    };
                    drop(in_flight);
                    let _ = inbox.send(InboxMessage::Reply { channel, id, reply });
                });
            }
            HostRequest::Fence => self.fence(channel, id),
            HostRequest::Authorize => self.authorize(channel, id),
            HostRequest::Commit => self.transactions.commit(channel, id),
            HostRequest::AwaitLock(name) => self.await_lock(channel, id, &name),
            HostRequest::AwaitCleanup(object) => self.await_cleanup(channel, id, object),
            HostRequest::FindReplyAddress(address) => self.find_reply_address(channel, id, address),
            HostRequest::Count(queue) => self.start_request(
                channel,
                id,
                queue,
                QueueRequestKind::Count,
                ResponseAction::Reply,
            ),
            HostRequest::Consume {
                consumer,
                queue,
                subscription,
                arguments,
                tag,
                ..
            } if self.is_stream(queue) => {
                if let Err(refusal) = self.consume_stream(
                    (channel, id),
                    (consumer, queue),
                    subscription,
                    (&tag, &arguments),
                ) {
                    let reply = HostReply::Refused(refusal);
                    let _ = self.inbox.send(InboxMessage::Reply { channel, id, reply });
                }
            }
            HostRequest::Cancel { consumer }
                if self.streams.remove(consumer, Some((channel, id))) => {}
            HostRequest::Consume {
                consumer,
                queue,
                mut subscription,
                terms,
                tag,
                cancel_on_failover: ends_with_leader,
                arguments: _,
            } => {
                let auto_settle =
                    subscription.no_ack && matches!(queue.location, QueueLocation::Shard(_));
                subscription.no_ack &= !auto_settle;
                // A failover must not cancel the last consumer of an auto-delete queue, which would
                // delete the queue.
                let ends_with_leader = ends_with_leader && !self.is_auto_delete(queue);
                let attachment = Attachment {
                    queue,
                    address: None,
                    subscription,
                    window: self.open_window(),
                    terms,
                    single_active: None,
                    tag: tag.clone(),
                    epoch: 0,
                    is_consuming: true,
                    term: 0,
                    auto_settle,
                    cancel_after_term: ends_with_leader.then_some(0),
                    is_disconnected: false,
                    reattach_request: 0,
                    last_get: (0, 0),
                };
                self.attachments.insert(consumer, attachment);
                self.start_request(
                    channel,
                    id,
                    queue,
                    QueueRequestKind::Consume {
                        consumer,
                        subscription,
                        tag,
                    },
                    ResponseAction::Reply,
                );
            }
            HostRequest::Cancel { consumer } => match self.attachments.get_mut(&consumer) {
                Some(attachment) => {
                    attachment.is_consuming = false;
                    let queue = attachment.queue;
                    self.start_request(
                        channel,
                        id,
                        queue,
                        QueueRequestKind::Cancel { consumer },
                        ResponseAction::Reply,
                    );
                }
                None => {
                    self.reply_addresses.remove(&consumer);
                    let _ = self.inbox.send(InboxMessage::Reply {
                        channel,
                        id,
                        reply: HostReply::Done,
                    });
                }
            },
            HostRequest::Get {
                consumer,
                queue,
                no_ack,
            } => {
                let subscription = Subscription {
                    no_ack: false,
                    exclusive: false,
                    prefetch: 0,
                    needs_permits: false,
                };
                let window = self.open_window();
                self.attachments.entry(consumer).or_insert(Attachment {
                    queue,
                    address: None,
                    subscription,
                    window,
                    terms: ConsumerOptions::default(),
                    single_active: None,
                    tag: Vec::new(),
                    epoch: 0,
                    is_consuming: false,
                    term: 0,
                    auto_settle: false,
                    cancel_after_term: None,
                    is_disconnected: false,
                    reattach_request: 0,
                    last_get: (0, 0),
                });
                let settles_first = no_ack && matches!(queue.location, QueueLocation::Shard(_));
                // Leaders of older releases would not track a message held by a no-ack getter.
                let no_ack = no_ack && (!settles_first || self.supports_queue_settings());
                let on_response = if settles_first {
                    ResponseAction::SettleGet
                } else {
                    ResponseAction::Reply
                };
                self.start_request(
                    channel,
                    id,
                    queue,
                    QueueRequestKind::Get { consumer, no_ack },
                    on_response,
                );
            }
            HostRequest::Purge(queue) => self.start_request(
                channel,
                id,
                queue,
                QueueRequestKind::Purge,
                ResponseAction::Reply,
            ),
            HostRequest::Delete {
                queue,
                name,
                if_unused,
                if_empty,
            } => self.start_request(
                channel,
                id,
                queue,
                QueueRequestKind::Delete {
                    if_unused,
                    if_empty,
                    user: self.user.clone(),
                    peer: self.peer.to_string(),
                },
                ResponseAction::Delete { name, messages: 0 },
            ),
        }
    }

    #[inline]
    fn settle(&mut self, consumer: u32, position: u64, mut settlement: Settlement) {
        if settlement == Settlement::Fail && !self.supports_queue_settings() {
            settlement = Settlement::Requeue;
        }
        let Some(attachment) = self.attachments.get(&consumer) else {
            return self.streams.settle(consumer);
        };
        // Ignore settlements from an earlier attachment: that leader was lost, so the message is no
        // longer unacked.
        let target = match attachment.shard() {
            Some(shard) => Some(BatchTarget::Shard(shard)),
            None => attachment.address.map(BatchTarget::Worker),
        };
        let Some(target) = target.filter(|_| position >> ATTACHMENT_SHIFT == attachment.epoch)
        else {
            return;
        };
        let queue = attachment.queue.id;
        let position = position & ((1 << ATTACHMENT_SHIFT) - 1);
        let settled = SettlementItem {
            queue,
            consumer,
            position,
            settlement,
        };
        self.publisher.settle(target, settled);
    }

    fn credit(&mut self, consumer: u32, bytes: u32) {
        match &mut self.withheld {
            Some(withheld) => {
                let due = withheld.entry(consumer).or_default();
                *due = due.saturating_add(bytes);
            }
            None => self.return_credit(consumer, bytes),
        }
    }

    fn grant(&mut self, consumer: u32, count: u32) {
        self.flush();
        self.consumer_call(consumer, ControlAction::GrantPermits(count));
    }

    fn set_needs_permits(&mut self, consumer: u32, by_leave: bool) {
        if let Some(attachment) = self.attachments.get_mut(&consumer) {
            attachment.subscription.needs_permits = by_leave;
        }
        self.consumer_call(consumer, ControlAction::SetNeedsPermits(by_leave));
    }

    fn release(&mut self, consumer: u32) {
        self.report_closed(ClientObject::Consumer(consumer));
        self.flush();
        self.consumer_call(consumer, ControlAction::Release);
        self.streams.remove(consumer, None);
        self.attachments.remove(&consumer);
        self.reply_addresses.remove(&consumer);
    }

    fn forget(&mut self, consumer: u32) {
        self.attachments.remove(&consumer);
        // If retried unchanged, the request would claim messages that have since been requeued.
        for request in self.pending.values_mut() {
            if let QueueRequestKind::Reattach {
                consumer: attached,
                subscription,
                unacked: holds,
            } = &mut request.kind
                && *attached == consumer
            {
                *subscription = None;
                holds.clear();
            }
        }
    }
}

impl Client {
    fn is_auto_delete(&self, queue: QueueRef) -> bool {
        let table = self.handles.cluster.metadata().table().read();
        (table.queue_by_id(queue.id)).is_some_and(|queue| queue.auto_delete)
    }

    /// Records a permission refusal in the audit log, unless it is provisional, and returns it.
    pub(super) fn audit_refusal(&self, action: &str, object: &str, refusal: Refusal) -> Refusal {
        if !self.principal.has_open_questions() {
            audit::change_refused(&self.actor(), action, &self.vhost, object, &refusal.text);
        }
        refusal
    }

    fn find_reply_address(&self, channel: u16, id: u64, address: String) {
        let (handles, inbox, vhost) =
            (self.handles.clone(), self.inbox.clone(), self.vhost.clone());
        tokio::spawn(async move {
            let reply = if replies::address_exists(&handles.publish, &vhost, &address).await {
                HostReply::Counts {
                    messages: 0,
                    consumers: 1,
                }
            } else {
                let text = format!("no queue '{address}' in vhost '{vhost}'");
                HostReply::Refused(Refusal::not_found(text))
            };
            let _ = inbox.send(InboxMessage::Reply { channel, id, reply });
        });
    }

    fn may(&self, access: Access, kind: &'static str, name: &str) -> Result<(), Refusal> {
        self.principal.check(
            &self.handles.cluster.metadata().table().read(),
            &self.vhost,
            access,
            kind,
            name,
        )
    }

    fn may_declare_exchange(&self, command: &DeclareExchange) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        self.principal.check_exchange(&table, &self.vhost, command)
    }

    fn may_bind(&self, command: &Binding) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        self.principal.check_binding(&table, &self.vhost, command)?;
        (self.handles.access).check_event_source(&table, &self.principal, &command.source)
    }

    /// Predicts the effect of a command on one record from the local routing table.
    ///
    /// The command is reported as a no-op only if this table is current and every routing node has
    /// applied the record's latest change, because the client will assume that all nodes know it.
    /// Otherwise the command must go through the log.
    fn check(
        &self,
        record: impl FnOnce() -> Result<Vec<u8>, Refusal>,
        predict: impl FnOnce(&warren_routing::Table) -> warren_routing::CheckResult,
    ) -> DeclareCheck {
        let metadata = self.handles.cluster.metadata();
        let current = metadata.may_route();
        let table = metadata.table().read();
        let is_known_everywhere =
            || record().is_ok_and(|record| metadata.table().is_known_everywhere(&record));
        match predict(&table) {
            _ if !current => DeclareCheck::New,
            warren_routing::CheckResult::Equivalent(outcome) if is_known_everywhere() => {
                DeclareCheck::Equivalent(outcome)
            }
            warren_routing::CheckResult::Equivalent(_) | warren_routing::CheckResult::New => {
                DeclareCheck::New
            }
            warren_routing::CheckResult::Refused(refusal) => DeclareCheck::Refused(refusal),
        }
    }
}
