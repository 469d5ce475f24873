//! The end of a connection.
//!
//! In an orderly end, the connection first finishes the publishes that it has begun, and then releases
//! its client id. That publishes its will, and lets a successor resume the session.

use super::queues::QueueName;
use super::steps::{Next, Step};
use super::{Connection, Phase, channel};
use crate::codec::Properties;
use crate::codec::properties::SESSION_EXPIRY;
use crate::failure::{Failure, reason};
use warren_model::mqtt::queues::QueueKind;
use warren_model::mqtt_client::WillFate;
use warren_session_host::{CONNECTION_CHANNEL, CloseCause, Host, HostRequest};

const TAKEN_OVER: &str = "another connection has taken over the client id";

/// Whether a connection still has its client id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ownership {
    /// It has the id.
    Held,
    /// Another connection has claimed the id, and waits until this one has finished. Input is still
    /// processed until [`Connection::close_replaced`].
    Replaced,
    /// The other connection no longer waits.
    Lost,
}

#[derive(Debug, Default)]
pub(super) struct Ending {
    /// Whether the connection ends once it has processed the input that it has.
    is_requested: bool,
    has_successor: bool,
    /// Whether the successor waits for no further input.
    is_replaced: bool,
    has_changed_expiry: bool,
    cause: Option<CloseCause>,
    dropped_publishes: usize,
}

impl Ending {
    #[inline]
    pub(super) fn is_requested(&self) -> bool {
        self.is_requested
    }

    pub(super) fn has_successor(&self) -> bool {
        self.has_successor
    }

    pub(super) fn cause(&self) -> Option<&CloseCause> {
        self.cause.as_ref()
    }
}

impl Connection {
    /// Returns whether the connection has claimed its client id, and has not begun to release it.
    pub fn has_client_id(&self) -> bool {
        self.client.has_claimed && self.phase < Phase::Leaving
    }

    /// Holds the client's publishes back while the will of an earlier connection is unpublished.
    pub fn set_earlier_will(&mut self, is_unpublished: bool) {
        self.client.awaits_will = is_unpublished;
    }

    /// Returns whether a publish waits for the will of an earlier connection.
    pub fn awaits_will(&self) -> bool {
        self.client.awaits_will && self.input.has_backlog()
    }

    /// Follows the routing table's record of the client id.
    pub fn set_ownership(&mut self, ownership: Ownership, host: &mut impl Host) {
        match ownership {
            _ if warren_model::mutant!(TakeoverIgnored) => {}
            Ownership::Held => {}
            Ownership::Replaced => self.ending.has_successor = true,
            Ownership::Lost => {
                self.abort(Failure::new(reason::SESSION_TAKEN_OVER, TAKEN_OVER), host)
            }
        }
    }

    /// Ends a [replaced](Ownership::Replaced) connection, once it has finished the input that it has.
    pub fn close_replaced(&mut self) {
        (self.ending.is_replaced, self.is_runnable) = (self.ending.has_successor, true);
    }

    /// Returns the number of an accepted client's publishes that were read and are not routed.
    pub fn unrouted_publishes(&self) -> usize {
        let waiting = self.input.waiting_publishes() + self.publishes.held_len();
        match self.client.is_accepted {
            true => self.ending.dropped_publishes + waiting,
            false => 0,
        }
    }

    /// Handles the end of the input. Returns false if the connection has nothing to finish.
    pub fn handle_socket_loss(&mut self) -> bool {
        let has_work = match self.phase {
            Phase::AwaitsConnect | Phase::Closed => false,
            // A dead connection must not take over a session for nothing.
            Phase::Login | Phase::Opening => self.input.has_backlog(),
            Phase::Open | Phase::Draining | Phase::Leaving => true,
        };
        (self.ending.is_requested, self.is_runnable) = (has_work, true);
        has_work
    }

    /// Ends the connection because the client has been silent for too long.
    pub fn close_silent(&mut self, host: &mut impl Host) {
        let text = "the client was silent for longer than its Keep Alive allows";
        self.fail(Failure::new(reason::KEEP_ALIVE_TIMEOUT, text), host);
    }

    /// Ends the connection because its credentials have expired.
    pub fn close_expired(&mut self, text: &str, host: &mut impl Host) {
        self.abort(
            Failure::new(reason::MAXIMUM_CONNECT_TIME, text.to_owned()),
            host,
        );
    }

