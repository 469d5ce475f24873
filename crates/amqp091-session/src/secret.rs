//! connection.update-secret, which replaces a token and makes the server recheck the connection's
//! permissions.
//!
//! Passwords do not expire, so their users' new secret is ignored, as it is in RabbitMQ. The
//! connection is closed if the secret is refused or the user has lost access to the virtual host.
//! Consumers of queues that the user may no longer read are cancelled, and keep their unacked
//! messages.

use crate::ProtocolError;
use crate::authorization::WaitingMethod;
use crate::channel::requests::Continuation;
use crate::connection::Session;
use warren_amqp091::Method;
use warren_session_host::{CONNECTION_CHANNEL, Host, HostReply, HostRequest, Identity as _};

impl Session {
    pub(crate) fn update_secret(
        &mut self,
        secret: &[u8],
        host: &mut impl Host,
    ) -> Result<(), ProtocolError> {
        let id = self.core.next_request();
        let in_use = host.consumed_queues();
        if host
            .identity()
            .update_secret(CONNECTION_CHANNEL, id, secret, in_use)
        {
            self.waiting = Some((id, WaitingMethod::UpdateSecret));
            return Ok(());
        }
        self.complete_secret_update(HostReply::Done, host)
    }

    pub(crate) fn complete_secret_update(
        &mut self,
        reply: HostReply,
        host: &mut impl Host,
    ) -> Result<(), ProtocolError> {
        if let HostReply::Refused(refusal) = reply {
            return Err(refusal.into());
        }
        host.identity().adopt();
        let forbidden = host.review_access()?;
        // The review that follows every renewal ends the consumers that are still starting.
        self.cancel_forbidden(&forbidden, host);
        Method::ConnectionUpdateSecretOk.write(0, &mut self.core.out);
        Ok(())
    }

    /// Cancels consumers on behalf of the server. Returns false if any of them is still starting,
    /// and cannot be cancelled yet.
    pub(crate) fn cancel_forbidden(&mut self, consumers: &[u32], host: &mut impl Host) -> bool {
        let (core, mut are_cancelled) = (&mut self.core, true);
        for &consumer in consumers {
            let entry = core.consumers.get(&consumer).filter(|e| e.consume_ok_sent);
            let channel = entry.and_then(|e| self.channels.get_mut(e.channel));
            are_cancelled &= channel.is_some_and(|channel| {
                let (waiting, request) = (
                    Continuation::Revoked(consumer),
                    HostRequest::Cancel { consumer },
                );
                let sent = channel.send_request(core, true, waiting, request, host);
                sent.is_ok()
            });
        }
        are_cancelled
    }
}
