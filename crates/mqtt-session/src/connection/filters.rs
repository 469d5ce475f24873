//! SUBSCRIBE and UNSUBSCRIBE. The filters of a packet are checked one after another, and their
//! bindings are proposed together. The response waits until every node has them, and until the
//! [retained](super::retained) messages can survive the connection.

use super::queues::QueueName;
use super::steps::{Next, Step, into_result, opening_failure};
use super::{Connection, channel};
use crate::codec::{Filters, kind};
use crate::failure::{Failure, reason};
use crate::subscriptions::{Options, RetainHandling, Subscription, filter_arguments, split_shared};
use warren_model::command::{Binding, Destination};
use warren_model::mqtt::queues::QueueKind;
use warren_model::mqtt::{Qos, topic};
use warren_model::{Command, Refusal};
use warren_session_host::{
    Action, DeclareCheck, Host, HostReply, HostRequest, Topology as _, is_provisional,
};

/// The most filters that one iteration checks, and the most proposals that wait for a reply.
const BATCH_MAX: usize = 256;

/// A SUBSCRIBE or UNSUBSCRIBE in progress.
#[derive(Debug)]
pub(super) struct FilterChanges {
    id: u16,
    is_subscribe: bool,
    subscription_id: Option<u32>,
    encoded: Vec<u8>,
    /// The offset of the current filter in `encoded`.
    offset: usize,
    /// The reason code of each finished filter.
    codes: Vec<u8>,
    pending_replies: usize,
    /// The reason why the current filter's queue could not be opened.
    refusal: Option<Refusal>,
    /// The missing permission that ends the connection after the response.
    denial: Option<Failure>,
}

impl FilterChanges {
    pub(super) fn refuse_current(&mut self, refusal: Refusal) {
        self.refusal = Some(refusal);
    }
}

impl Connection {
    pub(super) fn begin_filter_changes(&mut self, id: u16, filters: Filters<'_>) {
        self.is_runnable = true;
        self.filters = Some(Box::new(FilterChanges {
            id,
            is_subscribe: filters.is_subscribe,
            subscription_id: filters.subscription_id,
            encoded: filters.encoded.to_vec(),
            offset: 0,
            codes: Vec::new(),
            pending_replies: 0,
            refusal: None,
            denial: None,
        }));
    }

    /// A refused or timed-out proposal ends the connection, because its subscriptions would no longer be
    /// those of the table.
    pub(super) fn handle_filter_reply(&mut self, reply: HostReply) -> Result<(), Failure> {
        let Some(changes) = &mut self.filters else {
            return Ok(());
        };
        changes.pending_replies -= 1;
        into_result(reply).map(drop).map_err(opening_failure)
    }

    pub(super) fn change_filters(&mut self, host: &mut impl Host) -> Result<(), Failure> {
        let Some(mut changes) = self.filters.take() else {
            return Ok(());
        };
        for _ in 0..BATCH_MAX {
            if changes.offset == changes.encoded.len()
                || changes.pending_replies >= BATCH_MAX
                || !self.steps.is_idle()
            {
                break;
            }
            self.change_current_filter(&mut changes, host)?;
            self.is_runnable = true;
        }
        let is_bound = changes.offset == changes.encoded.len() && changes.pending_replies == 0;
        if !is_bound || !self.begin_retained(host) {
            self.filters = Some(changes);
            return Ok(());
        }
        let kind = if changes.is_subscribe {
            kind::SUBACK
        } else {
            kind::UNSUBACK
        };
        self.output
            .acknowledge_filters(kind, changes.id, changes.codes);
        changes.denial.map_or(Ok(()), Err)
    }

