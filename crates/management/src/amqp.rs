//! An AMQP client of the node's own, inside the process: the API gets, purges and deletes through a
//! session like everybody's.
//!
//! Flow: [`LocalClient::open`] gives one end of a pipe to [`Node::serve`] and logs in on the other as the user who asks over HTTP, from that user's address;
//! an operation or two follow, then [`LocalClient::close`]. Dropping a client ends its session, too: what it got and did not settle goes back to the queue.
//! Invariants: permissions, checks and replies are AMQP's, since they are made by the same code; all waits together end at one deadline.

use crate::access::HttpLogin;
use crate::error::Error;
use bytes::{Buf, Bytes, BytesMut};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, timeout_at};
use warren_client::{Assembler, Closed, Event, Handshake, ReplyMethod, Termination, request};
use warren_model::Refusal;
use warren_node::Node;
use warren_protocol::{
    BasicGet, BasicNack, CONNECTION_FORCED, INTERNAL_ERROR, Method, NOT_ALLOWED, QueueDeclare,
    QueueDelete, QueuePurge, RESOURCE_ERROR, ShortStr, parse_frame, reply_name,
};

/// For all that a client does, from opening to closing.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes that may be on their way through the pipe, each way.
const PIPE_BYTES: usize = 64 * 1024;

/// A session with one channel.
pub(crate) struct LocalClient {
    node: Arc<Node>,
    stream: DuplexStream,
    incoming: BytesMut,
    assembler: Assembler,
    deadline: Instant,
}

/// A message that was got.
#[derive(Debug)]
pub(crate) struct FetchedMessage {
    pub(crate) redelivered: bool,
    pub(crate) exchange: String,
    pub(crate) routing_key: String,
    /// Messages left in the queue.
    pub(crate) message_count: u32,
    /// The property list from its flags on.
    pub(crate) properties: Bytes,
    pub(crate) body: Vec<u8>,
}

/// The way to settle messages that were got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettleMode {
    Ack,
    /// Dropped or dead-lettered.
    Reject,
    Requeue,
}

/// A short string of a name in a path, which may be too long for one.
fn to_short_str<'a>(label: &str, name: &'a str) -> Result<ShortStr<'a>, Error> {
    crate::check_name(label, name)?;
    Ok(ShortStr::truncated(name))
}

fn close_error(end: impl Into<Termination>) -> Error {
    let (code, text) = match end.into() {
        Termination::Closed(Closed { code, text, .. }) => (code, text),
        Termination::ProtocolViolation(why) => {
            return Error::unavailable(format!("the node's own session cannot be read: {why}"));
        }
    };
    let reason = text
        .strip_prefix(reply_name(code))
        .and_then(|rest| rest.strip_prefix(" - "))
        .unwrap_or(&text);
    match code {
        CONNECTION_FORCED | INTERNAL_ERROR | RESOURCE_ERROR => Error::unavailable(reason),
        // A virtual host that the user has no permissions in.
        NOT_ALLOWED => Error::not_authorised(reason),
        _ => Refusal::new(code, reason).into(),
    }
}

impl LocalClient {
    /// Opens a session in a virtual host.
    pub(crate) async fn open(
        node: &Arc<Node>,
        login: &HttpLogin,
        vhost: &str,
    ) -> Result<Self, Error> {
        let mut handshake = Handshake::new(warren_client::Login {
            user: &login.user,
            password: &login.password,
            vhost: to_short_str("name of the virtual host", vhost)?,
            properties: &[("connection_name", "HTTP API")],
            // Else a refused login would be told by closing the pipe without a word.
            capabilities: &["authentication_failure_close"],
            channel_max: 1,
            heartbeat_s: 0,
        });
        let (stream, server_end) = tokio::io::duplex(PIPE_BYTES);
        tokio::spawn(node.clone().serve(server_end, login.peer));
        let mut client = Self {
            node: node.clone(),
            stream,
            incoming: BytesMut::new(),
            assembler: Assembler::default(),
            deadline: Instant::now() + SESSION_TIMEOUT,
        };
        while let Some((bytes, reply)) = handshake.step() {
            client.write(&bytes).await?;
            if let Some(reply) = reply {
                handshake.negotiate(client.expect(reply).await?);
            }
        }
        Ok(client)
    }

    /// How long the client may still take.
    pub(crate) fn time_remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Declares a queue that is durable and nothing else.
    pub(crate) async fn declare(&mut self, queue: &str) -> Result<(), Error> {
        let declare = QueueDeclare {
            queue: to_short_str("name of the queue", queue)?,
            durable: true,
            ..QueueDeclare::default()
        };
        self.call(declare).await
    }

