//! The state machine of one connection: it splits the input into frames, dispatches them, and
//! closes the connection.

mod groups;
mod handshake;
mod permissions;
pub(crate) mod publishers;
mod refused_ids;
mod requests;
pub(crate) mod subscriptions;

use crate::frame::client::ClientFrame;
use crate::frame::wire::{FrameWriter, RequestId, SIZE_BYTES};
use crate::frame::{ResponseCode, key};
use crate::host::{Host, StreamKey};
use crate::{ErrorCounts, Pairs};
use publishers::Publishers;
use requests::Requests;
use std::collections::BTreeMap;
use subscriptions::Subscription;
use warren_session_host::{CloseCause, ProtocolSession, SessionView, Stage};

/// One call of [`Session::input`] stops after it has decompressed or written this many bytes, so
/// that small frames with large effects cannot occupy the thread or fill the output.
const WORK_PER_INPUT: usize = 1 << 20;
/// Maximum length of a publisher reference, a consumer name or a user name, in bytes.
const NAME_MAX: usize = 255;
/// The offset of the publisher id in a Publish frame, after its key and version.
const PUBLISHER_ID_AT: usize = 4;

/// What the server announces and enforces.
#[derive(Clone, Debug)]
pub struct Config {
    /// The server's peer properties.
    pub properties: Pairs,
    /// The host at which clients reach this node.
    pub advertised_host: String,
    /// The port at which clients reach this node.
    pub advertised_port: u16,
    /// Maximum frame size in bytes until the connection is open.
    pub initial_frame_max: u32,
    /// The largest frame size that a client may negotiate.
    pub frame_max: u32,
    /// The proposed heartbeat interval in seconds; 0 proposes no heartbeats.
    pub heartbeat_s: u16,
    /// Maximum size of an encoded message in bytes.
    pub message_max: u64,
    /// The user that the client's verified TLS certificate names.
    pub certificate_user: Option<String>,
}

/// The stage of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// No frame has arrived yet.
    Connected,
    /// The client has yet to send its credentials.
    Authenticating,
    /// The host is checking the credentials.
    Login,
    /// Waiting for the client's Tune.
    Tuning,
    /// Waiting for Open.
    Opening,
    /// Open.
    Running,
    /// The client has sent Close. The host calls [`Session::finish`] once its work is complete.
    Ending,
    /// The server has sent Close, and waits for the response.
    Closing,
    /// The socket can be closed once the output is written.
    Closed,
}

/// The reason why [`Session::input`] left a complete frame unprocessed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stall {
    /// The frame must wait until the host has completed an operation.
    Pending,
    /// The host is not ready. Retry after a delay.
    Blocked,
    /// A publish waits for its rate. Retry at the time that the host has chosen.
    Throttled,
    /// The call has done its share of work. Retry once the output has room.
    Yielded,
}

/// The state of one connection.
pub struct Session {
    config: Config,
    phase: Phase,
    out: Vec<u8>,
    stall: Option<Stall>,
    /// Bytes decompressed during the current call of [`Self::input`].
    decompressed: usize,
    /// The rest of an oversized frame, which is discarded as it arrives.
    discard: usize,
    client_properties: Pairs,
    /// Whether the client needs a chunk for each sub-entry batch.
    isolates_sub_batches: bool,
    client: String,
    mechanism: String,
    user: String,
    vhost: String,
    /// The SaslAuthenticate request that the host is checking.
    login_request: Option<RequestId>,
    /// Whether the first login succeeded.
    login_succeeded: Option<bool>,
    /// The reason why that login was refused, for the log.
    refused_login: Option<String>,
    frame_max: u32,
    heartbeat_s: u16,
    deliver_version: u16,
    /// The client's Close request, until it is answered.
    close_request: Option<RequestId>,
    close_cause: Option<CloseCause>,
    /// The last number issued as a ticket, a serial or a correlation id.
    last_serial: u64,
    /// The errors that the host has yet to take.
    errors: ErrorCounts,
    requests: Requests,
    publishers: Publishers,
    subscriptions: BTreeMap<u8, Subscription>,
}

