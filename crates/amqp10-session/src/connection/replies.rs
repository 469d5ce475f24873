//! Applies the host's reports: the replies to requests, the outcomes of publishes, the result of a
//! token renewal, and the order to close.

use super::{Connection, Phase};
use crate::error::{Failure, ProtocolError};
use crate::session::{host_channel, session_channel};
use warren_amqp10::condition;
use warren_amqp091::CONNECTION_FORCED;
use warren_session_host::{Host, HostReply, Identity as _, PublishOutcome, QueueSession};

impl QueueSession for Connection {
    fn reply(&mut self, channel: u16, id: u64, reply: HostReply, host: &mut impl Host) {
        self.has_host_progressed = true;
        let Some(channel) = session_channel(channel) else {
            return self.complete_own_request(id, &reply, host);
        };
        let renewal = (self.core.renewal == Some(id)).then(|| reply.clone());
        self.with_session(channel, host, |session, core, host| {
            session.handle_reply(id, reply, core, host)
        });
        // The response to a renewal precedes its consequences, as in RabbitMQ.
        if let Some(reply) = renewal
            && self.core.renewal.take().is_some()
        {
            self.complete_renewal(reply, host);
        }
    }

    #[inline]
    fn confirm(&mut self, channel: u16, sequence: u64, outcome: PublishOutcome<'_>) {
        self.has_host_progressed = true;
        if let Some(publish) = self.core.unconfirmed.record(sequence, outcome)
            && let Some(session) = session_channel(channel).and_then(|n| self.sessions.get_mut(&n))
        {
            session.complete_publish(sequence, publish, &mut self.core);
        }
    }

    /// Also renews the senders' link credit and windows.
    fn flush_confirms(&mut self) {
        self.core.response_bytes = 0;
        let mut dirty = std::mem::take(&mut self.core.dirty_sessions);
        while dirty != 0 {
            if let Some(session) = self.sessions.get_mut(&(dirty.trailing_zeros() as u16)) {
                session.flush(&mut self.core);
            }
            dirty &= dirty - 1;
        }
    }

    fn force_close(&mut self, reason: &str, host: &mut impl Host) {
        let text = format!("Connection forced: \"{reason}\"");
        // Clients reconnect only at `connection:forced`. Proton hides that condition from the
        // application, which must learn that its own close has failed.
        let condition = match self.phase == Phase::Ending {
            true => condition::INTERNAL_ERROR,
            false => condition::CONNECTION_FORCED,
        };
        let failure = Failure::new(condition, text);
        self.close(CONNECTION_FORCED, &failure, host);
    }

    fn revoke_consumers(&mut self, consumers: &[u32], host: &mut impl Host) -> bool {
        self.end_forbidden_links(consumers, host);
        true
    }

    fn unfinished_bytes(&self) -> u64 {
        self.core.buffered.partial.get()
    }

    fn channel_numbers(&self) -> impl Iterator<Item = u16> {
        self.sessions.keys().copied().map(host_channel)
    }
}

impl Connection {
    fn complete_own_request(&mut self, id: u64, reply: &HostReply, host: &mut impl Host) {
        if self.request.take_if(|awaited| *awaited == id).is_none() {
            return;
        }
        if self.phase == Phase::Ending {
            if let HostReply::Refused(refusal) = reply {
                return self.force_close(&refusal.text, host);
            }
            self.finish_ending();
        } else if self.phase == Phase::Open
            && let Err(error) = self.open_vhost(host)
        {
            self.fail(error, host);
        }
    }

    /// Puts a new token into effect, and ends the links that it does not cover.
    fn complete_renewal(&mut self, reply: HostReply, host: &mut impl Host) {
        let reviewed = if let HostReply::Refused(refusal) = reply {
            Err(refusal)
        } else {
            host.identity().adopt();
            host.review_access()
        };
        match reviewed {
            Ok(consumers) => self.end_forbidden_links(&consumers, host),
            Err(refusal) => {
                let condition = condition::UNAUTHORIZED_ACCESS;
                self.fail(ProtocolError::connection(condition, refusal.text), host);
            }
        }
    }

    /// Ends the links of `consumers`, and has each sender's permission checked again.
    fn end_forbidden_links(&mut self, consumers: &[u32], host: &mut impl Host) {
        for &consumer in consumers {
            self.with_consumer(consumer, host, |link, _| {
                let text = format!("the user may no longer receive from queue '{}'", link.queue);
                Err(ProtocolError::link(condition::UNAUTHORIZED_ACCESS, text))
            });
        }
        for channel in self.channels() {
            self.with_session(channel, host, |session, core, host| {
                session.with_each_link(core, host, |link, _| {
                    if let Some(incoming) = link.incoming() {
                        incoming.needs_review = true;
                    }
                    Ok(())
                })
            });
        }
    }
}
