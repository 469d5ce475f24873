//! The performatives of links and their deliveries.

use super::composite::composite;
use super::field::{Field, choices};
use super::{
    AmqpError, AttachTarget, DeliveryState, MIN_MAX_FRAME_SIZE, Source, Symbols, set_frame_size,
};
use crate::encode::Encoder;
use crate::value::{Elements, Value};

choices! {
    /// A peer's end of a link.
    pub enum Role: bool {
        /// The peer sends messages.
        #[default]
        Sender = false,
        /// The peer receives messages.
        Receiver = true,
    }
}

choices! {
    /// The way in which the sender settles deliveries.
    pub enum SenderSettleMode: u8 {
        /// Every delivery is sent unsettled.
        Unsettled = 0,
        /// Every delivery is sent settled.
        Settled = 1,
        /// The sender chooses for each delivery.
        #[default]
        Mixed = 2,
    }
}

choices! {
    /// The way in which the receiver settles deliveries.
    pub enum ReceiverSettleMode: u8 {
        /// The receiver settles when it reports the outcome.
        #[default]
        First = 0,
        /// The receiver reports the outcome, and settles after the sender has.
        Second = 1,
    }
}

composite! {
    /// Attaches a link to a session.
    pub struct Attach<'a>(0x12, "attach") {
        /// The name of the link.
        Mandatory name: &'a str,
        /// This peer's number for the link.
        Mandatory handle: u32,
        /// This peer's end of the link.
        Mandatory role: Role,
        /// The sender's settlement policy.
        Optional snd_settle_mode: SenderSettleMode,
        /// The receiver's settlement policy.
        Optional rcv_settle_mode: ReceiverSettleMode,
        /// The origin of the messages. A sender refuses a link by omitting it.
        Optional source: Option<Source<'a>>,
        /// The destination of the messages. A receiver refuses a link by omitting it.
        Optional target: Option<AttachTarget<'a>>,
        /// A map from delivery tags to states, for resuming a link.
        Optional unsettled: Elements<'a>,
        /// Whether `unsettled` omits deliveries.
        Optional incomplete_unsettled: bool,
        /// The sender's first delivery count.
        Optional initial_delivery_count: Option<u32>,
        /// The largest message that this peer accepts. Zero means no limit.
        Optional max_message_size: Option<u64>,
        /// The extensions that this peer supports.
        Optional offered_capabilities: Symbols<'a>,
        /// The extensions that this peer may use if the other offers them.
        Optional desired_capabilities: Symbols<'a>,
        /// A map with symbol keys.
        Optional properties: Elements<'a>,
    }
}

composite! {
    /// Updates the flow control state of a session, and optionally of one link.
    pub struct Flow<'a>(0x13, "flow") {
        /// The id of the next transfer frame that this peer expects, once it has received `begin`.
        Optional next_incoming_id: Option<u32>,
        /// The number of transfer frames that this peer can receive.
        Mandatory incoming_window: u32,
        /// The id of the next transfer frame that this peer will send.
        Mandatory next_outgoing_id: u32,
        /// The number of transfer frames that this peer may want to send.
        Mandatory outgoing_window: u32,
        /// The link to which the remaining fields apply.
        Optional handle: Option<u32>,
        /// The sender's delivery count, as known to this peer.
        Optional delivery_count: Option<u32>,
        /// The number of deliveries that may follow `delivery_count`.
        Optional link_credit: Option<u32>,
        /// The number of messages that wait for credit.
        Optional available: Option<u32>,
        /// Whether the sender must use up or give up its credit.
        Optional drain: bool,
        /// Whether the other peer must answer with its own state.
        Optional echo: bool,
        /// A map with symbol keys.
        Optional properties: Elements<'a>,
    }
}

