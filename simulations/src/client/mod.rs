//! The AMQP client that workloads use: one connection with one channel, and a timeout on every
//! operation. It speaks AMQP 0-9-1, and can switch to AMQP 1.0.
//!
//! A call writes a method and reads until the response arrives. Deliveries, confirms and returns
//! that arrive in between are queued in order for [`Client::next_event`]. After a channel error the
//! client opens a new channel. After any other failure it is unusable.
//!
//! The client checks four invariants:
//!
//! - `no-hang`: an operation completes within its timeout as long as the node is reachable.
//! - `no-internal-error`: the server never reports a protocol or internal error.
//! - `calm`: the connection is not lost while the cluster is in steady state.
//! - `overload`: nor is it lost while the cluster is only slow.
//!
//! The clients in `mqtt` and `stomp` check the same invariants.

mod amqp10;
mod batched_gets;
mod consume;
mod half_open;
mod incoming;
pub(crate) mod mqtt;
mod publish;
mod queues;
pub(crate) mod socket;
pub(crate) mod stomp;

use crate::cluster::AMQP_PORT;
use crate::message::MessageId;
use crate::options::node_name;
use crate::oracle::Oracle;
use crate::oracle::STEADY_AFTER;
use amqp10::Links;
use bytes::BytesMut;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout_at};
use turmoil::net::TcpStream;
use warren_amqp091::{Method, OwnedTable, QueueDeclare, QueueUnbind, ShortStr};
use warren_amqp091_client::{Decoder, FRAME_MAX, Handshake, Limit, Login, Reply, request};

pub use warren_amqp091_client::Delivery as WireDelivery;

/// Timeout for any operation. A deletion can wait 10 s for the queue leader and another 10 s for
/// the metadata group.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for connecting, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

/// The reason why a client operation failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientError {
    /// No response arrived within the timeout.
    TimedOut,
    /// The connection broke.
    Lost(String),
    /// The client dropped the connection deliberately.
    Disconnected,
    /// The server closed the connection.
    ConnectionClosed(u16, String),
    /// The server closed the channel, and the client has opened a new one.
    ChannelClosed(u16, String),
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut => f.write_str("timed out waiting for a response"),
            Self::Lost(why) => write!(f, "connection lost: {why}"),
            Self::Disconnected => f.write_str("connection dropped deliberately by the client"),
            Self::ConnectionClosed(code, text) => write!(f, "connection closed with {code} {text}"),
            Self::ChannelClosed(code, text) => write!(f, "channel closed with {code} {text}"),
        }
    }
}

impl ClientError {
    /// Returns whether the client is unusable after this error.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        !matches!(self, Self::ChannelClosed(..))
    }

    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::ChannelClosed(404, _))
    }
}

/// An asynchronous notification from the server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A message for a consumer.
    Delivered(WireDelivery),
    /// A message published by this client was returned as unroutable.
    Returned(MessageId),
    /// Messages published by this client were acked (`true`) or nacked (`false`).
    Confirmed(Vec<MessageId>, bool),
    /// The server cancelled this client's consumer.
    Cancelled,
}

/// A client with an open channel.
pub struct Client {
    oracle: Oracle,
    /// The client's name in the timeline.
    host: String,
    node: usize,
    stream: TcpStream,
    incoming: BytesMut,
    events: VecDeque<Event>,
    decoder: Decoder,
    /// The message from the latest `basic.get-ok`.
    get_response: Option<WireDelivery>,
    heartbeat: Duration,
    last_write: Instant,
    connected_at: Duration,
    /// Whether the client has ever been idle long enough for a heartbeat timeout; see
    /// [`Client::is_missing_heartbeats`].
    missed_heartbeats: bool,
    confirming: bool,
    publisher: u32,
    /// Number of messages published on this channel.
    published: u32,
    /// The delivery tag of the latest publish in confirm mode.
    last_publish_tag: u64,
    unconfirmed: BTreeMap<u64, MessageId>,
    /// Unacked deliveries: queue and message by delivery tag.
    unacked: BTreeMap<u64, (String, MessageId)>,
    /// Drops the connection partway through a write, at random.
    disconnects: Option<DisconnectInjector>,
    /// The links, if this is an AMQP 1.0 connection.
    links: Option<Box<Links>>,
}

