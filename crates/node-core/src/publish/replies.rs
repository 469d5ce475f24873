//! Direct reply-to: addresses of consumers that have no queue, and delivery to them from any node.
//!
//! An address contains its node's id and 128 random bits. Only that node knows the consumer, and
//! only publishers in the same virtual host can reach it. A reply goes directly to the consumer's
//! session, over a peer link if necessary. It bypasses all logs and the routing table, and is
//! delivered at most once.
//!
//! Between nodes, a reply is a frame of the publish traffic class. Its head is [`REPLY_TAG`]
//! followed by an archived [`ReplyHeader`], and its bulk is the body. Sent as a request, the same
//! frame checks whether the address exists. A message with a native part has [`RECORD_TAG`] instead,
//! and its bulk is the whole record.
//!
//! Invariants:
//! - The replies waiting for a connection or a link are bounded, and excess replies are dropped.
//! - A caller is cancelled if its node drops one of its replies, or [finds](counts) that one was lost or
//!   dropped by its sender.
//! - The caller's node counts such a reply as discarded. The sender does only if it has never reported its
//!   counts to that node.

pub mod counts;

use crate::cluster::inbox::{DirectReply, InboxMessage, ReplyHeader};
use crate::cluster::wire::{MalformedFrame, NodeMessage};
use crate::publish::{OutgoingMessage, PublishHandles};
use crate::tasks;
use bytes::Bytes;
use counts::ReplyCounts;
use hashbrown::HashMap;
use parking_lot::RwLock;
use rkyv::rancor;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use warren_amqp091_session::REPLY_TO;
use warren_memory::{Owner, Pool};
use warren_model::message::{Message, Native};
use warren_model::{NodeId, mutant};
use warren_queue::discard::DiscardReason;
use warren_session_host::BufferedTotal;
use warren_transport::{Frame, ReplyTo, TrafficClass};

/// First byte of a reply frame's head, where other frames have a worker index.
const REPLY_TAG: u8 = 254;
/// Replaces [`REPLY_TAG`] if the bulk is a record.
const RECORD_TAG: u8 = 251;
/// The response head indicating that an address exists.
const ADDRESS_EXISTS: &[u8] = &[1];
/// Replies are dropped while this many bytes are waiting for their connection or link.
pub const WAITING_BYTES_MAX: u64 = 64 << 20;
/// Memory used by a waiting reply in addition to its record.
const REPLY_OVERHEAD: usize = 512;
/// An address is treated as nonexistent if its node does not respond within this time.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The replies that are dropped for one peer within this time share one report.
const REPORT_DELAY: Duration = Duration::from_millis(100);

impl ReplyHeader {
    fn encode(&self, tag: u8) -> Option<Vec<u8>> {
        let archive = rkyv::to_bytes::<rancor::Error>(self)
            .inspect_err(|error| tracing::error!(%error, "failed to encode a direct reply"))
            .ok()?;
        Some([&[tag], &archive[..]].concat())
    }

    fn decode(head: &[u8]) -> Result<Self, MalformedFrame> {
        let archive = head.get(1..).unwrap_or_default();
        Ok(rkyv::from_bytes::<Self, rancor::Error>(archive)?)
    }
}

/// The consumer that a reply address refers to.
pub struct Recipient {
    /// The virtual host.
    pub owner: Arc<Owner>,
    pub consumer: u32,
    pub inbox: mpsc::UnboundedSender<InboxMessage>,
    /// Total size of the replies waiting in `inbox`.
    pub waiting_bytes: Arc<BufferedTotal>,
    pub has_lost_reply: AtomicBool,
}

impl Recipient {
    fn report_loss(&self) {
        if !self.has_lost_reply.swap(true, Ordering::Relaxed) {
            // The session may have just ended.
            let _ = self.inbox.send(InboxMessage::ReplyLost(self.consumer));
        }
    }
}

/// This node's reply addresses and their consumers.
#[derive(Default)]
pub struct Recipients {
    by_address: RwLock<HashMap<String, Arc<Recipient>>>,
    counts: ReplyCounts,
}

impl Recipients {
    fn find(&self, vhost: &str, address: &str) -> Option<Arc<Recipient>> {
        let all = self.by_address.read();
        all.get(address)
            .filter(|r| **r.owner.name() == *vhost)
            .cloned()
    }
}

/// A local reply address, which is unregistered on drop.
pub struct ReplyAddress {
    handles: Arc<PublishHandles>,
    pub name: String,
}

impl ReplyAddress {
    pub fn open(handles: &Arc<PublishHandles>, recipient: Recipient) -> Self {
        let name = format!(
            "{REPLY_TO}.{:016x}.{}",
            handles.cluster.id().0,
            handles.cluster.local.unique_name()
        );
        let mut all = handles.recipients.by_address.write();
        all.insert(name.clone(), Arc::new(recipient));
        Self {
            handles: handles.clone(),
            name,
        }
    }
}

impl Drop for ReplyAddress {
    fn drop(&mut self) {
        self.handles
            .recipients
            .by_address
            .write()
            .remove(&self.name);
    }
}

