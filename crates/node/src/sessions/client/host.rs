//! A session's calls to its node: checks on the local table, publishes, requests, settlements.

use super::publish::When;
use super::requests::unavailable;
use super::{ATTACHMENT_SHIFT, Attachment, Client, Then};
use crate::access::audit::{self, Who};
use crate::access::limits::ConnectionBounds;
use crate::access::logins::Begun;
use crate::access::permissions::{Access, may_impersonate};
use crate::node::COMMAND_DEADLINE;
use crate::node::UnderWay;
use crate::node::counters::churn::Churned;
use crate::sessions::connection::Inbox;
use crate::sessions::publisher::Target;
use crate::sessions::replies::{self, Recipient, ReplyAddress};
use crate::wire::{Ask, Call, Settled};
use tokio::time::Instant;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Place, UserLimit};
use warren_model::{
    Command, QueueRef, Refusal, SessionId, Settlement, ShardId, Subscription, Terms,
};
use warren_routing::{binding_record, check_not_default, exchange_record, queue_record};
use warren_session::{Check, Host, Publish, Published, Reply, Request};

impl Host for Client {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn session(&self) -> SessionId {
        self.id
    }

    fn unique(&mut self) -> String {
        self.node.unique_name()
    }

    fn authenticate(&mut self, user: &[u8], password: &[u8]) -> Option<Result<(), String>> {
        match self
            .node
            .access()
            .begin_login(user, password, self.peer.ip())
        {
            Begun::Done(verdict) => Some(verdict),
            Begun::Check(check) => {
                let (node, inbox) = (self.node.clone(), self.inbox.clone());
                tokio::spawn(async move {
                    let verdict = tokio::select! {
                        // A guess counts, however soon its client leaves.
                        biased;
                        verdict = node.access().check_login(check) => verdict,
                        // A client that has left needs no verdict.
                        () = inbox.closed() => return,
                    };
                    let _ = inbox.send(Inbox::LoginChecked(verdict));
                });
                None
            }
        }
    }

    fn admit(&mut self, user: &str) -> Result<(), String> {
        self.node.access().admit(user, self.peer.ip())
    }

    fn open_vhost(&mut self, user: &str, vhost: &str) -> Result<(), Refusal> {
        let table = self.node.metadata().table().read();
        if !table.vhost_exists(vhost) {
            return Err(Refusal::new(530, format!("vhost {vhost} not found")));
        }
        let permitted = table.permission(user, vhost).is_some();
        let bounds = ConnectionBounds::of(&table, vhost, user);
        drop(table);
        let in_use = &self.node.access.in_use;
        self.used = in_use.open(vhost, user, bounds, permitted)?;
        if !permitted {
            let reason = format!("access to vhost '{vhost}' refused for user '{user}'");
            let user = user.to_owned();
            let who = Who { user, ..self.who() };
            audit::change_refused(&who, "connection.open", vhost, "", &reason);
            return Err(Refusal::new(530, reason));
        }
        self.vhost = vhost.to_owned();
        self.user = user.to_owned();
        self.node.access().usage_changed();
        Ok(())
    }

    fn open_channel(&mut self, open: usize) -> Result<(), Refusal> {
        let node = &self.node;
        let bound = {
            let table = node.metadata().table().read();
            table.user_bound(&self.user, UserLimit::MaxChannels)
        };
        if let Some(used) = &mut self.used {
            let closed = used.channels().saturating_sub(open as u64);
            let opened = node.access.in_use.open_channel(used, open as u64, bound);
            node.counters().churn.count(Churned::ChannelClosed, closed);
            opened?;
            node.counters().churn.count(Churned::ChannelOpened, 1);
            node.access().usage_changed();
        }
        Ok(())
    }

    fn has_room(&self) -> bool {
        !self.node.alarms().alarm()
    }

