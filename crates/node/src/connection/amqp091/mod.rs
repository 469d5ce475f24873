//! The adapter for AMQP 0-9-1, which runs a [`Session`] on the [`driver`] with a [`QueueClient`] as
//! its host.
//!
//! Reading stops while too many published bytes are in flight. While the node cannot accept
//! publishes, it continues only until the read buffer is full.

#[cfg(test)]
mod tests;

use super::ConnectionHandles;
use super::driver::socket::{ClientSocket, READ_MAX};
use super::driver::{self, Accepted, Profile, Protocol, Wakeup};
use super::header::ProtocolHeader;
use super::identity::ClientIdentity;
use super::queues::QueueClient;
use super::registry::{ClientGauges, ConnectionInfo, ConnectionOrigin};
use super::unread::UnreadAccount;
use crate::auth::login::counts::LoginProtocol;
use crate::auth::principal::Principal;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::rpc::ConnectionDetail;
use crate::publish::Publisher;
use crate::stats::connection::{ChannelInfo, ConnectionStatus};
use crate::stats::meter;
use crate::stats::protocol::ClientProtocol;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_host::{LoginError, MessageCounts, ProtocolSession as _, QueueSession as _, Stage};
use warren_links::LocalRouting;
use warren_protocol::CONNECTION_FORCED;
use warren_session::Session;

/// The settings of a shovel's or federation link's session.
pub(crate) struct LinkSession {
    /// The EXTERNAL mechanism logs in as this principal.
    pub(crate) principal: Principal,
    /// `None` for the local operator, whose client is not a link.
    pub(crate) routing: Option<LocalRouting>,
    /// The source of a shovel from one queue to another in the same virtual host.
    pub(crate) moves_from: Option<String>,
}

/// Serves one accepted connection, or the session of a link, until it ends. Returns the connection
/// of a client that speaks AMQP 1.0 instead, which a link never does.
pub(crate) fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    link: Option<LinkSession>,
) -> impl Future<Output = Option<Box<Accepted<S>>>> {
    driver::serve(handles, stream, origin, |identity, origin| {
        Amqp091::new(identity, origin, link)
    })
}

struct Amqp091 {
    session: Session,
    queues: QueueClient,
    header: ProtocolHeader,
}

impl Amqp091 {
    fn new(identity: ClientIdentity, origin: &ConnectionOrigin, link: Option<LinkSession>) -> Self {
        let cluster = &identity.handles.cluster;
        let mut session = Session::new(identity.id, cluster.identity(), cluster.settings().limits);
        if let Some(user) = origin.certificate_user() {
            session.set_certificate_user(user);
        }
        let mut queues = QueueClient::new(identity);
        let mut header = ProtocolHeader::Incomplete;
        if let Some(link) = link {
            header = ProtocolHeader::Other;
            session.set_certificate_user(link.principal.name().to_owned());
            queues.identity.set_principal(link.principal);
            if let Some(routing) = link.routing {
                session.carry_native_parts();
                queues.unread.assign_to_link();
                queues.publisher.ignores_cc = routing == LocalRouting::KeyOnly;
                queues.link_routing = Some(routing);
                queues.moves_from = link.moves_from;
            }
        }
        Self {
            session,
            queues,
            header,
        }
    }

    /// Passes buffered input to the session.
    fn process_input<S>(&mut self, socket: &mut ClientSocket<S>) {
        let Self {
            session, queues, ..
        } = self;
        // A reply may have uncovered a publish in a backlog, and found the node blocked.
        let was_blocked = queues.take_retry() || session.has_backlog();
        let before = socket.input().len();
        if before == 0 && !was_blocked {
            return;
        }
        if was_blocked {
            session.resume(queues);
        }
        let done = session.input(socket.input(), queues);
        socket.consume(done);
        // If complete frames remain, the session is waiting for the timer or for an inbox message.
        if queues.record_backlog(|| before > done || session.has_backlog())
            && let Some(reason) = queues.blocked_reason()
        {
            session.set_blocked(Some(reason));
        }
    }
}

