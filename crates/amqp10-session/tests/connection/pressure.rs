//! Alarms, a full publish window, and a node without its lease.

use crate::peer::{Peer, credit, message, queue_request, receiver, sender, settled};
use warren_amqp10::Transfer;
use warren_session_host::{DuplexSession as _, QueueSession};

#[test]
fn receivers_continue_during_an_alarm() {
    let mut peer = Peer::with_links(&[sender(0, "/queues/q"), receiver(1, "/queues/q")]);
    assert_eq!(
        peer.set_alarm(true).send_many(0, 170, 100_000).run(),
        "window 0"
    );
    assert_eq!(peer.deliver(1, b"m").accept(0, 0).run(), "transfer 0");
    assert_eq!(peer.host.take_calls(), "Accept 0");
    assert!(peer.host.published.is_empty());
    assert_eq!(peer.set_alarm(false).run(), "", "the backlog is still full");
    assert!(peer.host.published.len() < 25);
    let output = String::from_iter((0..10).map(|_| peer.confirm_all().run()));
    assert!(
        output.contains("window 400") && output.contains("credit 170+170"),
        "{output}"
    );
    assert_eq!(peer.monitor.accepted.len(), 170);
}

#[test]
fn closed_window_tolerates_one_window_of_frames() {
    let mut peer = Peer::with_links(&[sender(0, "")]);
    (0..400).fold(peer.set_alarm(true), |peer, _| peer.send_part(0, b"."));
    assert_eq!(peer.run(), "window 0");
    assert_eq!(peer.send_part(0, b".").run(), "end window-violation");
    assert_eq!(peer.end().begin().run(), "begin 0");
    assert_eq!(peer.set_alarm(false).run(), "window 400");
}

#[test]
fn buffer_alarm_lets_only_partial_messages_finish() {
    let (mut peer, payload) = (
        Peer::with_links(&[sender(0, "/queues/q")]),
        message(&[], b"m"),
    );
    peer.send_part(0, &payload[..1]).run();
    assert_eq!(peer.set_alarm(true).run(), "window 0");
    peer.host.is_buffer_alarm = true;
    assert_eq!(peer.run(), "window 1");
    assert_eq!(peer.send_part(0, &payload[1..2]).run(), "window 1");
    assert_eq!(peer.send(0, &payload[2..]).run(), "");
    assert_eq!(peer.confirm_all().run(), "Accepted 0..=0");
}

#[test]
fn slow_queue_stops_only_its_link() {
    let mut peer = Peer::with_links(&[sender(0, "/queues/slow"), sender(1, "/queues/fast")]);
    peer.pressure.is_window_full = true;
    peer.send_many(0, 20, 100_000).send_many(1, 1, 1).run();
    assert!(
        peer.host
            .published
            .iter()
            .map(|(key, _)| key)
            .eq(["slow", "fast"])
    );
}

#[test]
fn input_pauses_when_the_backlog_is_full() {
    for (is_memory_exhausted, limit) in [(false, 8 << 20), (true, 64 << 10)] {
        let mut peer = Peer::with_links(&[sender(0, "/queues/q")]);
        (peer.host.lacks_lease, peer.pressure.is_memory_exhausted) = (true, is_memory_exhausted);
        assert_eq!(peer.send_many(0, 100, 100_000).run(), "");
        assert!((limit..limit + 101_000).contains(&peer.connection.backlog_bytes()));
        peer.host.lacks_lease = false;
        (0..10).for_each(|_| drop(peer.confirm_all().run()));
        assert_eq!(peer.monitor.accepted.len(), 100);
    }
}

#[test]
fn close_during_an_alarm_waits_only_for_settled_messages() {
    let mut peer = Peer::with_links(&[sender(0, "/queues/q"), settled(sender(1, "/queues/q"))]);
    peer.set_alarm(true).send_many(0, 2, 1).send_many(1, 3, 1);
    assert_eq!(
        peer.detach(0).detach(1).close().run(),
        "window 0; Released 0..=1; detach 0; detach 1"
    );
    assert_eq!(peer.set_alarm(false).run(), "window 400; close");
    assert_eq!(peer.host.published.len(), 3);
}

