//! Frames and their bodies (part 2, sections 2.3 and 2.7; part 3, sections 3.4 and 3.5; part 5).
//!
//! [`Frame::decode`] splits one frame from a byte stream. Each performative has an `encode` method
//! that appends a whole frame. This layer keeps no state, and checks only the types of fields.

mod composite;
pub mod condition;
mod connection;
mod error;
mod field;
mod link;
mod sasl;
mod state;
mod symbols;
mod terminus;

use crate::encode::Encoder;
use crate::value::{DecodeError, Value};
pub use connection::{Begin, Close, End, Open};
pub use error::{AmqpError, FrameError};
use field::Field;
pub use link::{
    Attach, Detach, Disposition, Flow, OwnedAttach, ReceiverSettleMode, Role, SenderSettleMode,
    Transfer,
};
pub use sasl::{SaslChallenge, SaslCode, SaslInit, SaslMechanisms, SaslOutcome, SaslResponse};
pub use state::{DeliveryState, Modified, OUTCOMES, Received};
pub use symbols::Symbols;
pub use terminus::{AttachTarget, Coordinator, Source, Target};

/// The protocol header that starts the exchange of AMQP frames.
pub const AMQP_HEADER: [u8; 8] = *b"AMQP\x00\x01\x00\x00";
/// The protocol header that requests an upgrade to TLS.
pub const TLS_HEADER: [u8; 8] = *b"AMQP\x02\x01\x00\x00";
/// The protocol header that starts the exchange of SASL frames.
pub const SASL_HEADER: [u8; 8] = *b"AMQP\x03\x01\x00\x00";
/// The frame size that every peer must accept.
pub const MIN_MAX_FRAME_SIZE: u32 = 512;
/// The length of the fixed part of a frame's header.
pub const FRAME_HEADER_LEN: usize = 8;
/// A frame without a body, which serves as a heartbeat.
pub const EMPTY_FRAME: [u8; 8] = [0, 0, 0, 8, 2, AMQP_FRAME, 0, 0];

const AMQP_FRAME: u8 = 0;
const SASL_FRAME: u8 = 1;

/// A decoded frame, which borrows from the input.
#[derive(Clone, PartialEq, Debug)]
pub struct Frame<'a> {
    /// The sender's number for the session. It has no meaning in a SASL frame.
    pub channel: u16,
    /// The performative, if any.
    pub body: FrameBody<'a>,
    /// The bytes after the performative. They have a meaning only in a transfer.
    pub payload: &'a [u8],
}

/// The contents of a frame.
#[derive(Clone, PartialEq, Debug)]
pub enum FrameBody<'a> {
    /// A heartbeat.
    Empty,
    /// An AMQP frame.
    Amqp(Performative<'a>),
    /// A SASL frame.
    Sasl(Sasl<'a>),
}

impl<'a> Frame<'a> {
    /// Decodes the frame at the start of `input`, and returns it with its length. Returns `None`
    /// if the frame is incomplete.
    ///
    /// # Errors
    /// Fails if the frame is malformed or larger than `max_frame_size`. The header is checked
    /// before the body has arrived.
    pub fn decode(
        input: &'a [u8],
        max_frame_size: u32,
    ) -> Result<Option<(Self, usize)>, FrameError> {
        let Some(header) = Header::decode(input, max_frame_size)? else {
            return Ok(None);
        };
        let Some(contents) = input.get(header.body_offset..header.size) else {
            return Ok(None);
        };
        let (body, payload) = FrameBody::decode(header.frame_type, contents)?;
        let frame = Self {
            channel: header.channel,
            body,
            payload,
        };
        Ok(Some((frame, header.size)))
    }

    /// Appends the frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let frame_type = match self.body {
            FrameBody::Empty | FrameBody::Amqp(_) => AMQP_FRAME,
            FrameBody::Sasl(_) => SASL_FRAME,
        };
        write_frame(frame_type, self.channel, out, |encoder| {
            match &self.body {
                FrameBody::Empty => {}
                FrameBody::Amqp(performative) => performative.write(encoder),
                FrameBody::Sasl(sasl) => sasl.write(encoder),
            }
            encoder.raw(self.payload);
        });
    }
}

impl<'a> FrameBody<'a> {
    /// Returns the body and the payload that follows it.
    fn decode(frame_type: u8, contents: &'a [u8]) -> Result<(Self, &'a [u8]), FrameError> {
        if contents.is_empty() && frame_type == AMQP_FRAME {
            return Ok((Self::Empty, contents));
        }
        let (Value::Described(described), payload) = Value::decode(contents)? else {
            return Err(FrameError::UnknownPerformative);
        };
        let (descriptor, list) = (described.descriptor(), described.value());
        let body = if frame_type == AMQP_FRAME {
            Performative::read(descriptor, list)?.map(Self::Amqp)
        } else {
            Sasl::read(descriptor, list)?.map(Self::Sasl)
        };
        Ok((body.ok_or(FrameError::UnknownPerformative)?, payload))
    }
}

