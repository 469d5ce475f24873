//! A session's [`Host`]: starts each of the session's requests.

use super::attachment::{Attachment, may_be_lost_in_transit};
use super::consumer_memory::CONSUMER_BYTES;
use super::{ResponseAction, SessionHost};
use warren_model::command::{Binding, QueueLocation};
use warren_model::{FeatureLevel, QueueRef, Refusal, SessionId};
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::wire::QueueRequestKind;
use warren_node_core::events::ClientObject;
use warren_node_core::publish::replies;
use warren_node_core::tasks;
use warren_session_host::{Host, HostReply, HostRequest, Identity, NoLease, Topology};

impl Host for SessionHost {
    fn identity(&mut self) -> &mut impl Identity {
        &mut self.identity
    }

    fn topology(&mut self) -> &mut impl Topology {
        &mut self.identity
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn session(&self) -> SessionId {
        self.id
    }

    fn unique_name_suffix(&mut self) -> String {
        self.handles.cluster.local.unique_name()
    }

    fn channel_opened(&mut self, channel: u16) {
        self.listed.add_channel(channel);
        self.report_channel(channel, true);
    }

    fn channel_closed(&mut self, channel: u16) {
        self.listed.remove_channel(channel);
        self.events.report_closed(ClientObject::Channel(channel));
    }

    fn may_look_up(&mut self) -> Result<bool, NoLease> {
        self.lease.check()
    }

    fn channel_failed(&mut self, channel: u16, code: u16, text: &str) {
        self.log_channel_error(channel, code, text);
    }

    fn queue_bindings(&self, queue: &str) -> Vec<Binding> {
        self.bindings_of(queue)
    }

    fn check_subscription(&self, binding: &Binding) -> Result<(), Refusal> {
        self.may_subscribe(binding)
    }

    fn queue_expiry_ms(&self, queue: &str) -> Option<u64> {
        let table = self.handles.cluster.metadata().table().read();
        let view = table.queue(self.identity.vhost(), queue)?;
        table.queue_settings(&view).expires_ms
    }

    fn count_unretained(&mut self) {
        self.handles.counters.keys.count_unretained();
    }

    fn request(&mut self, channel: u16, id: u64, request: HostRequest) {
        match request {
            HostRequest::Propose(command) => self.propose(channel, id, command),
            HostRequest::ClaimClientId(claim) => self.claim_client_id(channel, id, *claim),
            HostRequest::SetWillFate(fate) => self.set_will_fate(fate),
            HostRequest::Fence => self.fence(channel, id),
            HostRequest::AwaitSettlements => self.await_settlements(channel, id),
            HostRequest::Authorize => self.identity.authorize(channel, id),
            HostRequest::Commit => {
                (self.transactions).commit(&self.publisher, self.identity.vhost(), channel, id)
            }
            HostRequest::AwaitCleanup(object) => self.identity.await_cleanup(channel, id, object),
            HostRequest::DeleteTemporary(name) => self.delete_temporary(channel, id, name),
            HostRequest::FindReplyAddress(address) => self.find_reply_address(channel, id, address),
            HostRequest::Consume {
                consumer,
                queue,
                subscription,
                arguments,
                tag,
                link_credit,
                ..
            } if self.is_stream(queue) => {
                let subscription = (!link_credit).then_some(subscription);
                let (request, consumer) = ((channel, id), (consumer, queue));
                let started =
                    self.consume_stream(request, consumer, subscription, (&tag, &arguments));
                if let Err(refusal) = started {
                    self.reply_through_inbox(channel, id, HostReply::Refused(refusal));
                }
            }
            HostRequest::Consume {
                consumer,
                queue,
                subscription,
                terms,
                tag,
                cancel_on_failover,
                link_credit,
                arguments,
            } => {
                let text_bytes = tag.len() + arguments.len();
                let admitted = match self.admit_consumer(queue.id, CONSUMER_BYTES, text_bytes) {
                    Ok(admitted) => admitted,
                    Err(refusal) => {
                        return self.reply_through_inbox(channel, id, HostReply::Refused(refusal));
                    }
                };
                // A failover must not cancel the last consumer of an auto-delete queue, which would
                // delete the queue.
                let ends_with_leader = cancel_on_failover && !self.is_auto_delete(queue);
                let attachment = Attachment {
                    _admitted: Some(admitted),
                    terms,
                    tag,
                    link: link_credit.then(Box::default),
                    cancel_after_term: ends_with_leader.then_some(0),
                    ..Attachment::consumer(queue, subscription, self.open_window(), self.id.node)
                };
                self.consume(channel, id, consumer, attachment);
            }
            HostRequest::Cancel { consumer } => self.cancel(channel, id, consumer),
            HostRequest::Get {
                consumer,
                queue,
                no_ack,
                count,
            } => self.get((channel, id), consumer, queue, no_ack, count),
            HostRequest::Count(queue) => self.start_request(
                channel,
                id,
                queue,
                QueueRequestKind::Count,
                ResponseAction::Reply,
            ),
            HostRequest::ReadStore {
                store,
                filter,
                after,
            } => self.read_store((channel, id), store, filter, after),
            HostRequest::AwaitRouted(end) => self.await_routed(channel, id, end),
            HostRequest::EarlyCount(queue) => self.count_early(channel, id, queue),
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
            } => {
                let level = self.handles.cluster.level();
                let kind = QueueRequestKind::Delete {
                    if_unused,
                    if_empty,
                    user: self.identity.user().to_owned(),
                    peer: self.identity.actor().forwarded_peer(level),
                };
                let on_response = ResponseAction::Delete { name, messages: 0 };
                self.start_request(channel, id, queue, kind, on_response);
            }
        }
    }
}

