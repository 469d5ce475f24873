//! Publishes a history to the destinations of a round's bindings.

use super::is_unavailable;
use super::reader::HistoryReader;
use super::room::Amount;
use crate::admin::restore;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use warren_amqp091::{Properties, Table, Value};
use warren_model::command::Destination;
use warren_model::message::Message;
use warren_model::metadata::{DELIVERY_DELAY, RecordFlags, RecordMetadata, delay_ms};
use warren_model::mqtt::native::routed_topic;
use warren_model::{QueueId, QueueRef};
use warren_node_core::cluster::wire::BrowsedMessage;
use warren_node_core::proposals::COMMAND_TIMEOUT;
use warren_node_core::publish::PublishHandles;
use warren_node_core::publish::internal::{InternalMessage, InternalPublisher, PublishResult};
use warren_routing::{Publish, ReplayBinding, ReplayRound, Route};

/// The record bytes without a result at which a round waits for them.
const UNCONFIRMED_MAX: usize = 2 << 20;

/// The index of a binding in its round, a queue that the binding leads to, and a record's size.
type ReplayTag = (usize, QueueId, usize);

/// Publishes a round's messages and tracks which bindings have failed.
pub(super) struct ReplaySender<'a> {
    handles: &'a Arc<PublishHandles>,
    round: &'a ReplayRound,
    route: Route,
    publisher: InternalPublisher<ReplayTag>,
    results: mpsc::UnboundedReceiver<Vec<(ReplayTag, PublishResult)>>,
    unconfirmed: usize,
    /// Whether a restore has claimed each queue that has refused a message.
    claimed: BTreeMap<QueueId, bool>,
    pub(super) has_failed: Vec<bool>,
}

impl<'a> ReplaySender<'a> {
    pub(super) fn new(handles: &'a Arc<PublishHandles>, round: &'a ReplayRound) -> Self {
        let (report, results) = mpsc::unbounded_channel();
        Self {
            handles,
            round,
            route: handles.cluster.new_route(round.number),
            publisher: InternalPublisher::start(handles.clone(), move |results| {
                drop(report.send(results))
            }),
            results,
            unconfirmed: 0,
            claimed: BTreeMap::new(),
            has_failed: vec![false; round.bindings.len()],
        }
    }

    /// Returns the room that a binding's replay takes, or `None` if the history cannot be read.
    pub(super) async fn cost(
        &mut self,
        binding: &ReplayBinding,
        history: &HistoryReader,
    ) -> Option<Amount> {
        let mut cost = Amount::default();
        if let Destination::Queue(name) = &binding.destination {
            let table = self.handles.cluster.metadata().table().read();
            if let Some(queue) = table.queue(&self.round.vhost, name) {
                cost.add_records(queue.place, history.messages, history.bytes);
            }
            return Some(cost);
        }
        let mut cursor = None;
        loop {
            let page = history.next_page(self.handles, &mut cursor).await?;
            if page.is_empty() {
                return Some(cost);
            }
            for stored in page.iter() {
                let Ok(message) = Message::read(&stored.record, 0) else {
                    continue;
                };
                let properties = Properties::parse(message.properties).unwrap_or_default();
                let headers = properties.headers.unwrap_or_default();
                for (to, _) in self.targets(binding, &message, headers) {
                    cost.add_records(to.location, 1, stored.record.len() as u64);
                }
            }
        }
    }

    /// Sends the history through the binding at `index`. Returns `None` if the round cannot continue.
    pub(super) async fn send_history(
        &mut self,
        index: usize,
        history: &HistoryReader,
        cost: Amount,
    ) -> Option<()> {
        let (binding, mut cursor) = (&self.round.bindings[index], None);
        while !self.has_failed[index] {
            let page = history.next_page(self.handles, &mut cursor).await?;
            if page.is_empty() {
                break;
            }
            for message in page.iter() {
                self.send(index, binding, message, cost).await?;
            }
        }
        Some(())
    }