    fn may_look_up(&mut self) -> Result<bool, Refusal> {
        if self.routable {
            return Ok(true);
        }
        let since = *self.unroutable_since.get_or_insert_with(Instant::now);
        if since.elapsed() < self.node.settings().unroutable_wait {
            return Ok(false);
        }
        Err(Refusal::new(
            320,
            "this node has lost contact with the majority of the cluster and does not know what is there; connect to another node",
        ))
    }

    fn check_exchange(&self, command: &DeclareExchange) -> Check {
        if let Err(refusal) = self.may_declare_exchange(command) {
            return Check::Refused(self.told("exchange.declare", &command.name, refusal));
        }
        let record = || Ok(exchange_record(&command.vhost, &command.name));
        self.check(record, |table| table.check_exchange(command))
    }

    fn find_exchange(&self, name: &str) -> Result<(), Refusal> {
        check_not_default(name)?;
        let table = self.node.metadata().table().read();
        self.permissions
            .check_any(&table, &self.user, &self.vhost, "exchange", name)?;
        table.check_passive_exchange(&self.vhost, name)
    }

    fn check_queue(&self, command: &DeclareQueue) -> Check {
        let may = {
            let table = self.node.metadata().table().read();
            table.check_server_named(command).and_then(|()| {
                self.permissions
                    .check_queue(&table, &self.user, &self.vhost, command)?;
                table.check_obeyed(command)
            })
        };
        if let Err(refusal) = may {
            return Check::Refused(self.told("queue.declare", &command.name, refusal));
        }
        let record = || Ok(queue_record(&command.vhost, &command.name));
        self.check(record, |table| table.check_queue(command))
    }

    fn queue_declared(&mut self) {
        self.node.counters().churn.count(Churned::QueueDeclared, 1);
    }

    fn may_know(&self, queue: &str) -> Result<(), Refusal> {
        let table = self.node.metadata().table().read();
        self.permissions
            .check_any(&table, &self.user, &self.vhost, "queue", queue)
    }

    fn may_read(&self, queue: &str) -> Result<(), Refusal> {
        self.may(Access::Read, "queue", queue)
            .map_err(|refusal| self.told("queue.read", queue, refusal))
    }

    fn may_configure(&self, queue: &str) -> Result<(), Refusal> {
        self.may(Access::Configure, "queue", queue)
            .map_err(|refusal| self.told("queue.delete", queue, refusal))
    }

    fn check_consumer(&self, queue: &str, arguments: &[u8]) -> Result<(), Refusal> {
        warren_routing::check_consumer(&self.vhost, queue, arguments)
    }

    fn find_queue(&self, name: &str) -> Result<QueueRef, Refusal> {
        let table = self.node.metadata().table().read();
        let view = table.check_passive_queue(&self.vhost, name, self.id)?;
        Ok(QueueRef {
            id: view.id,
            place: view.place,
        })
    }

    fn is_locked_elsewhere(&self, queue: &str) -> bool {
        self.foreign_lock(queue).is_some()
    }

    fn may_expire(&self, queue: &str) -> bool {
        let table = self.node.metadata().table().read();
        let view = table.queue(&self.vhost, queue);
        view.is_some_and(|view| table.rules(&view).expires_ms.is_some())
    }

    fn is_exchange_known_everywhere(&self, exchange: &str) -> bool {
        let record = exchange_record(&self.vhost, exchange);
        self.node.metadata().table().is_known_everywhere(&record)
    }

    fn is_queue_known_everywhere(&self, queue: &str) -> bool {
        let record = queue_record(&self.vhost, queue);
        self.node.metadata().table().is_known_everywhere(&record)
    }

    fn check_bind(&self, command: &Binding) -> Check {
        if let Err(refusal) = self.may_bind(command) {
            return Check::Refused(self.told("binding.declare", &command.source, refusal));
        }
        self.check(
            || binding_record(command),
            |table| table.check_bind(command),
        )
    }

    fn check_unbind(&self, command: &Binding) -> Check {
        if let Err(refusal) = self.may_bind(command) {
            return Check::Refused(self.told("binding.delete", &command.source, refusal));
        }
        self.check(
            || binding_record(command),
            |table| table.check_unbind(command),
        )
    }