#[test]
fn close_fails_if_the_host_gives_up_its_messages() {
    let mut peer = Peer::with_links(&[settled(sender(0, "/queues/q"))]);
    peer.send_many(0, 1, 1).close().step();
    assert_eq!(peer.refuse_request().run(), "close internal-error");
}

#[test]
fn backlog_is_published_after_a_disconnect_but_not_after_a_forced_close() {
    for (is_forced, published) in [(false, 5), (true, 1)] {
        let mut peer = Peer::with_links(&[settled(sender(0, "/queues/q"))]);
        peer.pressure.is_window_full = true;
        peer.send_many(0, 5, 100_000).run();
        if is_forced {
            peer.connection.force_close("user deleted", &mut peer.host);
        }
        peer.connection.finish_publishes(&mut peer.host);
        assert_eq!(peer.host.published.len(), published);
    }
}

#[test]
fn new_message_never_overtakes_the_backlog() {
    let mut peer = Peer::with_links(&[sender(0, "/queues/q")]);
    peer.host.is_busy = true;
    peer.send_many(0, 1, 1).run();
    // The host recovers between `resume` and `input`.
    peer.send_many(0, 1, 2).host.is_busy = false;
    peer.connection.input(&peer.input, &mut peer.host);
    let lengths = peer.host.published.iter().map(|(_, body)| body.len());
    assert!(lengths.eq([1, 2]));
}

#[test]
fn idle_session_gets_its_window_once_the_backlog_of_another_shrinks() {
    let mut peer = Peer::with_links(&[sender(0, "/queues/q")]);
    peer.set_alarm(true).send_many(0, 100, 100_000).channel = 1;
    assert_eq!(peer.begin().run(), "window 0; begin 0");
    assert_eq!(peer.set_alarm(false).run(), "");
    (0..5).for_each(|_| drop(peer.confirm_all().run()));
    assert_eq!(peer.connection.sessions()[1].incoming_window, 400);
}

/// Returns a peer in an alarm, with a receiver and the full backlog of sender 0.
fn overflowing() -> Peer {
    let queue = "/queues/q";
    let mut peer = Peer::with_links(&[
        sender(0, queue),
        receiver(1, queue),
        settled(sender(2, queue)),
    ]);
    peer.pressure.is_memory_exhausted = true;
    peer.set_alarm(true).send_many(0, 1, 100_000).run();
    peer
}

#[test]
fn prolonged_alarm_rejects_only_the_unsettled_messages_that_do_not_fit() {
    let mut peer = overflowing();
    peer.deliver(1, b"").send_part(0, b".").accept(0, 0).run();
    assert_eq!(peer.host.take_calls(), "");
    peer.pressure.is_alarm_prolonged = true;
    assert_eq!(peer.run(), "window 1");
    assert_eq!(peer.host.take_calls(), "Accept 0");
    assert_eq!(
        peer.send(0, b".").run(),
        "Rejected resource-limit-exceeded 1..=1"
    );
    assert_eq!(peer.send_many(2, 1, 1).send_many(0, 1, 1).run(), "");
    peer.pressure.is_alarm_prolonged = false;
    peer.set_alarm(false).run();
    assert_eq!(peer.host.published.len(), 3);
}

#[test]
fn management_requests_pass_a_full_backlog() {
    let (mut peer, request) = (overflowing(), queue_request("q"));
    peer.channel = 1;
    peer.begin().attach_paired(sender(0, "/management"));
    peer.attach_paired(receiver(1, "/management"))
        .flow(credit(1, 2))
        .run();
    peer.send(0, &request).send(0, &request).step();
    assert!(peer.connection.is_input_stalled());
    assert_eq!(peer.run(), "transfer 0; transfer 1");
}

