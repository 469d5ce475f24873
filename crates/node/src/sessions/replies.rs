//! Direct reply-to: addresses of consumers without a queue, and the way to them from any node.
//!
//! An address names its node and has 128 random bits; that node alone knows whose it is, and only
//! publishers of the same virtual host reach it. A reply goes straight to the consumer's session,
//! over a link if need be: no log and no table knows of it, and it arrives at most once.
//! Between nodes: a frame of the traffic class publish whose head is [`REPLY_TAG`] and an archive of
//! [`ReplyHeader`], with the body as its bulk. The same frame as a request asks whether the address lives.
//! Invariant: the replies that wait for a connection or a link are bounded; more are dropped.

use crate::node::Node;
use crate::sessions::connection::InboxMessage;
use crate::wire::MalformedFrame;
use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::RwLock;
use rkyv::{Archive, Deserialize, Serialize, rancor};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc;
use warren_model::{FeatureLevel, NodeId, Refusal, planted};
use warren_session::REPLY_TO;
use warren_transport::{Frame, ReplyTo, TrafficClass, Transport};

/// The first byte of a head, where other frames have the number of a lane.
const REPLY_TAG: u8 = 254;
/// The answer's head if an address lives.
const ADDRESS_EXISTS: &[u8] = &[1];
/// A reply is dropped while so much waits for its connection, or for its link.
pub(crate) const WAITING_BYTES_MAX: u64 = 64 << 20;
/// The memory of a waiting reply besides its properties and body.
const REPLY_OVERHEAD: usize = 512;
/// An address whose node does not answer within this time counts as gone.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// A reply without its body.
#[derive(Archive, Serialize, Deserialize, PartialEq, Eq, Debug)]
pub(crate) struct ReplyHeader {
    pub(crate) vhost: String,
    pub(crate) address: String,
    pub(crate) properties: Vec<u8>,
}

impl ReplyHeader {
    fn encode(&self) -> Option<Vec<u8>> {
        let archive = rkyv::to_bytes::<rancor::Error>(self)
            .inspect_err(|error| tracing::error!(%error, "a direct reply could not be encoded"))
            .ok()?;
        Some([&[REPLY_TAG], &archive[..]].concat())
    }

    fn decode(head: &[u8]) -> Result<Self, MalformedFrame> {
        let archive = head.get(1..).unwrap_or_default();
        Ok(rkyv::from_bytes::<Self, rancor::Error>(archive)?)
    }
}

/// The consumer behind an address.
pub(crate) struct Recipient {
    pub(crate) vhost: String,
    pub(crate) consumer: u32,
    pub(crate) inbox: mpsc::UnboundedSender<InboxMessage>,
    /// Of all replies in that inbox.
    pub(crate) waiting_bytes: Arc<AtomicU64>,
}

/// A node's addresses.
#[derive(Default)]
pub(crate) struct Recipients(RwLock<HashMap<String, Arc<Recipient>>>);

impl Recipients {
    fn find(&self, head: &ReplyHeader) -> Option<Arc<Recipient>> {
        let all = self.0.read();
        all.get(&head.address)
            .filter(|r| r.vhost == head.vhost)
            .cloned()
    }
}

/// An address of this node, which lives until this is dropped.
pub(crate) struct ReplyAddress {
    node: Arc<Node>,
    pub(crate) name: String,
}

impl ReplyAddress {
    pub(crate) fn open(node: &Arc<Node>, recipient: Recipient) -> Result<Self, Refusal> {
        if !is_supported(node) {
            return Err(Refusal::precondition_failed(
                "direct reply-to is available once all nodes of the cluster are upgraded",
            ));
        }
        let name = format!("{REPLY_TO}.{:016x}.{}", node.id().0, node.unique_name());
        let mut all = node.recipients().0.write();
        all.insert(name.clone(), Arc::new(recipient));
        Ok(Self {
            node: node.clone(),
            name,
        })
    }
}

impl Drop for ReplyAddress {
    fn drop(&mut self) {
        self.node.recipients().0.write().remove(&self.name);
    }
}

/// A reply in its session's inbox. It counts as the node's memory until it is dropped.
#[derive(Debug)]
pub(crate) struct DirectReply {
    pub(crate) consumer: u32,
    pub(crate) head: ReplyHeader,
    pub(crate) body: Vec<u8>,
    bytes: u64,
    waiting_bytes: Arc<AtomicU64>,
    node: Weak<Node>,
}

impl Drop for DirectReply {
    fn drop(&mut self) {
        self.waiting_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        if let Some(node) = self.node.upgrade() {
            node.alarms().account_memory(self.bytes, 0);
        }
    }
}

/// The node and the address that a routing key names, if it is an address.
#[inline]
pub(crate) fn parse(key: &[u8]) -> Option<(NodeId, &str)> {
    let rest = key.strip_prefix(REPLY_TO.as_bytes())?.strip_prefix(b".")?;
    let (node, _) = str::from_utf8(rest).ok()?.split_once('.')?;
    let node = NodeId(u64::from_str_radix(node, 16).ok()?);
    Some((node, str::from_utf8(key).ok()?))
}

