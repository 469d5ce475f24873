//! An in-process AMQP client. The API uses it to get messages and to purge and delete queues
//! through an ordinary session.
//!
//! `LocalClient::open` passes one end of an in-memory pipe to [`Node::serve_api`] and logs in on the
//! other end with the HTTP user's credentials and address. The handler runs one or two operations
//! and then calls `LocalClient::close`. Dropping the client also ends the session, which requeues
//! its unacknowledged messages.
//!
//! Permissions, validation and replies match AMQP's because the same code produces them. All
//! operations of a client share one deadline.

use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::names::check_name;
use bytes::{Bytes, BytesMut};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, timeout_at};
use warren_amqp091::{
    BasicGet, BasicNack, BasicQos, CONNECTION_FORCED, INTERNAL_ERROR, Method, NOT_ALLOWED,
    QueueDeclare, QueueDelete, QueuePurge, RESOURCE_ERROR, ShortStr, reply_name,
};
use warren_amqp091_client::{
    Closed, Decoder, Delivery, Event, Handshake, Login, Mechanism, Reply, Termination, request,
};
use warren_model::Refusal;
use warren_model::message::{GET_RECORDS_CAPABILITY, Message};
use warren_node::{ApiSession, Node};

/// Total time allowed for a client, from opening to closing.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(5);
/// Buffer size of the pipe in each direction.
const PIPE_BYTES: usize = 64 * 1024;

/// An in-process AMQP session with one channel.
pub(crate) struct LocalClient {
    stream: DuplexStream,
    incoming: BytesMut,
    decoder: Decoder,
    deadline: Instant,
    state: SessionState,
    gets_records: bool,
    /// The `basic.qos-ok` replies that a call of [`Self::get`] has yet to read.
    unread_qos_replies: u8,
}

/// The state in which the last operation left the session.
enum SessionState {
    Idle,
    /// The operation was cancelled or timed out.
    AwaitingReply,
    Closed,
}

/// A message returned by `basic.get`.
#[derive(Debug)]
pub(crate) struct FetchedMessage {
    pub(crate) redelivered: bool,
    pub(crate) exchange: Vec<u8>,
    pub(crate) routing_key: Vec<u8>,
    /// Number of messages remaining in the queue.
    pub(crate) message_count: u32,
    /// The encoded property list, starting at the property flags.
    pub(crate) properties: Bytes,
    pub(crate) body: Vec<u8>,
    /// The native part, if any, after [`LocalClient::open_lossless`].
    pub(crate) native: Vec<u8>,
}

/// How to settle fetched messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettleMode {
    Ack,
    /// Reject without requeueing: the message is dropped or dead-lettered.
    Reject,
    Requeue,
}

/// Converts a name from a request path to a short string, failing if it is too long.
fn to_short_str<'a>(label: &str, name: &'a str) -> Result<ShortStr<'a>, Error> {
    check_name(label, name)?;
    Ok(ShortStr::truncated(name))
}

/// Converts the reason for which a session or channel closed into an HTTP error.
fn close_error(end: Termination) -> Error {
    let (code, text) = match end {
        Termination::Closed(Closed { code, text, .. }) => (code, text),
        Termination::ProtocolViolation(why) => {
            return Error::unavailable(format!(
                "failed to read from the internal AMQP session: {why}"
            ));
        }
    };
    let reason = text
        .strip_prefix(reply_name(code))
        .and_then(|rest| rest.strip_prefix(" - "))
        .unwrap_or(&text);
    match code {
        CONNECTION_FORCED | INTERNAL_ERROR | RESOURCE_ERROR => Error::unavailable(reason),
        // The user has no permissions in the virtual host.
        NOT_ALLOWED => Error::not_authorised(reason),
        _ => Refusal::new(code, reason).into(),
    }
}

impl LocalClient {
    /// Opens a session in `vhost` for one request.
    pub(crate) async fn open(
        node: &Arc<Node>,
        login: &HttpLogin,
        vhost: &str,
    ) -> Result<Self, Error> {
        Self::connect(node, login, vhost, ApiSession::OneRequest, false).await
    }

    /// Like [`Self::open`], for a session that also fetches the native part of each message.
    pub(crate) async fn open_lossless(
        node: &Arc<Node>,
        login: &HttpLogin,
        vhost: &str,
        kind: ApiSession,
    ) -> Result<Self, Error> {
        Self::connect(node, login, vhost, kind, true).await
    }

