//! connection.update-secret: the moment at which a connection's rights are looked at anew.
//!
//! Passwords do not expire, so the secret itself is not needed, as with RabbitMQ's own users. The
//! connection ends if its user may no longer use the virtual host, and consumers are cancelled
//! whose queues it may no longer read. They keep what they hold.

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