    fn choose_place(&mut self, queue: &DeclareQueue) -> Place {
        let own = Place::Node(self.node.id(), self.id.incarnation);
        let table = self.node.metadata().table().read();
        if queue.exclusive && !table.needs_disk(queue) {
            return own;
        }
        match self.node.place_of_new(&table, queue) {
            Some(place) => place,
            // The table refuses a shard before the cluster is founded.
            None if queue.durable => Place::Shard(ShardId(0)),
            None => own,
        }
    }

    fn may_impersonate(&self) -> bool {
        may_impersonate(&self.node.metadata().table().read(), &self.user)
    }

    #[inline]
    fn publish(&mut self, publish: &Publish<'_>) -> Published {
        self.pass_on(publish, When::Now)
    }

    fn stage(&mut self, publish: &Publish<'_>) -> Published {
        self.pass_on(publish, When::AtCommit)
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
        let address = ReplyAddress::open(&self.node, recipient)?;
        let name = address.name.clone();
        self.reply_addresses.insert(consumer, address);
        Ok(name)
    }

    fn review_access(&self) -> Result<Vec<u32>, Refusal> {
        let (table, user, vhost) = (self.node.metadata().table().read(), &self.user, &self.vhost);
        if table.permission(user, vhost).is_none() {
            let reason = format!("access to vhost '{vhost}' refused for user '{user}'");
            return Err(self.told("connection.update-secret", "", Refusal::new(530, reason)));
        }
        let may_read = |name| {
            self.permissions
                .allow(&table, user, vhost, Access::Read, name)
        };
        let barred = self.attachments.iter().filter(|(_, attachment)| {
            let queue = table.queue_by_id(attachment.queue.id);
            attachment.consumes && queue.is_some_and(|queue| !may_read(queue.name))
        });
        let mut consumers: Vec<u32> = barred.map(|(&consumer, _)| consumer).collect();
        consumers.sort_unstable();
        Ok(consumers)
    }

