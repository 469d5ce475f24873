//! The input that a client passes on to its caller.

use crate::LinkId;
use std::borrow::Cow;
use std::ops::RangeInclusive;
use warren_amqp10::DeliveryState;

/// A notification from the broker, which may borrow from the input.
#[derive(Clone, PartialEq, Debug)]
pub enum Event<'a> {
    /// A complete message has arrived.
    Delivered(Delivery<'a>),
    /// The broker has settled the sent messages with these delivery ids.
    Settled(RangeInclusive<u32>, DeliveryState<'a>),
}

/// A message from a receiving link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivery<'a> {
    /// The link.
    pub link: LinkId,
    /// The delivery id.
    pub id: u32,
    /// Whether the broker has settled the delivery.
    pub is_settled: bool,
    /// The encoded sections. They are borrowed if they arrived in one frame.
    pub payload: Cow<'a, [u8]>,
    /// The size of a message above the client's limit, whose payload is then empty. Otherwise 0.
    pub skipped_bytes: u64,
}
