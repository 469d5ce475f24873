//! The pump's destination: publishes, confirms and retries.

use super::delays::{DelayingExchanges, Return};
use super::returns::Returns;
use super::{OUTPUT_MAX, Pump, RETRY_DELAY, Unroutable};
use crate::client::Connection;
use crate::definition::AckMode;
use crate::run::publish_turns::TURN_BYTES_MIN;
use crate::run::queue_room::Batch;
use crate::run::subscription::Retention;
use crate::status::Failure;
use tokio::time::sleep;
use warren_amqp091::{CONNECTION_FORCED, CONTENT_TOO_LARGE, FRAME_ERROR, PRECONDITION_FAILED};
use warren_amqp091_client::Event;

/// The reply codes with which a destination refuses a message because of its size or properties.
const MESSAGE_REFUSALS: [u16; 3] = [PRECONDITION_FAILED, CONTENT_TOO_LARGE, FRAME_ERROR];
/// Each retry sends the whole message, so the pause is multiplied by its size in this unit.
const RETRY_BYTES: usize = 4 << 20;
const RETRY_FACTOR_MAX: usize = 4;

impl Pump {
    /// Takes the destination for closing. Its unconfirmed messages wait for the next one.
    pub(in crate::run) fn detach_destination(&mut self) -> Option<Connection> {
        let published = std::mem::take(&mut self.published).into_values();
        let published = published.map(|(held, _)| held);
        let refused = std::mem::take(&mut self.refused).into_values();
        self.waiting.extend(published.chain(refused));
        self.waiting.make_contiguous().sort_by_key(|held| held.tag);
        (self.last_sequence, self.retry, self.is_retrying) = (0, None, false);
        (self.next_turn, self.returns) = (None, None);
        self.delaying = DelayingExchanges::default();
        self.destination.take()
    }

    /// Prepares for publishing again after a failure of the destination, and marks the failure as
    /// permanent if one message is known to have caused it.
    pub(in crate::run) fn diagnose(&mut self, failure: &mut Failure) {
        let code = failure.reply_code;
        if code.is_some_and(|code| code != CONNECTION_FORCED) {
            self.suspects = self.suspects.max(self.published.len());
        }
        (self.window, self.is_recovering) = (1, self.pending() > 0);
        // A source that does not keep its messages would lose all of them in a halt.
        if code.is_some_and(|code| MESSAGE_REFUSALS.contains(&code))
            && self.ack_mode == AckMode::OnConfirm
            && self.subscription.retention != Retention::Lost
            && self.published.len() == 1
        {
            failure.is_permanent = true;
        }
    }

    pub(super) fn handle_destination(&mut self) -> Result<(), Failure> {
        while let Some(destination) = &mut self.destination
            && let Some(event) = destination.next_event()?
        {
            match event {
                Event::Confirm {
                    tag,
                    multiple,
                    refused,
                } => self.confirm(tag, multiple, !refused),
                Event::Returned(body) => match self.unroutable {
                    Unroutable::Fail(reason) => self.hold_returned(&body, reason)?,
                    Unroutable::Count | Unroutable::Drop => self.counts.unroutable += 1,
                },
                Event::Delivered(_)
                | Event::Oversized { .. }
                | Event::Cancelled(_)
                | Event::Reply(_)
                | Event::Blocked(_)
                | Event::GetOk(_) => {}
            }
        }
        if let Unroutable::Fail(reason) = self.unroutable
            && self.returns.is_some()
            && self.published.is_empty()
        {
            return Err(self.failure_for_return(reason));
        }
        let mut needs_confirms = self.ack_mode == AckMode::OnConfirm;
        if warren_model::mutant!(LinkAcksEarly) {
            needs_confirms = false;
        }
        let is_written = |destination: &Connection| destination.output_len() == 0;
        if !needs_confirms && self.destination.as_ref().is_some_and(is_written) {
            self.confirm(self.last_sequence, true, true);
        }
        Ok(())
    }

