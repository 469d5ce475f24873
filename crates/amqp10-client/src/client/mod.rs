//! The client's state, and the frames that it sends.

mod attach;
mod input;

use crate::link::{CreditMode, Link, LinkId, SettleMode};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use warren_amqp10::{
    AMQP_HEADER, Begin, Close, DeliveryState, Disposition, Flow, MIN_MAX_FRAME_SIZE, Open,
    OwnedMap, Role, SASL_HEADER, SaslInit, Transfer,
};

const CHANNEL: u16 = 0;

/// A SASL mechanism.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mechanism {
    /// A user and a password.
    Plain,
    /// The client's certificate.
    External,
    /// No credentials.
    Anonymous,
}

/// The limits and properties that the broker has announced in its `open` and `begin`.
#[derive(Debug, Default)]
pub struct Broker {
    /// Its connection properties.
    pub properties: OwnedMap,
    /// How long the client may be silent, or 0 for no limit.
    pub idle_timeout_ms: u32,
    /// Whether it supports the link pairs that management requests need.
    pub has_link_pairs: bool,
    /// The highest handle that the client may use.
    pub handle_max: u32,
}

/// The login and the limits of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Options<'a> {
    /// The name of the client.
    pub container_id: &'a str,
    /// Further connection properties.
    pub properties: &'a [(&'a str, &'a str)],
    /// How to log in.
    pub mechanism: Mechanism,
    /// The user, for [`Mechanism::Plain`].
    pub user: &'a str,
    /// The user's password.
    pub password: &'a str,
    /// The virtual host.
    pub vhost: &'a str,
    /// The `hostname` to send instead of the one that selects `vhost`.
    pub hostname: Option<&'a str>,
    /// How long the broker may be silent. The caller enforces it.
    pub idle_timeout_ms: Option<u32>,
    /// The size of the largest encoded message that the client buffers.
    pub message_max: u64,
    /// The largest frame in either direction.
    pub max_frame_size: u32,
    /// The number of transfer frames that the broker may send ahead.
    pub incoming_window: u32,
}

impl<'a> Options<'a> {
    /// Returns the options of the default user, with generous limits.
    #[must_use]
    pub const fn guest(container_id: &'a str) -> Self {
        Self {
            container_id,
            user: "guest",
            password: "guest",
            vhost: "/",
            properties: &[],
            mechanism: Mechanism::Plain,
            hostname: None,
            idle_timeout_ms: None,
            message_max: u64::MAX,
            max_frame_size: 131_072,
            incoming_window: 100_000,
        }
    }
}

/// The input that the client expects next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    SaslHeader,
    SaslOutcome,
    AmqpHeader,
    Begin,
    Open,
    Closing,
    Closed,
}

/// One connection with one session. Attach links only after [`Self::is_waiting`] has become false.
///
/// Delivery ids do not wrap around, so a client carries at most 2³² messages in each direction.
#[derive(Debug)]
pub struct Client {
    phase: Phase,
    broker: Broker,
    message_max: u64,
    output: Vec<u8>,
    /// The header, `open` and `begin`, which follow the login.
    opening: Vec<u8>,
    max_frame_size: u32,
    outgoing_frame_size: u32,
    full_window: u32,
    incoming_window: u32,
    next_incoming_id: u32,
    remote_window: u32,
    next_outgoing_id: u32,
    next_delivery_id: u32,
    links: Vec<Link>,
    remote_handles: BTreeMap<u32, LinkId>,
    /// The handles of detached links.
    free_handles: Vec<u32>,
    /// The rest of a message that did not fit the broker's window.
    unsent: Option<(Transfer<'static>, Vec<u8>)>,
}

impl Client {
    /// Creates a client, whose first output starts the login.
    #[must_use]
    pub fn new(options: &Options<'_>) -> Self {
        Self {
            phase: Phase::SaslHeader,
            broker: Broker::default(),
            message_max: options.message_max,
            output: login_frames(options),
            opening: opening_frames(options),
            max_frame_size: options.max_frame_size,
            outgoing_frame_size: MIN_MAX_FRAME_SIZE,
            full_window: options.incoming_window,
            incoming_window: options.incoming_window,
            next_incoming_id: 0,
            remote_window: 0,
            next_outgoing_id: 0,
            next_delivery_id: 0,
            links: Vec::new(),
            remote_handles: BTreeMap::new(),
            free_handles: Vec::new(),
            unsent: None,
        }
    }

    /// Returns the bytes to send. The caller removes those that it has written.
    pub fn poll_output(&mut self) -> &mut Vec<u8> {
        if self.phase == Phase::Open && self.incoming_window <= self.full_window / 2 {
            self.reopen_window().encode(CHANNEL, &mut self.output);
        }
        &mut self.output
    }

    /// Returns whether the handshake, an attach, a detach, a send or the close is incomplete.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        !matches!(self.phase, Phase::Open | Phase::Closed)
            || self.unsent.is_some()
            || self.links.iter().any(Link::is_waiting)
    }

    /// Describes the broker, once the handshake is complete.
    #[must_use]
    pub fn broker(&self) -> &Broker {
        &self.broker
    }

    /// Returns whether the broker's session window has room for a transfer.
    #[must_use]
    pub fn has_window(&self) -> bool {
        self.remote_window > 0
    }

    /// Returns the size of the part of a message that waits for the session window.
    #[must_use]
    pub fn unsent_bytes(&self) -> usize {
        self.unsent.as_ref().map_or(0, |(_, rest)| rest.len())
    }

