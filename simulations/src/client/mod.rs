//! An AMQP client on a simulated host: one connection, one channel, everything with a deadline.
//!
//! Flow: calls write a method and read until its answer has come; what comes in between (deliveries, confirms, returns) waits in order for
//! [`Client::next_event`]. After a channel error the channel is opened anew; after any other failure the client is of no more use.
//! Invariants checked here: an operation ends within its deadline as long as the client could talk with its node (`no-hang`); nobody tells this client that it
//! broke the protocol (`no-internal-error`); and it is not cut off while nothing happens to the cluster (`calm`).

mod asking;
mod incoming;
mod taking;

use crate::cluster::AMQP_PORT;
use crate::message::MessageId;
use crate::options::node_name;
use crate::oracle::Oracle;
use bytes::BytesMut;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout_at};
use turmoil::net::TcpStream;
use warren_client::{Assembler, CHANNEL, FRAME_MAX, Handshake, Login, ReplyMethod, request};
use warren_protocol::{
    BasicPublish, CLASS_BASIC, Method, Properties, QueueDeclare, QueueUnbind, ShortStr,
    write_content,
};

pub use warren_client::Delivery as Incoming;

/// Longest that a node may take for anything: a deletion waits up to 10 s for the queue's owner and up to 10 s for the cluster.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest that connecting may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// After so long without a disturbance, no operation that began before is excused any more.
const STEADY_AFTER: Duration = Duration::from_secs(22);

/// Why an operation failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientError {
    /// No answer within the deadline.
    TimedOut,
    /// The connection broke.
    Lost(String),
    /// This client has cut it.
    Disconnected,
    /// The server closed the connection.
    ConnectionClosed(u16, String),
    /// The server closed the channel; there is a new one.
    ChannelClosed(u16, String),
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut => f.write_str("no answer in time"),
            Self::Lost(why) => write!(f, "connection lost: {why}"),
            Self::Disconnected => f.write_str("connection cut by the client itself"),
            Self::ConnectionClosed(code, text) => write!(f, "connection closed with {code} {text}"),
            Self::ChannelClosed(code, text) => write!(f, "channel closed with {code} {text}"),
        }
    }
}

impl ClientError {
    /// The client is of no more use.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        !matches!(self, Self::ChannelClosed(..))
    }

    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::ChannelClosed(404, _))
    }
}

/// An event that the server sends unasked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A message for a consumer.
    Delivered(Incoming),
    /// A message of this client that reached no queue.
    Returned(MessageId),
    /// Messages of this client are safe, or were not taken.
    Confirmed(Vec<MessageId>, bool),
    /// The server has ended this client's consumer.
    Cancelled,
}

/// A client with an open channel.
pub struct Client {
    oracle: Oracle,
    /// Name of its host.
    host: String,
    node: usize,
    stream: TcpStream,
    incoming: BytesMut,
    events: VecDeque<Event>,
    assembler: Assembler,
    /// The message that a get was answered with.
    get_response: Option<Incoming>,
    heartbeat: Duration,
    last_write: Instant,
    /// It has kept silent for so long that the server may have cut it off; see [`Client::is_missing_heartbeats`].
    missed_heartbeats: bool,
    confirming: bool,
    publisher: u32,
    /// Messages published by this publisher.
    published: u32,
    /// Publishes on this channel in confirm mode.
    last_publish_tag: u64,
    unconfirmed: BTreeMap<u64, MessageId>,
    /// Deliveries that are not settled: queue and message by tag.
    unacked: BTreeMap<u64, (String, MessageId)>,
    /// Cuts the connection in the middle of what it writes, now and then.
    disconnects: Option<DisconnectInjector>,
}

/// When a client cuts its own connection.
#[derive(Clone, Debug)]
pub(crate) struct DisconnectInjector {
    rng: StdRng,
    chance: f64,
}

impl DisconnectInjector {
    /// With this chance at each write; none if there is none.
    pub(crate) fn new(seed: u64, chance: f64) -> Option<Self> {
        let rng = StdRng::seed_from_u64(seed);
        (chance > 0.0).then_some(Self { rng, chance })
    }