struct Header {
    size: usize,
    body_offset: usize,
    frame_type: u8,
    channel: u16,
}

impl Header {
    fn decode(input: &[u8], max: u32) -> Result<Option<Self>, FrameError> {
        let Some((size, rest)) = input.split_first_chunk() else {
            return Ok(None);
        };
        let size = u32::from_be_bytes(*size);
        if size > max {
            return Err(FrameError::TooLarge { size, max });
        }
        let size = size as usize;
        if size < FRAME_HEADER_LEN {
            return Err(FrameError::InvalidHeader);
        }
        let Some(&[words, frame_type, high, low]) = rest.first_chunk() else {
            return Ok(None);
        };
        let body_offset = usize::from(words) * 4;
        if !(FRAME_HEADER_LEN..=size).contains(&body_offset) {
            return Err(FrameError::InvalidHeader);
        }
        if !matches!(frame_type, AMQP_FRAME | SASL_FRAME) {
            return Err(FrameError::UnknownType(frame_type));
        }
        Ok(Some(Self {
            size,
            body_offset,
            frame_type,
            channel: u16::from_be_bytes([high, low]),
        }))
    }
}

fn write_frame(
    frame_type: u8,
    channel: u16,
    out: &mut Vec<u8>,
    write_body: impl FnOnce(&mut Encoder<'_>),
) {
    let start = out.len();
    let [high, low] = channel.to_be_bytes();
    out.extend_from_slice(&[0, 0, 0, 0, 2, frame_type, high, low]);
    write_body(&mut Encoder::new(out));
    set_frame_size(&mut out[start..], 0);
}

/// Sets the size of a frame that consists of `head` and `payload_len` further bytes.
fn set_frame_size(head: &mut [u8], payload_len: usize) {
    let size = (head.len() + payload_len) as u32;
    head[..4].copy_from_slice(&size.to_be_bytes());
}

/// Defines the enum of the bodies of one frame type.
macro_rules! frame_bodies {
    ($(#[$doc:meta])* $name:ident { $($variant:ident($stored:ty) = $body:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Debug)]
        pub enum $name<'a> {
            $(#[doc = concat!("See [`", stringify!($body), "`].")] $variant($stored),)*
        }

        impl<'a> $name<'a> {
            /// Returns the name that the standard gives this frame body.
            #[must_use]
            pub const fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant(_) => <$body<'_> as composite::Composite<'_>>::NAME,)*
                }
            }

            /// Returns `None` if the descriptor is unknown.
            fn read(descriptor: Value<'a>, list: Value<'a>) -> Result<Option<Self>, DecodeError> {
                use composite::Composite;
                $(if $body::has_descriptor(descriptor) {
                    return Ok(Some(Self::$variant($body::from_list(list)?.into())));
                })*
                Ok(None)
            }

            fn write(&self, encoder: &mut Encoder<'_>) {
                match self {
                    $(Self::$variant(body) => body.write(encoder),)*
                }
            }
        }
    };
}

frame_bodies! {
    /// The body of an AMQP frame. An attach is boxed, because it is large and rare.
    Performative {
        Open(Open<'a>) = Open,
        Begin(Begin<'a>) = Begin,
        Attach(Box<Attach<'a>>) = Attach,
        Flow(Flow<'a>) = Flow,
        Transfer(Transfer<'a>) = Transfer,
        Disposition(Disposition<'a>) = Disposition,
        Detach(Detach<'a>) = Detach,
        End(End<'a>) = End,
        Close(Close<'a>) = Close,
    }
}

frame_bodies! {
    /// The body of a SASL frame.
    Sasl {
        Mechanisms(SaslMechanisms<'a>) = SaslMechanisms,
        Init(SaslInit<'a>) = SaslInit,
        Challenge(SaslChallenge<'a>) = SaslChallenge,
        Response(SaslResponse<'a>) = SaslResponse,
        Outcome(SaslOutcome<'a>) = SaslOutcome,
    }
}

macro_rules! encode_as_frames {
    (amqp: $($performative:ident)*; sasl: $($sasl:ident)*) => {
        $(impl $performative<'_> {
            /// Appends a frame with this performative to `out`.
            pub fn encode(&self, channel: u16, out: &mut Vec<u8>) {
                write_frame(AMQP_FRAME, channel, out, |encoder| self.write(encoder));
            }
        })*
        $(impl $sasl<'_> {
            /// Appends a SASL frame with this body to `out`.
            pub fn encode(&self, out: &mut Vec<u8>) {
                write_frame(SASL_FRAME, 0, out, |encoder| self.write(encoder));
            }
        })*
    };
}

encode_as_frames! {
    amqp: Open Begin Attach Flow Transfer Disposition Detach End Close;
    sasl: SaslMechanisms SaslInit SaslChallenge SaslResponse SaslOutcome
}