/// Decides when a client drops its connection partway through a write.
#[derive(Debug)]
pub(crate) struct DisconnectInjector {
    rng: StdRng,
    chance: f64,
}

impl DisconnectInjector {
    /// Creates an injector with this probability per write. Returns `None` if the probability is
    /// zero.
    pub(crate) fn new(seed: u64, chance: f64) -> Option<Self> {
        let rng = StdRng::seed_from_u64(seed);
        (chance > 0.0).then_some(Self { rng, chance })
    }

    /// Decides whether to disconnect during a write of `bytes` bytes. If so, returns how many to
    /// write first.
    fn truncate_write(&mut self, bytes: usize) -> Option<usize> {
        let cut = self.rng.random_bool(self.chance);
        cut.then(|| self.rng.random_range(0..bytes.max(1)))
    }
}

type ClientResult<T> = Result<T, ClientError>;

fn short(text: &str) -> ShortStr<'_> {
    ShortStr::truncated(text)
}

async fn dial(node: usize, until: Instant) -> ClientResult<TcpStream> {
    let connected = timeout_at(until, TcpStream::connect((node_name(node), AMQP_PORT))).await;
    let connected = connected.map_err(|_| ClientError::TimedOut)?;
    connected.map_err(|error| ClientError::Lost(error.to_string()))
}

impl Client {
    /// Connects to a node as guest and opens the channel.
    ///
    /// # Errors
    /// If the connection or the handshake fails or times out.
    pub(crate) async fn connect(
        oracle: &Oracle,
        host: &str,
        node: usize,
        heartbeat_s: u16,
        disconnects: Option<DisconnectInjector>,
    ) -> ClientResult<Self> {
        Self::connect_in("/", oracle, host, node, heartbeat_s, disconnects).await
    }

    /// Like [`Self::connect`], for any virtual host.
    pub(crate) async fn connect_in(
        vhost: &str,
        oracle: &Oracle,
        host: &str,
        node: usize,
        heartbeat_s: u16,
        disconnects: Option<DisconnectInjector>,
    ) -> ClientResult<Self> {
        let login = (vhost, "consumer_cancel_notify");
        Self::connect_with(login, oracle, host, node, heartbeat_s, disconnects).await
    }

