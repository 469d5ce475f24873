//! Connects a [`Session`] of AMQP 0-9-1 to the [`Adapter`].
//!
//! Reading stops while too many published bytes are in flight. While the node cannot accept
//! publishes, it continues only until the read buffer is full.

use super::ConnectionHandles;
use super::adapter::{Adapter, Intake, QueueProtocol};
use super::driver::socket::{ClientSocket, READ_MAX};
use super::driver::{self, Accepted, Profile, Wakeup};
use super::header::ProtocolHeader;
use super::host::SessionHost;
use super::identity::ClientIdentity;
use super::registry::{ClientGauges, ConnectionInfo, ConnectionOrigin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use warren_amqp091::CONNECTION_FORCED;
use warren_amqp091_session::Session;
use warren_links::LocalRouting;
use warren_node_core::audit::{VIA_HTTP, VIA_LOCAL};
use warren_node_core::auth::limits::ApiSession;
use warren_node_core::auth::login::counts::LoginProtocol;
use warren_node_core::auth::principal::Principal;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::stats::connection::{ChannelInfo, ConnectionStatus};
use warren_node_core::stats::meter;
use warren_node_core::stats::protocol::ClientProtocol;
use warren_session_host::{LoginError, MessageCounts, ProtocolSession as _, Stage};

/// The settings of a shovel's or federation link's session.
pub struct LinkSession {
    /// The EXTERNAL mechanism logs in as this principal.
    pub principal: Principal,
    /// `None` for the local operator, whose client is not a link.
    pub routing: Option<LocalRouting>,
    /// The source of a shovel from one queue to another in the same virtual host.
    pub moves_from: Option<String>,
}

/// Serves one accepted connection, or the session of a link, until it ends. Returns the connection
/// of a client that speaks AMQP 1.0 instead, which a link never does.
pub fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    link: Option<LinkSession>,
) -> impl Future<Output = Option<Box<Accepted<S>>>> {
    driver::serve(handles, stream, origin, |identity, origin| {
        start(identity, origin, link)
    })
}

/// Serves a session that the HTTP API has opened for its user. The local operator is `operator`, and
/// logs in with the EXTERNAL mechanism.
pub async fn serve_api<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    operator: Option<Principal>,
    kind: ApiSession,
) {
    let via = operator.as_ref().map_or(VIA_HTTP, |_| VIA_LOCAL);
    let session = operator.map(|principal| LinkSession {
        principal,
        routing: None,
        moves_from: None,
    });
    driver::serve(handles, stream, origin, |mut identity, origin| {
        identity.via = via;
        identity.api_session = Some(kind);
        start(identity, origin, session)
    })
    .await;
}

fn start(
    identity: ClientIdentity,
    origin: &ConnectionOrigin,
    link: Option<LinkSession>,
) -> Adapter<Amqp091> {
    let cluster = &identity.handles.cluster;
    let mut session = Session::new(identity.id, cluster.identity(), cluster.settings().limits);
    if let Some(user) = origin.certificate_user() {
        session.set_certificate_user(user);
    }
    let mut host = SessionHost::new(identity);
    let mut header = ProtocolHeader::Incomplete;
    if let Some(link) = link {
        header = ProtocolHeader::Other;
        session.set_certificate_user(link.principal.name().to_owned());
        host.identity.set_principal(link.principal);
        if let Some(routing) = link.routing {
            session.carry_native_parts();
            host.unread.assign_to_link();
            host.publisher.ignores_cc = routing == LocalRouting::KeyOnly;
            host.link_routing = Some(routing);
            host.moves_from = link.moves_from;
        }
    }
    let mut adapter = Adapter::new(Amqp091 { session }, host);
    adapter.intake().header = header;
    adapter
}

/// Input that stays in the read buffer while publishes are blocked, as in RabbitMQ.
struct BlockingIntake {
    header: ProtocolHeader,
}

impl Intake<Session> for BlockingIntake {
    fn new(_: &SessionHost) -> Self {
        Self {
            header: ProtocolHeader::Incomplete,
        }
    }

    fn declines(&self, session: &Session) -> bool {
        self.header == ProtocolHeader::Amqp10 && session.view().stage == Stage::Connected
    }

    fn wants_input(&self, _: &Session, host: &SessionHost) -> bool {
        host.has_room()
    }

    fn is_blocked(&self, host: &SessionHost) -> bool {
        host.is_blocked()
    }

