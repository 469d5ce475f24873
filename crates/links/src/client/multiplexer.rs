//! Divides one connection among several links. Each link gets a [`ChannelStream`], which looks like
//! a connection with one channel. This module only moves frames; the pool's task does the I/O.
//!
//! # Invariants
//!
//! - A link writes whole messages, so a link that is aborted leaves no message incomplete.
//! - Nothing is sent on a closed channel, because the broker would close the whole connection.
//! - A channel number is reused only after the broker has confirmed the channel's close.

use super::{OUTPUT_KEPT_MAX, return_deliveries};
use crate::definition::uri::FRAME_MAX;
use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task;
use warren_amqp091::{
    ChannelClose, FrameError, FrameKind, Method, RawFrame, parse_frame, write_frame,
};
use warren_amqp091_client::CHANNEL;

/// Links wait while this much output is queued.
const OUTPUT_MAX: usize = 256 * 1024;
const CLASS_CHANNEL: u16 = 20;

/// The state of a channel at the broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ChannelState {
    #[default]
    Closed,
    /// `channel.open` has been sent.
    Opening,
    Open,
    /// `channel.close` has been sent. The broker's own close may cross it, and is answered once.
    Closing {
        has_answered: bool,
    },
}

/// Whether a link still uses its channel.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
enum Membership {
    #[default]
    Active,
    /// The link has sent `connection.close`, and gets the reply once its channel is closed.
    Leaving,
    /// The link's reads and writes fail with this reason.
    Evicted(String),
    /// The link has dropped its stream.
    Gone,
}

#[derive(Default)]
struct Slot {
    state: ChannelState,
    membership: Membership,
    /// The task of the link.
    owner: Option<task::Id>,
    /// The tag of the link's latest consumer.
    consumer_tag: Option<Vec<u8>>,
    /// The frames that the link has not read yet.
    input: BytesMut,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Slot {
    fn push(&mut self, kind: FrameKind, channel: u16, payload: &[u8], scratch: &mut Vec<u8>) {
        scratch.clear();
        write_frame(scratch, kind, channel, payload);
        self.push_bytes(scratch);
    }

    fn push_bytes(&mut self, frames: &[u8]) {
        self.input.extend_from_slice(frames);
        wake(&mut self.reader);
    }

    /// Completes the departure of a link whose channel is closed.
    fn confirm_departure(&mut self) {
        let mut close_ok = Vec::new();
        Method::ConnectionCloseOk.write(0, &mut close_ok);
        self.push_bytes(&close_ok);
    }
}

/// The channels of a shared connection.
#[derive(Default)]
pub(super) struct Multiplexer {
    /// By channel number.
    slots: BTreeMap<u16, Slot>,
    capacity: u16,
    output: Vec<u8>,
    /// The frame of `connection.blocked`, while that is in effect.
    blocked: Vec<u8>,
    /// Why the connection has ended.
    failure: Option<String>,
    /// How many channels were open when the broker closed the connection because of one more.
    observed_limit: Option<u16>,
    driver: Option<Waker>,
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

fn method_of<'a>(frame: &RawFrame<'a>) -> Option<Method<'a>> {
    (frame.kind == FrameKind::Method).then(|| Method::decode(frame.payload).ok())?
}

impl Multiplexer {
    pub(super) fn new(capacity: u16) -> Self {
        Self {
            capacity,
            ..Self::default()
        }
    }

    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub(super) fn observed_limit(&self) -> Option<u16> {
        self.observed_limit
    }

    /// Returns whether no link has a stream.
    pub(super) fn is_unused(&self) -> bool {
        self.slots
            .values()
            .all(|slot| slot.membership == Membership::Gone)
    }

    /// Returns the bytes that the links have not read yet.
    pub(super) fn unread_bytes(&self) -> usize {
        self.slots.values().map(|slot| slot.input.len()).sum()
    }

    /// Registers the task to wake when a link reads, writes, joins or leaves.
    pub(super) fn register_driver(&mut self, waker: &Waker) {
        self.driver = Some(waker.clone());
    }

    /// Appends the queued output to `out`.
    pub(super) fn take_output(&mut self, out: &mut Vec<u8>) {
        if !self.output.is_empty() {
            out.append(&mut self.output);
            self.output.shrink_to(OUTPUT_KEPT_MAX);
            self.slots
                .values_mut()
                .for_each(|slot| wake(&mut slot.writer));
        }
    }

    /// Ends the connection. Each link gets `reason` after it has read its remaining frames.
    pub(super) fn fail(&mut self, reason: &str) {
        self.failure.get_or_insert_with(|| reason.to_owned());
        for slot in self.slots.values_mut() {
            wake(&mut slot.reader);
            wake(&mut slot.writer);
        }
    }

