//! Opens a connection: dials, logs in, tunes, and opens the virtual host and a channel.

use super::decoder::Decoder;
use super::{CHANNEL, Connection, Peer, READ_MIN, short, table};
use crate::authority::Authority;
use crate::definition::uri::Uri;
use crate::host::{Host, Stream};
use crate::status::{End, Failure};
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use warren_protocol::{
    ConnectionOpen, ConnectionStartOk, ConnectionTune, ConnectionTuneOk, FRAME_MIN_SIZE, Method,
    OwnedTable, PROTOCOL_HEADER, Table, Value,
};

const CAPABILITIES: [&str; 5] = [
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "publisher_confirms",
];

impl Connection {
    /// Connects to `vhost` at `uri` under the connection name `name`, and opens [`CHANNEL`].
    pub(crate) async fn open(
        host: &dyn Host,
        authority: &Authority,
        end: End,
        (uri, vhost): (&Uri, &str),
        name: &str,
    ) -> Result<Self, Failure> {
        let open = async {
            let stream = dial(host, authority, end, uri).await?;
            let mut connection = Self::new(end, stream, host.message_max());
            let opened = connection.handshake(uri, vhost, name).await;
            opened.map_err(|failure| failure.reason)?;
            Ok(connection)
        };
        let opened = timeout(uri.connection_timeout, open).await;
        let opened = opened.unwrap_or_else(|_| Err("timed out".to_owned()));
        opened.map_err(|reason| end.failure(format_args!("failed to connect to {uri}: {reason}")))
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
            heartbeat: None,
            silent_ticks: 0,
            is_open: true,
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
        let (mechanism, response) = match uri.address.is_none() || uri.uses_external {
            true => ("EXTERNAL", String::new()),
            false => ("PLAIN", format!("\0{}\0{}", uri.user, uri.password)),
        };
        if !start
            .mechanisms
            .split(|byte| *byte == b' ')
            .any(|offer| offer == mechanism.as_bytes())
        {
            return Err(self.failure(format_args!(
                "the broker does not offer the {mechanism} mechanism"
            )));
        }
        let properties = client_properties(name);
        let start_ok = ConnectionStartOk {
            client_properties: table(&properties),
            mechanism: mechanism.into(),
            response: response.as_bytes(),
            locale: "en_US".into(),
        };
        let tune = self.call(0, start_ok).await?;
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
        .await?;
        self.call(CHANNEL, Method::ChannelOpen).await.map(drop)
    }

    fn tune(&mut self, uri: &Uri, offer: &ConnectionTune) {
        self.frame_max = lower_limit(uri.frame_max, offer.frame_max).max(FRAME_MIN_SIZE);
        // A connection inside this process cannot fail silently.
        let heartbeat = if uri.address.is_some() {
            uri.heartbeat_s
        } else {
            0
        };
        let tune_ok = ConnectionTuneOk {
            channel_max: lower_limit(uri.channel_max, offer.channel_max),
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

async fn dial(
    host: &dyn Host,
    authority: &Authority,
    end: End,
    uri: &Uri,
) -> Result<Box<dyn Stream>, String> {
    let Some(address) = &uri.address else {
        return Ok(host.connect_locally(authority, end));
    };
    // Checked on every attempt, because the nodes' settings may differ or may have changed.
    let address = host.settings().check(address)?;
    let dialer = host
        .settings()
        .dialer
        .as_ref()
        .ok_or("this node cannot open network connections")?;
    dialer
        .dial(&address)
        .await
        .map_err(|error| error.to_string())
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