/// Parses a routing key as a reply address, returning its node and the address.
#[inline]
pub(crate) fn parse(key: &[u8]) -> Option<(NodeId, &str)> {
    let rest = key.strip_prefix(REPLY_TO.as_bytes())?.strip_prefix(b".")?;
    let (node, _) = str::from_utf8(rest).ok()?.split_once('.')?;
    let node = NodeId(u64::from_str_radix(node, 16).ok()?);
    Some((node, str::from_utf8(key).ok()?))
}

/// Sends a reply to the address in its routing key. Returns false if this node dropped it because a
/// buffer is full. A reply to an unknown address counts as sent.
pub fn send(handles: &Arc<PublishHandles>, to: NodeId, vhost: &str, reply: &Message<'_>) -> bool {
    if to == handles.cluster.id() {
        return deliver_locally(handles, vhost, reply);
    }
    let Some(transport) = handles.cluster.transport() else {
        count_dropped(handles, 1);
        return false;
    };
    let has_room = (transport.queued_bytes(to, TrafficClass::Publish) as u64) < WAITING_BYTES_MAX;
    let Some(frame) = has_room.then(|| encode_frame(vhost, reply)).flatten() else {
        drop_for_peer(handles, to, reply.routing_key);
        return false;
    };
    let counts = &handles.recipients.counts;
    let is_tracked = counts.send_reply(to, reply.routing_key, || {
        // Without a link the reply is lost, and its caller is cancelled once there is one.
        transport.send(to, TrafficClass::Publish, frame).is_ok()
    });
    if !is_tracked {
        count_dropped(handles, 1);
    }
    true
}

/// Counts a dropped reply as sent, and schedules the report from which the peer finds it missing.
pub fn drop_for_peer(handles: &Arc<PublishHandles>, to: NodeId, address: &[u8]) {
    let counts = &handles.recipients.counts;
    if !counts.send_reply(to, address, || false) {
        count_dropped(handles, 1);
    } else if counts.request_report(to) {
        let handles = handles.clone();
        tasks::spawn(async move {
            tokio::time::sleep(REPORT_DELAY).await;
            send_counts(&handles, to);
        });
    }
}

/// Counts replies that do not reach their callers.
pub fn count_dropped(handles: &PublishHandles, replies: u64) {
    let counters = &handles.counters;
    counters.count_discarded(DiscardReason::ReplyDropped, replies);
}

/// Reports to a peer how many replies it should have received.
pub fn send_counts(handles: &PublishHandles, to: NodeId) {
    let slots = handles.recipients.counts.lost_before_first_link(to);
    if !slots.is_empty() {
        handles
            .cluster
            .send_to_node(to, NodeMessage::RepliesLost(slots));
    }
    handles.recipients.counts.report(to, |sent| {
        let message = NodeMessage::ReplyCounts(sent);
        handles.cluster.send_to_node(to, message);
    });
}

/// Handles a peer's [`send_counts`].
pub fn compare_counts(handles: &PublishHandles, from: NodeId, sent: &[u32]) {
    let missing = handles.recipients.counts.compare(from, sent);
    count_dropped(handles, missing.values().copied().map(u64::from).sum());
    cancel_callers(handles, from, &Vec::from_iter(missing.into_keys()));
}

/// Cancels the callers whose addresses have one of these slots.
pub fn cancel_callers(handles: &PublishHandles, from: NodeId, slots: &[usize]) {
    if slots.is_empty() || mutant!(ReplyLossIgnored) {
        return;
    }
    tracing::warn!(node = %from, "direct replies were lost with the link to a node, or dropped by that node; cancelling their callers");
    for (address, recipient) in handles.recipients.by_address.read().iter() {
        if slots.contains(&counts::slot_of(address.as_bytes())) {
            recipient.report_loss();
        }
    }
}

fn encode_frame(vhost: &str, reply: &Message<'_>) -> Option<Frame> {
    let (tag, properties, bulk) = match reply.native.is_empty() {
        true => (REPLY_TAG, reply.properties.to_vec(), reply.body.to_vec()),
        false => (RECORD_TAG, Vec::new(), reply.to_record()),
    };
    let head = ReplyHeader {
        vhost: vhost.to_owned(),
        address: str::from_utf8(reply.routing_key).ok()?.to_owned(),
        properties,
    };
    Some(Frame::new(head.encode(tag)?, Bytes::from(bulk)))
}

fn decode_reply<'a>(
    head: &'a ReplyHeader,
    frame: &'a Frame,
) -> Result<Message<'a>, MalformedFrame> {
    if frame.head.first() == Some(&RECORD_TAG) {
        return Ok(Message::read(&frame.bulk, 0).map_err(<rancor::Error as rancor::Source>::new)?);
    }
    Ok(Message::from(OutgoingMessage {
        exchange: b"",
        routing_key: head.address.as_bytes(),
        properties: &head.properties,
        body: &frame.bulk,
        native: Native::NONE,
    }))
}

