//! The adapter for MQTT, which runs a [`Connection`] on the [`driver`].
//!
//! The connection checks in the routing table that it still has its client id, whenever the table has
//! changed. That follows the check of the lease, so a node that was cut off routes nothing for a
//! connection that has been replaced meanwhile.

mod takeover;

use super::ConnectionHandles;
use super::adapter::{Adapter, Duplex, QueueProtocol};
use super::driver::socket::Heartbeats;
use super::driver::{self, Profile, Wakeup};
use super::host::SessionHost;
use super::registry::{ClientGauges, ConnectionInfo, ConnectionOrigin};
use std::sync::Arc;
use std::time::Duration;
use takeover::Takeover;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use warren_model::global_parameter::{MQTT_CERTIFICATE_VHOSTS, MQTT_PORT_VHOSTS};
use warren_mqtt_session::{Conditions, Config, Connection, Ownership, reason};
use warren_node_core::auth::login::counts::LoginProtocol;
use warren_node_core::cluster::Cluster;
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::stats::connection::ConnectionStatus;
use warren_node_core::stats::meter;
use warren_node_core::stats::protocol::{Carrier, ClientProtocol};
use warren_routing::ClientState;
use warren_session_host::{DuplexSession as _, LoginError, MessageCounts, ProtocolSession as _};

/// Serves one accepted connection until it ends.
pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    carrier: Carrier,
) {
    let serving = driver::serve(handles, stream, origin, |identity, origin| {
        let mqtt = Mqtt {
            connection: Connection::new(config(&identity.handles.cluster, origin)),
            carrier,
            checked_version: None,
            takeover: None,
        };
        Adapter::new(mqtt, SessionHost::new(identity))
    });
    serving.await;
}

fn config(cluster: &Cluster, origin: &ConnectionOrigin) -> Config {
    let mut settings = cluster.settings().mqtt.clone();
    let message_max = u32::try_from(cluster.settings().limits.message_max).unwrap_or(u32::MAX);
    settings.packet_bytes_max = settings.packet_bytes_max.min(message_max);
    let look_up = |parameter: &str, key: &str| {
        let table = cluster.metadata().table().read();
        let mapping: serde_json::Value =
            serde_json::from_str(table.global_parameter(parameter)?).ok()?;
        Some(mapping.get(key)?.as_str()?.to_owned())
    };
    let subject = origin.tls.as_ref().and_then(|tls| tls.subject.as_deref());
    Config {
        settings,
        certificate_user: origin.certificate_user(),
        certificate_client_id: origin.tls.as_ref().and_then(|tls| tls.client_id.clone()),
        certificate_vhost: subject.and_then(|subject| look_up(MQTT_CERTIFICATE_VHOSTS, subject)),
        port_vhost: origin
            .local
            .and_then(|local| look_up(MQTT_PORT_VHOSTS, &local.port().to_string())),
        has_certificate: subject.is_some(),
    }
}

struct Mqtt {
    connection: Connection,
    carrier: Carrier,
    /// The version of the routing table in which the client id was last checked.
    checked_version: Option<u64>,
    takeover: Option<Takeover>,
}

