//! Opens a connection: dials, logs in, tunes, and opens the virtual host and a channel.

use super::decoder::Decoder;
use super::sasl::{self, Mechanism};
use super::{CHANNEL, Connection, Peer, READ_MIN, short, table};
use crate::authority::Authority;
use crate::definition::uri::Uri;
use crate::host::{Host, Stream};
use crate::status::{End, Failure};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::future::ready;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use warren_protocol::{
    ConnectionOpen, ConnectionSecureOk, ConnectionStartOk, ConnectionTune, ConnectionTuneOk,
    FRAME_MIN_SIZE, Method, OwnedTable, PROTOCOL_HEADER, Table, Value,
};

/// How long the TLS and AMQP handshakes may take together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
const CAPABILITIES: [&str; 5] = [
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "publisher_confirms",
];

/// A stream that is being opened.
type Dialing = BoxFuture<'static, Result<Box<dyn Stream>, String>>;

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
            let stream = stream.await.map_err(|reason| end.failure(reason))?;
            let mut connection = Self::new(end, stream, message_max);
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
            decoder: Decoder::new(message_max),
            read_size: READ_MIN,
            output: Vec::new(),
            written: 0,
            frame_max: FRAME_MIN_SIZE,
            channel_max: u16::MAX,
            heartbeat: None,
            silent_ticks: 0,
            is_open: true,
            consumer_tag: None,
            is_blocked: false,
            peer: Peer::default(),
        }
    }

    async fn handshake(&mut self, uri: &Uri, vhost: &str, name: &str) -> Result<(), Failure> {
        self.output.extend_from_slice(&PROTOCOL_HEADER);
        let start = self.reply().await?;
        let Ok(Method::ConnectionStart(start)) = Method::decode(&start) else {
            return Err(self.failure("expected connection.start"));
        };
        self.peer = describe_peer(start.server_properties);
        let allowed = match uri.address {
            Some(_) => &uri.options.mechanisms[..],
            None => &[Mechanism::External],
        };
        let mechanism =
            sasl::choose(allowed, start.mechanisms).map_err(|reason| self.failure(reason))?;
        let response = mechanism.initial_response(&uri.user, &uri.password);
        let properties = client_properties(name);
        let start_ok = ConnectionStartOk {
            client_properties: table(&properties),
            mechanism: mechanism.name().into(),
            response: &response,
            locale: "en_US".into(),
        };
        let mut tune = self.call(0, start_ok).await?;
        if let Ok(Method::ConnectionSecure(_)) = Method::decode(&tune)
            && let Some(response) = mechanism.challenge_response(&uri.password)
        {
            tune = self
                .call(
                    0,
                    ConnectionSecureOk {
                        response: &response,
                    },
                )
                .await?;
        }
        let Ok(Method::ConnectionTune(tune)) = Method::decode(&tune) else {
            return Err(self.failure("expected connection.tune"));
        };
        self.tune(uri, &tune);
        self.call(
            0,
            ConnectionOpen {
                virtual_host: short(vhost),
            },
        )
        .await
        .map(drop)
    }

    fn tune(&mut self, uri: &Uri, offer: &ConnectionTune) {
        self.frame_max = lower_limit(uri.options.frame_max, offer.frame_max).max(FRAME_MIN_SIZE);
        // A connection inside this process cannot fail silently.
        let heartbeat = if uri.address.is_some() {
            lower_limit(uri.options.heartbeat_s, offer.heartbeat)
        } else {
            0
        };
        let channel_max = lower_limit(uri.options.channel_max, offer.channel_max);
        self.channel_max = lower_limit(channel_max, u16::MAX);
        let tune_ok = ConnectionTuneOk {
            channel_max,
            frame_max: self.frame_max,
            heartbeat,
        };
        self.send(0, tune_ok);
        self.heartbeat = (heartbeat > 0).then(|| {
            let period = Duration::from_secs(heartbeat.into()) / 2;
            let mut timer = interval_at(Instant::now() + period, period);
            timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
            timer
        });
    }
}

fn dial(host: &dyn Host, authority: &Authority, end: End, uri: &Uri) -> Dialing {
    let Some(address) = &uri.address else {
        let stream = host.connect_locally(authority, end, uri.target_queue.as_deref());
        return Box::pin(ready(Ok(stream)));
    };
    // Checked on every attempt, because the nodes' settings may differ or may have changed.
    let address = host.settings().check(address);
    let dialer = host.settings().dialer.clone();
    Box::pin(async move {
        let address = address?;
        let dialer = dialer.ok_or("this node cannot open network connections")?;
        let stream = dialer.dial(&address).await;
        stream.map_err(|error| error.to_string())
    })
}

/// Returns the lower of two limits, where 0 means unlimited.
fn lower_limit<T: Ord + Default>(a: T, b: T) -> T {
    if a == T::default() || b == T::default() {
        a.max(b)
    } else {
        a.min(b)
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

fn client_properties(name: &str) -> Vec<u8> {
    let capabilities: OwnedTable = CAPABILITIES.into_iter().map(|name| (name, true)).collect();
    let mut properties = OwnedTable::new();
    properties
        .put("product", "Warren")
        .put("version", env!("CARGO_PKG_VERSION"))
        .put("connection_name", name)
        .put("capabilities", capabilities);
    properties.to_bytes()
}
