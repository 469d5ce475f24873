//! A session's writes to the keyed stores of its virtual host, and its reads from them.
//!
//! A page of retained messages stays in memory until the client has read it. Like a get, its read
//! therefore waits for a client that is behind, and for a reservation if the leader asks for one.

use super::publish::{NO_LEASE, outgoing};
use super::{ResponseAction, SessionHost};
use crate::unread::Recipient;
use warren_admission::Writer;
use warren_model::command::QueueLocation;
use warren_model::mqtt::Store;
use warren_model::mqtt::topic::NAME_BYTES_MAX;
use warren_model::{Refusal, ShardId};
use warren_node_core::audit;
use warren_node_core::auth::permissions::Access;
use warren_node_core::cluster::wire::{QueueOperation, QueueRequestKind};
use warren_node_core::publish::{PublishTag, stores};
use warren_queue::protocol::store::StoreRead;
use warren_session_host::{
    HostReply, NoLease, PageOrder, Publish, PublishStatus, Publishing as _, StoredPage,
};

const NOT_CREATED: &str = "timed out waiting for the cluster to create the virtual host's store";

impl SessionHost {
    /// See [`warren_session_host::Publishing::store`].
    pub(super) fn write_store(
        &mut self,
        store: Store,
        key: &[u8],
        publish: &Publish<'_>,
    ) -> PublishStatus {
        let (Some(sequence), 1..=NAME_BYTES_MAX) = (publish.sequence, key.len()) else {
            let text = "a stored value needs a sequence number, and a key of 1 to 255 bytes";
            return PublishStatus::Refused(Refusal::precondition_failed(text));
        };
        match self.lease.check() {
            Ok(true) => {}
            Ok(false) => return PublishStatus::Busy,
            Err(NoLease) => return PublishStatus::Unavailable(NO_LEASE.into()),
        }
        if store == Store::Retained
            && let Err(refusal) = self.check_retain(key, publish)
        {
            return PublishStatus::Refused(refusal);
        }
        let found = stores::find(&self.handles.cluster, self.identity.vhost(), store);
        let Some((queue, QueueLocation::Shard(shard))) = found.map(|queue| (queue, queue.location))
        else {
            return self.wait_for_store(store);
        };
        let adds_message = store == Store::Retained && !publish.body.is_empty();
        if self.must_wait_to_store(shard, adds_message.then_some(publish)) {
            return PublishStatus::Busy;
        }
        let series = publish.channel;
        let tag = PublishTag { series, sequence };
        self.publisher.store(queue, key, &outgoing(publish), tag);
        PublishStatus::Routed(1)
    }

    pub(super) fn check_retain(&self, topic: &[u8], publish: &Publish<'_>) -> Result<(), Refusal> {
        let (principal, vhost) = (self.identity.principal(), self.identity.vhost());
        let exchange = String::from_utf8_lossy(publish.exchange);
        let table = self.handles.cluster.metadata().table().read();
        let checked = principal
            .check_publish(&table, vhost, &exchange, &[publish.routing_key])
            .and_then(|()| principal.check_levels(&table, vhost, Access::Write, &exchange, topic));
        checked.inspect_err(|refusal| {
            if !principal.has_open_questions() {
                let actor = self.identity.actor();
                audit::change_refused(&actor, "exchange.publish", vhost, &exchange, &refusal.text);
            }
        })
    }

    /// Waits for the creation of a store as for a replay: with periodic retries and a timeout.
    #[cold]
    pub(super) fn wait_for_store(&mut self, store: Store) -> PublishStatus {
        stores::create_in_background(&self.handles.publish, self.identity.vhost(), store);
        self.wait_for_replay(NOT_CREATED.to_owned())
    }

    /// Returns whether a write must wait, and arranges its retry. Alarms and the byte limit apply only
    /// to a `retained` message, because consumers need the other writes in order to drain their queues.
    pub(super) fn must_wait_to_store(
        &mut self,
        shard: ShardId,
        retained: Option<&Publish<'_>>,
    ) -> bool {
        let to = || [QueueLocation::Shard(shard)];
        let verdict = match retained {
            Some(publish) => self.decide_publish(publish.was_buffered, |_| to()),
            None => self.handles.alarms.decide(Writer::FORWARD, to),
        };
        if let Err(reason) = verdict {
            self.wait.wait_for_resources(reason);
            return true;
        }
        let is_full = !self.publisher.has_room_for_items();
        if is_full {
            self.wait.wait_for_window();
        }
        is_full
    }

    /// Serves [`warren_session_host::HostRequest::ReadStore`].
    pub(super) fn read_store(
        &mut self,
        (channel, id): (u16, u64),
        store: Store,
        filter: Vec<u8>,
        after: Option<Vec<u8>>,
    ) {
        let cluster = &self.handles.cluster;
        let is_ordered = store == Store::Retained && self.orders_publishes();
        let Some(queue) = stores::find(cluster, self.identity.vhost(), store) else {
            // Without a lease, the table may lack a store that has values.
            let reply = match cluster.metadata().may_route() {
                true => HostReply::Stored(StoredPage {
                    order: is_ordered.then(PageOrder::default),
                    ..StoredPage::default()
                }),
                false => HostReply::Refused(Refusal::new(320, NO_LEASE)),
            };
            return self.reply_through_inbox(channel, id, reply);
        };
        let read = StoreRead {
            filter,
            after: after.unwrap_or_default(),
            count: u32::MAX,
            reserved_bytes: (store == Store::Retained).then_some(0),
        };
        let operation = match is_ordered {
            true => QueueOperation::ReadInOrder(read.into()),
            false => QueueOperation::ReadStore(read.into()),
        };
        let kind = QueueRequestKind::Admin(operation.into());
        self.start_request(channel, id, queue, kind, ResponseAction::Reply);
    }

    /// Returns the request with its reservation, if it is a read that has one.
    pub(super) fn reserved_read(
        &self,
        id: u64,
        kind: &QueueRequestKind,
    ) -> Option<QueueRequestKind> {
        let QueueRequestKind::Admin(operation) = kind else {
            return None;
        };
        let bytes = self.unread.reservation(Recipient::Get(id))?;
        let mut operation = operation.clone();
        let (QueueOperation::ReadStore(read) | QueueOperation::ReadInOrder(read)) = &mut *operation
        else {
            return None;
        };
        read.reserved_bytes = Some(bytes);
        Some(QueueRequestKind::Admin(operation))
    }
}

/// Returns whether the request reads messages for the client from a store.
pub(super) fn reads_deliveries(kind: &QueueRequestKind) -> bool {
    kind.store_read()
        .is_some_and(|read| read.reserved_bytes.is_some())
}