/// Sends a reply on its way. False if this node has dropped it for lack of room; a reply to nobody
/// counts as sent.
pub(crate) fn send(node: &Arc<Node>, to: NodeId, head: ReplyHeader, body: &[u8]) -> bool {
    if to == node.id() {
        return deliver_locally(node, head, body);
    }
    let (Some(transport), Some(head)) = (transport_if_supported(node), head.encode()) else {
        return false;
    };
    if transport.queued_bytes(to, TrafficClass::Publish) as u64 >= WAITING_BYTES_MAX {
        return false;
    }
    // A node that is not linked has no callers that could be answered.
    let _ = transport.send(
        to,
        TrafficClass::Publish,
        Frame::new(head, Bytes::copy_from_slice(body)),
    );
    true
}

/// Whether an address has its consumer, at whichever node.
pub(crate) async fn address_exists(node: &Node, vhost: &str, address: &str) -> bool {
    let Some((at, _)) = parse(address.as_bytes()) else {
        return false;
    };
    let head = ReplyHeader {
        vhost: vhost.to_owned(),
        address: address.to_owned(),
        properties: Vec::new(),
    };
    if at == node.id() {
        return node.recipients().find(&head).is_some();
    }
    let (Some(transport), Some(head)) = (transport_if_supported(node), head.encode()) else {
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

/// Whether a peer's frame in the traffic class publish is for this module.
pub(crate) fn is_reply_frame(frame: &Frame) -> bool {
    frame.head.first() == Some(&REPLY_TAG)
}

/// A peer's [`send`].
pub(crate) fn receive(node: &Arc<Node>, frame: &Frame) -> Result<(), MalformedFrame> {
    deliver_locally(node, ReplyHeader::decode(&frame.head)?, &frame.bulk);
    if planted!(RepliesDoubled) {
        deliver_locally(node, ReplyHeader::decode(&frame.head)?, &frame.bulk);
    }
    Ok(())
}

/// A peer's [`address_exists`].
pub(crate) fn handle_lookup(node: &Node, frame: &Frame, to: ReplyTo) {
    let exists =
        ReplyHeader::decode(&frame.head).is_ok_and(|head| node.recipients().find(&head).is_some());
    to.send(Frame::from_head(if exists { ADDRESS_EXISTS } else { &[] }));
}

fn deliver_locally(node: &Arc<Node>, head: ReplyHeader, body: &[u8]) -> bool {
    let Some(recipient) = node.recipients().find(&head) else {
        return true;
    };
    if recipient.waiting_bytes.load(Ordering::Relaxed) >= WAITING_BYTES_MAX {
        tracing::debug!(
            vhost = head.vhost,
            "a direct reply is dropped: its client does not read"
        );
        return false;
    }
    let bytes = (head.properties.len() + body.len() + REPLY_OVERHEAD) as u64;
    recipient.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
    node.alarms().account_memory(0, bytes);
    let reply = DirectReply {
        consumer: recipient.consumer,
        head,
        // A part of a link's buffer would pin all of it.
        body: body.to_vec(),
        bytes,
        waiting_bytes: recipient.waiting_bytes.clone(),
        node: Arc::downgrade(node),
    };
    // The session may have ended just now.
    let _ = recipient
        .inbox
        .send(InboxMessage::DirectReply(Box::new(reply)));
    true
}

fn is_supported(node: &Node) -> bool {
    node.metadata().table().level() >= FeatureLevel::DIRECT_REPLIES
}

fn transport_if_supported(node: &Node) -> Option<&Transport> {
    node.transport().filter(|_| is_supported(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{start, start_at_level};

    fn head(vhost: &str, address: &str) -> ReplyHeader {
        ReplyHeader {
            vhost: vhost.into(),
            address: address.into(),
            properties: vec![0, 0],
        }
    }

    fn recipient() -> (Recipient, mpsc::UnboundedReceiver<InboxMessage>) {
        let (inbox, mail) = mpsc::unbounded_channel();
        let recipient = Recipient {
            vhost: "/".into(),
            consumer: 1,
            inbox,
            waiting_bytes: Arc::default(),
        };
        (recipient, mail)
    }

    #[test]
    fn reply_header_encoding_is_stable() {
        let golden = b"\xfe\0\0/\xff\xff\xff\xff\xff\xff\xffa\xff\xff\xff\xff\xff\xff\xff\xee\xff\xff\xff\x02\0\0\0";
        assert_eq!(head("/", "a").encode().unwrap(), golden);
        assert_eq!(ReplyHeader::decode(golden).unwrap(), head("/", "a"));
        for end in 0..golden.len() {
            assert!(ReplyHeader::decode(&golden[..end]).is_err(), "{end}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn unread_replies_are_bounded_and_count_as_memory() {
        let (node, (recipient, mut mail)) = (start().await, recipient());
        let address = ReplyAddress::open(&node, recipient).unwrap();
        let body = vec![0; 1 << 20];
        let reply = || send(&node, node.id(), head("/", &address.name), &body);
        assert_eq!((0..70).filter(|_| reply()).count(), 64);
        assert!(node.alarms().queued_bytes() >= WAITING_BYTES_MAX);
        drop(mail.recv().await);
        assert!(reply());
        drop(mail);
        assert_eq!(node.alarms().queued_bytes(), 0);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn direct_reply_is_refused_below_its_feature_level() {
        let node = start_at_level(FeatureLevel(2)).await;
        let refusal = ReplyAddress::open(&node, recipient().0).err().unwrap();
        assert!(refusal.text.contains("upgraded"), "{refusal:?}");
        assert!(!send(&node, NodeId(1), head("/", "a"), b""));
    }
}