    /// How many of so many bytes are still written, if this is the end.
    fn truncate_write(&mut self, bytes: usize) -> Option<usize> {
        let cut = self.rng.random_bool(self.chance);
        cut.then(|| self.rng.random_range(0..bytes.max(1)))
    }
}

type ClientResult<T> = Result<T, ClientError>;

fn short(text: &str) -> ShortStr<'_> {
    ShortStr::truncated(text)
}

impl Client {
    /// Connects to a node as guest and opens the channel.
    ///
    /// # Errors
    /// If that does not succeed.
    pub(crate) async fn connect(
        oracle: &Oracle,
        host: &str,
        node: usize,
        heartbeat_s: u16,
        disconnects: Option<DisconnectInjector>,
    ) -> ClientResult<Self> {
        let since = oracle.now();
        let until = Instant::now() + CONNECT_TIMEOUT;
        let opened = match timeout_at(until, TcpStream::connect((node_name(node), AMQP_PORT))).await
        {
            Ok(Ok(stream)) => {
                let mut client =
                    Self::new(stream, oracle.clone(), host.to_owned(), node, heartbeat_s);
                client.disconnects = disconnects;
                client.open(heartbeat_s, until).await.map(|()| client)
            }
            Ok(Err(error)) => Err(ClientError::Lost(error.to_string())),
            Err(_) => Err(ClientError::TimedOut),
        };
        opened.inspect_err(|failure| check_error(oracle, host, node, "connect", since, failure))
    }

    fn new(stream: TcpStream, oracle: Oracle, host: String, node: usize, heartbeat_s: u16) -> Self {
        let publisher = oracle.new_publisher();
        oracle.state().holds.opened(publisher, node);
        Self {
            oracle,
            host,
            node,
            stream,
            incoming: BytesMut::new(),
            events: VecDeque::new(),
            assembler: Assembler::default(),
            get_response: None,
            heartbeat: Duration::from_secs(heartbeat_s.into()),
            last_write: Instant::now(),
            missed_heartbeats: false,
            confirming: false,
            publisher,
            published: 0,
            last_publish_tag: 0,
            unconfirmed: BTreeMap::new(),
            unacked: BTreeMap::new(),
            disconnects: None,
        }
    }

    async fn open(&mut self, heartbeat_s: u16, until: Instant) -> ClientResult<()> {
        let mut handshake = Handshake::new(Login {
            capabilities: &["consumer_cancel_notify"],
            channel_max: 10,
            heartbeat_s,
            ..Login::guest()
        });
        // Nothing is negotiated: a node must take frames of `FRAME_MAX`.
        while let Some((bytes, response)) = handshake.step() {
            self.write(&bytes, until).await?;
            if let Some(response) = response {
                self.wait_for(response, until).await?;
            }
        }
        Ok(())
    }

    /// The node that it is connected to.
    #[must_use]
    pub fn node(&self) -> usize {
        self.node
    }

    /// The number that tells this channel's consumer and publishes from all others.
    #[must_use]
    pub fn publisher(&self) -> u32 {
        self.publisher
    }

    /// Declares an exchange.
    pub async fn declare_exchange(
        &mut self,
        name: &str,
        kind: &str,
        durable: bool,
    ) -> ClientResult<()> {
        self.call(request::declare_exchange(name, kind, durable))
            .await
    }

    /// Deletes an exchange.
    pub async fn delete_exchange(&mut self, name: &str) -> ClientResult<()> {
        self.call(request::delete_exchange(name)).await
    }

    /// Declares a queue.
    pub async fn declare_queue(
        &mut self,
        name: &str,
        durable: bool,
        exclusive: bool,
    ) -> ClientResult<()> {
        let declare = QueueDeclare {
            exclusive,
            ..request::declare_queue(name, durable)
        };
        self.call(declare).await
    }

    /// Deletes a queue.
    pub async fn delete_queue(&mut self, name: &str) -> ClientResult<()> {
        self.delete_queue_if(name, false, false).await
    }

    /// Binds a queue.
    pub async fn bind(&mut self, queue: &str, exchange: &str, key: &str) -> ClientResult<()> {
        self.oracle.state().messages.bound(queue, exchange, key);
        self.call(request::bind(queue, exchange, key)).await
    }

