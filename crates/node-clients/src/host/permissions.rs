//! Applies changed permissions to a session's running consumers and subscriptions.
//!
//! A consumer needs the read permission on its queue. A *subscription* is a queue that only its
//! subscribers bind: an exclusive one, or one that the broker has named. Its bindings must stay
//! permitted too, and so must the bindings of any other queue that an internal user, or an external
//! user's connection, has declared. The rest may be an administrator's, and any reader may receive
//! the messages that they select.
//!
//! Cost: one check per consumer and per binding of its queue, after each change of the user.

use super::SessionHost;
use crate::topology::own_bindings::is_subscription;
use std::collections::BTreeMap;
use warren_model::command::Destination;
use warren_model::mqtt::queues::QueueKind;
use warren_model::mqtt::topic;
use warren_model::{QueueId, Refusal};
use warren_node_core::auth::permissions::{Access, GENERATED_PREFIX};
use warren_node_core::stats::protocol::ClientProtocol;
use warren_routing::{BindingView, QueueView, Table};
use warren_session_host::QueueSession;

impl SessionHost {
    /// Ends the consumers that the user's permissions no longer cover. An error is the reason to
    /// close the connection, which requeues its unacked messages.
    pub(crate) fn apply_permissions(
        &mut self,
        session: &mut impl QueueSession,
    ) -> Result<(), Refusal> {
        // Publishes and requests ask an authorization backend themselves.
        if self.identity.principal().asks_backend() && self.consuming().next().is_none() {
            return Ok(());
        }
        let admitted = self.identity.check_vhost();
        let mut forbidden = self.forbidden_consumers();
        let subscribed = self.check_subscriptions(&mut forbidden);
        if !self.identity.conclude_review() {
            return Ok(());
        }
        admitted.and(subscribed)?;
        let consumers = Vec::from_iter(forbidden.keys().copied());
        let is_revoked = session.revoke_consumers(&consumers, self);
        match forbidden.into_values().next() {
            Some(refusal) if !is_revoked => Err(refusal),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the consumers whose queues the user may not read.
    pub(super) fn forbidden_consumers(&self) -> BTreeMap<u32, Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        BTreeMap::from_iter(self.consuming().filter_map(|(consumer, queue)| {
            let name = table.queue_by_id(queue)?.name;
            let checked = self.identity.check_receiving(&table, name);
            Some((consumer, checked.err()?))
        }))
    }

    /// Returns each consumer that is not cancelled, with its queue or stream.
    fn consuming(&self) -> impl Iterator<Item = (u32, QueueId)> {
        let active = self.attachments.iter().filter(|(_, a)| a.is_consuming);
        active
            .map(|(&consumer, attachment)| (consumer, attachment.queue.id))
            .chain(self.streams.streams())
    }

    /// Checks the bindings of the connection's queues, and adds the consumers of forbidden ones to
    /// `forbidden`. A subscription that outlives its consumers is an error instead, because the client
    /// could consume it again.
    fn check_subscriptions(&self, forbidden: &mut BTreeMap<u32, Refusal>) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        let exclusive = table.exclusive_queues(self.id);
        let mut queues = BTreeMap::from_iter(exclusive.map(|q| (q.id, (q, Vec::new()))));
        for (consumer, id) in self.consuming() {
            if let Some(queue) = table.queue_by_id(id) {
                let (_, consumers) = queues.entry(id).or_insert((queue, Vec::new()));
                consumers.push(consumer);
            }
        }
        let mut result = Ok(());
        for (queue, consumers) in queues.into_values() {
            let is_cancel_enough = !is_subscription(&queue) || self.ends_with_consumers(&queue);
            match self.check_bindings(&table, &queue) {
                Err(refusal) if is_cancel_enough && !consumers.is_empty() => {
                    forbidden.extend(consumers.into_iter().map(|c| (c, refusal.clone())));
                }
                checked => result = result.and(checked),
            }
        }
        result
    }

    /// Returns a 403 refusal if the user can read `queue` or perhaps its dead letters, but may no longer
    /// create one of the connection's bindings of it.
    fn check_bindings(&self, table: &Table, queue: &QueueView<'_>) -> Result<(), Refusal> {
        let (user, vhost) = (self.identity.principal(), self.identity.vhost());
        let (own, is_subscription) = (&self.identity.own_bindings, is_subscription(queue));
        let dead_letters =
            || queue.exclusive.is_some() && table.queue_settings(queue).dead_letters.is_some();
        if !is_subscription && own.is_empty()
            || !user.allows(table, vhost, Access::Read, "queue", queue.name) && !dead_letters()
        {
            return Ok(());
        }
        let (access, destination) = (
            &self.handles.access,
            Destination::Queue(queue.name.to_owned()),
        );
        // Check every binding, so that an authorization backend gets all questions at once.
        let mut result = Ok(());
        for binding in table.bindings_of_destination(vhost, &destination) {
            let is_own = match QueueKind::of(queue.name) {
                Some(_) => self.is_mqtt_filter(&binding),
                None => is_subscription || own.contains(queue.name, &binding),
            };
            if is_own {
                result = result.and(access.check_existing_binding(table, user, &binding));
            }
        }
        result
    }

    fn ends_with_consumers(&self, queue: &QueueView<'_>) -> bool {
        // An AMQP 1.0 link deletes the queue that it has declared.
        queue.auto_delete
            || self.identity.protocol == ClientProtocol::Amqp10
                && queue.name.starts_with(GENERATED_PREFIX)
    }

    /// Returns false for an operator's binding to another exchange, and for the binding that only
    /// records the membership in a shared subscription.
    fn is_mqtt_filter(&self, binding: &BindingView<'_>) -> bool {
        binding.source == self.handles.cluster.settings().mqtt.exchange
            && !topic::filter_of_binding(binding.key, binding.arguments).starts_with(b"$share/")
    }
}