    pub(super) fn handle_disconnect(
        &mut self,
        code: u8,
        properties: Properties<'_>,
        host: &mut impl Host,
    ) -> Result<(), Failure> {
        if let Some(seconds) = properties.number(SESSION_EXPIRY) {
            if seconds > 0 && !self.client.has_requested_expiry {
                return Err(Failure::protocol_error(
                    "DISCONNECT cannot raise the session expiry from 0",
                ));
            }
            if self.client.session_expiry_s > 0 {
                self.client.session_expiry_s =
                    seconds.min(self.config.settings.session_expiry_max_s);
                self.ending.has_changed_expiry = true;
            }
        }
        let fate = match code {
            reason::SUCCESS if !warren_model::mutant!(DisconnectKeepsWill) => WillFate::Discard,
            _ => WillFate::PublishWithin(self.effective_expiry_s(host)),
        };
        self.request(channel::UNAWAITED, HostRequest::SetWillFate(fate), host);
        let text = format!("client sent DISCONNECT with reason code {code:#04x}");
        let error_code = if code >= reason::UNSPECIFIED_ERROR {
            code
        } else {
            reason::SUCCESS
        };
        self.ending
            .cause
            .get_or_insert(CloseCause::by_client(error_code.into(), text));
        self.ending.is_requested = true;
        self.input.shut();
        Ok(())
    }

    /// Ends the connection with an error. Unfinished publishes are dropped; the client has no response to
    /// them, and sends them again.
    pub(super) fn fail(&mut self, failure: Failure, host: &mut impl Host) {
        // Without a majority, the orderly end would only keep the client from trying another node.
        if self.phase != Phase::Open || failure.code == reason::SERVER_UNAVAILABLE {
            return self.abort(failure, host);
        }
        self.write_responses();
        self.report(failure);
        self.drop_publishes();
        self.begin_draining(host);
    }

    /// Ends the connection at once. The host releases the client id afterwards.
    pub(super) fn abort(&mut self, failure: Failure, host: &mut impl Host) {
        if self.phase != Phase::Closed {
            self.report(failure);
            self.drop_publishes();
            self.begin_draining(host);
            self.phase = Phase::Closed;
        }
    }

    fn report(&mut self, failure: Failure) {
        match self.client.is_accepted {
            true => self.output.disconnect(&failure),
            false => self.output.refuse(&failure),
        }
        self.ending
            .cause
            .get_or_insert_with(|| CloseCause::by_server(failure.code.into(), failure.text));
    }

    fn drop_publishes(&mut self) {
        self.ending.dropped_publishes = self.unrouted_publishes();
        self.input.discard();
        self.publishes.clear();
    }

    fn begin_draining(&mut self, host: &mut impl Host) {
        self.input.discard();
        self.release_consumers(host);
        self.save_reads(host);
        (self.steps, self.filters, self.retained) = Default::default();
        (self.phase, self.ending.is_requested, self.is_runnable) = (Phase::Draining, true, true);
    }

    /// Takes the next step towards the end, if one is due.
    pub(super) fn continue_ending(&mut self, host: &mut impl Host) {
        if self.phase == Phase::Open && self.ending.is_replaced && !self.is_runnable {
            if !self.ending.is_requested {
                self.report(Failure::new(reason::SESSION_TAKEN_OVER, TAKEN_OVER));
                self.ending.is_requested = true;
                self.input.shut();
            }
            // The successor must not wait for the end of an alarm.
            if self.pressure.is_alarm {
                self.drop_publishes();
                self.begin_draining(host);
            }
        }
        let has_input =
            self.input.has_backlog() || self.input.is_stalled() || self.filters.is_some();
        if self.phase == Phase::Open && self.ending.is_requested && !has_input {
            self.begin_draining(host);
        }
        let is_drained =
            self.publishes.is_idle() && self.packet_ids.is_idle() && self.in_flight.is_cleaned_up();
        if self.phase == Phase::Draining && is_drained {
            let mut steps = Vec::new();
            if self.queues.are_durable() && self.client.session_expiry_s == 0 {
                steps.extend(self.deletion_steps(Next::Optional, host));
            } else if self.ending.has_changed_expiry {
                let own = [QueueKind::Qos0, QueueKind::Qos1].map(|kind| self.own_queue(kind));
                let shared = self
                    .subscriptions
                    .shared_filters()
                    .filter_map(QueueName::shared);
                steps.extend(
                    own.into_iter()
                        .chain(shared)
                        .filter_map(|queue| self.expiry_step(&queue, host)),
                );
            }
            steps.push(Step::Continue(Next::Leave));
            self.steps.prepend(steps);
            (self.phase, self.is_runnable) = (Phase::Leaving, true);
        }
    }

    /// Has the host release the client id, once the last publishes have their outcomes.
    pub(super) fn leave(&mut self, host: &mut impl Host) {
        self.request(CONNECTION_CHANNEL, HostRequest::Fence, host);
    }
}