    fn process<T>(
        &mut self,
        session: &mut Session,
        host: &mut SessionHost,
        socket: &mut ClientSocket<T>,
        wakeup: Wakeup,
    ) {
        if self.header == ProtocolHeader::Incomplete {
            self.header = ProtocolHeader::of(socket.input());
        }
        if self.header != ProtocolHeader::Other || !(wakeup.has_input || wakeup.is_timer) {
            return;
        }
        // A reply may have uncovered a publish in a backlog, and found the node blocked.
        let was_blocked = host.take_retry() || session.has_backlog();
        let before = socket.input().len();
        if before == 0 && !was_blocked {
            return;
        }
        if was_blocked {
            session.resume(host);
        }
        let done = session.input(socket.input(), host);
        socket.consume(done);
        // If complete frames remain, the session is waiting for the timer or for an inbox message.
        let is_blocked = host.record_backlog(|| before > done || session.has_backlog());
        match host.verdict() {
            Err(reason) if is_blocked => session.set_blocked(Some(reason.text())),
            // A publish that has passed may have ended the session's block.
            Ok(()) if was_blocked && !is_blocked => session.set_blocked(None),
            Ok(()) | Err(_) => {}
        }
    }
}

struct Amqp091 {
    session: Session,
}

impl QueueProtocol for Amqp091 {
    type Session = Session;
    type Intake = BlockingIntake;
    const PROFILE: &'static Profile = &Profile {
        protocol: ClientProtocol::Amqp091,
        login: LoginProtocol::Amqp,
        log_name: "AMQP",
        close_request: "connection.close",
        close_response: "connection.close-ok",
        success_code: 200,
        forced_code: CONNECTION_FORCED,
    };

    fn session(&self) -> &Session {
        &self.session
    }

    fn session_mut(&mut self) -> &mut Session {
        &mut self.session
    }

    /// The limit is a complete single-frame publish plus a margin.
    fn input_max(&self, host: &SessionHost) -> usize {
        let limits = &host.identity.handles.cluster.settings().limits;
        match limits.frame_max as usize {
            0 => limits.message_max as usize + READ_MAX,
            frame_max => READ_MAX.max(frame_max * 4),
        }
    }

    fn sample_counts(&mut self) {
        self.session.sample_counts();
    }

    fn observe_message(&mut self, message: &InboxMessage, host: &mut SessionHost) {
        if matches!(message, InboxMessage::AlarmsChanged) && host.verdict().is_ok() {
            self.session.set_blocked(None);
        }
    }

    fn complete_login(&mut self, result: Result<(), LoginError>, host: &mut SessionHost) {
        self.session.complete_login(result, host);
    }

    fn negotiated(&self) -> ConnectionInfo {
        let (channel_max, frame_max) = self.session.negotiated_limits();
        ConnectionInfo {
            client_properties: self.session.client_properties().to_vec(),
            channel_max,
            frame_max,
            ..ConnectionInfo::default()
        }
    }

    fn opened(&mut self, host: &mut SessionHost) {
        host.recognize_link(self.session.client_properties());
    }

    fn describe(
        &self,
        status: &mut ConnectionStatus,
        period: Duration,
        detail: ConnectionDetail,
        _: &SessionHost,
    ) {
        for channel in self.session.channels() {
            let of_channel = meter::stats(&channel.counts, &channel.recent, period);
            meter::add_stats(&mut status.stats, &of_channel);
            if detail == ConnectionDetail::Channels {
                status.channels.push(ChannelInfo {
                    number: channel.number,
                    confirm: channel.confirm,
                    unconfirmed: channel.unconfirmed,
                    transactional: channel.transactional,
                    uncommitted: channel.uncommitted,
                    acks_uncommitted: channel.acks_uncommitted,
                    unacked: channel.unacked,
                    consumers: channel.consumers,
                    prefetch: channel.prefetch,
                    global_prefetch: channel.global_prefetch,
                    closing: channel.closing,
                    stats: of_channel,
                });
            }
        }
    }

    fn gauges(&self) -> ClientGauges {
        let mut gauges = ClientGauges::default();
        for channel in self.session.channels() {
            gauges.publishers += u64::from(channel.counts.publish > 0);
            gauges.consumers += u64::from(channel.consumers);
            gauges.unacked += channel.unacked;
            gauges.unconfirmed += channel.unconfirmed;
        }
        gauges
    }

    fn holds_deliveries(&self) -> bool {
        self.session
            .channels()
            .any(|channel| channel.unacked + channel.acks_uncommitted > 0)
    }

    fn counts(&self) -> MessageCounts {
        self.session.counts()
    }
}