    async fn connect(
        node: &Arc<Node>,
        login: &HttpLogin,
        vhost: &str,
        kind: ApiSession,
        gets_records: bool,
    ) -> Result<Self, Error> {
        // Otherwise a refused login would close the pipe without giving a reason.
        let mut capabilities = vec!["authentication_failure_close"];
        capabilities.extend(gets_records.then_some(GET_RECORDS_CAPABILITY));
        let is_operator = login.principal.is_local_operator();
        let mut handshake = Handshake::new(Login {
            user: &login.user,
            password: &login.password,
            mechanisms: is_operator.then_some(&[Mechanism::External]),
            vhost: to_short_str("virtual host name", vhost)?,
            properties: &[("connection_name", "HTTP API")],
            capabilities: &capabilities,
            ..Login::guest()
        });
        let (stream, server_end) = tokio::io::duplex(PIPE_BYTES);
        let operator = is_operator.then(|| login.principal.clone());
        tokio::spawn(
            node.clone()
                .serve_api(server_end, login.peer, operator, kind),
        );
        let mut client = Self {
            stream,
            incoming: BytesMut::new(),
            decoder: Decoder::strict(),
            deadline: Instant::now() + SESSION_TIMEOUT,
            state: SessionState::Idle,
            gets_records,
            unread_qos_replies: 0,
        };
        while let Some((bytes, reply)) = handshake.step() {
            client.write(&bytes).await?;
            if let Some(reply) = reply {
                let payload = client.expect(reply).await?.payload;
                handshake
                    .handle_reply(&payload)
                    .map_err(|_| unexpected_reply(reply))?;
            }
        }
        Ok(client)
    }

    /// Returns the time remaining until the client's deadline.
    pub(crate) fn time_remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Restarts the deadline, for a client that serves another request.
    pub(crate) fn renew_deadline(&mut self) {
        self.deadline = Instant::now() + SESSION_TIMEOUT;
    }

    /// Declares a durable queue with no other flags or arguments.
    pub(crate) async fn declare(&mut self, queue: &str) -> Result<(), Error> {
        let declare = QueueDeclare {
            queue: to_short_str("queue name", queue)?,
            durable: true,
            ..QueueDeclare::default()
        };
        self.call(declare).await
    }

    /// Fetches the next messages, which must be settled later, in one round trip to the queue's leader.
    /// Returns none only if the queue is empty or throttled. After [`Self::open_lossless`] there may be up to `count`
    /// small ones, and otherwise there is at most one.
    pub(crate) async fn get(
        &mut self,
        queue: &str,
        count: u16,
    ) -> Result<Vec<FetchedMessage>, Error> {
        let get = BasicGet {
            queue: to_short_str("queue name", queue)?,
            no_ack: false,
        };
        let qos = request::frame(BasicQos {
            prefetch_size: 0,
            prefetch_count: count,
            global: false,
        });
        // The reply to the second basic.qos marks the end of the messages.
        self.write(&[&qos[..], &request::frame(get), &qos].concat())
            .await?;
        self.unread_qos_replies = 2;
        self.read_messages().await
    }

    async fn read_messages(&mut self) -> Result<Vec<FetchedMessage>, Error> {
        let mut messages = Vec::new();
        while self.unread_qos_replies > 0 {
            let event = self.next_event("basic.get-ok").await?;
            if let Event::GetOk(got) = event {
                messages.push(self.to_fetched(got)?);
            } else if event.name() == "basic.qos-ok" {
                self.unread_qos_replies -= 1;
            } else if event.name() != "basic.get-empty" {
                return Err(unexpected_reply("basic.get-ok"));
            }
        }
        Ok(messages)
    }

    fn to_fetched(&self, got: Delivery) -> Result<FetchedMessage, Error> {
        let message = got.message;
        let (body, native) = if self.gets_records {
            let record =
                Message::read(&message.body, 0).map_err(|_| unexpected_reply("a record"))?;
            (record.body.to_vec(), record.native.as_bytes().to_vec())
        } else {
            (message.body.into(), Vec::new())
        };
        // Copied, because each message would otherwise keep a whole read buffer.
        Ok(FetchedMessage {
            redelivered: got.redelivered,
            exchange: message.exchange.to_vec(),
            routing_key: message.key.to_vec(),
            message_count: got.remaining,
            properties: Bytes::copy_from_slice(&message.properties),
            body,
            native,
        })
    }