impl Session {
    /// Creates the session of a connection that was just accepted.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            phase: Phase::Connected,
            out: Vec::new(),
            stall: None,
            decompressed: 0,
            discard: 0,
            client_properties: Pairs::new(),
            isolates_sub_batches: false,
            client: String::new(),
            mechanism: String::new(),
            user: String::new(),
            vhost: String::new(),
            login_request: None,
            login_succeeded: None,
            refused_login: None,
            frame_max: config.frame_max,
            heartbeat_s: 0,
            deliver_version: 1,
            close_request: None,
            close_cause: None,
            last_serial: 0,
            errors: ErrorCounts::default(),
            requests: Requests::default(),
            publishers: Publishers::default(),
            subscriptions: BTreeMap::new(),
            config,
        }
    }

    /// Processes complete frames at the start of `input`, and returns the number of bytes used. If
    /// a complete frame remains, [`Self::stall`] says why.
    pub fn input(&mut self, input: &[u8], host: &mut impl Host) -> usize {
        (self.stall, self.decompressed) = (None, 0);
        let (mut rest, out_before) = (input, self.out.len());
        loop {
            if matches!(self.phase, Phase::Ending | Phase::Closed) {
                return input.len();
            }
            let discarded = self.discard.min(rest.len());
            (rest, self.discard) = (&rest[discarded..], self.discard - discarded);
            let Some((size, body)) = rest.split_first_chunk::<SIZE_BYTES>() else {
                break;
            };
            let size = u32::from_be_bytes(*size) as usize;
            if size > self.frame_limit() {
                let reason = format!(
                    "frame too large: {size} bytes, but the limit is {}",
                    self.frame_limit()
                );
                self.fail(ResponseCode::FrameTooLarge, reason, host);
                (rest, self.discard) = (body, size);
                continue;
            }
            let Some((frame, next)) = body.split_at_checked(size) else {
                break;
            };
            self.stall = if self.decompressed + self.out.len() - out_before >= WORK_PER_INPUT {
                Some(Stall::Yielded)
            } else {
                self.check_ready(frame, host).err()
            };
            if self.stall.is_some() {
                break;
            }
            match ClientFrame::decode(frame) {
                Ok(frame) if self.awaits_permissions(&frame, host) => {
                    self.stall = Some(Stall::Pending);
                    break;
                }
                Ok(ClientFrame::Publish { entries, .. })
                    if self.phase == Phase::Running && !host.pay_for(&entries) =>
                {
                    self.stall = Some(Stall::Throttled);
                    break;
                }
                Ok(frame) => self.dispatch(frame, host),
                Err(error) => self.fail(ResponseCode::UnknownFrame, error.to_string(), host),
            }
            rest = next;
        }
        input.len() - rest.len()
    }

    /// Checks whether a frame can be processed now. Only its first bytes are read, because a stalled
    /// frame is checked many times.
    fn check_ready(&mut self, frame: &[u8], host: &mut impl Host) -> Result<(), Stall> {
        if self.login_request.is_some() {
            return Err(Stall::Pending);
        }
        let command = frame
            .first_chunk()
            .map_or(0, |key| u16::from_be_bytes(*key));
        let needs_host = !matches!(
            command,
            key::CREDIT | key::HEARTBEAT | key::CLOSE | key::RESPONSE..
        );
        if self.phase != Phase::Running || !needs_host {
            return Ok(());
        }
        if !self.requests.has_room() || (command == key::PUBLISH && !self.publishers.has_room()) {
            return Err(Stall::Pending);
        }
        let publisher = frame
            .get(PUBLISHER_ID_AT)
            .filter(|_| command == key::PUBLISH);
        if publisher.is_some() && !host.pay_for(&[]) {
            return Err(Stall::Throttled);
        }
        match host.may_look_up() {
            Ok(true) if publisher.is_none_or(|id| self.publishers.may_publish(*id, host)) => Ok(()),
            Ok(_) => Err(Stall::Blocked),
            Err(reason) => {
                self.fail(ResponseCode::InternalError, reason.to_string(), host);
                Ok(())
            }
        }
    }

    fn dispatch(&mut self, frame: ClientFrame<'_>, host: &mut impl Host) {
        match (self.phase, frame) {
            (_, ClientFrame::Heartbeat) => {}
            (
                _,
                ClientFrame::Close {
                    request,
                    code,
                    reason,
                },
            ) => self.begin_ending(request, code, reason, host),
            (Phase::Closing, ClientFrame::CloseResponse) => self.phase = Phase::Closed,
            (Phase::Closing, _) => {}
            (_, ClientFrame::Handshake(id, request)) => self.handshake(id, request, host),
            (
                Phase::Tuning,
                ClientFrame::Tune {
                    frame_max,
                    heartbeat_s,
                },
            ) => self.tune(frame_max, heartbeat_s),
            (Phase::Running, ClientFrame::Request(id, request)) => self.serve(id, request, host),
            (Phase::Running, ClientFrame::Publish { publisher, entries }) => {
                self.publish(publisher, &entries, host)
            }
            (
                Phase::Running,
                ClientFrame::Credit {
                    subscription,
                    chunks,
                },
            ) => self.add_credit(subscription, chunks),
            (
                Phase::Running,
                ClientFrame::StoreOffset {
                    name,
                    stream,
                    offset,
                },
            ) => self.store_offset(name, stream, offset, host),
            (Phase::Running, ClientFrame::ConsumerUpdateResponse { correlation, start }) => {
                self.consumer_updated(correlation, start, host)
            }
            _ => self.fail_unexpected(host),
        }
    }

    fn begin_ending(&mut self, request: RequestId, code: u16, reason: &str, host: &mut impl Host) {
        let reason = &reason[..reason.floor_char_boundary(NAME_MAX)];
        self.close_cause
            .get_or_insert_with(|| CloseCause::by_client(code, reason));
        self.end_subscriptions(|_| true, host);
        (self.phase, self.close_request) = (Phase::Ending, Some(request));
    }

    /// Answers the client's Close. The host calls this when all operations have completed, so that
    /// the client's next connection sees their effects.
    pub fn finish(&mut self) {
        if let Some(request) = self.close_request.take() {
            self.respond(request, ResponseCode::Ok);
            self.phase = Phase::Closed;
        }
    }

    /// Ends the connection without a Close frame. Clients treat that as a failure and reconnect,
    /// whereas some take a Close frame as final.
    pub fn abort(&mut self, reason: &str, host: &mut impl Host) {
        self.end_subscriptions(|_| true, host);
        self.drop_connection(0, reason.to_owned());
    }

    /// Ends all subscriptions after the socket has closed, which makes members leave their groups.
    pub fn disconnect(&mut self, host: &mut impl Host) {
        self.end_subscriptions(|_| true, host);
    }

    /// Closes the connection because of an error. Before it is open, no Close frame is sent.
    fn fail(&mut self, code: ResponseCode, reason: String, host: &mut impl Host) {
        if self.phase == Phase::Closing {
            return;
        }
        self.errors.record(code);
        let is_open = self.phase == Phase::Running;
        if is_open {
            self.end_subscriptions(|_| true, host);
            let correlation = self.next_serial() as u32;
            FrameWriter::new(&mut self.out, key::CLOSE)
                .u32(correlation)
                .code(code)
                .string(&reason);
        }
        self.drop_connection(code as u16, reason);
        if is_open {
            self.phase = Phase::Closing;
        }
    }

    fn fail_unexpected(&mut self, host: &mut impl Host) {
        let reason = format!("unexpected frame in phase {:?}", self.phase);
        self.fail(ResponseCode::UnknownFrame, reason, host);
    }

    fn drop_connection(&mut self, code: u16, reason: String) {
        let cause = CloseCause::by_server(code, reason);
        self.close_cause.get_or_insert(cause);
        (self.phase, self.login_request, self.close_request) = (Phase::Closed, None, None);
    }

    /// Removes the publishers and subscriptions of a deleted stream, and tells the client if it had
    /// any.
    pub fn stream_deleted(&mut self, stream: StreamKey, host: &mut impl Host) {
        let published = self.publishers.remove_all(stream);
        let subscribed = self.end_subscriptions(|subscription| subscription.stream == stream, host);
        if let (Some(name), Phase::Running) = (published.or(subscribed), self.phase) {
            self.errors.record(ResponseCode::StreamUnavailable);
            FrameWriter::new(&mut self.out, key::METADATA_UPDATE)
                .code(ResponseCode::StreamUnavailable)
                .string(&name);
        }
    }

    fn respond(&mut self, request: RequestId, code: ResponseCode) -> FrameWriter<'_> {
        self.errors.record(code);
        FrameWriter::response(&mut self.out, request, code)
    }

    fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    /// Returns the size of the largest frame that is accepted now, excluding its length prefix.
    #[must_use]
    pub fn frame_limit(&self) -> usize {
        let is_open = matches!(self.phase, Phase::Running | Phase::Closing);
        (if is_open {
            self.frame_max
        } else {
            self.config.initial_frame_max
        }) as usize
    }

    /// Returns the errors since the previous call, if there were any.
    #[inline]
    pub fn take_errors(&mut self) -> Option<ErrorCounts> {
        self.errors.take()
    }

    /// Returns the stage of the connection.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns why the last call of [`Self::input`] left a complete frame unprocessed.
    #[must_use]
    pub fn stall(&self) -> Option<Stall> {
        self.stall
    }
}

impl ProtocolSession for Session {
    #[inline]
    fn out(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    #[inline]
    fn view(&self) -> SessionView<'_> {
        SessionView {
            stage: match self.phase {
                Phase::Connected => Stage::Connected,
                Phase::Authenticating | Phase::Tuning | Phase::Opening => Stage::Handshake,
                Phase::Login => Stage::Login,
                Phase::Running => Stage::Running,
                Phase::Ending => Stage::Ending,
                Phase::Closing => Stage::Closing,
                Phase::Closed => Stage::Closed,
            },
            user: &self.user,
            vhost: &self.vhost,
            client: &self.client,
            mechanism: &self.mechanism,
            login_succeeded: self.login_succeeded,
            refused_login: self.refused_login.as_deref(),
            heartbeat_s: self.heartbeat_s,
            channels: 0,
            close_cause: self.close_cause.as_ref(),
        }
    }

    fn heartbeat(&mut self) {
        FrameWriter::new(&mut self.out, key::HEARTBEAT);
    }
}