    /// Unbinds a queue.
    pub async fn unbind(&mut self, queue: &str, exchange: &str, key: &str) -> ClientResult<()> {
        let unbind = QueueUnbind {
            queue: short(queue),
            exchange: short(exchange),
            routing_key: short(key),
            ..QueueUnbind::default()
        };
        self.call(unbind).await
    }

    /// Asks for confirms on this channel.
    pub async fn confirm(&mut self) -> ClientResult<()> {
        self.call(request::confirm()).await?;
        self.confirming = true;
        Ok(())
    }

    /// Makes this channel transactional.
    pub(crate) async fn select_tx(&mut self) -> ClientResult<()> {
        self.call(Method::TxSelect).await
    }

    /// Commits, or rolls back.
    pub(crate) async fn end_transaction(&mut self, commits: bool) -> ClientResult<()> {
        self.call(if commits {
            Method::TxCommit
        } else {
            Method::TxRollback
        })
        .await
    }

    /// Publishes the next message.
    pub async fn publish(
        &mut self,
        exchange: &str,
        key: &str,
        mandatory: bool,
    ) -> ClientResult<MessageId> {
        self.publish_with(exchange, key, mandatory, Properties::default())
            .await
    }

    /// The message that it publishes next.
    pub(crate) fn next_id(&self) -> MessageId {
        MessageId {
            publisher: self.publisher,
            number: self.published + 1,
        }
    }

    /// Publishes the next message with properties. It is persistent in any case.
    pub(crate) async fn publish_with(
        &mut self,
        exchange: &str,
        key: &str,
        mandatory: bool,
        mut properties: Properties<'_>,
    ) -> ClientResult<MessageId> {
        let id = self.next_id();
        self.published += 1;
        self.oracle
            .state()
            .messages
            .published(id, exchange, key, self.oracle.now());
        self.oracle.count_operation();
        if !crate::workloads::traffic::is_drained(exchange, key) {
            self.oracle.state().kept_bytes += id.body().len() as u64 + 200;
        }
        if self.confirming {
            self.last_publish_tag += 1;
            self.unconfirmed.insert(self.last_publish_tag, id);
        }
        let mut bytes = request::frame(BasicPublish {
            exchange: short(exchange),
            routing_key: short(key),
            mandatory,
            immediate: false,
        });
        let mut list = Vec::new();
        properties.delivery_mode = Some(2);
        properties.encode(&mut list);
        write_content(
            &mut bytes,
            CHANNEL,
            FRAME_MAX,
            CLASS_BASIC,
            &list,
            &id.body(),
        );
        let since = self.oracle.now();
        let written = self.write(&bytes, Instant::now() + OPERATION_TIMEOUT).await;
        self.check_result("publish", since, written)?;
        Ok(id)
    }

    /// How many publishes have no confirm yet.
    #[must_use]
    pub fn unconfirmed(&self) -> usize {
        self.unconfirmed.len()
    }

    /// Whether something has come unasked that was not taken yet.
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Nothing came although something must: the node did not answer in time.
    pub fn report_timeout<T>(&self, operation: &str) -> ClientResult<T> {
        let since = self.oracle.now().saturating_sub(OPERATION_TIMEOUT);
        self.check_result(operation, since, Err(ClientError::TimedOut))
    }

    /// Publishes a message and waits for what becomes of it: returned or not, confirmed or not.
    pub async fn publish_and_wait(
        &mut self,
        exchange: &str,
        key: &str,
    ) -> ClientResult<(bool, bool)> {
        let since = self.oracle.now();
        let id = self.publish(exchange, key, true).await?;
        let until = Instant::now() + OPERATION_TIMEOUT;
        let mut returned = false;
        loop {
            match self
                .next_event(until.saturating_duration_since(Instant::now()))
                .await?
            {
                Some(Event::Returned(returned_id)) if returned_id == id => returned = true,
                Some(Event::Confirmed(ids, ok)) if ids.contains(&id) => return Ok((returned, ok)),
                Some(_) => {}
                None => return self.check_result("publish", since, Err(ClientError::TimedOut)),
            }
        }
    }

