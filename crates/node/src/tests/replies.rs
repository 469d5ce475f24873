//! Tests of the direct replies that a node drops.

use crate::testing::start;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::mpsc;
use warren_model::message::{Message, Native};
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::publish::replies::*;
use warren_queue::discard::DiscardReason;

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

fn recipient() -> (Recipient, mpsc::UnboundedReceiver<InboxMessage>) {
    let (inbox, mail) = mpsc::unbounded_channel();
    let recipient = Recipient {
        owner: warren_memory::Ledger::default().owner("/"),
        consumer: 1,
        inbox,
        waiting_bytes: Arc::default(),
        has_lost_reply: AtomicBool::default(),
    };
    (recipient, mail)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_that_the_sender_drops_cancel_their_caller_and_count_once() {
    let (node, (recipient, mut mail)) = (start().await, recipient());
    let address = ReplyAddress::open(&node.publish, recipient);
    // The node acts as its own peer, and its first report stands for a new link.
    send_counts(&node.publish, node.id());
    for _ in 0..3 {
        drop_for_peer(&node.publish, node.id(), address.name.as_bytes());
    }
    let notice = tokio::time::timeout(LOOKUP_TIMEOUT, mail.recv()).await;
    assert!(matches!(notice, Ok(Some(InboxMessage::ReplyLost(1)))));
    assert_eq!(node.counters.discarded()[DiscardReason::ReplyDropped], 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_replies_are_bounded_and_count_as_memory() {
    let (node, (recipient, mut mail)) = (start().await, recipient());
    let address = ReplyAddress::open(&node.publish, recipient);
    let body = vec![0; 1 << 20];
    let reply = || {
        send(
            &node.publish,
            node.cluster.id(),
            "/",
            &message(&address.name, &body),
        )
    };
    assert_eq!((0..70).filter(|_| reply()).count(), 64);
    assert_eq!(node.counters.discarded()[DiscardReason::ReplyDropped], 6);
    assert!(node.alarms.memory.message_bytes() >= WAITING_BYTES_MAX);
    drop(mail.recv().await);
    assert!(reply());
    let notices = std::iter::from_fn(|| mail.try_recv().ok())
        .filter(|message| matches!(message, InboxMessage::ReplyLost(1)));
    assert_eq!(notices.count(), 1);
    drop(mail);
    assert_eq!(node.alarms.memory.message_bytes(), 0);
}
