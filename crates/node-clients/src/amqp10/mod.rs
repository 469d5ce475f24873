//! Connects a [`Connection`] of AMQP 1.0 to the [`Adapter`].
//!
//! While the node cannot accept publishes, the connection withholds window and credit, and keeps the
//! transfers that were already permitted in its backlog.

mod status;

use super::adapter::{Adapter, Duplex, QueueProtocol};
use super::driver::socket::{Heartbeats, READ_MAX};
use super::driver::{self, Accepted, Profile};
use super::host::SessionHost;
use super::identity::ClientIdentity;
use super::registry::{ClientGauges, ConnectionInfo, ConnectionOrigin};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use warren_amqp10_session::{Config, Connection};
use warren_amqp091::CONNECTION_FORCED;
use warren_node_core::auth::login::counts::LoginProtocol;
use warren_node_core::cluster::Cluster;
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::stats::connection::ConnectionStatus;
use warren_node_core::stats::meter;
use warren_node_core::stats::protocol::ClientProtocol;
use warren_session_host::{
    DuplexSession as _, LoginError, MessageCounts, ProtocolSession as _, Stage,
};

/// Serves a connection whose input starts with a header of AMQP 1.0, until it ends.
pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(accepted: Box<Accepted<S>>) {
    driver::take_over(accepted, start).await;
}

fn start(identity: ClientIdentity, origin: &ConnectionOrigin) -> Adapter<Amqp10> {
    let mut connection = Connection::new(config(&identity.handles.cluster));
    if let Some(user) = origin.certificate_user() {
        connection.set_certificate_user(user);
    }
    Adapter::new(Amqp10 { connection }, SessionHost::new(identity))
}

fn config(cluster: &Cluster) -> Config {
    let (identity, limits) = (cluster.identity(), &cluster.settings().limits);
    Config {
        cluster_name: identity.cluster_name,
        cluster_id: identity.cluster_id,
        node_name: identity.node_name,
        compatible_version: identity.compatible_version,
        version: identity.version,
        default_vhost: cluster.local.config.first_vhost.clone(),
        frame_max: limits.frame_max,
        initial_frame_max: limits.initial_frame_max,
        heartbeat_s: limits.heartbeat_s,
        message_max: limits.message_max,
    }
}

struct Amqp10 {
    connection: Connection,
}

impl QueueProtocol for Amqp10 {
    type Session = Connection;
    type Intake = Duplex;
    const PROFILE: &'static Profile = &Profile {
        protocol: ClientProtocol::Amqp10,
        login: LoginProtocol::Amqp10,
        log_name: "AMQP 1.0",
        close_request: "a close frame",
        close_response: "the client's close frame",
        success_code: 200,
        forced_code: CONNECTION_FORCED,
    };

    fn session(&self) -> &Connection {
        &self.connection
    }

    fn session_mut(&mut self) -> &mut Connection {
        &mut self.connection
    }

    /// The limit is one frame, because the session never waits for a second.
    fn input_max(&self, host: &SessionHost) -> usize {
        let limits = &host.identity.handles.cluster.settings().limits;
        match limits.frame_max {
            0 => limits.message_max as usize + READ_MAX,
            frame_max => frame_max.max(limits.initial_frame_max) as usize,
        }
    }

    fn heartbeats(&self) -> Heartbeats {
        let configured = Heartbeats::negotiated(self.connection.view().heartbeat_s);
        let send_after = match self.connection.client_idle_timeout_ms() {
            // While a full backlog stops reading, only a write reveals that the client has gone.
            0 => configured
                .send_after
                .filter(|_| self.connection.has_backlog()),
            timeout_ms => Some(Duration::from_millis((timeout_ms / 2).into())),
        };
        Heartbeats {
            send_after,
            ..configured
        }
    }

    fn sample_counts(&mut self) {
        self.connection.sample_counts();
    }

    fn complete_login(&mut self, result: Result<(), LoginError>, host: &mut SessionHost) {
        self.connection.complete_login(result, host);
    }

    fn negotiated(&self) -> ConnectionInfo {
        let (channel_max, frame_max) = self.connection.negotiated_limits();
        ConnectionInfo {
            container_id: Some(self.connection.container_id().to_owned()),
            client_properties: self.connection.client_properties().to_vec(),
            channel_max,
            frame_max,
            ..ConnectionInfo::default()
        }
    }

    fn opened(&mut self, host: &mut SessionHost) {
        host.recognize_link(self.connection.client_properties());
    }

    fn close_expired(&mut self, reason: &str, host: &mut SessionHost) {
        self.connection.close_unauthorized(reason, host);
    }

    fn close_silent(&mut self, host: &mut SessionHost) -> bool {
        self.connection.close_silent(host);
        true
    }

    fn describe(
        &self,
        status: &mut ConnectionStatus,
        period: Duration,
        detail: ConnectionDetail,
        host: &SessionHost,
    ) {
        let connection = &self.connection;
        status.stats = meter::stats(&connection.counts(), &connection.recent_counts(), period);
        let (publishers, _) = connection.link_counts();
        // A sender that obeys the closed window leaves no backlog.
        let is_blocked = publishers > 0 && host.verdict().is_err();
        if is_blocked && connection.view().stage == Stage::Running {
            "blocked".clone_into(&mut status.state);
        }
        if detail == ConnectionDetail::Sessions {
            status.sessions = status::sessions(connection);
        }
    }

    fn gauges(&self) -> ClientGauges {
        let (publishers, consumers) = self.connection.link_counts();
        ClientGauges {
            publishers,
            consumers,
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