    /// `login` has the virtual host, and the capability that the client announces.
    async fn connect_with(
        login: (&str, &'static str),
        oracle: &Oracle,
        host: &str,
        node: usize,
        heartbeat_s: u16,
        disconnects: Option<DisconnectInjector>,
    ) -> ClientResult<Self> {
        let since = oracle.now();
        let until = Instant::now() + CONNECT_TIMEOUT;
        let opened = match dial(node, until).await {
            Ok(stream) => {
                let mut client =
                    Self::new(stream, oracle.clone(), host.to_owned(), node, heartbeat_s);
                client.disconnects = disconnects;
                client
                    .open(login, heartbeat_s, until)
                    .await
                    .map(|()| client)
            }
            Err(failure) => Err(failure),
        };
        opened.inspect_err(|failure| check_error(oracle, host, node, "connect", since, failure))
    }

    fn new(stream: TcpStream, oracle: Oracle, host: String, node: usize, heartbeat_s: u16) -> Self {
        let publisher = oracle.new_publisher();
        oracle.state().holds.opened(publisher, node);
        Self {
            connected_at: oracle.now(),
            oracle,
            host,
            node,
            stream,
            incoming: BytesMut::new(),
            events: VecDeque::new(),
            decoder: Decoder::strict(),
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
            links: None,
        }
    }

    async fn open(
        &mut self,
        (vhost, capability): (&str, &'static str),
        heartbeat_s: u16,
        until: Instant,
    ) -> ClientResult<()> {
        let capabilities = [capability];
        let mut handshake = Handshake::new(Login {
            vhost: short(vhost),
            capabilities: &capabilities,
            channel_max: Limit::Exactly(10),
            // The client does not negotiate: every node must accept frames of this size.
            frame_max: Limit::Exactly(FRAME_MAX),
            heartbeat_s: Limit::Exactly(heartbeat_s),
            ..Login::guest()
        });
        while let Some((bytes, response)) = handshake.step() {
            self.write(&bytes, until).await?;
            if let Some(response) = response {
                let handled =
                    handshake.handle_reply(&self.wait_for(response, until).await?.payload);
                handled.map_err(|error| self.report_protocol_error(error))?;
            }
        }
        Ok(())
    }

    /// Returns the index of the node that the client is connected to.
    #[must_use]
    pub fn node(&self) -> usize {
        self.node
    }

    /// Returns the number that identifies this channel, as a publisher and as a consumer, within
    /// the run.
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
        self.oracle
            .state()
            .deletions
            .table
            .record_exchange_delete(name);
        self.call(request::delete_exchange(name)).await
    }

    /// Declares a queue.
    pub async fn declare_queue(
        &mut self,
        name: &str,
        durable: bool,
        exclusive: bool,
    ) -> ClientResult<()> {
        if !exclusive {
            return self.declare_as(name, durable, &OwnedTable::new()).await;
        }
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

    /// Returns whether any events are queued.
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Reports that `operation` timed out while the caller was waiting for an event, and returns
    /// the error.
    pub fn report_timeout<T>(&self, operation: &str) -> ClientResult<T> {
        let since = self.oracle.now().saturating_sub(OPERATION_TIMEOUT);
        self.check_result(operation, since, Err(ClientError::TimedOut))
    }

    /// Returns the next event, or `None` if there is none within `within`. Sends heartbeats while
    /// it waits.
    pub async fn next_event(&mut self, within: Duration) -> ClientResult<Option<Event>> {
        if let Some(event) = self.events.pop_front() {
            return Ok(Some(event));
        }
        let until = Instant::now() + within;
        let since = self.oracle.now();
        let got = loop {
            match self.next_method(until).await {
                // No response is outstanding, so a timeout is not a failure.
                Err(ClientError::TimedOut) => break Ok(None),
                Err(failure) => break Err(failure),
                Ok(None) => {
                    if let Some(event) = self.events.pop_front() {
                        break Ok(Some(event));
                    }
                }
                Ok(Some(response)) => self.report_unexpected(&response, "nothing"),
            }
        };
        let got = self.check_result("wait", since, got);
        self.reopen_if_closed(got).await
    }

    /// Closes the connection gracefully.
    pub async fn close(mut self) -> ClientResult<()> {
        // The node may requeue long before it answers, because the answer waits for every leader.
        let now = self.oracle.now();
        self.oracle.state().holds.ended(self.publisher, now);
        if let Some(links) = &mut self.links {
            links.close();
            return self.complete("close").await;
        }
        let since = self.oracle.now();
        let until = Instant::now() + OPERATION_TIMEOUT;
        let sent = self.send(request::close(), until).await;
        let closed = match sent {
            Ok(()) => loop {
                match self.next_method(until).await {
                    Ok(Some(reply)) if reply.name == "connection.close-ok" => break Ok(()),
                    // Ignore anything that was in flight, including a channel close.
                    Ok(_) | Err(ClientError::ChannelClosed(..)) => {}
                    Err(failure) => break Err(failure),
                }
            },
            Err(failure) => Err(failure),
        };
        self.check_result("close", since, closed)
    }

    /// Sends a method and waits for its response.
    async fn call<'m>(&mut self, method: impl Into<Method<'m>>) -> ClientResult<()> {
        if self.is_amqp10() {
            return self.manage(method.into()).await.map(drop);
        }
        self.request_response(method).await.map(drop)
    }

    /// Sends a method and returns its response.
    async fn request_response<'m>(&mut self, method: impl Into<Method<'m>>) -> ClientResult<Reply> {
        let method = method.into();
        let expected = request::reply_name_for(&method);
        let since = self.oracle.now();
        self.oracle.count_operation();
        self.oracle.trace(
            &self.host,
            format_args!("sends to {}: {method:?}", node_name(self.node)),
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

    /// Sends a method that has no response.
    async fn send_one_way<'m>(
        &mut self,
        method: impl Into<Method<'m>>,
        operation: &'static str,
    ) -> ClientResult<()> {
        let since = self.oracle.now();
        let sent = self.send(method, Instant::now() + OPERATION_TIMEOUT).await;
        self.check_result(operation, since, sent)
    }

    /// Opens a new channel if `result` is a channel error, then returns `result`.
    async fn reopen_if_closed<T>(&mut self, result: ClientResult<T>) -> ClientResult<T> {
        if let Err(ClientError::ChannelClosed(..)) = &result {
            let (since, until) = (self.oracle.now(), Instant::now() + OPERATION_TIMEOUT);
            self.events.clear();
            (self.decoder, self.get_response) = (Decoder::strict(), None);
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
            // It does not matter whether the partial write arrives.
            let _ = timeout_at(until, self.stream.write_all(&bytes[..left])).await;
            return Err(ClientError::Disconnected);
        }
        match timeout_at(until, self.stream.write_all(bytes)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(ClientError::Lost(error.to_string())),
            Err(_) => Err(write_timeout(&self.oracle, self.node, self.connected_at)),
        }
    }

    /// Reads until the method named `expected` arrives.
    async fn wait_for(&mut self, expected: &'static str, until: Instant) -> ClientResult<Reply> {
        loop {
            if let Some(response) = self.next_method(until).await? {
                if response.name == expected {
                    return Ok(response);
                }
                self.report_unexpected(&response, expected);
            }
        }
    }

    fn report_unexpected(&self, response: &Reply, expected: &str) {
        let description = format!(
            "{} got {} from {} instead of {expected}",
            self.host,
            response.name,
            node_name(self.node)
        );
        self.oracle
            .report_violation("no-internal-error", description);
    }

    /// Returns whether the client has been idle for so long that the node may close the connection,
    /// which it does after two heartbeat intervals.
    ///
    /// The client has no heartbeat task and sends heartbeats only while it waits for input. It is
    /// therefore idle during think time and while its workload uses another connection. Closing the
    /// connection then is correct and not a violation. The threshold is slightly below two
    /// intervals to allow for latency and clock drift.
    fn is_missing_heartbeats(&self) -> bool {
        let threshold = self.heartbeat * 2 - self.heartbeat / 8;
        !self.heartbeat.is_zero() && self.last_write.elapsed() > threshold
    }

    /// Checks any error in `result` against the client invariants, then returns `result`.
    fn check_result<T>(
        &self,
        operation: &str,
        since: Duration,
        result: ClientResult<T>,
    ) -> ClientResult<T> {
        result.inspect_err(|failure| {
            self.report_ended();
            // After missed heartbeats, the node may legitimately have closed the connection.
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

/// Returns the error of a write that has timed out. turmoil never wakes a writer whose peer process has
/// ended, where TCP would reset the connection, so that is not the node's fault.
fn write_timeout(oracle: &Oracle, node: usize, connected_at: Duration) -> ClientError {
    match oracle.has_restarted_since(node, connected_at) {
        true => ClientError::Disconnected,
        false => ClientError::TimedOut,
    }
}

/// Records a client error, and reports a violation unless a recent disturbance explains it.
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
                format_args!("{host} got no response from {server} to a request sent at {since:?} ({operation})"),
            );
        }
        ClientError::ConnectionClosed(code @ (501..=505 | 541), text) => {
            oracle.report_violation(
                "no-internal-error",
                format_args!("{host} received error {code} {text} from {server} ({operation})"),
            );
        }
        ClientError::ChannelClosed(..) | ClientError::Disconnected => {}
        ClientError::TimedOut | ClientError::Lost(_) | ClientError::ConnectionClosed(..) => {
            oracle.check_overload(format_args!("{host} at {server} ({operation}): {failure}"));
            if oracle.is_steady_for(STEADY_AFTER) && !oracle.is_gone(node) {
                oracle.report_violation("calm", format_args!("{host} at {server} ({operation}): {failure}, with no disturbance since {:?}", oracle.last_disturbance()));
            }
        }
    }
}