    fn request(&mut self, channel: u16, id: u64, request: Request) {
        if let Err(refusal) = self.may_request(&request) {
            let _ = self.inbox.send(Inbox::Reply {
                channel,
                id,
                reply: Reply::Refused(refusal),
            });
            return;
        }
        match request {
            Request::Propose(mut command) => {
                if command == Command::Barrier {
                    let level = self.node.metadata().table().level();
                    command = Command::barrier_at(level, &self.vhost, self.id);
                }
                if let Command::DeclareQueue(DeclareQueue {
                    exclusive: true, ..
                }) = &command
                {
                    self.exclusive = true;
                }
                self.flush();
                let who = || self.who();
                let proposed = self.node.propose_for(&who, command, COMMAND_DEADLINE);
                let (inbox, under_way) = (self.inbox.clone(), UnderWay::one(&self.proposals));
                tokio::spawn(async move {
                    let reply = match proposed.await {
                        Ok(proposed) => Reply::Outcome(proposed.outcome),
                        Err(error) => Reply::Refused(unavailable(&error)),
                    };
                    drop(under_way);
                    let _ = inbox.send(Inbox::Reply { channel, id, reply });
                });
            }
            Request::Fence => self.fence(channel, id),
            Request::Commit => self.transactions.commit(channel, id),
            Request::AwaitLock(name) => self.await_lock(channel, id, &name),
            Request::FindReplyAddress(address) => self.find_reply_address(channel, id, address),
            Request::Count(queue) => self.ask(channel, id, queue, Ask::Count, Then::Reply),
            Request::Consume {
                consumer,
                queue,
                mut subscription,
                terms,
                tag,
                ends_with_leader,
            } => {
                let settles_itself = subscription.no_ack && matches!(queue.place, Place::Shard(_));
                subscription.no_ack &= !settles_itself;
                // A failover must not take the last consumer from a queue that would go with it.
                let ends_with_leader = ends_with_leader && !self.is_auto_delete(queue);
                let attachment = Attachment {
                    queue,
                    address: None,
                    subscription,
                    terms,
                    single_active: None,
                    tag: tag.clone(),
                    count: 0,
                    consumes: true,
                    term: 0,
                    settles_itself,
                    ends_after_term: ends_with_leader.then_some(0),
                    is_cut_off: false,
                    reattached_by: 0,
                    got: (0, 0),
                };
                self.attachments.insert(consumer, attachment);
                self.ask(
                    channel,
                    id,
                    queue,
                    Ask::Consume {
                        consumer,
                        subscription,
                        tag,
                    },
                    Then::Reply,
                );
            }
            Request::Cancel { consumer } => match self.attachments.get_mut(&consumer) {
                Some(attachment) => {
                    attachment.consumes = false;
                    let queue = attachment.queue;
                    self.ask(channel, id, queue, Ask::Cancel { consumer }, Then::Reply);
                }
                None => {
                    self.reply_addresses.remove(&consumer);
                    let _ = self.inbox.send(Inbox::Reply {
                        channel,
                        id,
                        reply: Reply::Done,
                    });
                }
            },
            Request::Get {
                consumer,
                queue,
                no_ack,
            } => {
                let subscription = Subscription {
                    no_ack: false,
                    exclusive: false,
                    prefetch: 0,
                    by_leave: false,
                };
                self.attachments.entry(consumer).or_insert(Attachment {
                    queue,
                    address: None,
                    subscription,
                    terms: Terms::default(),
                    single_active: None,
                    tag: Vec::new(),
                    count: 0,
                    consumes: false,
                    term: 0,
                    settles_itself: false,
                    ends_after_term: None,
                    is_cut_off: false,
                    reattached_by: 0,
                    got: (0, 0),
                });
                let takes = no_ack && matches!(queue.place, Place::Shard(_));
                // Leaders of older releases would not look after a message that it holds.
                let no_ack = no_ack && (!takes || self.knows_rules());
                let then = if takes { Then::Take } else { Then::Reply };
                self.ask(channel, id, queue, Ask::Get { consumer, no_ack }, then);
            }
            Request::Purge(queue) => self.ask(channel, id, queue, Ask::Purge, Then::Reply),
            Request::Delete {
                queue,
                name,
                if_unused,
                if_empty,
            } => self.ask(
                channel,
                id,
                queue,
                Ask::Delete {
                    if_unused,
                    if_empty,
                    user: self.user.clone(),
                    peer: self.peer.to_string(),
                },
                Then::Delete { name, messages: 0 },
            ),
        }
    }

    #[inline]
    fn settle(&mut self, consumer: u32, position: u64, mut settlement: Settlement) {
        if settlement == Settlement::Fail && !self.knows_rules() {
            settlement = Settlement::Requeue;
        }
        let Some(attachment) = self.attachments.get(&consumer) else {
            return;
        };
        // Held from an owner that was lost since: it is not held any more.
        let target = match attachment.shard() {
            Some(shard) => Some(Target::Shard(shard)),
            None => attachment.address.map(Target::Lane),
        };
        let Some(target) = target.filter(|_| position >> ATTACHMENT_SHIFT == attachment.count)
        else {
            return;
        };
        let queue = attachment.queue.id;
        let position = position & ((1 << ATTACHMENT_SHIFT) - 1);
        let settled = Settled {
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
            None => self.consumer_call(consumer, Call::Credit(bytes)),
        }
    }

    fn grant(&mut self, consumer: u32, count: u32) {
        self.flush();
        self.consumer_call(consumer, Call::Grant(count));
    }

    fn set_by_leave(&mut self, consumer: u32, by_leave: bool) {
        if let Some(attachment) = self.attachments.get_mut(&consumer) {
            attachment.subscription.by_leave = by_leave;
        }
        self.consumer_call(consumer, Call::ByLeave(by_leave));
    }

