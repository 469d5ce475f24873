//! The order of effects and receipts while the host is slow, and the bounds on waiting frames.

use crate::peer::{Peer, header};
use warren_session_host::PublishOutcome::{Accepted, QueueDeleted, Rejected};
use warren_session_host::{DuplexSession as _, QueueSession as _, RejectReason, Stage};

const SEND: &str = "SEND\ndestination:/topic/k\n\nm\0";

#[test]
fn receipts_wait_for_all_confirms() {
    let mut peer = Peer::connected();
    peer.write("BEGIN\ntransaction:t\n\n\0SEND\ndestination:/exchange/fan\ntransaction:t\nreceipt:send\n\n\0")
        .write("COMMIT\ntransaction:t\nreceipt:commit\n\n\0")
        .write(SEND)
        .write("DISCONNECT\nreceipt:end\n\n\0");
    assert!(peer.confirm(0, Accepted) && peer.receipts().is_empty());
    assert!(peer.confirm(0, Accepted) && !peer.reply());
    assert_eq!(peer.receipts(), ["send", "commit"]);
    assert!(peer.confirm(0, QueueDeleted) && peer.reply());
    assert_eq!(peer.receipts(), ["send", "commit", "end"]);
}

#[test]
fn commit_settles_only_after_its_messages_are_accepted() {
    let full = Rejected {
        reason: RejectReason::MaxLength,
        queue: "out",
    };
    for (destination, outcome, calls) in [
        ("/exchange/fan", Accepted, "Accept 1"),
        ("/exchange/fan", full, ""),
        ("/exchange/deleted", Accepted, ""),
    ] {
        let mut peer = Peer::connected();
        peer.write("SUBSCRIBE\nid:s\nack:client\ndestination:q\n\n\0")
            .settle();
        let id = peer.deliver(0).unwrap();
        peer.write(format!(
            "BEGIN\ntransaction:t\n\n\0ACK\nid:{id}\ntransaction:t\n\n\0"
        ))
        .write(format!(
            "SEND\ndestination:{destination}\ntransaction:t\n\n\0"
        ))
        .write("COMMIT\ntransaction:t\nreceipt:commit\n\n\0")
        .confirm(0, Accepted);
        assert_eq!(peer.host.take_calls(), "");
        peer.confirm(0, outcome);
        assert_eq!(peer.host.take_calls(), calls);
        let last = peer.frames.last().unwrap();
        assert_eq!(header(last, "receipt-id"), Some("commit"));
        assert_eq!(last.starts_with("ERROR"), calls.is_empty());
    }
}

#[test]
fn acknowledgement_overtakes_a_waiting_send_only_during_an_alarm() {
    let mut peer = Peer::connected();
    peer.write("SUBSCRIBE\nid:s\nack:client\ndestination:q\n\n\0")
        .settle();
    let id = peer.deliver(0).unwrap();
    peer.pressure.is_window_full = true;
    peer.write(SEND)
        .write(SEND)
        .write(format!("ACK\nid:{id}\n\n\0"));
    assert_eq!(peer.host.take_calls(), "");
    assert_eq!(peer.set_alarm(true).host.take_calls(), "Accept 1");
    assert!(peer.host.published.is_empty());
}

#[test]
fn full_backlog_stalls_the_input() {
    let mut peer = Peer::connected();
    peer.pressure.is_memory_exhausted = true;
    peer.set_alarm(true).write(SEND.repeat(1000));
    assert!(peer.connection.is_input_stalled());
    assert!((60 << 10..70 << 10).contains(&peer.connection.shared_bytes()));
    assert_eq!(peer.set_alarm(false).host.published.len(), 1000);
}

#[test]
fn large_frame_is_counted_as_it_arrives_and_does_not_begin_during_an_alarm() {
    let mut peer = Peer::connected();
    peer.write("SEND\ndestination:/topic/k\ncontent-length:1000000\n\n");
    peer.set_alarm(true).write(vec![0; 100_000]);
    assert!(peer.connection.is_input_stalled() && peer.connection.unfinished_bytes() == 0);
    assert_eq!(
        peer.set_alarm(false).connection.unfinished_bytes() / 1000,
        100
    );
    peer.write([vec![0; 900_001], SEND.into()].concat());
    let sizes = peer.host.published.iter().map(|(_, body)| body.len());
    assert_eq!(Vec::from_iter(sizes), [1_000_000, 1]);
}

#[test]
fn frames_take_effect_after_the_socket_is_lost() {
    let mut peer = Peer::connected();
    assert!(!peer.connection.handle_socket_loss());
    peer.write("SEND\ndestination:/queue/new\n\n\0")
        .write(SEND)
        .write("SEND\nincomplete");
    assert!(peer.connection.handle_socket_loss());
    assert_eq!(peer.stage(), Stage::Ending);
    assert_eq!(peer.settle().stage(), Stage::Closed);
    assert_eq!(peer.host.published.len(), 2);
}

#[test]
fn transactions_are_limited_in_number_frames_and_bytes() {
    let begin = |name| format!("BEGIN\ntransaction:{name}\n\n\0");
    let send = |len| {
        format!(
            "SEND\ndestination:q\ntransaction:0\n\n{}\0",
            "x".repeat(len)
        )
    };
    for (allowed, surplus) in [
        ((1..16).map(begin).collect::<String>(), begin(16)),
        (send(0).repeat(1024), send(0)),
        (send(4_000_000).repeat(16), send(4_000_000)),
    ] {
        let mut peer = Peer::connected();
        assert_eq!(peer.write(begin(0)).write(allowed).stage(), Stage::Running);
        assert_eq!(
            header(&peer.write(surplus).frames[0], "message"),
            Some("Bad transaction")
        );
        assert_eq!(peer.connection.unfinished_bytes(), 0);
    }
}

#[test]
fn send_to_a_queue_that_is_lost_gets_no_receipt() {
    let mut peer = Peer::connected();
    peer.write("SEND\ndestination:/amq/queue/q\nreceipt:send\n\nm\0");
    assert!(peer.confirm(0, QueueDeleted) && peer.receipts().is_empty());
    assert_eq!(peer.stage(), Stage::Closed);
}
