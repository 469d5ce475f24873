//! Opens a connection: dials, logs in, tunes, and opens the virtual host and a channel.

use super::{Connection, Peer, READ_MIN, SILENT_TICKS_MAX, Usage, amqp10, short};
use crate::authority::Authority;
use crate::definition::amqp10::Protocol;
use crate::definition::uri::Uri;
use crate::host::{Host, Stream};
use crate::status::{End, Failure};
use bytes::BytesMut;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::future::ready;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use warren_amqp091::{ConnectionTuneOk, FRAME_MIN_SIZE, Method, Table, Value};
use warren_amqp091_client::{CHANNEL, Decoder, Handshake, Limit, Login, Mechanism};

/// How long the TLS and AMQP handshakes may take together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// A broker cannot make a link send heartbeats more often than this.
const HEARTBEAT_PERIOD_MIN_MS: u32 = 100;
/// The room for the native part in a delivery from this node. A stream entry's can fill a frame.
pub(super) const NATIVE_BYTES_MAX: u64 = 2 << 20;
const CAPABILITIES: [&str; 5] = [
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "publisher_confirms",
];

/// A stream that is being opened, with the reservation of its file descriptor.
type Dialing = BoxFuture<'static, Result<(Box<dyn Stream>, Option<Box<dyn Send>>), Failure>>;

impl Connection {
    /// Connects to `vhost` at `uri` under the connection name `name`, and opens [`CHANNEL`]. If the
    /// URI asks for a shared connection, the result is one channel of that.
    pub(crate) async fn open(
        host: &dyn Host,
        authority: &Authority,
        end: End,
        (uri, vhost): (&Uri, &str),
        name: &str,
    ) -> Result<Self, Failure> {
        let connect = |name: &str| {
            let stream = dial(host, authority, end, uri);
            let target = (uri.clone(), vhost.to_owned());
            Self::connect(stream, end, target, name.to_owned(), host.message_max())
        };
        let open = async {
            let shared = match &uri.options.shared_connection {
                Some(shared_name) => {
                    let connect = || connect(shared_name).boxed();
                    host.connection_pool().join(end, uri, &connect).await?
                }
                None => None,
            };
            let mut connection = match shared {
                Some(connection) => connection,
                None => connect(name).await?,
            };
            connection.call(CHANNEL, Method::ChannelOpen).await?;
            Ok(connection)
        };
        open.await.map_err(|failure: Failure| Failure {
            reason: format!("failed to connect to {uri}: {}", failure.reason),
            ..failure
        })
    }

    /// Opens the stream and the virtual host. The future borrows nothing, because a shared
    /// connection outlives the link that opens it.
    async fn connect(
        stream: Dialing,
        end: End,
        (uri, vhost): (Uri, String),
        name: String,
        message_max: u64,
    ) -> Result<Self, Failure> {
        let connect = async {
            let (stream, reservation) = stream.await?;
            let mut connection = Self::new(end, stream, message_max);
            connection._reservation = reservation;
            connection.handshake(&uri, &vhost, &name).await?;
            Ok(connection)
        };
        let connect_timeout = uri.address.as_ref().map(|address| address.connect_timeout);
        let connected = timeout(
            connect_timeout.unwrap_or_default() + HANDSHAKE_TIMEOUT,
            connect,
        )
        .await;
        connected.unwrap_or_else(|_| Err(end.failure("timed out")))
    }

    pub(crate) fn new(end: End, stream: Box<dyn Stream>, message_max: u64) -> Self {
        Self {
            end,
            stream,
            _reservation: None,
            input: BytesMut::new(),
            decoder: Decoder::bounded(message_max),
            amqp10: None,
            is_local: false,
            message_max,
            read_size: READ_MIN,
            output: Vec::new(),
            written: 0,
            unsent_body: bytes::Bytes::new(),
            unsent_native: bytes::Bytes::new(),
            frame_max: FRAME_MIN_SIZE,
            channel_max: u16::MAX,
            heartbeat: None,
            silent_ticks: 0,
            silent_ticks_max: SILENT_TICKS_MAX,
            is_open: true,
            consumer_tag: None,
            consumed_queue: String::new(),
            is_throttled: false,
            is_blocked: false,
            peer: Peer::default(),
            usage: Usage::default(),
        }
    }

    async fn handshake(&mut self, uri: &Uri, vhost: &str, name: &str) -> Result<(), Failure> {
        let mut properties = vec![
            ("product", crate::PRODUCT),
            ("version", env!("CARGO_PKG_VERSION")),
            ("connection_name", name),
        ];
        let drain_ticket = uri.drain_ticket.as_deref();
        properties.extend(drain_ticket.map(|ticket| (crate::DRAIN_TICKET, ticket)));
        if uri.address.is_none() {
            self.is_local = true;
            self.keep_bodies();
        } else if uri.protocol != Protocol::Amqp091 {
            return self.handshake_amqp10(uri, name, &properties).await;
        }
        let mut handshake = Handshake::new(login(uri, vhost, &properties));
        while let Some((bytes, reply)) = handshake.step() {
            self.output.extend_from_slice(&bytes);
            if reply.is_none() {
                // The step is `connection.tune-ok`, after which the broker expects heartbeats.
                self.apply_tuning(handshake.tuning());
                continue;
            }
            let reply = self.reply().await?;
            handshake
                .handle_reply(&reply)
                .map_err(|error| self.failure(error))?;
            if let Ok(Method::ConnectionStart(start)) = Method::decode(&reply) {
                self.peer = describe_peer(start.server_properties);
            }
        }
        Ok(())
    }