    /// Gets a message, to be settled, if there is one.
    pub(crate) async fn get(&mut self, queue: &str) -> Result<Option<FetchedMessage>, Error> {
        let get = BasicGet {
            queue: to_short_str("name of the queue", queue)?,
            no_ack: false,
        };
        self.write(&request::frame(get)).await?;
        let event = self.next_event("basic.get-ok").await?;
        if event == Event::Reply(ReplyMethod::Other("basic.get-empty")) {
            return Ok(None);
        }
        let Event::GetOk(got) = event else {
            return Err(unexpected_reply("basic.get-ok"));
        };
        Ok(Some(FetchedMessage {
            redelivered: got.redelivered,
            exchange: got.exchange,
            routing_key: got.key,
            message_count: got.remaining,
            properties: got.properties.into(),
            body: got.body,
        }))
    }

    /// Settles all that was got from a queue, and waits until its owner has done so: whoever looks afterwards sees it.
    pub(crate) async fn settle_all(&mut self, queue: &str, mode: SettleMode) -> Result<(), Error> {
        let (delivery_tag, multiple) = (0, true);
        let nack = |requeue| BasicNack {
            delivery_tag,
            multiple,
            requeue,
        };
        let method: Method<'_> = match mode {
            SettleMode::Ack => request::ack(delivery_tag, multiple).into(),
            SettleMode::Reject => nack(false).into(),
            SettleMode::Requeue => nack(true).into(),
        };
        self.write(&request::frame(method)).await?;
        // Settlements have no answer; the owner takes this question after them.
        let count = QueueDeclare {
            queue: to_short_str("name of the queue", queue)?,
            passive: true,
            ..QueueDeclare::default()
        };
        self.call(count).await
    }

    /// Takes all messages that are ready out of a queue.
    pub(crate) async fn purge(&mut self, queue: &str) -> Result<(), Error> {
        let purge = QueuePurge {
            queue: to_short_str("name of the queue", queue)?,
            no_wait: false,
        };
        self.call(purge).await
    }

    /// Deletes a queue, if its owner finds it unused and empty as asked.
    pub(crate) async fn delete(
        &mut self,
        queue: &str,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<(), Error> {
        let delete = QueueDelete {
            queue: to_short_str("name of the queue", queue)?,
            if_unused,
            if_empty,
            no_wait: false,
        };
        self.call(delete).await
    }

    /// Ends the session in good order. Its work stands whether this succeeds or not.
    pub(crate) async fn close(mut self) {
        if let Err(error) = self.call(request::close()).await {
            tracing::debug!(?error, "a session of the HTTP API did not close well");
        }
    }

    async fn call<'a>(&mut self, method: impl Into<Method<'a>>) -> Result<(), Error> {
        let method = method.into();
        self.write(&request::frame(method)).await?;
        self.expect(request::reply_name_for(&method))
            .await
            .map(drop)
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        match timeout_at(self.deadline, self.stream.write_all(bytes)).await {
            // An error means that the session has ended: why, is among what can still be read.
            Ok(Ok(()) | Err(_)) => Ok(()),
            Err(_) => Err(self.timeout_error("took")),
        }
    }

    /// The next event, which must be this answer.
    async fn expect(&mut self, name: &str) -> Result<ReplyMethod, Error> {
        if let Event::Reply(reply) = self.next_event(name).await?
            && reply.name() == name
        {
            return Ok(reply);
        }
        Err(unexpected_reply(name))
    }

    /// The next event, whatever it is; but a close is an error.
    async fn next_event(&mut self, expected: &str) -> Result<Event, Error> {
        loop {
            while let Some(frame) = parse_frame(&self.incoming, 0).map_err(close_error)? {
                let (length, event) = (frame.wire_len(), self.assembler.handle_frame(frame));
                self.incoming.advance(length);
                if let Some(event) = event.map_err(close_error)? {
                    return Ok(event);
                }
            }
            self.incoming.reserve(PIPE_BYTES);
            match timeout_at(self.deadline, self.stream.read_buf(&mut self.incoming)).await {
                Ok(Ok(0) | Err(_)) => {
                    return Err(Error::unavailable(format!(
                        "the session ended before it sent {expected}"
                    )));
                }
                Ok(Ok(_)) => {}
                Err(_) => return Err(self.timeout_error("answered")),
            }
        }
    }

    fn timeout_error(&self, activity: &str) -> Error {
        let cause = if self.node.alarms().is_active() {
            "publishers are blocked: a node is low on memory or disk"
        } else {
            "the queue's owner may be out of reach"
        };
        Error::unavailable(format!(
            "nobody {activity} the request within {} s: {cause}; whether it was carried out is not known",
            SESSION_TIMEOUT.as_secs()
        ))
    }
}

fn unexpected_reply(expected: &str) -> Error {
    Error::unavailable(format!("the session sent something other than {expected}"))
}