impl SessionHost {
    fn consume(&mut self, channel: u16, id: u64, consumer: u32, attachment: Attachment) {
        let queue = attachment.queue;
        let kind = QueueRequestKind::Consume {
            consumer,
            subscription: attachment.subscription,
            tag: attachment.tag.clone(),
        };
        self.attachments.insert(consumer, attachment);
        self.start_request(channel, id, queue, kind, ResponseAction::Reply);
    }

    fn cancel(&mut self, channel: u16, id: u64, consumer: u32) {
        if self.streams.remove(consumer, Some((channel, id))) {
            return;
        }
        let Some(attachment) = self.attachments.get_mut(&consumer) else {
            self.reply_addresses.remove(&consumer);
            return self.reply_through_inbox(channel, id, HostReply::Done);
        };
        attachment.is_consuming = false;
        let (queue, kind) = (attachment.queue, QueueRequestKind::Cancel { consumer });
        self.start_request(channel, id, queue, kind, ResponseAction::Reply);
    }

    fn get(
        &mut self,
        (channel, id): (u16, u64),
        consumer: u32,
        queue: QueueRef,
        no_ack: bool,
        count: u32,
    ) {
        let takes_many =
            count > 1 && !no_ack && self.handles.cluster.level() >= FeatureLevel::BATCHED_GETS;
        let getter = Attachment::getter(queue, self.open_window());
        let settles_first = no_ack && may_be_lost_in_transit(queue, self.id.node);
        // An in-memory queue removes the message of a no-ack get at once. It gets an ordinary get,
        // and counts it according to the getter's options.
        let keeps_message = matches!(queue.location, QueueLocation::Shard(_));
        let is_ordinary = settles_first && !keeps_message;
        let getter = self.attachments.entry(consumer).or_insert(getter);
        getter.terms.no_ack = is_ordinary;
        let no_ack = no_ack && !is_ordinary;
        let on_response = if settles_first {
            ResponseAction::SettleGet
        } else {
            ResponseAction::Reply
        };
        let kind = match takes_many {
            true => QueueRequestKind::GetMany { consumer, count },
            false => QueueRequestKind::Get { consumer, no_ack },
        };
        self.start_request(channel, id, queue, kind, on_response);
    }

    /// Replies in the next iteration, because the session is the caller.
    pub(super) fn reply_through_inbox(&self, channel: u16, id: u64, reply: HostReply) {
        // The connection owns the receiver, so this cannot fail.
        let _ = self.inbox.send(InboxMessage::Reply { channel, id, reply });
    }

    fn is_auto_delete(&self, queue: QueueRef) -> bool {
        let table = self.handles.cluster.metadata().table().read();
        table
            .queue_by_id(queue.id)
            .is_some_and(|queue| queue.auto_delete)
    }

    fn find_reply_address(&self, channel: u16, id: u64, address: String) {
        let (handles, inbox, vhost) = (
            self.handles.clone(),
            self.inbox.clone(),
            self.identity.vhost().to_owned(),
        );
        tasks::spawn(async move {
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
}