impl QueueProtocol for Mqtt {
    type Session = Connection;
    type Intake = Duplex;
    const PROFILE: &'static Profile = &Profile {
        protocol: ClientProtocol::Mqtt,
        login: LoginProtocol::Mqtt,
        log_name: "MQTT",
        close_request: "DISCONNECT",
        close_response: "the client to read its last packets",
        success_code: reason::SUCCESS as u16,
        forced_code: reason::SERVER_SHUTTING_DOWN as u16,
    };

    fn session(&self) -> &Connection {
        &self.connection
    }

    fn session_mut(&mut self) -> &mut Connection {
        &mut self.connection
    }

    fn input_max(&self, _: &SessionHost) -> usize {
        self.connection.input_max()
    }

    /// The client id is first checked right after the claim. Later changes wake the connection.
    fn deadline(&self) -> Option<Instant> {
        let delay_ms = match self.connection.has_client_id() && self.checked_version.is_none() {
            true => Some(0),
            false => self.connection.wakeup_delay_ms(),
        };
        let wakeup = delay_ms.map(|ms| Instant::now() + Duration::from_millis(ms));
        let takeover = self.takeover.as_ref().map(Takeover::deadline);
        wakeup.into_iter().chain(takeover).min()
    }

    fn heartbeats(&self) -> Heartbeats {
        Heartbeats {
            send_after: None,
            silence_max: self.connection.silence_max_ms().map(Duration::from_millis),
            interval_s: self.connection.view().heartbeat_s,
        }
    }

    fn awaits_empty_output(&self) -> bool {
        self.connection.awaits_empty_output()
    }

    fn sample_counts(&mut self) {
        self.connection.sample_counts();
    }

    fn begin_iteration(&mut self, host: &mut SessionHost, now: Instant) {
        let (cluster, session) = (&host.identity.handles.cluster, host.identity.id);
        self.connection.set_conditions(Conditions {
            unix_ms: cluster.clock.now_ms(),
            is_stopping: cluster.local.is_stopping(),
        });
        host.unread
            .set_blocked(self.connection.bytes_behind_retained());
        let version = Some(cluster.metadata().table().version());
        if self.connection.has_client_id()
            && std::mem::replace(&mut self.checked_version, version) != version
        {
            let table = cluster.metadata().table().read();
            let ownership = match table.mqtt_client(session) {
                Some(own) if own.state == ClientState::Connected => Ownership::Held,
                _ if table.may_mqtt_client_publish(session) => Ownership::Replaced,
                _ => Ownership::Lost,
            };
            self.connection
                .set_earlier_will(table.has_earlier_will(session));
            drop(table);
            self.connection.set_ownership(ownership, host);
            if ownership == Ownership::Replaced {
                self.takeover.get_or_insert_with(|| Takeover::new(now));
            }
        }
    }

    fn observe_socket(&mut self, heard_at: Instant, wakeup: Wakeup) {
        let Some(takeover) = &mut self.takeover else {
            return;
        };
        // The socket is not read while the input is stalled.
        takeover.record_input(match self.connection.is_input_stalled() {
            true => wakeup.now,
            false => heard_at,
        });
        if takeover.is_due(wakeup) {
            self.takeover = None;
            self.connection.close_replaced();
        }
    }

    fn complete_login(&mut self, result: Result<(), LoginError>, host: &mut SessionHost) {
        self.connection.complete_login(result, host);
    }

    fn negotiated(&self) -> ConnectionInfo {
        ConnectionInfo {
            protocol_version: Some(self.carrier.protocol_name(self.connection.version().name())),
            client_properties: self.connection.client_properties().to_vec(),
            ..ConnectionInfo::default()
        }
    }

    fn close_expired(&mut self, reason: &str, host: &mut SessionHost) {
        self.connection.close_expired(reason, host);
    }

    fn close_silent(&mut self, host: &mut SessionHost) -> bool {
        self.connection.close_silent(host);
        true
    }

    fn handle_socket_loss(&mut self, _: &mut SessionHost) -> bool {
        self.connection.handle_socket_loss()
    }

    fn unrouted_publishes(&self) -> usize {
        self.connection.unrouted_publishes()
    }

    fn describe(
        &self,
        status: &mut ConnectionStatus,
        period: Duration,
        _: ConnectionDetail,
        _: &SessionHost,
    ) {
        if self.connection.awaits_will() {
            "blocked".clone_into(&mut status.state);
        }
        status.stats = meter::stats(
            &self.connection.counts(),
            &self.connection.recent_counts(),
            period,
        );
    }

    fn gauges(&self) -> ClientGauges {
        ClientGauges {
            publishers: u64::from(self.connection.counts().publish > 0),
            consumers: self.connection.consumer_count() as u64,
            ..ClientGauges::default()
        }
    }

    fn counts(&self) -> MessageCounts {
        self.connection.counts()
    }

    fn waiting_delivery_bytes(&self) -> u64 {
        self.connection.waiting_delivery_bytes()
    }
}