    /// Settles all fetched messages and waits until the queue leader has applied the settlement, so
    /// that later requests observe it.
    pub(crate) async fn settle_all(&mut self, queue: &str, mode: SettleMode) -> Result<(), Error> {
        self.settle_up_to(queue, 0, mode).await
    }

    /// Like [`Self::settle_all`], for the messages up to `delivery_tag`. Tags count from 1.
    pub(crate) async fn settle_up_to(
        &mut self,
        queue: &str,
        delivery_tag: u64,
        mode: SettleMode,
    ) -> Result<(), Error> {
        let multiple = true;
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
        // Settlements have no reply. A passive declare has one, and the leader handles it after
        // them.
        let count = QueueDeclare {
            queue: to_short_str("queue name", queue)?,
            passive: true,
            ..QueueDeclare::default()
        };
        self.call(count).await
    }

    /// Removes all ready messages from a queue.
    pub(crate) async fn purge(&mut self, queue: &str) -> Result<(), Error> {
        let purge = QueuePurge {
            queue: to_short_str("queue name", queue)?,
            no_wait: false,
        };
        self.call(purge).await
    }

    /// Deletes a queue. The queue leader evaluates `if_unused` and `if_empty`.
    pub(crate) async fn delete(
        &mut self,
        queue: &str,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<(), Error> {
        let delete = QueueDelete {
            queue: to_short_str("queue name", queue)?,
            if_unused,
            if_empty,
            no_wait: false,
        };
        self.call(delete).await
    }

    /// Requeues all fetched messages and closes the session, even if its last operation was cancelled.
    /// Dropping the client requeues them too, but counts towards their delivery limit.
    pub(crate) async fn requeue_and_close(mut self, queue: &str) {
        self.renew_deadline();
        let is_usable = match self.state {
            SessionState::Closed => false,
            _ if self.unread_qos_replies > 0 => self.read_messages().await.is_ok(),
            SessionState::Idle => true,
            SessionState::AwaitingReply => self.next_event("a reply").await.is_ok(),
        };
        if is_usable && self.settle_all(queue, SettleMode::Requeue).await.is_ok() {
            self.close().await;
        }
    }

    /// Closes the session gracefully. Completed operations remain in effect even if closing fails.
    pub(crate) async fn close(mut self) {
        if let Err(error) = self.call(request::close()).await {
            tracing::debug!(
                ?error,
                "failed to close an internal AMQP session of the HTTP API"
            );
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
            // A write error means that the session has ended. The next read returns the reason.
            Ok(Ok(()) | Err(_)) => Ok(()),
            Err(_) => Err(timeout_error("sending the request")),
        }
    }

    /// Reads the next event and fails unless it is the reply called `name`.
    async fn expect(&mut self, name: &str) -> Result<Reply, Error> {
        if let Event::Reply(reply) = self.next_event(name).await?
            && reply.name == name
        {
            return Ok(reply);
        }
        Err(unexpected_reply(name))
    }

    /// Reads the next event. A close from the server is returned as an error.
    async fn next_event(&mut self, expected: &str) -> Result<Event, Error> {
        loop {
            let decoded = self.decoder.next_event(&mut self.incoming, 0);
            self.state = match decoded {
                Ok(Some(_)) => SessionState::Idle,
                Ok(None) => SessionState::AwaitingReply,
                Err(_) => SessionState::Closed,
            };
            if let Some(event) = decoded.map_err(close_error)? {
                return Ok(event);
            }
            self.incoming.reserve(PIPE_BYTES);
            match timeout_at(self.deadline, self.stream.read_buf(&mut self.incoming)).await {
                Ok(Ok(0) | Err(_)) => {
                    return Err(Error::unavailable(format!(
                        "the internal AMQP session ended before sending {expected}"
                    )));
                }
                Ok(Ok(_)) => {}
                Err(_) => return Err(timeout_error("waiting for the reply")),
            }
        }
    }
}

/// No alarm can be the cause, because these sessions do not publish.
fn timeout_error(activity: &str) -> Error {
    Error::unavailable(format!(
        "timed out {activity} after {} s: the queue leader may be unreachable or overloaded; the operation may have been applied",
        SESSION_TIMEOUT.as_secs()
    ))
}

fn unexpected_reply(expected: &str) -> Error {
    Error::unavailable(format!(
        "unexpected reply from the internal AMQP session: expected {expected}"
    ))
}
