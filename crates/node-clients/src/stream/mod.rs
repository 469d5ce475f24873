//! The adapter for the stream protocol, which runs a [`Session`] on the [`driver`].
//!
//! Each iteration passes the completed operations and the input to the session, which calls the
//! [`host`], and then delivers the entries that the [`readers`] have fetched. Reading stops when the
//! read buffer is full.
//!
//! Invariants:
//! - Memory is bounded: the session limits unconfirmed bytes and pending requests, the batches of
//!   subscriptions are evictable, and deliveries pause while the client is not reading.
//! - A member of a consumer group receives messages only while this node holds its lease. The
//!   cluster passes on the turn of an unreachable node's member only after that lease has expired.

mod appends;
mod definitions;
mod groups;
mod host;
mod listed;
mod readers;
mod status;

use super::ConnectionHandles;
use super::driver::output::WRITE_HIGH;
use super::driver::socket::{ClientSocket, READ_MAX};
use super::driver::{self, Profile, Protocol, Wakeup};
use super::events::ConnectionEvents;
use super::identity::ClientIdentity;
use super::registry::{ClientGauges, ConnectionInfo, ConnectionOrigin, ListedObjects};
use super::unread::UnreadAccount;
use futures::FutureExt as _;
use host::{Completion, StreamHost};
use listed::ListedClients;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::Refusal;
use warren_node_core::alarms::RECHECK_INTERVAL;
use warren_node_core::auth::login::counts::LoginProtocol;
use warren_node_core::auth::permissions::Access;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::publish::quotas::Throttle;
use warren_node_core::stats::connection::ConnectionStatus;
use warren_node_core::stats::meter::Meter;
use warren_node_core::stats::protocol::ClientProtocol;
use warren_session_host::{LoginError, MessageCounts, ProtocolSession as _};
use warren_stream_protocol::{Config, Host as _, Permission, Phase, ResponseCode, Session, Stall};

/// How often a connection with group members checks this node's lease.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The settings of one listener for the stream protocol.
#[derive(Clone, Debug)]
pub struct StreamListener {
    /// The host that clients are told to use. By default, it is the address that they connected to.
    pub advertised_host: Option<String>,
    /// The port that clients are told to use. By default, it is the port that they connected to.
    pub advertised_port: Option<u16>,
    /// Maximum frame size in bytes.
    pub frame_max: u32,
}

impl Default for StreamListener {
    fn default() -> Self {
        Self {
            advertised_host: None,
            advertised_port: None,
            frame_max: 1 << 20,
        }
    }
}

/// Serves one accepted connection until it ends.
pub fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    listener: &StreamListener,
) -> impl Future<Output = ()> {
    driver::serve(handles, stream, origin, |identity, origin| StreamProtocol {
        session: Session::new(session_config(&identity.handles, origin, listener)),
        events: ConnectionEvents::new(identity.handles.clone(), identity.id),
        unread: UnreadAccount::new(
            identity.handles.clone(),
            identity.id.number,
            identity.inbox.clone(),
        ),
        listed: ListedClients::new(ListedObjects::new(
            &identity.handles.registry,
            identity.id.number,
        )),
        is_congested: false,
        host: StreamHost::new(identity),
        completions: Vec::new(),
        counts: Meter::default(),
    })
    .map(drop)
}

fn session_config(
    handles: &ConnectionHandles,
    origin: &ConnectionOrigin,
    listener: &StreamListener,
) -> Config {
    let (identity, limits) = (
        handles.cluster.identity(),
        handles.cluster.settings().limits,
    );
    let properties = [
        ("product", "RabbitMQ".to_owned()),
        ("version", identity.compatible_version),
        ("platform", "Warren".to_owned()),
        ("warren_version", identity.version),
        ("copyright", "The Warren authors".to_owned()),
        (
            "information",
            "Warren, a clustered broker for RabbitMQ clients".to_owned(),
        ),
        ("cluster_name", identity.cluster_name),
    ];
    let local_host = || Some(origin.local?.ip().to_canonical().to_string());
    let local_port = origin.local.map(|local| local.port());
    Config {
        properties: properties
            .map(|(key, value)| (key.to_owned(), value))
            .into(),
        advertised_host: listener
            .advertised_host
            .clone()
            .or_else(local_host)
            .unwrap_or_default(),
        advertised_port: listener.advertised_port.or(local_port).unwrap_or_default(),
        initial_frame_max: limits.initial_frame_max,
        frame_max: listener.frame_max,
        heartbeat_s: limits.heartbeat_s,
        message_max: limits.message_max,
        certificate_user: origin.certificate_user(),
    }
}

struct StreamProtocol {
    session: Session,
    host: StreamHost,
    unread: UnreadAccount,
    /// Whether congestion has limited the last iteration's output.
    is_congested: bool,
    /// The results of the operations that have finished since the last iteration.
    completions: Vec<Completion>,
    counts: Meter<MessageCounts>,
    events: ConnectionEvents,
    listed: ListedClients,
}

