//! `SEND`: declares the queues that the frame names, and publishes its message.

use super::backlog::{Origin, RawFrame};
use super::input::Handling;
use super::receipts::SentMessage;
use super::task::Task;
use super::{CHANNEL, Connection};
use crate::codec::Frame;
use crate::destination::{self, REPLY_QUEUE, TEMP_QUEUE};
use crate::error::{Failure, Result};
use crate::{message, queue_headers};
use std::collections::BTreeSet;
use warren_model::Refusal;
use warren_model::command::Destination;
use warren_model::message::Native;
use warren_session_host::{
    Action, Address, Host, Operation, Publish, PublishAttempt, Topology as _, check_user_id,
};

/// The number of names below which those of deleted queues are not removed.
const PRUNE_LEN_MIN: usize = 64;

/// The `/queue/` destinations that the connection has declared. Later frames need not repeat the
/// headers of the declaration.
#[derive(Debug, Default)]
pub(super) struct DeclaredQueues {
    names: BTreeSet<String>,
    len_after_prune: usize,
}

impl DeclaredQueues {
    /// Returns whether the queue was declared and still exists.
    pub(super) fn contains(&self, name: &str, host: &mut impl Host) -> bool {
        self.names.contains(name) && host.topology().find_queue(name).is_ok()
    }

    /// Adds a name. The set stays proportional to the number of queues that exist.
    pub(super) fn insert(&mut self, name: String, host: &mut impl Host) {
        if self.names.len() >= PRUNE_LEN_MIN.max(2 * self.len_after_prune) {
            self.names
                .retain(|name| host.topology().find_queue(name).is_ok());
            self.len_after_prune = self.names.len();
        }
        self.names.insert(name);
    }
}

impl Connection {
    pub(super) fn send(
        &mut self,
        frame: &Frame<'_>,
        raw: &RawFrame<'_>,
        host: &mut impl Host,
    ) -> Result<Handling> {
        let address = destination::parse(frame)?;
        let temp_queue = frame
            .header("reply-to")
            .filter(|to| to.starts_with(TEMP_QUEUE.as_bytes()));
        let reply_queue = temp_queue.and_then(|id| self.consumers.queue_of(id));
        let properties = message::encode_properties(frame, reply_queue)?;
        self.check_message(frame, host)?;
        if let Some(index) = self.find_transaction(frame, raw)? {
            let has_begun = self.transactions.has_frames(index) || raw.origin == Origin::Assembled;
            return Ok(match host.can_stage_content(has_begun) {
                true => Handling::Stage(index),
                false => Handling::Busy,
            });
        }
        if let Address::DeclaredQueue(name) = &address
            && !self.declared.contains(name, host)
        {
            return self
                .declare_before_send(frame, name, host)
                .map(Handling::RetryAfter);
        }
        if let (Some(id), None) = (temp_queue, reply_queue) {
            return Ok(Handling::RetryAfter(self.subscribe_to_replies(id, host)));
        }
        if self.pressure.is_window_full || !self.unconfirmed.has_room() {
            return Ok(Handling::Busy);
        }
        let (exchange, key): (&str, &str) = match &address {
            Address::Queue(name) | Address::DeclaredQueue(name) => ("", name),
            Address::Exchange { name, key } => (name, key.as_deref().unwrap_or_default()),
            Address::Topic(key) => (&self.config.settings.topic_exchange, key),
        };
        let status = host.publish(&Publish {
            channel: CHANNEL,
            sequence: Some(self.unconfirmed.next_sequence()),
            exchange: exchange.as_bytes(),
            routing_key: key.as_bytes(),
            properties: &properties,
            body: frame.body,
            native: Native::default(),
            was_buffered: raw.origin != Origin::Input,
        });
        let needed_queue = (exchange.is_empty() && !is_reply(frame, key)).then_some(key);
        self.follow_attempt(PublishAttempt::new(status, host), frame, raw, needed_queue)
    }

    fn check_message(&self, frame: &Frame<'_>, host: &impl Host) -> Result {
        let (size, max) = (frame.body.len() as u64, self.config.message_max);
        if size > max {
            let text = format!("message size {size} is larger than configured max size {max}");
            return Err(Refusal::precondition_failed(text).into());
        }
        if let Some(claimed) = frame.header("user-id") {
            check_user_id(claimed, &self.login.user, || host.may_impersonate())?;
        }
        Ok(())
    }

    fn declare_before_send(&self, frame: &Frame<'_>, name: &str, host: &impl Host) -> Result<Task> {
        let queue = queue_headers::named_queue(frame, &self.login.vhost, name, host)?;
        let check = Action::CheckPublish(Destination::Queue(name.to_owned()));
        let operation = Operation::new([check, Action::DeclareQueue(queue)]);
        Ok(Task::Declare(operation, name.to_owned()))
    }

    fn follow_attempt(
        &mut self,
        attempt: PublishAttempt,
        frame: &Frame<'_>,
        raw: &RawFrame<'_>,
        needed_queue: Option<&str>,
    ) -> Result<Handling> {
        let (outcomes, has_queue) = match attempt {
            PublishAttempt::Taken {
                outcomes,
                has_queue,
            } => (outcomes, has_queue),
            PublishAttempt::RetryLater => return Ok(Handling::Busy),
            PublishAttempt::RetryAuthorized => return Ok(Handling::RetryAfter(Task::Authorize)),
            PublishAttempt::Refused(refusal) => return Err(refusal.into()),
            PublishAttempt::Unavailable(reason) => return Err(Failure::forced(reason)),
        };
        let counts = &mut self.counts.now;
        counts.publish += 1;
        let is_transactional = raw.origin == Origin::Committed;
        if outcomes == 0 {
            counts.drop_unroutable += u64::from(!has_queue);
            let Some(queue) = needed_queue.filter(|_| !has_queue) else {
                counts.confirm += 1;
                return Ok(Handling::Done);
            };
            let vhost = &self.login.vhost;
            let refusal = || Refusal::not_found(format!("no queue '{queue}' in vhost '{vhost}'"));
            if is_transactional || frame.header("receipt").is_some() {
                return Err(refusal().into());
            }
            self.unconfirmed.defer_refusal(refusal);
            return Ok(Handling::Done);
        }
        let message = SentMessage {
            receipt: frame.receipt(),
            cost: raw.cost(),
            is_transactional,
            names_queue: needed_queue.is_some(),
        };
        self.unconfirmed.push(outcomes, message);
        Ok(Handling::Accepted)
    }
}

/// Returns whether `frame` is sent to a reply queue, or to another that the broker has named. Such a
/// queue ends with its client, and that must not disconnect the sender.
fn is_reply(frame: &Frame<'_>, queue: &str) -> bool {
    let destination = frame.header("destination").unwrap_or_default();
    queue.starts_with("amq.") || destination.starts_with(REPLY_QUEUE.as_bytes())
}