impl Protocol for Amqp091 {
    type Session = Session;
    const PROFILE: &'static Profile = &Profile {
        protocol: ClientProtocol::Amqp091,
        login: LoginProtocol::Amqp,
        log_name: "AMQP",
        close_request: "connection.close",
        close_response: "connection.close-ok",
        success_code: 200,
        forced_code: CONNECTION_FORCED,
    };

    fn parts(&mut self) -> (&mut Session, &mut ClientIdentity) {
        (&mut self.session, &mut self.queues.identity)
    }

    fn unread(&mut self) -> &mut UnreadAccount {
        &mut self.queues.unread
    }

    fn declines(&self) -> bool {
        self.header == ProtocolHeader::Amqp10 && self.session.view().stage == Stage::Connected
    }

    /// The limit is a complete single-frame publish plus a margin.
    fn input_max(&self) -> Option<usize> {
        let limits = &self.queues.identity.handles.cluster.settings().limits;
        let input_max = match limits.frame_max as usize {
            0 => limits.message_max as usize + READ_MAX,
            frame_max => READ_MAX.max(frame_max * 4),
        };
        self.queues.has_room().then_some(input_max)
    }

    fn is_blocked(&self) -> bool {
        self.queues.is_blocked()
    }

    fn retry_at(&self) -> Option<Instant> {
        self.queues.retry_at()
    }

    fn deadline(&self) -> Option<Instant> {
        self.queues.next_deadline(&self.session)
    }

    fn tick(&mut self, _: Instant, samples: usize) {
        (0..samples).for_each(|_| self.session.sample_counts());
    }

    fn begin_iteration(&mut self, now: Instant, is_reading: bool) {
        self.queues.begin_iteration(&self.session, now, is_reading);
    }

    fn handle_message<S>(&mut self, message: InboxMessage, socket: &mut ClientSocket<S>) {
        if matches!(message, InboxMessage::AlarmsChanged) && !self.queues.is_blocked_by_alarm() {
            self.session.set_blocked(None);
        }
        self.queues
            .handle_message(&mut self.session, message, socket);
    }

    fn process<S>(&mut self, socket: &mut ClientSocket<S>, wakeup: Wakeup) {
        if self.header == ProtocolHeader::Incomplete {
            self.header = ProtocolHeader::of(socket.input());
        }
        if self.header == ProtocolHeader::Other && (wakeup.has_input || wakeup.is_timer) {
            self.process_input(socket);
        }
        self.queues.advance(&mut self.session, wakeup.is_timer);
    }

    fn deliver_from_streams<S>(&mut self, _: &ClientSocket<S>, is_behind: bool) -> Option<usize> {
        self.queues
            .deliver_from_streams(&mut self.session, is_behind)
    }

    fn make_reservations(&mut self, is_reading: bool) {
        self.queues.make_reservations(&self.session, is_reading);
    }

    fn end_iteration(&mut self, _: Wakeup) {
        self.session.flush_confirms();
    }

    fn complete_login(&mut self, result: Result<(), LoginError>) {
        self.session.complete_login(result, &mut self.queues);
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

    fn opened(&mut self) {
        self.queues.recognize_link(self.session.client_properties());
        self.queues.opened(&self.session);
    }

    fn close(&mut self, reason: &str) {
        self.queues.force_close(&mut self.session, reason);
    }

    fn disconnect(&mut self) {
        self.queues.disconnect();
    }

    fn into_unfinished_publisher(self) -> Option<Publisher> {
        self.queues.into_unfinished_publisher()
    }

    fn describe(
        &mut self,
        mut status: ConnectionStatus,
        period: Duration,
        detail: ConnectionDetail,
        reply: oneshot::Sender<ConnectionStatus>,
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
        if detail == ConnectionDetail::Consumers {
            status.consumers = self.queues.consumers(&self.session);
        }
        drop(reply.send(status));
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

    fn report_routing(&mut self, now: Instant) {
        self.queues
            .publisher
            .count_traffic(Self::PROFILE.protocol, now);
    }

    fn unfinished_bytes(&self) -> u64 {
        self.session.unfinished_bytes()
    }

    fn spare_bytes(&self) -> u64 {
        self.queues.publisher.spare_bytes() as u64
    }

    fn release_spare_memory(&mut self) {
        self.queues.publisher.release_spare_memory();
    }
}