    async fn handshake_amqp10(
        &mut self,
        uri: &Uri,
        name: &str,
        properties: &[(&str, &str)],
    ) -> Result<(), Failure> {
        let adapter = amqp10::Adapter::new(self.end, uri, name, properties, self.message_max);
        self.amqp10 = Some(adapter.into());
        self.call(CHANNEL, Method::ChannelOpen).await?;
        if let Some(adapter) = &self.amqp10 {
            self.peer = adapter.peer();
            self.apply_idle_timeouts(
                amqp10::idle_timeout_ms(uri),
                adapter.client().broker().idle_timeout_ms,
            );
        }
        Ok(())
    }

    /// In AMQP 1.0, each side has its own timeout, where 0 is none.
    fn apply_idle_timeouts(&mut self, own_ms: u32, broker_ms: u32) {
        if let Some(shortest_ms) = [own_ms, broker_ms].into_iter().filter(|ms| *ms > 0).min() {
            let period_ms = (shortest_ms / 2).max(HEARTBEAT_PERIOD_MIN_MS);
            self.silent_ticks_max = match own_ms {
                0 => u32::MAX,
                _ => 2 * own_ms.div_ceil(period_ms),
            };
            self.start_heartbeats(Duration::from_millis(period_ms.into()));
        }
    }

    fn apply_tuning(&mut self, tuning: ConnectionTuneOk) {
        self.frame_max = tuning.frame_max;
        if tuning.channel_max > 0 {
            self.channel_max = tuning.channel_max;
        }
        if tuning.heartbeat > 0 {
            self.start_heartbeats(Duration::from_secs(tuning.heartbeat.into()) / 2);
        }
    }

    fn start_heartbeats(&mut self, period: Duration) {
        let mut timer = interval_at(Instant::now() + period, period);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.heartbeat = Some(timer);
    }
}

fn dial(host: &dyn Host, authority: &Authority, end: End, uri: &Uri) -> Dialing {
    let Some(address) = &uri.address else {
        let stream = host.connect_locally(authority, end, uri.routing.clone());
        return Box::pin(ready(Ok((stream, None))));
    };
    // Checked on every attempt, because the nodes' settings may differ or may have changed.
    let address = host.settings().check_dial(address, authority);
    let dialer = host.settings().dialer.clone();
    let reservation = host.reserve_socket(authority);
    Box::pin(async move {
        let address = address.map_err(|error| end.failure(error))?;
        let dialer =
            dialer.ok_or_else(|| end.failure("this node cannot open network connections"))?;
        let reservation = reservation.ok_or_else(|| {
            end.failure("too few file descriptors are left for links; raise the open file limit (ulimit -n, LimitNOFILE)")
        })?;
        let stream = dialer.dial(&address).await;
        Ok((
            stream.map_err(|error| end.failure(error))?,
            Some(reservation),
        ))
    })
}

fn login<'a>(uri: &'a Uri, vhost: &'a str, properties: &'a [(&str, &str)]) -> Login<'a> {
    let options = &uri.options;
    let (mechanisms, heartbeat_s) = match uri.address {
        Some(_) => (&options.mechanisms[..], Limit::AtMost(options.heartbeat_s)),
        // A connection inside this process cannot fail silently.
        None => (&[Mechanism::External][..], Limit::Exactly(0)),
    };
    Login {
        user: uri.user.as_bytes(),
        password: uri.password.as_bytes(),
        mechanisms: Some(mechanisms),
        vhost: short(vhost),
        properties,
        capabilities: &CAPABILITIES,
        channel_max: Limit::AtMost(options.channel_max),
        frame_max: Limit::AtMost(options.frame_max),
        heartbeat_s,
        // Each link on a shared connection opens its own.
        opens_channel: false,
    }
}

fn describe_peer(properties: Table<'_>) -> Peer {
    let mut peer = Peer::default();
    if let Some(Value::LongStr(name)) = properties.get("cluster_name") {
        peer.cluster_name = name.to_vec();
    }
    if let Some(Value::LongStr(id)) = properties.get("warren_cluster_id") {
        peer.cluster_id = id.to_vec();
    }
    if let Some(Value::Table(capabilities)) = properties.get("capabilities") {
        let priorities = capabilities.get("consumer_priorities");
        peer.has_consumer_priorities = matches!(priorities, Some(Value::Bool(true)));
    }
    peer
}
