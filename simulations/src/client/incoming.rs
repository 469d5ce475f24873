//! Input from the server: frames, put together to answers and events.

use super::{Client, Event, Failure, Outcome};
use crate::message::MessageId;
use crate::options::node_name;
use std::fmt;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout_at};
use warren_client::{Answer, Closed, End, Event as Said, Scope};
use warren_protocol::{Method, parse_frame, write_heartbeat};

impl Client {
    /// Reads one frame. A method that answers something is returned; of others, what they say is put into `events`.
    pub(super) async fn next_method(&mut self, until: Instant) -> Outcome<Option<Answer>> {
        match self.next_frame(until).await? {
            Some(Said::Answer(answer)) => return Ok(Some(answer)),
            Some(Said::Delivered(incoming)) => self.events.push_back(Event::Delivered(incoming)),
            Some(Said::Got(incoming)) => self.got = Some(incoming),
            Some(Said::Returned(body)) => self.returned(&body)?,
            Some(Said::Outcome {
                tag,
                multiple,
                refused,
            }) => self.confirmed(tag, multiple, !refused),
            Some(Said::Cancelled(_)) => self.events.push_back(Event::Cancelled),
            Some(Said::Blocked(_)) | None => {}
        }
        Ok(None)
    }

    fn returned(&mut self, body: &[u8]) -> Outcome<()> {
        let id = MessageId::read(body)
            .filter(|id| id.publisher == self.publisher)
            .ok_or_else(|| self.garbled("a message was returned that was not published here"))?;
        self.events.push_back(Event::Returned(id));
        Ok(())
    }

    fn confirmed(&mut self, tag: u64, multiple: bool, ok: bool) {
        let ids: Vec<MessageId> = if multiple {
            let after = self.unconfirmed.split_off(&(tag + 1));
            std::mem::replace(&mut self.unconfirmed, after)
                .into_values()
                .collect()
        } else {
            self.unconfirmed.remove(&tag).into_iter().collect()
        };
        if ids.is_empty() {
            let what = format!(
                "{} got a confirm of publish {tag} from {}, which was not waiting for one",
                self.host,
                node_name(self.node)
            );
            self.oracle.violated("no-internal-error", what);
        }
        self.events.push_back(Event::Confirmed(ids, ok));
    }

    pub(super) fn garbled(&self, what: impl fmt::Display) -> Failure {
        let what = format!(
            "{} cannot read what {} sends: {what}",
            self.host,
            node_name(self.node)
        );
        self.oracle.violated("no-internal-error", &what);
        Failure::Lost(what)
    }

    /// Reads one frame, and returns what it completes.
    async fn next_frame(&mut self, until: Instant) -> Outcome<Option<Said>> {
        loop {
            match parse_frame(&self.incoming, 0) {
                Err(error) => return Err(self.garbled(error)),
                Ok(Some(frame)) => {
                    let (taken, length) = (self.assembler.take(frame), frame.wire_len());
                    let _ = self.incoming.split_to(length);
                    return match taken {
                        Ok(said) => Ok(said),
                        Err(End::Broken(what)) => Err(self.garbled(what)),
                        Err(End::Closed(closed)) => Err(self.closed(closed, until).await),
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
                Ok(Ok(0)) => return Err(Failure::Lost("closed by the node".into())),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(Failure::Lost(error.to_string())),
                Err(_) if Instant::now() >= until => return Err(Failure::TimedOut),
                Err(_) => {
                    let mut beat = Vec::new();
                    write_heartbeat(&mut beat);
                    self.write(&beat, until).await?;
                }
            }
        }
    }

    /// Answers the server's close. If that fails too, it is the failure that counts.
    async fn closed(&mut self, Closed { scope, code, text }: Closed, until: Instant) -> Failure {
        let (ok, failure) = match scope {
            Scope::Connection => (
                Method::ConnectionCloseOk,
                Failure::ConnectionClosed(code, text),
            ),
            Scope::Channel => (Method::ChannelCloseOk, Failure::ChannelClosed(code, text)),
        };
        self.send(ok, until).await.err().unwrap_or(failure)
    }
}
