//! The client's read path: assembles frames from the server into responses and events.

use super::{Client, ClientError, ClientResult, Event};
use crate::message::MessageId;
use crate::options::node_name;
use std::fmt;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout_at};
use warren_amqp091::{Method, write_heartbeat};
use warren_amqp091_client::{CloseScope, Closed, Event as WireEvent, Reply, Termination};

impl Client {
    /// Reads one method. Returns a response, and queues any other method in `events`.
    pub(super) async fn next_method(&mut self, until: Instant) -> ClientResult<Option<Reply>> {
        if self.links.is_some() {
            return self.exchange_frames(until).await.map(|()| None);
        }
        match self.read_event(until).await? {
            WireEvent::Reply(response) => return Ok(Some(response)),
            WireEvent::Delivered(incoming) => self.events.push_back(Event::Delivered(incoming)),
            WireEvent::GetOk(incoming) => self.get_response = Some(incoming),
            WireEvent::Returned(body) => self.handle_return(&body)?,
            WireEvent::Confirm {
                tag,
                multiple,
                refused,
            } => self.handle_confirm(tag, multiple, !refused),
            WireEvent::Cancelled(_) => self.events.push_back(Event::Cancelled),
            // The decoder has no limit, so no message is oversized.
            WireEvent::Blocked(_) | WireEvent::Oversized { .. } => {}
        }
        Ok(None)
    }

    fn handle_return(&mut self, body: &[u8]) -> ClientResult<()> {
        let id = MessageId::from_body(body)
            .filter(|id| id.publisher == self.publisher)
            .ok_or_else(|| {
                self.report_protocol_error("returned message was not published on this channel")
            })?;
        self.events.push_back(Event::Returned(id));
        Ok(())
    }

    fn handle_confirm(&mut self, tag: u64, multiple: bool, ok: bool) {
        let ids: Vec<MessageId> = if multiple {
            let after = self.unconfirmed.split_off(&(tag + 1));
            std::mem::replace(&mut self.unconfirmed, after)
                .into_values()
                .collect()
        } else {
            self.unconfirmed.remove(&tag).into_iter().collect()
        };
        if ids.is_empty() {
            let description = format!(
                "{} received an unexpected confirm for publish {tag} from {}",
                self.host,
                node_name(self.node)
            );
            self.oracle
                .report_violation("no-internal-error", description);
        }
        self.events.push_back(Event::Confirmed(ids, ok));
    }

    pub(super) fn report_protocol_error(&self, description: impl fmt::Display) -> ClientError {
        let description = format!(
            "{} received invalid data from {}: {description}",
            self.host,
            node_name(self.node)
        );
        self.oracle
            .report_violation("no-internal-error", &description);
        ClientError::Lost(description)
    }

    /// Reads one method with its content. Sends heartbeats while it waits.
    async fn read_event(&mut self, until: Instant) -> ClientResult<WireEvent> {
        loop {
            match self.decoder.next_event(&mut self.incoming, 0) {
                Ok(Some(event)) => return Ok(event),
                Ok(None) => {}
                Err(Termination::ProtocolViolation(violation)) => {
                    return Err(self.report_protocol_error(violation));
                }
                Err(Termination::Closed(closed)) => {
                    return Err(self.handle_close(closed, until).await);
                }
            }
            let beat = self.last_write + self.heartbeat / 2;
            let wake = if self.heartbeat.is_zero() {
                until
            } else {
                beat.min(until)
            };
            match timeout_at(wake, self.stream.read_buf(&mut self.incoming)).await {
                Ok(Ok(0)) => return Err(ClientError::Lost("closed by the node".into())),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(ClientError::Lost(error.to_string())),
                Err(_) if Instant::now() >= until => return Err(ClientError::TimedOut),
                Err(_) => {
                    let mut beat = Vec::new();
                    write_heartbeat(&mut beat);
                    self.write(&beat, until).await?;
                }
            }
        }
    }

    /// Replies to a close from the server and returns the resulting error. A failure to send the
    /// reply takes precedence.
    async fn handle_close(
        &mut self,
        Closed { scope, code, text }: Closed,
        until: Instant,
    ) -> ClientError {
        let (ok, failure) = match scope {
            CloseScope::Connection => (
                Method::ConnectionCloseOk,
                ClientError::ConnectionClosed(code, text),
            ),
            CloseScope::Channel(_) => (
                Method::ChannelCloseOk,
                ClientError::ChannelClosed(code, text),
            ),
        };
        self.send(ok, until).await.err().unwrap_or(failure)
    }
}