/// Returns whether an address has a consumer, querying its node if necessary.
pub async fn address_exists(handles: &PublishHandles, vhost: &str, address: &str) -> bool {
    let Some((at, _)) = parse(address.as_bytes()) else {
        return false;
    };
    let head = ReplyHeader {
        vhost: vhost.to_owned(),
        address: address.to_owned(),
        properties: Vec::new(),
    };
    if at == handles.cluster.id() {
        return handles.recipients.find(vhost, address).is_some();
    }
    let (Some(transport), Some(head)) = (handles.cluster.transport(), head.encode(REPLY_TAG))
    else {
        return false;
    };
    let pending = transport.request(
        at,
        TrafficClass::Publish,
        Frame::from_head(head),
        LOOKUP_TIMEOUT,
    );
    pending
        .await
        .is_ok_and(|response| response.head == ADDRESS_EXISTS)
}

/// Returns whether a frame of the publish traffic class belongs to direct reply-to.
pub fn is_reply_frame(frame: &Frame) -> bool {
    matches!(frame.head.first(), Some(&(REPLY_TAG | RECORD_TAG)))
}

/// Handles a reply from a peer's [`send`].
pub fn receive(
    handles: &Arc<PublishHandles>,
    from: NodeId,
    frame: &Frame,
) -> Result<(), MalformedFrame> {
    let head = ReplyHeader::decode(&frame.head)?;
    let counts = &handles.recipients.counts;
    counts.record_received(from, head.address.as_bytes());
    let reply = decode_reply(&head, frame)?;
    deliver_locally(handles, &head.vhost, &reply);
    if mutant!(RepliesDoubled) {
        deliver_locally(handles, &head.vhost, &reply);
    }
    Ok(())
}

/// Handles a peer's [`address_exists`] request.
pub fn handle_lookup(handles: &PublishHandles, frame: &Frame, to: ReplyTo) {
    let exists = ReplyHeader::decode(&frame.head).is_ok_and(|head| {
        handles
            .recipients
            .find(&head.vhost, &head.address)
            .is_some()
    });
    to.send(Frame::from_head(if exists { ADDRESS_EXISTS } else { &[] }));
}

fn deliver_locally(handles: &Arc<PublishHandles>, vhost: &str, reply: &Message<'_>) -> bool {
    let address = str::from_utf8(reply.routing_key).unwrap_or_default();
    let Some(recipient) = handles.recipients.find(vhost, address) else {
        count_dropped(handles, 1);
        return true;
    };
    if recipient.waiting_bytes.get() >= WAITING_BYTES_MAX {
        tracing::debug!(vhost, "dropped a direct reply: the client is not reading");
        count_dropped(handles, 1);
        recipient.report_loss();
        return false;
    }
    let bytes = reply.record_len() + REPLY_OVERHEAD;
    let mut charge = handles.alarms.memory.charge(Pool::Deliveries);
    charge.assign(&recipient.owner);
    charge.set(bytes as u64);
    let reply = DirectReply {
        consumer: recipient.consumer,
        // Copy, because a slice would keep the link's whole buffer alive.
        record: reply.to_record(),
        _charges: (recipient.waiting_bytes.charge(bytes), charge),
    };
    // The session may have just ended.
    let _ = recipient
        .inbox
        .send(InboxMessage::DirectReply(Box::new(reply)));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(vhost: &str, address: &str) -> ReplyHeader {
        ReplyHeader {
            vhost: vhost.into(),
            address: address.into(),
            properties: vec![0, 0],
        }
    }

    fn message<'a>(address: &'a str, body: &'a [u8]) -> Message<'a> {
        Message {
            exchange: b"",
            routing_key: address.as_bytes(),
            properties: &[0, 0],
            body,
            persistent: false,
            native: Native::NONE,
        }
    }

    #[test]
    fn reply_header_encoding_is_stable() {
        let golden = b"\xfe\0\0/\xff\xff\xff\xff\xff\xff\xffa\xff\xff\xff\xff\xff\xff\xff\xee\xff\xff\xff\x02\0\0\0";
        assert_eq!(head("/", "a").encode(REPLY_TAG).unwrap(), golden);
        assert_eq!(ReplyHeader::decode(golden).unwrap(), head("/", "a"));
        for end in 0..golden.len() {
            assert!(ReplyHeader::decode(&golden[..end]).is_err(), "{end}");
        }
    }

    #[test]
    fn only_a_reply_with_a_native_part_is_sent_as_a_record() {
        let plain = message("a", b"hi");
        let native = Message {
            native: Native::from_bytes(b"\x01n"),
            ..plain
        };
        for (reply, tag, bulk) in [
            (plain, 254, b"hi".to_vec()),
            (native, 251, native.to_record()),
        ] {
            let frame = encode_frame("/", &reply).unwrap();
            assert!(is_reply_frame(&frame));
            assert_eq!((frame.head[0], &frame.bulk[..]), (tag, &bulk[..]));
            let head = ReplyHeader::decode(&frame.head).unwrap();
            assert_eq!(decode_reply(&head, &frame).unwrap(), reply);
        }
    }
}