composite! {
    /// Carries a message, or a part of one, in the frame's payload.
    pub struct Transfer<'a>(0x14, "transfer") {
        /// This peer's number for the link.
        Mandatory handle: u32,
        /// The delivery's number in the session. Only its first transfer needs it.
        Optional delivery_id: Option<u32>,
        /// The delivery's name on the link. Only its first transfer needs it.
        Optional delivery_tag: Option<&'a [u8]>,
        /// Zero for the standard message format.
        Optional message_format: Option<u32>,
        /// Whether the sender has settled the delivery.
        Optional settled: Option<bool>,
        /// Whether another transfer of this delivery follows.
        Optional more: bool,
        /// The receiver's settlement policy for this delivery.
        Optional rcv_settle_mode: Option<ReceiverSettleMode>,
        /// The delivery's state at the sender.
        Optional state: Option<DeliveryState<'a>>,
        /// Whether the delivery is resumed from an earlier attachment.
        Optional resume: bool,
        /// Whether the receiver must discard the delivery.
        Optional aborted: bool,
        /// Whether the other peer may delay its answer.
        Optional batchable: bool,
    }
}

composite! {
    /// Reports the state of a range of deliveries.
    pub struct Disposition<'a>(0x15, "disposition") {
        /// This peer's end of the deliveries' links.
        Mandatory role: Role,
        /// The first delivery id of the range.
        Mandatory first: u32,
        /// The last delivery id of the range, which defaults to `first`.
        Optional last: Option<u32>,
        /// Whether this peer has settled the deliveries.
        Optional settled: bool,
        /// The state of the deliveries.
        Optional state: Option<DeliveryState<'a>>,
        /// Whether the other peer may delay its answer.
        Optional batchable: bool,
    }
}

composite! {
    /// Detaches a link from its session.
    pub struct Detach<'a>(0x16, "detach") {
        /// This peer's number for the link.
        Mandatory handle: u32,
        /// Whether the link is closed, as opposed to suspended.
        Optional closed: bool,
        /// The cause, if it is an error.
        Optional error: Option<AmqpError<'a>>,
    }
}

impl Transfer<'_> {
    /// Appends one frame with as much of `payload` as fits, and returns the number of bytes taken.
    /// Sets `more` if bytes remain.
    pub fn encode_with_payload(
        &self,
        channel: u16,
        payload: &[u8],
        max_frame_size: u32,
        out: &mut Vec<u8>,
    ) -> usize {
        let taken = self.encode_head(channel, payload.len(), max_frame_size, out);
        out.extend_from_slice(&payload[..taken]);
        taken
    }

    /// Like [`Self::encode_with_payload`], but the caller appends the returned number of bytes.
    pub fn encode_head(
        &self,
        channel: u16,
        payload_len: usize,
        max_frame_size: u32,
        out: &mut Vec<u8>,
    ) -> usize {
        let (start, max) = (out.len(), max_frame_size.max(MIN_MAX_FRAME_SIZE) as usize);
        // Room for at least one byte guarantees progress after an oversized performative.
        let room = |out: &[u8]| max.saturating_sub(out.len() - start).max(1);
        self.encode(channel, out);
        if payload_len > room(out) {
            out.truncate(start);
            let partial = Self {
                more: true,
                ..*self
            };
            partial.encode(channel, out);
        }
        let taken = payload_len.min(room(out));
        set_frame_size(&mut out[start..], taken);
        taken
    }
}

/// An [`Attach`] that outlives its frame, in encoded form.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnedAttach(Box<[u8]>);

impl OwnedAttach {
    /// Copies a decoded `attach`.
    #[must_use]
    pub fn new(attach: &Attach<'_>) -> Self {
        let mut encoded = Vec::new();
        attach.write(&mut Encoder::new(&mut encoded));
        Self(encoded.into())
    }

    /// Decodes the copy.
    #[must_use]
    pub fn get(&self) -> Attach<'_> {
        // The encoder's own output always decodes, so the default is never used.
        let attach = Attach::read(Value::decode_trusted(&self.0));
        attach.ok().flatten().unwrap_or_default()
    }

    /// Returns the number of bytes that the copy occupies.
    #[must_use]
    pub const fn encoded_len(&self) -> usize {
        self.0.len()
    }
}