    /// The next thing that comes unasked; none if nothing does within this time. Keeps the connection alive meanwhile.
    pub async fn next_event(&mut self, within: Duration) -> ClientResult<Option<Event>> {
        if let Some(event) = self.events.pop_front() {
            return Ok(Some(event));
        }
        let until = Instant::now() + within;
        let since = self.oracle.now();
        let got = loop {
            match self.next_method(until).await {
                // Not a failure: nothing was asked for.
                Err(ClientError::TimedOut) => break Ok(None),
                Err(failure) => break Err(failure),
                Ok(None) => {
                    if let Some(event) = self.events.pop_front() {
                        break Ok(Some(event));
                    }
                }
                Ok(Some(response)) => self.report_unexpected(response, "nothing"),
            }
        };
        let got = self.check_result("wait", since, got);
        self.reopen_if_closed(got).await
    }

    /// Closes in good order.
    pub async fn close(mut self) -> ClientResult<()> {
        let since = self.oracle.now();
        let until = Instant::now() + OPERATION_TIMEOUT;
        let sent = self.send(request::close(), until).await;
        let closed = match sent {
            Ok(()) => loop {
                match self.next_method(until).await {
                    Ok(Some(ReplyMethod::Other("connection.close-ok"))) => break Ok(()),
                    // Skips anything that was under way, the end of the channel included.
                    Ok(_) | Err(ClientError::ChannelClosed(..)) => {}
                    Err(failure) => break Err(failure),
                }
            },
            Err(failure) => Err(failure),
        };
        self.check_result("close", since, closed)
    }

