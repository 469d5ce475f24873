//! The client's read path: assembles frames from the server into responses and events.

use super::{Client, ClientError, ClientResult, Event};
use crate::message::MessageId;
use crate::options::node_name;
use std::fmt;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout_at};
use warren_client::{CloseScope, Closed, Event as WireEvent, ReplyMethod, Termination};
use warren_protocol::{Method, parse_frame, write_heartbeat};

impl Client {
    /// Reads one frame. Returns a completed response, and queues any other completed method in
    /// `events`.
    pub(super) async fn next_method(
        &mut self,
        until: Instant,
    ) -> ClientResult<Option<ReplyMethod>> {
        match self.next_frame(until).await? {
            Some(WireEvent::Reply(response)) => return Ok(Some(response)),
            Some(WireEvent::Delivered(incoming)) => {
                self.events.push_back(Event::Delivered(incoming))
            }
            Some(WireEvent::GetOk(incoming)) => self.get_response = Some(incoming),
            Some(WireEvent::Returned(body)) => self.handle_return(&body)?,
            Some(WireEvent::Confirm {
                tag,
                multiple,
                refused,
            }) => self.handle_confirm(tag, multiple, !refused),
            Some(WireEvent::Cancelled(_)) => self.events.push_back(Event::Cancelled),
            Some(WireEvent::Blocked(_)) | None => {}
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

    /// Reads one frame and returns the event that it completes, if any. Sends heartbeats while it
    /// waits.
    async fn next_frame(&mut self, until: Instant) -> ClientResult<Option<WireEvent>> {
        loop {
            match parse_frame(&self.incoming, 0) {
                Err(error) => return Err(self.report_protocol_error(error)),
                Ok(Some(frame)) => {
                    let (taken, length) = (self.assembler.handle_frame(frame), frame.wire_len());
                    let _ = self.incoming.split_to(length);
                    return match taken {
                        Ok(event) => Ok(event),
                        Err(Termination::ProtocolViolation(description)) => {
                            Err(self.report_protocol_error(description))
                        }
                        Err(Termination::Closed(closed)) => {
                            Err(self.handle_close(closed, until).await)
                        }
                    };
                }
                Ok(None) => {}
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
            CloseScope::Channel => (
                Method::ChannelCloseOk,
                ClientError::ChannelClosed(code, text),
            ),
        };
        self.send(ok, until).await.err().unwrap_or(failure)
    }
}