    /// Finishes the current filter, or adds the steps that it needs first.
    fn change_current_filter(
        &mut self,
        changes: &mut FilterChanges,
        host: &mut impl Host,
    ) -> Result<(), Failure> {
        let mut rest = Filters {
            encoded: &changes.encoded[changes.offset..],
            is_subscribe: changes.is_subscribe,
            subscription_id: changes.subscription_id,
        };
        let (filter, options) = rest.take_first(self.output.version)?;
        let mut requests = Vec::new();
        let has_pending = changes.pending_replies > 0;
        let result = match changes.refusal.take() {
            Some(refusal) => Err(refusal),
            None if changes.denial.is_some() => Ok(Some(reason::NOT_AUTHORIZED)),
            None if changes.is_subscribe => {
                self.subscribe(filter, options, has_pending, &mut requests, host)
            }
            None => self.unsubscribe(filter, &mut requests, host),
        };
        let code = match result {
            Ok(Some(code)) => code,
            Ok(None) => return Ok(()),
            Err(refusal) => {
                host.channel_failed(channel::FILTERS, refusal.code, &refusal.text);
                let failure = Failure::from(refusal);
                // An UNSUBACK of MQTT 3 cannot report that the subscription remains.
                if !changes.is_subscribe && !self.output.is_v5() {
                    return Err(failure);
                }
                let (code, ends) = (
                    failure.code,
                    self.config.settings.disconnect_on_unauthorized,
                );
                changes.denial = (code == reason::NOT_AUTHORIZED && ends).then_some(failure);
                code
            }
        };
        changes.offset = changes.encoded.len() - rest.encoded.len();
        changes.codes.push(code);
        changes.pending_replies += requests.len();
        for request in requests {
            self.request(channel::FILTERS, request, host);
        }
        Ok(())
    }

    /// Returns the reason code, or `None` if steps must run first. `has_pending` is whether the table may
    /// lack earlier changes of this packet.
    fn subscribe(
        &mut self,
        filter: &str,
        mut options: Options,
        has_pending: bool,
        requests: &mut Vec<HostRequest>,
        host: &mut impl Host,
    ) -> Result<Option<u8>, Refusal> {
        let shared = split_shared(filter).map(|(_, inner)| inner);
        if shared.is_some() {
            options.qos = options.qos.min(Qos::AtLeastOnce);
        }
        if self.client.is_bridge {
            // An echo would make the message loop between the two brokers.
            (options.no_local, options.retain_as_published) = (shared.is_none(), true);
        }
        let old = self.subscriptions.get(filter.as_bytes()).cloned();
        let unchanged = old.clone().filter(|old| old.options == options);
        let new = unchanged.unwrap_or_else(|| Subscription {
            since: old.as_ref().map_or(0, |old| old.since),
            ..Subscription::new(filter, options, self.output.version)
        });
        let queue = match shared {
            Some(_) => QueueName::shared(filter),
            None => Some(self.own_queue(new.queue)),
        };
        let Some(queue) = queue.filter(|_| filter.len() <= topic::NAME_BYTES_MAX) else {
            return Ok(Some(reason::TOPIC_FILTER_INVALID));
        };
        let binding = match shared {
            Some(inner) => self.group_binding(&queue, inner, host),
            None => self.own_binding(filter, &new, host),
        };
        let check = host.topology().check_bind(&binding);
        // A member must not receive the group's messages before its permissions are checked.
        let is_forbidden = matches!(&check, DeclareCheck::Refused(refusal) if refusal.code == Refusal::ACCESS_REFUSED);
        if !is_forbidden && !self.queues.is_open(&queue) {
            let step = self.declare_step(queue, host);
            self.steps.prepend([step]);
            return Ok(None);
        }
        match check {
            DeclareCheck::Refused(refusal) => return self.retry_or_refuse(refusal, host),
            DeclareCheck::Equivalent(_) if !has_pending => {}
            DeclareCheck::Equivalent(_) | DeclareCheck::New => {
                requests.push(propose(Command::Bind(binding)))
            }
        }
        let is_changed = old.as_ref() != Some(&new);
        let is_recorded = shared.is_none() || self.records_memberships();
        if is_changed && is_recorded {
            // No message matches this binding. It only makes a later connection join the group.
            requests.extend(
                shared.map(|_| propose(Command::Bind(self.own_binding(filter, &new, host)))),
            );
            requests.extend(
                old.as_ref()
                    .map(|old| propose(Command::Unbind(self.own_binding(filter, old, host)))),
            );
        }
        let wants_retained = match options.retain_handling {
            RetainHandling::Always => true,
            RetainHandling::IfNew => old.is_none(),
            RetainHandling::Never => false,
        };
        if wants_retained && shared.is_none() {
            self.retained.add(filter.as_bytes(), old.is_none());
        }
        self.subscriptions.insert(filter.as_bytes(), new);
        Ok(Some(options.qos as u8))
    }