    /// Sends a method and waits for its answer.
    async fn call<'m>(&mut self, method: impl Into<Method<'m>>) -> ClientResult<()> {
        self.request_response(method).await.map(drop)
    }

    /// The same, for who wants to know what the answer says.
    async fn request_response<'m>(
        &mut self,
        method: impl Into<Method<'m>>,
    ) -> ClientResult<ReplyMethod> {
        let method = method.into();
        let expected = request::reply_name_for(&method);
        let since = self.oracle.now();
        self.oracle.count_operation();
        self.oracle.trace(
            &self.host,
            format_args!("asks {}: {method:?}", node_name(self.node)),
        );
        let until = Instant::now() + OPERATION_TIMEOUT;
        let result = match self.send(method, until).await {
            Ok(()) => self.wait_for(expected, until).await,
            Err(failure) => Err(failure),
        };
        let result = self.check_result(expected, since, result);
        if result.is_ok() {
            self.oracle.trace(
                &self.host,
                format_args!("got {expected} from {}", node_name(self.node)),
            );
        }
        self.reopen_if_closed(result).await
    }

    /// Sends a method that is not answered.
    async fn send_one_way<'m>(
        &mut self,
        method: impl Into<Method<'m>>,
        operation: &'static str,
    ) -> ClientResult<()> {
        let since = self.oracle.now();
        let sent = self.send(method, Instant::now() + OPERATION_TIMEOUT).await;
        self.check_result(operation, since, sent)
    }

    /// Opens the channel anew if it was closed.
    async fn reopen_if_closed<T>(&mut self, result: ClientResult<T>) -> ClientResult<T> {
        if let Err(ClientError::ChannelClosed(..)) = &result {
            let (since, until) = (self.oracle.now(), Instant::now() + OPERATION_TIMEOUT);
            self.events.clear();
            (self.assembler, self.get_response) = (Assembler::default(), None);
            self.unconfirmed.clear();
            self.unacked.clear();
            (self.confirming, self.published, self.last_publish_tag) = (false, 0, 0);
            self.report_ended();
            self.publisher = self.oracle.new_publisher();
            self.oracle.state().holds.opened(self.publisher, self.node);
            let opened = match self.send(Method::ChannelOpen, until).await {
                Ok(()) => self.wait_for("channel.open-ok", until).await.map(drop),
                Err(failure) => Err(failure),
            };
            self.check_result("channel.open-ok", since, opened)?;
        }
        result
    }

    async fn send<'m>(
        &mut self,
        method: impl Into<Method<'m>>,
        until: Instant,
    ) -> ClientResult<()> {
        self.write(&request::frame(method), until).await
    }

    async fn write(&mut self, bytes: &[u8], until: Instant) -> ClientResult<()> {
        self.missed_heartbeats |= self.is_missing_heartbeats();
        self.last_write = Instant::now();
        if let Some(left) = self
            .disconnects
            .as_mut()
            .and_then(|disconnects| disconnects.truncate_write(bytes.len()))
        {
            self.report_ended();
            // Whether the rest arrives is of no matter.
            let _ = timeout_at(until, self.stream.write_all(&bytes[..left])).await;
            return Err(ClientError::Disconnected);
        }
        match timeout_at(until, self.stream.write_all(bytes)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(ClientError::Lost(error.to_string())),
            Err(_) => Err(ClientError::TimedOut),
        }
    }

    /// Reads until a method of this name has come.
    async fn wait_for(
        &mut self,
        expected: &'static str,
        until: Instant,
    ) -> ClientResult<ReplyMethod> {
        loop {
            if let Some(response) = self.next_method(until).await? {
                if response.name() == expected {
                    return Ok(response);
                }
                self.report_unexpected(response, expected);
            }
        }
    }

    fn report_unexpected(&self, response: ReplyMethod, expected: &str) {
        let description = format!(
            "{} got {} from {} instead of {expected}",
            self.host,
            response.name(),
            node_name(self.node)
        );
        self.oracle
            .report_violation("no-internal-error", description);
    }

    /// Whether nothing was written for so long that its node may take it for dead, which it does after two intervals of the heartbeat without a sign.
    ///
    /// A client beats only while it waits for something: it has no task of its own for that, and keeps silent while its workload thinks, or talks over another
    /// connection. To be cut off for that is right, and no calm is broken. A part of an interval is for what is under way, and for clocks that differ.
    fn is_missing_heartbeats(&self) -> bool {
        let threshold = self.heartbeat * 2 - self.heartbeat / 8;
        !self.heartbeat.is_zero() && self.last_write.elapsed() > threshold
    }

    /// Judges a failure, if it is one.
    fn check_result<T>(
        &self,
        operation: &str,
        since: Duration,
        result: ClientResult<T>,
    ) -> ClientResult<T> {
        result.inspect_err(|failure| {
            self.report_ended();
            // A request after its silence may have met a connection that the node had ended.
            let tolerated = self.missed_heartbeats || self.is_missing_heartbeats();
            if tolerated
                && matches!(
                    failure,
                    ClientError::Lost(_) | ClientError::ConnectionClosed(..)
                )
            {
                return;
            }
            check_error(
                &self.oracle,
                &self.host,
                self.node,
                operation,
                since,
                failure,
            );
        })
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.report_ended();
    }
}

/// Whether a failure is excused by what has happened to the cluster.
fn check_error(
    oracle: &Oracle,
    host: &str,
    node: usize,
    operation: &str,
    since: Duration,
    failure: &ClientError,
) {
    let server = node_name(node);
    oracle.record(host, format_args!("{operation} at {server}: {failure}"));
    match failure {
        ClientError::TimedOut if oracle.was_reachable_since(node, since) => {
            oracle.report_violation(
                "no-hang",
                format_args!("{host} asked {server} at {since:?} ({operation}) and got no answer"),
            );
        }
        ClientError::ConnectionClosed(code @ (501..=505 | 541), text) => {
            oracle.report_violation(
                "no-internal-error",
                format_args!("{host} was told by {server}: {code} {text} ({operation})"),
            );
        }
        ClientError::ChannelClosed(..) | ClientError::Disconnected => {}
        ClientError::TimedOut | ClientError::Lost(_) | ClientError::ConnectionClosed(..) => {
            if oracle.is_steady_for(STEADY_AFTER) && !oracle.is_gone(node) {
                oracle.report_violation("calm", format_args!("{host} at {server} ({operation}): {failure}, although nothing has happened since {:?}", oracle.last_disturbance()));
            }
        }
    }
}