impl Protocol for StreamProtocol {
    type Session = Session;
    const PROFILE: &'static Profile = &Profile {
        protocol: ClientProtocol::Stream,
        login: LoginProtocol::Stream,
        log_name: "stream",
        close_request: "a Close frame",
        close_response: "the response to Close",
        success_code: ResponseCode::Ok as u16,
        forced_code: 0,
    };

    fn parts(&mut self) -> (&mut Session, &mut ClientIdentity) {
        (&mut self.session, &mut self.host.identity)
    }

    fn input_max(&self) -> Option<usize> {
        Some(self.session.frame_limit() + READ_MAX)
    }

    fn is_blocked(&self) -> bool {
        self.session.stall() == Some(Stall::Blocked)
    }

    fn has_yielded(&self) -> bool {
        self.session.stall() == Some(Stall::Yielded)
    }

    fn deadline(&self) -> Option<Instant> {
        let until = |at_ms: u64| Duration::from_millis(at_ms.saturating_sub(self.host.now_ms()));
        let delays = [
            self.is_blocked().then_some(RECHECK_INTERVAL),
            (!self.host.memberships.is_empty()).then_some(LEASE_CHECK_INTERVAL),
            self.session.next_deadline_ms().map(until),
        ];
        let delay = delays.into_iter().flatten().min()?;
        Some(Instant::now() + delay)
    }

    fn unread(&mut self) -> &mut UnreadAccount {
        &mut self.unread
    }

    fn throttle(&mut self) -> &mut Throttle {
        &mut self.host.throttle
    }

    fn awaits_empty_output(&self) -> bool {
        self.is_congested
    }

    fn poll_operations(&mut self, cx: &mut Context<'_>) -> bool {
        self.host.poll_completions(&mut self.completions, cx);
        !self.completions.is_empty()
    }

    fn tick(&mut self, now: Instant, _: usize) {
        self.counts.tick(now);
    }

    fn begin_iteration(&mut self, now: Instant, is_reading: bool) {
        self.make_reservations(is_reading);
        self.host.refresh(&mut self.session, now);
        self.events.follow_bindings(false);
    }

    fn handle_message<S>(&mut self, message: InboxMessage, _: &mut ClientSocket<S>) {
        // A snapshot of the routing table reports no events.
        if let InboxMessage::ConsumerGroupChanged
        | InboxMessage::MembersChanged
        | InboxMessage::TableReplaced = message
        {
            self.host.update_roles(&mut self.session);
        }
    }

    fn process<S>(&mut self, socket: &mut ClientSocket<S>, _: Wakeup) {
        for completion in self.completions.drain(..) {
            self.host.complete(&mut self.session, completion);
        }
        self.host.throttle.take_retry();
        if socket.has_room_for_responses(self.session.out()) {
            let used = self.session.input(socket.input(), &mut self.host);
            socket.consume(used);
        }
    }

    /// Delivers chunks until the client has enough output to read.
    fn deliver_from_streams<S>(
        &mut self,
        socket: &ClientSocket<S>,
        is_behind: bool,
    ) -> Option<usize> {
        let room = WRITE_HIGH.saturating_sub(socket.pending(self.session.out()));
        let allowance = self.unread.stream_allowance(is_behind, room);
        self.is_congested = allowance.is_congested;
        let delivered = self.host.deliver(&mut self.session, allowance);
        self.counts.total.deliver_no_ack += delivered.messages;
        delivered.waiting_bytes
    }

    fn make_reservations(&mut self, is_reading: bool) {
        self.unread.reserve_next(is_reading, |_| true, |_| false);
    }

    fn end_iteration(&mut self, wakeup: Wakeup) {
        if wakeup.is_timer {
            self.session.check_deadlines(&mut self.host);
        }
        if self.session.phase() == Phase::Ending && self.host.is_idle() {
            self.session.finish();
        }
        (self.counts.total.publish, self.counts.total.confirm) = self.session.publish_totals();
        if let Some(errors) = self.session.take_errors() {
            self.host
                .identity
                .handles
                .counters
                .add_stream_errors(errors);
        }
        self.listed.update(&self.session);
    }

    fn complete_login(&mut self, result: Result<(), LoginError>) {
        self.session.complete_login(result, &mut self.host);
    }

    fn review_access(&mut self) -> Result<(), Refusal> {
        let identity = &self.host.identity;
        let (user, vhost) = (identity.principal(), identity.vhost());
        // Requests ask an authorization backend themselves.
        if user.asks_backend() && self.session.streams_in_use().next().is_none() {
            return Ok(());
        }
        let admitted = identity.check_vhost();
        let table = identity.handles.cluster.metadata().table().read();
        // Check every stream, so that a backend gets all questions at once.
        let mut is_permitted = true;
        for (_, name, permission) in self.session.streams_in_use() {
            let access = match permission {
                Permission::Write => Access::Write,
                Permission::Read | Permission::ReadOrWrite => Access::Read,
            };
            is_permitted &= user.allows(&table, vhost, access, "queue", name);
        }
        drop(table);
        if identity.conclude_review() {
            admitted?;
            if !is_permitted {
                self.session.review_permissions(&mut self.host);
            }
        }
        Ok(())
    }

    fn negotiated(&self) -> ConnectionInfo {
        ConnectionInfo {
            client_properties: status::field_table(self.session.client_properties()),
            frame_max: self.session.frame_limit() as u32,
            ..ConnectionInfo::default()
        }
    }

    fn opened(&mut self) {
        self.events.enable();
        self.events.follow_bindings(true);
    }

    fn close(&mut self, reason: &str) {
        self.session.abort(reason, &mut self.host);
    }

    fn disconnect(&mut self) {
        self.events.end();
        self.session.disconnect(&mut self.host);
        self.host.identity.release_usage();
    }

    fn describe(
        &mut self,
        mut status: ConnectionStatus,
        _: Duration,
        detail: ConnectionDetail,
        reply: oneshot::Sender<ConnectionStatus>,
    ) {
        status.stats = self.counts.stats(Instant::now());
        if detail == ConnectionDetail::Consumers {
            self.describe_clients(status, reply);
        } else {
            drop(reply.send(status));
        }
    }

    fn gauges(&self) -> ClientGauges {
        ClientGauges {
            publishers: self.session.publishers().count() as u64,
            consumers: self.session.subscriptions().count() as u64,
            ..ClientGauges::default()
        }
    }

    fn holds_deliveries(&self) -> bool {
        false
    }

    fn counts(&self) -> MessageCounts {
        self.counts.total
    }
}
