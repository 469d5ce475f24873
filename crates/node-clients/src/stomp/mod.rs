//! Connects a [`Connection`] of STOMP to the [`Adapter`].

use super::ConnectionHandles;
use super::adapter::{Adapter, Duplex, QueueProtocol};
use super::driver::socket::{Heartbeats, READ_MAX};
use super::driver::{self, Profile};
use super::host::SessionHost;
use super::registry::{ClientGauges, ConnectionInfo, ConnectionOrigin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use warren_amqp091::{CONNECTION_FORCED, OwnedTable, REPLY_SUCCESS};
use warren_node_core::auth::login::counts::LoginProtocol;
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::stats::connection::ConnectionStatus;
use warren_node_core::stats::meter;
use warren_node_core::stats::protocol::{Carrier, ClientProtocol};
use warren_session_host::{ConsumerSession as _, LoginError, MessageCounts};
use warren_stomp_session::{Config, Connection, HeartBeats};

/// The number of heart-beat intervals for which a client may be silent, as in RabbitMQ.
const SILENT_INTERVALS_MAX: u32 = 3;

/// Serves one accepted connection until it ends.
pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    carrier: Carrier,
) {
    driver::serve(handles, stream, origin, |identity, origin| {
        let cluster = &identity.handles.cluster;
        let connection = Connection::new(Config {
            settings: cluster.settings().stomp.clone(),
            compatible_version: cluster.identity().compatible_version,
            message_max: cluster.settings().limits.message_max,
            certificate_user: origin.certificate_user(),
        });
        Adapter::new(
            Stomp {
                connection,
                carrier,
            },
            SessionHost::new(identity),
        )
    })
    .await;
}

struct Stomp {
    connection: Connection,
    carrier: Carrier,
}

impl QueueProtocol for Stomp {
    type Session = Connection;
    type Intake = Duplex;
    const PROFILE: &'static Profile = &Profile {
        protocol: ClientProtocol::Stomp,
        login: LoginProtocol::Stomp,
        log_name: "STOMP",
        close_request: "DISCONNECT",
        close_response: "the client to read the last frame",
        success_code: REPLY_SUCCESS,
        forced_code: CONNECTION_FORCED,
    };

    fn session(&self) -> &Connection {
        &self.connection
    }

    fn session_mut(&mut self) -> &mut Connection {
        &mut self.connection
    }

    /// The session assembles larger frames itself.
    fn input_max(&self, _: &SessionHost) -> usize {
        READ_MAX
    }

    fn heartbeats(&self) -> Heartbeats {
        let HeartBeats { send_s, receive_s } = self.connection.heart_beats();
        let interval = |seconds: u16| (seconds > 0).then(|| Duration::from_secs(seconds.into()));
        Heartbeats {
            send_after: interval(send_s).map(|interval| interval / 2),
            silence_max: interval(receive_s).map(|interval| interval * SILENT_INTERVALS_MAX),
            interval_s: receive_s,
        }
    }

    fn sample_counts(&mut self) {
        self.connection.sample_counts();
    }

    fn complete_login(&mut self, result: Result<(), LoginError>, host: &mut SessionHost) {
        self.connection.complete_login(result, host);
    }

    fn negotiated(&self) -> ConnectionInfo {
        let version = format!("STOMP {}", self.connection.version().name());
        ConnectionInfo {
            protocol_version: Some(self.carrier.protocol_name(&version)),
            client_properties: OwnedTable::new()
                .put("product", Connection::PRODUCT)
                .to_bytes(),
            frame_max: self.connection.frame_max(),
            ..ConnectionInfo::default()
        }
    }

    fn close_silent(&mut self, _: &mut SessionHost) -> bool {
        self.connection.close_silent();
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
        let connection = &self.connection;
        status.stats = meter::stats(&connection.counts(), &connection.recent_counts(), period);
    }

    fn gauges(&self) -> ClientGauges {
        ClientGauges {
            publishers: u64::from(self.connection.counts().publish > 0),
            consumers: self.connection.consumers().count() as u64,
            unacked: self.connection.unacked(),
            unconfirmed: self.connection.unconfirmed(),
        }
    }

    fn holds_deliveries(&self) -> bool {
        self.connection.unacked() > 0
    }

    fn counts(&self) -> MessageCounts {
        self.connection.counts()
    }
}
