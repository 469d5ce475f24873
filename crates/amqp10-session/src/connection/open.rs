//! The exchange of `open` frames, which selects the virtual host and the limits.

use super::{Connection, Phase};
use crate::config::Config;
use crate::error::{Failure, ProtocolError, Result, truncated};
use crate::limits::{CHANNEL_MAX, IDLE_TIMEOUT_MS_MIN};
use warren_amqp10::{MIN_MAX_FRAME_SIZE, Open, OwnedMap, Symbols, condition, map_to_table};
use warren_session_host::{
    AdmissionError, AdmissionErrorKind, CONNECTION_CHANNEL, CloseCause, Host, HostRequest,
    Identity as _,
};

const CAPABILITIES: Symbols<'static> =
    Symbols::new(&["LINK_PAIR_V1_0", "ANONYMOUS-RELAY", "DELAYED_DELIVERY"]);
/// The length to which the client's names for itself are cut.
const NAME_BYTES_MAX: usize = 256;

/// The fields of the client's `open` that only the connection itself needs.
#[derive(Debug, Default)]
pub(super) struct ClientOpen {
    pub(super) name: String,
    pub(super) channel_max: u16,
    idle_timeout_ms: u32,
    properties: Vec<u8>,
    /// The virtual host, until the host has admitted the client.
    vhost: String,
}

impl Connection {
    /// Returns the client's `idle-time-out`, or 0. The host must send a heartbeat after half of it.
    pub fn client_idle_timeout_ms(&self) -> u32 {
        self.client.idle_timeout_ms
    }

    /// Returns the client's container id.
    pub fn container_id(&self) -> &str {
        &self.core.container_id
    }

    /// Returns the properties of the client's `open`, as raw AMQP 0-9-1 field table entries.
    pub fn client_properties(&self) -> &[u8] {
        &self.client.properties
    }

    /// Returns the highest channel number and the client's `max-frame-size`.
    pub fn negotiated_limits(&self) -> (u16, u32) {
        (self.client.channel_max, self.core.frame_max)
    }

    pub(super) fn handle_open(&mut self, open: &Open<'_>, host: &mut impl Host) -> Result {
        let property = |key: &[u8]| open.properties.get(key)?.as_str();
        let name = property(b"connection_name").or_else(|| property(b"product"));
        let vhost = open.hostname.and_then(|name| name.strip_prefix("vhost:"));
        self.core.container_id = truncated(open.container_id, NAME_BYTES_MAX).to_owned();
        self.core.frame_max = open.max_frame_size.max(MIN_MAX_FRAME_SIZE);
        self.client = ClientOpen {
            name: truncated(name.unwrap_or(open.container_id), NAME_BYTES_MAX).to_owned(),
            channel_max: open.channel_max.min(CHANNEL_MAX),
            idle_timeout_ms: 0,
            properties: map_to_table(open.properties).unwrap_or_default(),
            vhost: vhost.unwrap_or(&self.core.config.default_vhost).to_owned(),
        };
        self.client.idle_timeout_ms = match open.idle_time_out.unwrap_or(0) {
            ms @ 1..IDLE_TIMEOUT_MS_MIN => {
                let text = format!(
                    "idle-time-out of {ms} ms is below the minimum of {IDLE_TIMEOUT_MS_MIN} ms"
                );
                return Err(ProtocolError::connection(condition::NOT_ALLOWED, text));
            }
            ms => ms,
        };
        self.open_vhost(host)
    }

    pub(super) fn open_vhost(&mut self, host: &mut impl Host) -> Result {
        if let Err(refusal) = host.identity().open_vhost(&self.client.vhost) {
            if !host.identity().has_open_questions() {
                return self.refuse(refusal);
            }
            let id = *self.request.insert(self.core.next_request());
            host.request(CONNECTION_CHANNEL, id, HostRequest::Authorize);
            return Ok(());
        }
        self.core.vhost = std::mem::take(&mut self.client.vhost);
        self.write_open(true);
        self.phase = Phase::Running;
        Ok(())
    }

    /// Ends a connection that the host has not admitted.
    fn refuse(&mut self, refusal: AdmissionError) -> Result {
        let failure = Failure::new(admission_condition(refusal.kind), refusal.text);
        if !self.client.properties.is_empty() {
            return Err(ProtocolError::Connection(failure));
        }
        // RabbitMQ's Python client, which sends no properties, reconnects recursively after any
        // `close`. It reports a refusal only if the socket closes without a frame, as in RabbitMQ.
        self.close_cause = Some(CloseCause::by_server(failure.code(), failure.to_string()));
        self.phase = Phase::Closed;
        Ok(())
    }

    /// Writes the broker's `open`, with as many properties as fit the client's frame size.
    pub(super) fn write_open(&mut self, is_admitted: bool) {
        let config = self.core.config.clone();
        let all = server_properties(&config);
        for count in (0..=all.len()).rev() {
            let properties = OwnedMap::new(|map| {
                if !is_admitted {
                    // With this property, Qpid's clients wait for the `close` that follows.
                    map.symbol("amqp:connection-establishment-failed");
                    map.value(warren_amqp10::Value::Bool(true));
                }
                for (key, value) in &all[..count] {
                    map.symbol(key).string(value);
                }
            });
            let open = Open {
                container_id: truncated(&config.cluster_name, NAME_BYTES_MAX),
                max_frame_size: config.max_frame_size(),
                channel_max: self.client.channel_max,
                idle_time_out: Some(u32::from(config.heartbeat_s) * 500).filter(|&ms| ms > 0),
                offered_capabilities: CAPABILITIES,
                properties: properties.elements(),
                ..Open::default()
            };
            if self.core.write_if_it_fits(|out| open.encode(0, out)) {
                return;
            }
        }
    }
}

fn admission_condition(kind: AdmissionErrorKind) -> &'static str {
    match kind {
        AdmissionErrorKind::UnknownVhost => condition::NOT_ALLOWED,
        AdmissionErrorKind::ConnectionLimit => condition::RESOURCE_LIMIT_EXCEEDED,
        AdmissionErrorKind::Forbidden => condition::UNAUTHORIZED_ACCESS,
    }
}

/// Returns the broker's properties, most important first.
fn server_properties(config: &Config) -> [(&'static str, &str); 9] {
    [
        // RabbitMQ's libraries refuse other products, and select features by version.
        ("product", "RabbitMQ"),
        ("version", &config.compatible_version),
        ("node", &config.node_name),
        ("cluster_name", &config.cluster_name),
        ("platform", "Warren"),
        ("warren_version", &config.version),
        ("warren_cluster_id", &config.cluster_id),
        ("copyright", "The Warren authors"),
        (
            "information",
            "Warren, a clustered broker for RabbitMQ clients",
        ),
    ]
}