#[test]
fn detach_during_an_alarm_frees_the_handle_and_keeps_settled_messages() {
    let link = settled(sender(0, "/queues/q"));
    let mut peer = Peer::with_links(&[link]);
    peer.send_many(0, 1, 1).run();
    peer.set_alarm(true).run();
    for _ in 0..2 {
        peer.send_many(0, 2, 1).detach(0).attach(link);
        assert_eq!(peer.run(), "detach 0; attach; credit 0+170");
    }
    assert_eq!(peer.set_alarm(false).run(), "window 400");
    assert_eq!(peer.confirm_all().run(), "");
    assert_eq!((peer.host.published.len(), peer.host.watches), (5, 0));
    assert_eq!(peer.connection.link_counts(), (1, 0));
}

#[test]
fn end_during_an_alarm_frees_the_channel_and_keeps_settled_messages() {
    let (link, payload) = (sender(0, "/queues/q"), message(&[], b"m"));
    let presettled = Transfer {
        settled: Some(true),
        ..Transfer::default()
    };
    let mut peer = Peer::with_links(&[link]);
    peer.set_alarm(true).run();
    for id in [1, 3] {
        peer.transfer(presettled, &payload).send(0, &payload);
        assert_eq!(
            peer.end().begin().attach(link).run(),
            format!("Released {id}..={id}; end; begin 0; attach; credit 0+170")
        );
    }
    assert_eq!(peer.send(9, b"").end().run(), "end unattached-handle");
    assert_eq!(peer.set_alarm(false).run(), "");
    assert_eq!(peer.confirm_all().run(), "");
    assert_eq!((peer.host.published.len(), peer.host.watches), (2, 0));
    assert!(peer.connection.sessions().is_empty());
}

#[test]
fn prolonged_alarm_suspends_the_retries_of_a_backlog() {
    let mut peer = Peer::with_links(&[sender(0, "/queues/q")]);
    peer.set_alarm(true).pressure.is_alarm_prolonged = true;
    peer.send_many(0, 1, 1).detach(0).run();
    assert!(!peer.connection.has_backlog());
    peer.attach(sender(0, "/queues/q")).send_many(0, 1, 1).run();
    // A retry would now succeed.
    peer.host.is_busy = false;
    peer.run();
    assert!(peer.connection.has_backlog() && peer.host.published.is_empty());
    peer.set_alarm(false).pressure.is_alarm_prolonged = false;
    peer.run();
    assert_eq!(peer.host.published.len(), 1);
}

#[test]
fn input_pauses_after_close_until_the_earlier_messages_are_published() {
    let mut peer = Peer::with_links(&[settled(sender(0, "/queues/q"))]);
    peer.host.must_ask = true;
    peer.send_many(0, 1, 1).close().step();
    assert!(peer.connection.is_input_stalled());
    assert_eq!(peer.run(), "close");
    assert!(!peer.connection.is_input_stalled() && peer.host.published.len() == 1);
}

#[test]
fn responses_that_waited_for_the_window_do_not_count_as_deliveries() {
    let mut peer = Peer::with_links(&[]);
    peer.attach_paired(sender(0, "/management"));
    peer.attach_paired(receiver(1, "/management")).set_window(0);
    peer.flow(credit(1, 1)).send(0, &queue_request("q")).run();
    assert_eq!(peer.set_window(9).run(), "transfer 0");
    assert_eq!(peer.connection.take_delivery_bytes(), 0);
}

#[test]
fn credit_is_larger_only_during_a_run_of_small_messages() {
    let mut peer = Peer::with_links(&[sender(0, "/exchanges/void")]);
    for _ in 0..24 {
        assert!(peer.send_many(0, 170, 1024).run().ends_with("+170"));
    }
    assert!(
        peer.send_many(0, 170, 1024)
            .run()
            .ends_with("window 2720; credit 4250+1360")
    );
    peer.send_many(0, 1, 3000).run();
    // The whole credit may be in flight when an alarm closes the window.
    assert_eq!(peer.set_alarm(true).send_many(0, 1359, 1).run(), "window 0");
    assert!(peer.set_alarm(false).run().ends_with("+170"));
}