    /// Removes the link with the most unread bytes, if another link has read everything. Returns
    /// the task of the removed link.
    pub(super) fn evict_slowest(&mut self) -> Option<task::Id> {
        let is_waiting =
            |slot: &Slot| slot.membership == Membership::Active && slot.input.is_empty();
        if !self.slots.values().any(is_waiting) {
            return None;
        }
        let (&number, slot) = self
            .slots
            .iter_mut()
            .max_by_key(|(_, slot)| slot.input.len())?;
        let (owner, reason) = (
            slot.owner,
            "its backlog delayed the other links of a shared connection",
        );
        slot.input = BytesMut::new();
        wake(&mut slot.reader);
        wake(&mut slot.writer);
        if slot.state == ChannelState::Open
            && let Some(tag) = slot.consumer_tag.take()
        {
            for method in return_deliveries(&tag) {
                method.write(number, &mut self.output);
            }
        }
        self.leave(number, Membership::Evicted(reason.to_owned()));
        owner
    }

    /// Distributes the complete frames at the start of `input`, and removes them from it.
    pub(super) fn receive(&mut self, input: &mut BytesMut) {
        let mut scratch = Vec::new();
        while self.failure.is_none() {
            let frame = match parse_frame(input, FRAME_MAX) {
                Ok(Some(frame)) => frame,
                Ok(None) => return,
                Err(error) => {
                    if matches!(error, FrameError::TooLarge { .. }) {
                        self.show_oversized_frame(input);
                    }
                    return self.fail(&format!("invalid frame: {error}"));
                }
            };
            let length = frame.wire_len();
            match frame.channel {
                0 => self.receive_control(&frame, &input[..length]),
                _ => self.receive_on_channel(&frame, &mut scratch),
            }
            input.advance(length);
        }
    }

    /// Gives the header of an oversized frame to its link, which then halts. Otherwise each of its
    /// retries would end the connection again, and have the deliveries of all links requeued.
    fn show_oversized_frame(&mut self, input: &[u8]) {
        if let Some(header @ [_, high, low, ..]) = input.first_chunk::<7>()
            && let Some(slot) = self.slots.get_mut(&u16::from_be_bytes([*high, *low]))
            && slot.membership == Membership::Active
        {
            slot.push_bytes(header);
        }
    }

    fn receive_control(&mut self, frame: &RawFrame<'_>, bytes: &[u8]) {
        let method = method_of(frame);
        if let Some(Method::ConnectionClose(close)) = &method {
            let open = self
                .slots
                .values()
                .filter(|slot| slot.state == ChannelState::Open);
            let open = u16::try_from(open.count()).ok();
            self.observed_limit = open.filter(|open| *open > 0 && close.class_id == CLASS_CHANNEL);
            Method::ConnectionCloseOk.write(0, &mut self.output);
            let (code, text) = (close.reply_code, close.reply_text);
            self.fail(&format!("the broker closed the connection: {code} {text}"));
        } else if let Some(Method::ConnectionBlocked(_)) = method {
            self.blocked = bytes.to_vec();
        } else if method == Some(Method::ConnectionUnblocked) {
            self.blocked.clear();
        } else {
            return;
        }
        let active = self
            .slots
            .values_mut()
            .filter(|slot| slot.membership == Membership::Active);
        active.for_each(|slot| slot.push_bytes(bytes));
    }

    fn receive_on_channel(&mut self, frame: &RawFrame<'_>, scratch: &mut Vec<u8>) {
        let number = frame.channel;
        let Some(slot) = self.slots.get_mut(&number) else {
            return;
        };
        let (method, before) = (method_of(frame), slot.state);
        let is_close = matches!(method, Some(Method::ChannelClose(_)));
        slot.state = match before {
            ChannelState::Closed => return,
            ChannelState::Opening | ChannelState::Open if is_close => ChannelState::Closed,
            ChannelState::Opening | ChannelState::Open => ChannelState::Open,
            ChannelState::Closing { .. } if method == Some(Method::ChannelCloseOk) => {
                ChannelState::Closed
            }
            ChannelState::Closing { has_answered } => ChannelState::Closing {
                has_answered: has_answered || is_close,
            },
        };
        if is_close && slot.state != before {
            Method::ChannelCloseOk.write(number, &mut self.output);
        }
        match (&slot.membership, slot.state == ChannelState::Closed) {
            (Membership::Active, _) => slot.push(frame.kind, CHANNEL, frame.payload, scratch),
            (Membership::Leaving, true) => slot.confirm_departure(),
            (Membership::Gone, true) => drop(self.slots.remove(&number)),
            (Membership::Leaving | Membership::Gone, false) | (Membership::Evicted(_), _) => {}
        }
    }