    fn unsubscribe(
        &mut self,
        filter: &str,
        requests: &mut Vec<HostRequest>,
        host: &mut impl Host,
    ) -> Result<Option<u8>, Refusal> {
        let Some(old) = self.subscriptions.get(filter.as_bytes()) else {
            return Ok(Some(reason::NO_SUBSCRIPTION_EXISTED));
        };
        let binding = self.own_binding(filter, old, host);
        if let Some(queue) = QueueName::shared(filter) {
            requests.extend(self.cancel_shared(&queue, host));
            requests.extend(
                self.records_memberships()
                    .then(|| propose(Command::Unbind(binding))),
            );
        } else if let DeclareCheck::Refused(refusal) = host.topology().check_unbind(&binding) {
            return self.retry_or_refuse(refusal, host);
        } else {
            requests.push(propose(Command::Unbind(binding)));
        }
        self.subscriptions.end(filter.as_bytes());
        self.end_read(filter.as_bytes());
        Ok(Some(reason::SUCCESS))
    }

    /// Restores the subscriptions of a resumed session. Returns the steps that remove a filter's second
    /// binding, which remains if a node fails while it replaces a subscription.
    pub(super) fn restore_subscriptions(
        &mut self,
        queue: &QueueName,
        host: &impl Host,
    ) -> Vec<Step> {
        let mut steps = Vec::new();
        for binding in self.subscription_bindings(queue, host) {
            let filter = topic::filter_of_binding(&binding.key, &binding.arguments).into_owned();
            let replaced = self.subscriptions.insert(
                &filter,
                Subscription::from_binding(queue.kind, binding.arguments),
            );
            if let Some((old, filter)) = replaced.zip(str::from_utf8(&filter).ok()) {
                let unbind = propose(Command::Unbind(self.own_binding(filter, &old, host)));
                steps.push(Step::request(unbind, Next::Required));
            }
        }
        steps
    }

    /// Returns the bindings of a session's queue, without an operator's bindings to other exchanges.
    pub(super) fn subscription_bindings(
        &self,
        queue: &QueueName,
        host: &impl Host,
    ) -> Vec<Binding> {
        let mut bindings = host.queue_bindings(&queue.name);
        bindings.retain(|binding| binding.source == self.config.settings.exchange);
        bindings
    }

    /// Returns the steps with which a resumed session joins a group again. Its queue may be gone.
    pub(super) fn rejoin_steps(&self, filter: &str, host: &mut impl Host) -> Option<[Step; 2]> {
        let (queue, (_, inner)) = QueueName::shared(filter).zip(split_shared(filter))?;
        let bind = Action::Bind(self.group_binding(&queue, inner, host));
        Some([
            self.declare_step(queue.clone(), host),
            Step::run([bind], Next::Rejoined(queue)),
        ])
    }

    pub(super) fn group_binding(
        &self,
        queue: &QueueName,
        filter: &str,
        host: &impl Host,
    ) -> Binding {
        self.binding(
            queue.name.clone(),
            filter,
            filter_arguments(filter).to_bytes(),
            host,
        )
    }

    fn retry_or_refuse(
        &mut self,
        refusal: Refusal,
        host: &mut impl Host,
    ) -> Result<Option<u8>, Refusal> {
        if !is_provisional(&refusal, host) {
            return Err(refusal);
        }
        self.steps
            .prepend([Step::request(HostRequest::Authorize, Next::Optional)]);
        Ok(None)
    }

    fn records_memberships(&self) -> bool {
        self.queues.are_durable() && self.queues.is_open(&self.own_queue(QueueKind::Qos1))
    }

    fn own_binding(&self, filter: &str, subscription: &Subscription, host: &impl Host) -> Binding {
        let queue = self.own_queue(subscription.queue).name;
        self.binding(queue, filter, subscription.arguments.clone(), host)
    }

    pub(super) fn binding(
        &self,
        queue: String,
        filter: &str,
        arguments: Vec<u8>,
        host: &impl Host,
    ) -> Binding {
        Binding {
            vhost: self.client.vhost.clone(),
            source: self.config.settings.exchange.clone(),
            destination: Destination::Queue(queue),
            key: topic::to_key(filter.as_bytes()).collect(),
            arguments,
            session: host.session(),
        }
    }
}

fn propose(command: Command) -> HostRequest {
    HostRequest::Propose(command)
}