    /// Sends a message through a binding, unless it has expired.
    async fn send(
        &mut self,
        index: usize,
        binding: &ReplayBinding,
        stored: &BrowsedMessage,
        cost: Amount,
    ) -> Option<()> {
        let Ok(message) = Message::read(&stored.record, 0) else {
            return Some(());
        };
        let metadata = RecordMetadata::of(&stored.record);
        if metadata
            .ttl_ms
            .is_some_and(|ttl_ms| ttl_ms <= stored.age_ms)
        {
            return Some(());
        }
        let properties = Properties::parse(message.properties).unwrap_or_default();
        let headers = properties.headers.unwrap_or_default();
        let delay_has_passed = headers
            .get(DELIVERY_DELAY)
            .is_some_and(|delay| delay_ms(&delay) <= stored.age_ms);
        for (to, is_delayed) in self.targets(binding, &message, headers) {
            self.has_failed[index] |= is_unavailable(self.handles, to);
            if self.has_failed[index] {
                break;
            }
            self.wait_for_alarms(cost).await?;
            let mut flags = metadata.flags | RecordFlags::for_publish(headers, is_delayed);
            if delay_has_passed {
                flags = flags.without(RecordFlags::DELIVERY_DELAY);
            }
            // The stored header extension has no delay, so the publisher must build a new one.
            let mut record = Vec::new();
            message.append(&mut record);
            flags.set_in(&mut record);
            self.unconfirmed += record.len();
            let (tag, record) = ((index, to.id, record.len()), record.into());
            self.publisher.send(InternalMessage { tag, record, to });
            self.wait_for_results(UNCONFIRMED_MAX).await?;
        }
        Some(())
    }

    /// Waits while publishers have taken the room for which the replay was admitted.
    async fn wait_for_alarms(&self, cost: Amount) -> Option<()> {
        let alarms = &self.handles.alarms;
        let decide = || alarms.decide(cost.writer(&self.round.vhost, false), || []);
        if decide().is_ok() {
            return Some(());
        }
        alarms.wait_for(COMMAND_TIMEOUT, decide).await.ok()
    }

    /// Returns the queues that a binding leads a message to, and whether `x-delay` applies in each.
    fn targets(
        &mut self,
        binding: &ReplayBinding,
        message: &Message<'_>,
        headers: Table<'_>,
    ) -> Vec<(QueueRef, bool)> {
        let (table, vhost) = (
            self.handles.cluster.metadata().table().read(),
            &self.round.vhost,
        );
        let exchange = match &binding.destination {
            Destination::Exchange(name) => name.as_bytes(),
            Destination::Queue(name) => {
                let queue = table.queue(vhost, name);
                return Vec::from_iter(queue.map(|q| {
                    (
                        QueueRef {
                            id: q.id,
                            location: q.place,
                        },
                        false,
                    )
                }));
            }
        };
        let mut keys = vec![message.routing_key];
        for name in ["CC", "BCC"] {
            if let Some(Value::Array(list)) = headers.get(name) {
                for item in list.iter() {
                    if let Value::LongStr(key) = item {
                        keys.push(key);
                    }
                }
            }
        }
        let publish = Publish {
            vhost,
            exchange,
            routing_keys: &keys,
            mqtt_topic: routed_topic(message.native, message.routing_key),
            properties: message.properties,
        };
        if table
            .route_replayed(self.round.history.id, &publish, &mut self.route)
            .is_err()
        {
            return Vec::new();
        }
        let targets = self.route.queues.iter();
        targets
            .map(|q| {
                (
                    QueueRef {
                        id: q.id,
                        location: q.place,
                    },
                    self.route.is_delayed(q.id),
                )
            })
            .collect()
    }

    /// Waits until at most `limit` bytes are unconfirmed.
    pub(super) async fn wait_for_results(&mut self, limit: usize) -> Option<()> {
        while self.unconfirmed > limit {
            let results = self.results.recv().await?;
            for ((index, queue, bytes), result) in results {
                self.unconfirmed -= bytes;
                if result != PublishResult::Accepted && !self.has_failed[index] {
                    self.has_failed[index] = !self.may_refuse(queue).await;
                }
            }
        }
        Some(())
    }

    /// A full or restoring queue may refuse the history like any other message. A restore waits for
    /// its bindings, so they must not wait for the restore.
    async fn may_refuse(&mut self, id: QueueId) -> bool {
        let location = {
            let table = self.handles.cluster.metadata().table().read();
            match table.queue_by_id(id) {
                Some(queue) if !table.queue_settings(&queue).rejects_publishes() => queue.place,
                Some(_) | None => return true,
            }
        };
        if let Some(is_claimed) = self.claimed.get(&id) {
            return *is_claimed;
        }
        let queue = QueueRef { id, location };
        let is_claimed =
            !is_unavailable(self.handles, queue) && restore::is_claimed(self.handles, queue).await;
        self.claimed.insert(id, is_claimed);
        is_claimed
    }
}