    /// Queues a frame of the link that has the channel `number`.
    fn send(&mut self, number: u16, frame: &RawFrame<'_>) {
        let method = method_of(frame);
        let slot = self.slots.get_mut(&number);
        let Some(slot) = slot.filter(|slot| slot.membership == Membership::Active) else {
            return;
        };
        if frame.channel == 0 {
            if let Some(Method::ConnectionClose(_)) = method {
                self.leave(number, Membership::Leaving);
            }
            return;
        }
        if let Some(Method::BasicConsume(consume)) = &method {
            slot.consumer_tag = Some(consume.consumer_tag.as_bytes().to_vec());
        }
        slot.state = match (slot.state, method) {
            // The broker's close has been answered already.
            (_, Some(Method::ChannelCloseOk)) => return,
            (ChannelState::Closed, Some(Method::ChannelOpen)) => ChannelState::Opening,
            (ChannelState::Closed | ChannelState::Closing { .. }, _) => return,
            (_, Some(Method::ChannelClose(_))) => ChannelState::Closing {
                has_answered: false,
            },
            (state @ (ChannelState::Opening | ChannelState::Open), _) => state,
        };
        write_frame(&mut self.output, frame.kind, number, frame.payload);
    }

    /// Closes a link's channel, which makes the broker requeue its unacknowledged messages.
    fn leave(&mut self, number: u16, membership: Membership) {
        let Some(slot) = self.slots.get_mut(&number) else {
            return;
        };
        slot.membership = membership;
        match (slot.state, &slot.membership) {
            (ChannelState::Opening | ChannelState::Open, _) => {
                slot.state = ChannelState::Closing {
                    has_answered: false,
                };
                let close = ChannelClose {
                    reply_code: 200,
                    reply_text: "OK".into(),
                    class_id: 0,
                    method_id: 0,
                };
                Method::from(close).write(number, &mut self.output);
            }
            (ChannelState::Closed, Membership::Leaving) => slot.confirm_departure(),
            (ChannelState::Closed, Membership::Gone) => drop(self.slots.remove(&number)),
            (ChannelState::Closed, Membership::Active | Membership::Evicted(_))
            | (ChannelState::Closing { .. }, _) => {}
        }
        wake(&mut self.driver);
    }

    /// Returns the slot of a stream, and the reason why its I/O fails, if any.
    fn slot(&mut self, number: u16) -> (&mut Slot, Option<io::Error>) {
        let slot = self.slots.entry(number).or_default();
        let reason = match &slot.membership {
            Membership::Evicted(reason) => Some(reason),
            Membership::Active | Membership::Leaving | Membership::Gone => self.failure.as_ref(),
        };
        let error = reason.cloned().map(io::Error::other);
        (slot, error)
    }
}

/// One link's view of a shared connection. Dropping it closes the link's channel.
pub(super) struct ChannelStream {
    multiplexer: Arc<Mutex<Multiplexer>>,
    number: u16,
}

impl ChannelStream {
    /// Reserves a channel for the current task. Returns `None` if the connection is full or has
    /// ended.
    pub(super) fn join(multiplexer: &Arc<Mutex<Multiplexer>>) -> Option<Self> {
        let mut shared = multiplexer.lock();
        let number = (1..=shared.capacity).find(|number| !shared.slots.contains_key(number));
        let number = number.filter(|_| shared.failure.is_none())?;
        let slot = Slot {
            owner: task::try_id(),
            input: shared.blocked[..].into(),
            ..Slot::default()
        };
        shared.slots.insert(number, slot);
        wake(&mut shared.driver);
        Some(Self {
            multiplexer: multiplexer.clone(),
            number,
        })
    }
}

impl Drop for ChannelStream {
    fn drop(&mut self) {
        let mut shared = self.multiplexer.lock();
        shared.slot(self.number).0.input = BytesMut::new();
        shared.leave(self.number, Membership::Gone);
    }
}

impl AsyncRead for ChannelStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut shared = self.multiplexer.lock();
        let (slot, error) = shared.slot(self.number);
        if slot.input.is_empty() {
            slot.reader = Some(cx.waker().clone());
            return error.map_or(Poll::Pending, |error| Poll::Ready(Err(error)));
        }
        let count = slot.input.len().min(buf.remaining());
        buf.put_slice(&slot.input[..count]);
        slot.input.advance(count);
        if slot.input.is_empty() {
            // An idle link must not keep the buffer of its largest backlog.
            slot.input = BytesMut::new();
        }
        wake(&mut shared.driver);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ChannelStream {
    /// Takes all of `buf` or nothing, so that messages stay whole.
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut shared = self.multiplexer.lock();
        let is_full = shared.output.len() >= OUTPUT_MAX;
        match shared.slot(self.number) {
            (_, Some(error)) => return Poll::Ready(Err(error)),
            (slot, None) if is_full => {
                slot.writer = Some(cx.waker().clone());
                return Poll::Pending;
            }
            (_, None) => {}
        }
        let mut rest = buf;
        while !rest.is_empty() {
            let frame = parse_frame(rest, 0).ok().flatten();
            let frame = frame.ok_or_else(|| io::Error::other("incomplete frame"))?;
            shared.send(self.number, &frame);
            rest = &rest[frame.wire_len()..];
        }
        wake(&mut shared.driver);
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
