//! Publishes to RabbitMQ's delayed-message exchange, which returns every `mandatory` message that it
//! delays, although it keeps it. Publishing such a message again would repeat it forever.
//!
//! Before the first message with a delay, the pump therefore asks for its exchange's type. With any
//! other type, the return of such a message halts the link, because a delayed-message exchange may be
//! bound to that exchange.
//!
//! Cost: a look at the headers of each message for another product's exchange, and one probe per
//! exchange and connection.

use super::{Pump, Unroutable};
use crate::client::{Connection, passive_exchange};
use crate::run::exchange_type::{self, Probed};
use crate::status::{End, Failure};
use bytes::Bytes;
use std::collections::BTreeMap;
use warren_amqp091::{ACCESS_REFUSED, ConfirmSelect, Properties};
use warren_amqp091_client::{CHANNEL, Message};
use warren_model::metadata::{EXCHANGE_DELAY, delay_ms};
use warren_routing::DELAYED;

/// Each message may name another exchange.
const EXCHANGES_MAX: usize = 256;

const MAY_BE_DELAYED: &str = "the exchange has returned a message with x-delay, which a delayed-message exchange may have kept; if so, publish directly to that exchange over AMQP 0-9-1 with a login that may configure it, or set ack-mode to on-publish; otherwise bind a queue for the routing key; then restart the shovel";

/// The meaning of a returned message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Return {
    Unroutable,
    /// Nothing, so the message is published without asking for it.
    Delayed,
    Ambiguous,
}

/// The probed exchanges of one destination connection, with the meaning of a delayed message's return.
#[derive(Default)]
pub(super) struct DelayingExchanges(BTreeMap<Bytes, Return>);

impl DelayingExchanges {
    /// Returns `None` if the message's exchange must be probed first.
    pub(super) fn meaning_of_return(
        &self,
        message: &Message,
        destination: &Connection,
        unroutable: Unroutable,
    ) -> Option<Return> {
        if unroutable != Unroutable::MISSING_BINDING
            || destination.is_warren()
            || !has_delay(message)
        {
            return Some(Return::Unroutable);
        }
        // The default exchange cannot be declared. In AMQP 1.0, the link's address names the exchange.
        match (destination.is_amqp10(), message.exchange.is_empty()) {
            (true, _) => Some(Return::Ambiguous),
            (false, true) => Some(Return::Unroutable),
            (false, false) => self.0.get(&message.exchange).copied(),
        }
    }

    fn record(&mut self, exchange: &[u8], meaning: Return) {
        if self.0.len() == EXCHANGES_MAX {
            self.0.clear();
        }
        // Copied, because the name shares the buffer of its message.
        self.0.insert(Bytes::copy_from_slice(exchange), meaning);
    }
}

impl Pump {
    /// Returns whether the next message waits for [`Self::probe_exchange`]. A probe can close the
    /// channel, so all earlier messages must be confirmed.
    pub(in crate::run) fn needs_probe(&self) -> bool {
        let (Some(next), Some(destination)) = (self.waiting.front(), &self.destination) else {
            return false;
        };
        self.published.is_empty()
            && destination.can_publish()
            && self
                .delaying
                .meaning_of_return(&next.message, destination, self.unroutable)
                .is_none()
    }

    /// Asks for the type of the next message's exchange, and publishes.
    pub(in crate::run) async fn probe_exchange(&mut self) -> Result<(), Failure> {
        let (Some(next), Some(destination)) = (self.waiting.front(), &mut self.destination) else {
            return Ok(());
        };
        let name = String::from_utf8_lossy(&next.message.exchange);
        // The probe would create a missing exchange. A login may be allowed to publish to an
        // exchange, but not to inspect it.
        let is_visible = destination
            .try_call(passive_exchange(&name), ACCESS_REFUSED)
            .await?
            .is_some();
        let probed = match is_visible {
            true => exchange_type::probe(destination, &name, ("direct", true)).await?,
            false => Probed {
                kind: None,
                has_new_channel: true,
            },
        };
        if probed.has_new_channel {
            destination
                .call(CHANNEL, ConfirmSelect { no_wait: false })
                .await?;
            self.last_sequence = 0;
        }
        let meaning = match probed.kind.as_deref() {
            Some(DELAYED) => Return::Delayed,
            Some(_) => Return::Ambiguous,
            None => {
                // The exchange may keep every message that is in flight when the link halts.
                self.window = 1;
                Return::Ambiguous
            }
        };
        self.delaying.record(&next.message.exchange, meaning);
        self.publish(usize::MAX);
        Ok(())
    }

    /// Returns the failure for a returned message. It is permanent if that may have been delayed.
    pub(super) fn failure_for_return(&self, reason: &str) -> Failure {
        let mut unaccepted = self
            .refused
            .values()
            .chain(self.published.values().map(|(held, _)| held));
        let is_ambiguous = self.destination.as_ref().is_some_and(|destination| {
            unaccepted.any(|held| {
                self.delaying
                    .meaning_of_return(&held.message, destination, self.unroutable)
                    == Some(Return::Ambiguous)
            })
        });
        match is_ambiguous {
            true => End::Destination.permanent_failure(MAY_BE_DELAYED),
            false => End::Destination.failure(reason),
        }
    }
}

fn has_delay(message: &Message) -> bool {
    let headers = Properties::parse(&message.properties)
        .ok()
        .and_then(|all| all.headers);
    let delay = headers.and_then(|headers| headers.get(EXCHANGE_DELAY));
    // The plugin routes a message with a longer delay at once.
    delay.is_some_and(|delay| (1..=u32::MAX.into()).contains(&delay_ms(&delay)))
}