    /// Keeps a returned message from being acknowledged at its confirm. Fails at once if that is not
    /// possible, which leaves all published messages unacknowledged.
    fn hold_returned(&mut self, body: &[u8], reason: &str) -> Result<(), Failure> {
        let unconfirmed = self
            .published
            .values()
            .map(|(held, _)| &held.message.body[..]);
        let returns = self
            .returns
            .get_or_insert_with(|| Returns::new(unconfirmed));
        let is_amqp10 = self.destination.as_ref().is_some_and(Connection::is_amqp10);
        let is_held = self.ack_mode == AckMode::OnConfirm && returns.record(body, is_amqp10);
        is_held.ok_or_else(|| self.failure_for_return(reason))
    }

    fn confirm(&mut self, sequence: u64, multiple: bool, accepted: bool) {
        let first = if multiple { 0 } else { sequence };
        while let Some((&next, _)) = self.published.range(first..=sequence).next()
            && let Some((held, _)) = self.published.remove(&next)
        {
            self.is_recovering = false;
            let returns = self.returns.as_mut();
            if returns.is_some_and(|returns| returns.take(&held.message.body)) || !accepted {
                self.refused.insert(held.tag, held);
                continue;
            }
            self.held_tags.remove(&held.tag);
            self.held_bytes.release(held.size());
            self.counts.forwarded += 1;
            if self.source.is_some() {
                self.settled.push(held.tag);
            }
            if self.source.is_some() || self.subscription.retention != Retention::Requeued {
                self.counts.moved += 1;
            }
            match self.suspects.checked_sub(1) {
                Some(suspects) => self.suspects = suspects,
                None => self.window = self.window.saturating_add(1),
            }
            (self.is_retrying, self.retry_delay) = (false, RETRY_DELAY.min);
        }
    }

    /// Returns the body sizes of the messages that are next to be published.
    pub(in crate::run) fn waiting_sizes(&self) -> impl Iterator<Item = usize> {
        self.waiting.iter().map(|held| held.message.body.len())
    }

    /// Publishes up to `count` messages, and keeps `batch` until they are confirmed.
    pub(in crate::run) fn publish_batch(&mut self, batch: Batch, count: usize) {
        self.publish(count);
        self.batch = (!self.published.is_empty()).then_some(batch);
    }

    /// Publishes until `limit` messages are unconfirmed.
    pub(super) fn publish(&mut self, limit: usize) {
        // Unless the first waiting message could be published now, others get its turn.
        let mut turn = self.next_turn.take();
        if self.returns.is_some() {
            return;
        }
        if let Some(first) = self.refused.values().next() {
            if self.published.is_empty() && self.retry.is_none() {
                let factor = first.size().div_ceil(RETRY_BYTES).min(RETRY_FACTOR_MAX);
                self.retry = Some(Box::pin(sleep(self.retry_delay * factor as u32)));
                self.retry_delay = RETRY_DELAY.after(self.retry_delay);
            }
            return;
        }
        while let Some(destination) = &mut self.destination
            && destination.can_publish()
            && destination.output_len() < OUTPUT_MAX
            && self.published.len() < self.window.min(limit)
            && let Some(held) = self.waiting.pop_front()
        {
            let Some(meaning) =
                self.delaying
                    .meaning_of_return(&held.message, destination, self.unroutable)
            else {
                return self.waiting.push_front(held);
            };
            if let Some(turns) = &self.turns
                && held.size() >= TURN_BYTES_MIN
                && !turn
                    .get_or_insert_with(|| turns.request(held.size()))
                    .has_started()
            {
                self.next_turn = turn;
                return self.waiting.push_front(held);
            }
            let is_mandatory = self.unroutable != Unroutable::Drop && meaning != Return::Delayed;
            destination.publish(&held.message, is_mandatory);
            self.last_sequence += 1;
            self.published
                .insert(self.last_sequence, (held, turn.take()));
        }
    }
}