    fn release(&mut self, consumer: u32) {
        self.flush();
        self.consumer_call(consumer, Call::Release);
        self.attachments.remove(&consumer);
        self.reply_addresses.remove(&consumer);
    }

    fn forget(&mut self, consumer: u32) {
        self.attachments.remove(&consumer);
        // Asked again as it was, this would claim messages that have gone back since.
        for asked in self.asked.values_mut() {
            if let Ask::Reattach {
                consumer: attached,
                subscription,
                holds,
            } = &mut asked.ask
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
        let table = self.node.metadata().table().read();
        (table.queue_by_id(queue.id)).is_some_and(|queue| queue.auto_delete)
    }

    /// A refusal by permissions, once the audit log has been told.
    pub(super) fn told(&self, action: &str, object: &str, refusal: Refusal) -> Refusal {
        audit::change_refused(&self.who(), action, &self.vhost, object, &refusal.text);
        refusal
    }

    fn find_reply_address(&self, channel: u16, id: u64, address: String) {
        let (node, inbox, vhost) = (self.node.clone(), self.inbox.clone(), self.vhost.clone());
        tokio::spawn(async move {
            let reply = if replies::lives(&node, &vhost, &address).await {
                Reply::Counts {
                    messages: 0,
                    consumers: 1,
                }
            } else {
                let text = format!("no queue '{address}' in vhost '{vhost}'");
                Reply::Refused(Refusal::not_found(text))
            };
            let _ = inbox.send(Inbox::Reply { channel, id, reply });
        });
    }

    fn may(&self, access: Access, kind: &str, name: &str) -> Result<(), Refusal> {
        self.permissions.check(
            &self.node.metadata().table().read(),
            &self.user,
            &self.vhost,
            access,
            kind,
            name,
        )
    }

    fn may_declare_exchange(&self, command: &DeclareExchange) -> Result<(), Refusal> {
        let table = self.node.metadata().table().read();
        self.permissions
            .check_exchange(&table, &self.user, &self.vhost, command)
    }

    fn may_bind(&self, command: &Binding) -> Result<(), Refusal> {
        let table = self.node.metadata().table().read();
        self.permissions
            .check_binding(&table, &self.user, &self.vhost, command)
    }

    /// Checks the permissions that the look-ups before a request have not.
    fn may_request(&self, request: &Request) -> Result<(), Refusal> {
        match request {
            Request::Propose(Command::DeleteExchange { name, .. }) => {
                let table = self.node.metadata().table().read();
                self.permissions
                    .check_exchange_deletion(&table, &self.user, &self.vhost, name)
                    .map_err(|refusal| self.told("exchange.delete", name, refusal))
            }
            Request::Propose(_)
            | Request::Delete { .. }
            | Request::Consume { .. }
            | Request::Get { .. }
            | Request::Purge(_)
            | Request::Count(_)
            | Request::Cancel { .. }
            | Request::Commit
            | Request::AwaitLock(_)
            | Request::FindReplyAddress(_)
            | Request::Fence => Ok(()),
        }
    }

    /// The effect that a command about a record would have. Only the log can say that it does
    /// nothing if this table may be old, or others route without the record's latest change: the
    /// client will take it that all nodes know it.
    fn check(
        &self,
        record: impl FnOnce() -> Result<Vec<u8>, Refusal>,
        ask: impl FnOnce(&warren_routing::Table) -> warren_routing::Check,
    ) -> Check {
        let metadata = self.node.metadata();
        let current = metadata.may_route();
        let table = metadata.table().read();
        let is_known_everywhere =
            || record().is_ok_and(|record| metadata.table().is_known_everywhere(&record));
        match ask(&table) {
            _ if !current => Check::New,
            warren_routing::Check::Equivalent(outcome) if is_known_everywhere() => {
                Check::Equivalent(outcome)
            }
            warren_routing::Check::Equivalent(_) | warren_routing::Check::New => Check::New,
            warren_routing::Check::Refused(refusal) => Check::Refused(refusal),
        }
    }
}
