//! Lists, deletes and counts the retained MQTT messages of a virtual host.
//!
//! A user needs the permissions of an MQTT client: those for subscribing to the filter, and for a deletion
//! also those for publishing to each topic.

use super::Admin;
use super::browse::{QueueOperationError, execute};
use futures::future::join_all;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use warren_model::message::{Message, Native};
use warren_model::mqtt::{Store, topic};
use warren_model::{QueueRef, Refusal};
use warren_node_core::auth::permissions::Access;
use warren_node_core::auth::principal::Principal;
use warren_node_core::cluster::wire::{QueueOperation, QueueResponse};
use warren_node_core::publish::internal::{InternalMessage, InternalPublisher, PublishResult};
use warren_node_core::publish::{PublishHandles, stores};
use warren_node_shards::worker::WorkerMessage;
use warren_queue::protocol::store::{StorePage, StoreRead};

/// The size of some stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoreSize {
    /// The number of values.
    pub values: u64,
    /// The size of their records.
    pub bytes: u64,
}

/// The retained messages that match one filter, as one user may access them.
pub struct RetainedMessages<'a> {
    handles: &'a Arc<PublishHandles>,
    user: &'a Principal,
    vhost: &'a str,
    filter: Option<&'a str>,
    /// `None` if the virtual host has never had a retained message.
    queue: Option<QueueRef>,
}

impl<'a> RetainedMessages<'a> {
    /// Selects the messages that match a valid filter. Without one, it selects even the topics that begin
    /// with `$`, as far as the user may subscribe to them.
    ///
    /// # Errors
    /// 403 if the user may not subscribe to the filter.
    pub async fn select(
        admin: &'a Admin,
        user: &'a Principal,
        vhost: &'a str,
        filter: Option<&'a str>,
    ) -> Result<Self, Refusal> {
        let selection = Self {
            handles: &admin.publish,
            user,
            vhost,
            filter,
            queue: stores::find(&admin.cluster, vhost, Store::Retained),
        };
        let filter = filter.unwrap_or("#").as_bytes();
        user.decide(|| selection.check(Access::Read, filter))
            .await?;
        Ok(selection)
    }

    /// Returns up to `count` messages whose topics follow `after`. The page's `next` may be a topic that
    /// the user must not see.
    ///
    /// # Errors
    /// See [`QueueOperationError`].
    pub async fn read(&self, after: Vec<u8>, count: u32) -> Result<StorePage, QueueOperationError> {
        let Some(queue) = self.queue else {
            return Ok(StorePage::default());
        };
        let read = StoreRead {
            filter: self.filter.unwrap_or_default().into(),
            after,
            count,
            reserved_bytes: None,
        };
        let operation = QueueOperation::ReadStore(read.into());
        let QueueResponse::Stored(mut page) = execute(self.handles, queue, operation).await? else {
            return Err(QueueOperationError::TimedOut);
        };
        if self.filter.is_none() {
            // The permission for `#` does not cover these topics.
            let is_allowed = |record: &Vec<u8>| {
                let topic = topic_of(record);
                !topic.starts_with(b"$") || self.check(Access::Read, topic).is_ok()
            };
            let check_all = || Vec::from_iter(page.records.iter().map(is_allowed));
            let mut allowed = self.user.decide(check_all).await.into_iter();
            page.records.retain(|_| allowed.next() == Some(true));
        }
        Ok(*page)
    }

    /// Checks that the user may delete all of these messages.
    ///
    /// # Errors
    /// 403 if the user may not publish to one of their topics.
    pub async fn check_deletion(&self, records: &[Vec<u8>]) -> Result<(), Refusal> {
        // Check every topic, so that an authorization backend gets all questions at once.
        let check_all = || {
            let results = records
                .iter()
                .map(|r| self.check(Access::Write, topic_of(r)));
            Vec::from_iter(results).into_iter().collect()
        };
        self.user.decide(check_all).await
    }

    /// Deletes the current values of these messages' topics. Subscribers receive nothing.
    ///
    /// # Errors
    /// If the store did not confirm every deletion.
    pub async fn delete(&self, records: &[Vec<u8>]) -> Result<(), QueueOperationError> {
        let Some(to) = self.queue else { return Ok(()) };
        let (report, mut results) = mpsc::unbounded_channel();
        let publisher =
            InternalPublisher::start(self.handles.clone(), move |some| drop(report.send(some)));
        for record in records {
            let deletion = Message {
                exchange: b"",
                routing_key: topic_of(record),
                properties: &[0, 0],
                body: b"",
                persistent: false,
                native: Native::NONE,
            };
            let record = deletion.to_record().into();
            publisher.send(InternalMessage {
                tag: (),
                record,
                to,
            });
        }
        let mut missing = records.len();
        while missing > 0 {
            for ((), result) in results.recv().await.ok_or(QueueOperationError::TimedOut)? {
                match result {
                    PublishResult::Accepted => missing -= 1,
                    PublishResult::Refused => return Err(QueueOperationError::TimedOut),
                    PublishResult::QueueDeleted => return Err(QueueOperationError::Deleted),
                }
            }
        }
        Ok(())
    }

    /// Checks a permission on the MQTT exchange, and the topic permission for a topic or filter.
    fn check(&self, access: Access, name: &[u8]) -> Result<(), Refusal> {
        let cluster = &self.handles.cluster;
        let (table, exchange) = (
            cluster.metadata().table().read(),
            &cluster.settings().mqtt.exchange,
        );
        let key = Vec::from_iter(topic::to_key(name));
        self.user
            .check(&table, self.vhost, access, "exchange", exchange)?;
        self.user
            .check_topic(&table, self.vhost, access, exchange, &key)?;
        self.user
            .check_levels(&table, self.vhost, access, exchange, name)
    }
}

/// Returns the topic of a retained message.
pub fn topic_of(record: &[u8]) -> &[u8] {
    Message::read(record, 0).map_or(&[], |message| message.routing_key)
}

impl Admin {
    /// Returns the total size of one store of all virtual hosts, as far as this node leads them.
    pub async fn local_store_size(&self, store: Store) -> StoreSize {
        let mut replies = Vec::new();
        self.workers.broadcast(|| {
            let (reply, receiver) = oneshot::channel();
            replies.push(receiver);
            WorkerMessage::StoreSize(store, reply)
        });
        let mut total = StoreSize::default();
        for (values, bytes) in join_all(replies).await.into_iter().flatten() {
            total.values += values;
            total.bytes += bytes;
        }
        total
    }
}