    /// Returns the buffered size of the incomplete deliveries.
    #[must_use]
    pub fn incomplete_bytes(&self) -> usize {
        let partial = self.links.iter().filter_map(|link| link.partial.as_ref());
        partial.map(|delivery| delivery.payload.len()).sum()
    }

    /// Changes [`Options::message_max`]. It must not grow while a message is being skipped.
    pub fn set_message_max(&mut self, message_max: u64) {
        self.message_max = message_max;
    }

    /// Returns a link's remaining credit.
    #[must_use]
    pub fn credit(&self, link: LinkId) -> u32 {
        self.links[link.0 as usize].credit
    }

    /// Returns whether a drain or an echo of this link is unanswered.
    #[must_use]
    pub fn awaits_flow(&self, link: LinkId) -> bool {
        self.links[link.0 as usize].awaited != CreditMode::Plain
    }

    /// Replaces the credit of a receiving link, which must not [await a flow](Self::awaits_flow).
    pub fn set_credit(&mut self, link: LinkId, credit: u32, mode: CreditMode) {
        let state = &mut self.links[link.0 as usize];
        state.set_credit(credit, mode);
        let flow = Flow {
            handle: Some(state.handle),
            delivery_count: state.delivery_count,
            link_credit: Some(credit),
            drain: mode == CreditMode::Drain,
            echo: mode == CreditMode::Echo,
            ..self.reopen_window()
        };
        flow.encode(CHANNEL, &mut self.output);
    }

    /// Sends a message and returns its delivery id, or `None` if credit or window is lacking.
    pub fn try_send(&mut self, link: LinkId, message: &[u8]) -> Option<u32> {
        if self.credit(link) == 0 || self.remote_window == 0 {
            return None;
        }
        let link = &mut self.links[link.0 as usize];
        link.use_credit(1);
        let id = self.next_delivery_id;
        self.next_delivery_id = id.checked_add(1)?;
        let first = Transfer {
            handle: link.handle,
            delivery_id: Some(id),
            delivery_tag: Some(&id.to_be_bytes()),
            message_format: Some(0),
            settled: Some(link.is_presettled),
            ..Transfer::default()
        };
        self.write_transfers(first, message);
        Some(id)
    }

    /// Sends the outcome of received deliveries, whose links have this `mode`.
    pub fn settle(
        &mut self,
        ids: RangeInclusive<u32>,
        outcome: DeliveryState<'_>,
        mode: SettleMode,
    ) {
        let disposition = Disposition {
            role: Role::Receiver,
            first: *ids.start(),
            last: Some(*ids.end()),
            settled: mode != SettleMode::Second,
            state: Some(outcome),
            batchable: false,
        };
        disposition.encode(CHANNEL, &mut self.output);
    }

    /// Starts to close the connection. Frames that are in flight are ignored.
    pub fn close(&mut self) {
        (self.phase, self.unsent) = (Phase::Closing, None);
        Close::default().encode(CHANNEL, &mut self.output);
    }

    fn write_transfers(&mut self, mut transfer: Transfer<'_>, mut rest: &[u8]) {
        let continuation = Transfer {
            handle: transfer.handle,
            ..Transfer::default()
        };
        while self.remote_window > 0 {
            self.remote_window -= 1;
            self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
            let size = self.outgoing_frame_size;
            rest = &rest[transfer.encode_with_payload(CHANNEL, rest, size, &mut self.output)..];
            if rest.is_empty() {
                return;
            }
            transfer = continuation;
        }
        self.unsent = Some((continuation, rest.to_vec()));
    }

    /// Returns a flow that announces the full session window.
    fn reopen_window(&mut self) -> Flow<'static> {
        self.incoming_window = self.full_window;
        Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: self.incoming_window,
            next_outgoing_id: self.next_outgoing_id,
            outgoing_window: u32::MAX,
            ..Flow::default()
        }
    }
}

fn login_frames(options: &Options<'_>) -> Vec<u8> {
    let mut frames = SASL_HEADER.to_vec();
    let (mechanism, response) = match options.mechanism {
        Mechanism::Plain => ("PLAIN", format!("\0{}\0{}", options.user, options.password)),
        Mechanism::External => ("EXTERNAL", String::new()),
        Mechanism::Anonymous => ("ANONYMOUS", String::new()),
    };
    let init = SaslInit {
        mechanism,
        initial_response: Some(response.as_bytes()),
        hostname: None,
    };
    init.encode(&mut frames);
    frames
}

fn opening_frames(options: &Options<'_>) -> Vec<u8> {
    let mut frames = AMQP_HEADER.to_vec();
    // Only a client with properties learns why the broker refuses it.
    let properties = OwnedMap::new(|map| {
        map.symbol("platform").string("Rust");
        for (key, value) in options.properties {
            map.symbol(key).string(value);
        }
    });
    let of_vhost = format!("vhost:{}", options.vhost);
    let open = Open {
        properties: properties.elements(),
        container_id: options.container_id,
        hostname: Some(options.hostname.unwrap_or(&of_vhost)),
        idle_time_out: options.idle_timeout_ms,
        max_frame_size: options.max_frame_size,
        ..Open::default()
    };
    open.encode(CHANNEL, &mut frames);
    let begin = Begin {
        incoming_window: options.incoming_window,
        outgoing_window: u32::MAX,
        ..Begin::default()
    };
    begin.encode(CHANNEL, &mut frames);
    frames
}
