//! A sending link, whose outcomes become publisher confirms.

use super::{DURABLE_TERMINUS, message};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use warren_amqp10::{Attach, AttachTarget, Role, SenderSettleMode, Source, Target};
use warren_amqp10_client::{Client, LinkId};
use warren_amqp091_client::Message;

/// The lowest handle after those of the management links.
const HANDLE: u32 = 2;
/// Bounds the memory of a link that does not wait for outcomes.
const UNSETTLED_MAX: usize = 1 << 16;

pub(super) struct Sender {
    link: LinkId,
    /// Sequence numbers by delivery id.
    unsettled: BTreeMap<u32, u64>,
    last_sequence: u64,
}

impl Sender {
    pub(super) fn attach(client: &mut Client, name: &str, address: &str) -> Self {
        let attach = Attach {
            name,
            handle: HANDLE.min(client.broker().handle_max),
            role: Role::Sender,
            snd_settle_mode: SenderSettleMode::Unsettled,
            source: Some(Source::default()),
            target: Some(AttachTarget::Node(Target {
                address: Some(address),
                durable: DURABLE_TERMINUS,
                ..Target::default()
            })),
            initial_delivery_count: Some(0),
            ..Attach::default()
        };
        Self {
            link: client.attach_exactly(&attach),
            unsettled: BTreeMap::new(),
            last_sequence: 0,
        }
    }

    pub(super) fn can_send(&self, client: &Client) -> bool {
        client.has_window() && client.credit(self.link) > 0 && self.unsettled.len() < UNSETTLED_MAX
    }

    /// Returns whether the broker withholds credit although it has settled everything.
    pub(super) fn is_blocked(&self, client: &Client) -> bool {
        !self.can_send(client) && self.unsettled.is_empty()
    }

    /// Sends a message, which [`Self::can_send`] must allow. Returns false if the session has used
    /// all of its delivery ids.
    pub(super) fn send(&mut self, client: &mut Client, message: &Message) -> bool {
        self.last_sequence += 1;
        let id = client.try_send(self.link, &message::encode(message));
        self.unsettled.extend(id.map(|id| (id, self.last_sequence)));
        id.is_some()
    }

    /// Returns the sequence numbers of the unsettled messages among `ids`, and forgets them.
    pub(super) fn take_settled(&mut self, ids: RangeInclusive<u32>) -> Vec<u64> {
        if ids.is_empty() {
            return Vec::new();
        }
        self.unsettled
            .extract_if(ids, |_, _| true)
            .map(|(_, sequence)| sequence)
            .collect()
    }
}
