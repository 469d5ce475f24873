//! connection.update-secret, which makes the server recheck the connection's permissions.
//!
//! Passwords do not expire, so the new secret is ignored, as it is for RabbitMQ's internal users.
//! The connection is closed if its user has lost access to the virtual host. Consumers of queues
//! that the user may no longer read are cancelled, and keep their unacked messages.

use crate::connection::Session;
use crate::requests::{Continuation, PipelineClass};
use crate::{Host, HostRequest, ProtocolError};
use warren_protocol::Method;

impl Session {
    pub(crate) fn update_secret(&mut self, host: &mut impl Host) -> Result<(), ProtocolError> {
        let core = &mut self.core;
        for consumer in host.review_access()? {
            let entry = core.consumers.get(&consumer).filter(|e| e.consume_ok_sent);
            if let Some(channel) = entry.and_then(|e| self.channels.get_mut(e.channel)) {
                let (waiting, request) = (
                    Continuation::Revoked(consumer),
                    HostRequest::Cancel { consumer },
                );
                channel.send_request(
                    core,
                    PipelineClass::Serial,
                    (0, 0),
                    true,
                    waiting,
                    request,
                    host,
                )?;
            }
        }
        Method::ConnectionUpdateSecretOk.write(0, &mut core.out);
        Ok(())
    }
}
