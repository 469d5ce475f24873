//! Interprets any bytes as a script of the client's frames and the host's events. The seeded tests and
//! the fuzz target share it.
//!
//! Besides the checks of the monitor and the fake host, a script must satisfy these:
//! - The connection claims exactly the messages that the host attributes to it.
//! - Once the host has caught up, no input waits, and every sender has credit and a window.
//! - `end` and `close` are answered, and leave nothing behind.

use crate::host::QUEUE;
use crate::peer::{
    Peer, addressed, credit, drain, echo, message, queue_request, receiver, reply_receiver, sender,
    settled, stored, token_request,
};
use warren_amqp10::{DeliveryState, Modified, Transfer};
use warren_session_host::{
    ConsumerSession, DuplexSession as _, Pressure, ProtocolSession, PublishOutcome, QueueSession,
    RejectReason, Stage,
};

const TARGETS: [&str; 8] = [
    "/queues/q",
    "/queues/q",
    "",
    "new",
    "/exchanges/fan",
    "/exchanges/void",
    "/exchanges/deleted",
    "/queues/missing",
];
const SOURCES: [&str; 6] = [
    "/queues/q",
    "/queues/q",
    "/queues/stream",
    "",
    "/topic/key",
    "/queues/missing",
];
const OUTCOMES: [PublishOutcome<'_>; 3] = [
    PublishOutcome::Accepted,
    PublishOutcome::QueueDeleted,
    PublishOutcome::Rejected {
        reason: RejectReason::MaxLength,
        queue: "q",
    },
];
const CHANNELS: usize = 2;
/// Handles 0 and 1 send, 2 and 3 receive, and 4 and 5 are a management pair.
const HANDLES: usize = 6;

/// Runs a script, and returns its peer.
pub fn script(data: &[u8]) -> Peer {
    let mut script = Script {
        peer: Peer::with_links(&[]),
        data: data.iter(),
        attached: [Some([false; HANDLES]), None],
    };
    while script.data.len() > 0 {
        match script.below(8) {
            0..3 => script.client_action(),
            3 | 4 => script.host_event(),
            5 => script.consumer_event(),
            _ => drop(script.peer.step()),
        }
        let consumers = script.peer.host.consumers.iter();
        let held = consumers.flat_map(|(&n, consumer)| consumer.held.iter().map(move |&p| (n, p)));
        assert_eq!(script.peer.claims(), Vec::from_iter(held));
    }
    if !data.len().is_multiple_of(4) {
        script.end_sessions();
    }
    script.peer.close().step();
    catch_up(&mut script.peer);
    assert_eq!(script.peer.connection.view().stage, Stage::Closed);
    assert_released(&script.peer);
    script.peer
}

/// Passes any bytes to an open connection that has links.
pub fn raw_input(data: &[u8]) {
    let mut peer = Peer::with_links(&[sender(0, ""), receiver(1, "/queues/q")]);
    peer.deliver(1, b"m").input.extend_from_slice(data);
    catch_up(&mut peer);
    peer.connection.force_close("test", &mut peer.host);
    assert_released(&peer);
}

fn catch_up(peer: &mut Peer) {
    (peer.pressure, peer.host.is_busy, peer.host.lacks_lease) = (Pressure::default(), false, false);
    peer.run();
    while !peer.host.outcomes.is_empty() {
        peer.confirm_all().run();
    }
    assert!(!peer.connection.has_backlog());
}

fn assert_released(peer: &Peer) {
    let (connection, host) = (&peer.connection, &peer.host);
    assert_eq!(
        (
            host.consumers.len(),
            host.watches,
            connection.view().channels
        ),
        (0, 0, 0)
    );
    let bytes = [
        connection.backlog_bytes(),
        connection.unfinished_bytes(),
        connection.waiting_delivery_bytes(),
    ];
    assert_eq!(bytes, [0; 3]);
}

struct Script<'a> {
    peer: Peer,
    data: std::slice::Iter<'a, u8>,
    /// The sessions that the client has begun, with the handles that it has attached.
    attached: [Option<[bool; HANDLES]>; CHANNELS],
}

impl Script<'_> {
    fn below(&mut self, bound: usize) -> usize {
        usize::from(self.data.next().copied().unwrap_or(0)) % bound.max(1)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn client_action(&mut self) {
        let (channel, index, action) = (self.below(CHANNELS), self.below(HANDLES), self.below(128));
        let (peer, handle) = (&mut self.peer, index as u32);
        peer.channel = channel as u16;
        let Some(links) = &mut self.attached[channel] else {
            peer.begin().step();
            self.attached[channel] = Some([false; HANDLES]);
            return;
        };
        match (action, index) {
            (0..3, _) => {
                peer.end();
                self.attached[channel] = None;
            }
            // The handle may be unattached, or a receiver's.
            (3, _) => self.send(handle),
            (4..16, _) => {
                peer.detach(handle);
                links[index] = false;
            }
            _ if !std::mem::replace(&mut links[index], true) => self.attach(handle),
            (_, 0 | 1) => self.send(handle),
            (_, 4) if links[5] => {
                let request = if action < 50 {
                    token_request()
                } else {
                    queue_request("q")
                };
                peer.flow(credit(5, 20)).send(handle, &request);
            }
            (_, _) => self.receive(handle),
        }
    }

    fn attach(&mut self, handle: u32) {
        let (target, source) = (self.pick(&TARGETS), self.pick(&SOURCES));
        match (handle, self.below(6)) {
            (4, _) => self.peer.attach_paired(sender(handle, "/management")),
            (5, _) => self.peer.attach_paired(receiver(handle, "/management")),
            (0 | 1, 0 | 1) => self.peer.attach(settled(sender(handle, target))),
            (0 | 1, _) => self.peer.attach(sender(handle, target)),
            (_, 0) => self.peer.attach(reply_receiver(handle)),
            (_, 1) => self.peer.attach(settled(receiver(handle, source))),
            (_, _) => self
                .peer
                .attach(receiver(handle, source))
                .flow(credit(handle, 9)),
        };
    }

    fn send(&mut self, handle: u32) {
        let payload = message(&addressed(self.pick(&TARGETS), ""), b"body");
        let (front, back) = payload.split_at(self.below(payload.len()));
        let abort = Transfer {
            handle,
            aborted: true,
            ..Transfer::default()
        };
        match self.below(16) {
            0 => self.peer.send_part(handle, front),
            1 => self.peer.send_part(handle, front).transfer(abort, &[]),
            2 => self.peer.send_many(handle, 90, 1),
            3 => self.peer.send_many(handle, 2, 70_000),
            4..8 => self.peer.send_part(handle, front).send(handle, back),
            _ => self.peer.send(handle, &payload),
        };
    }

    fn receive(&mut self, handle: u32) {
        let (count, first) = (self.pick(&[0, 1, 2, 5, u32::MAX]), self.below(6) as u32);
        let modified = DeliveryState::Modified(Modified::default());
        let state = self.pick(&[None, Some(DeliveryState::Accepted), Some(modified)]);
        match self.below(8) {
            0 | 1 => self.peer.set_window(count),
            2 => self.peer.flow(credit(handle, count)),
            3 => self.peer.flow(drain(handle, count)),
            4 => self.peer.flow(echo(Some(handle))),
            n => self
                .peer
                .dispose((first, first.saturating_add(count)), state, n > 5),
        };
    }

    fn host_event(&mut self) {
        let (index, is_on, outcome) = (self.below(3), self.below(3) == 0, self.pick(&OUTCOMES));
        let (event, peer) = (self.below(32), &mut self.peer);
        match event {
            0 => {
                peer.pressure.is_alarm_prolonged = is_on && peer.pressure.is_alarm;
                peer.set_alarm(is_on);
            }
            1 => peer.host.is_buffer_alarm = is_on,
            2 => peer.host.lacks_lease = is_on,
            3 => peer.host.must_ask = true,
            4 => peer.pressure.is_window_full = is_on,
            5 => peer.pressure.is_memory_exhausted = is_on,
            6 if is_on => peer
                .connection
                .handle_queue_deleted(QUEUE.id, &mut peer.host),
            // A refused deletion would leave its queue behind.
            7 if is_on && peer.host.declared.iter().all(|name| name == "new") => {
                _ = peer.refuse_request()
            }
            8 => _ = peer.confirm_all(),
            9..14 => _ = peer.confirm(index, outcome),
            _ => _ = peer.complete_request(index) || peer.complete_request(0),
        }
    }

    fn consumer_event(&mut self) {
        let index = self.below(self.peer.host.consumers.len());
        let body = vec![0; self.pick(&[0, 10, 1200])];
        let (event, peer) = (self.below(32), &mut self.peer);
        let Some((&number, consumer)) = peer.host.consumers.iter().nth(index) else {
            return;
        };
        match event {
            0 => peer.connection.cancel_consumer(number, &mut peer.host),
            _ if consumer.takes_replies => {
                peer.connection.deliver_reply(number, &stored(&body));
            }
            1 | 2 => peer
                .connection
                .handle_link_activity(number, true, &mut peer.host),
            3..6 => _ = peer.lose_deliveries(number, event > 3),
            10.. if consumer.flow.credit > 0 && !consumer.is_timed_out => {
                _ = peer.deliver(number, &body)
            }
            _ => _ = peer.report(number, 0),
        }
    }

    fn end_sessions(&mut self) {
        let peer = &mut self.peer;
        let begun = || {
            (0..)
                .zip(self.attached)
                .filter_map(|(channel, links)| links.map(|_| channel))
        };
        catch_up(peer);
        for channel in begun() {
            peer.channel = channel;
            peer.set_window(u32::MAX).accept(0, u32::MAX).run();
        }
        assert!(
            peer.host
                .consumers
                .values()
                .all(|c| c.held.is_empty() && !c.is_timed_out)
        );
        for session in peer.connection.sessions() {
            assert!(session.incoming_window > 0);
            assert!(
                session
                    .incoming_links
                    .iter()
                    .all(|l| l.credit > 0 && l.unconfirmed_messages == 0)
            );
        }
        for channel in begun() {
            peer.channel = channel;
            peer.end().run();
        }
        assert_released(peer);
        if peer.connection.view().stage == Stage::Running {
            assert!(peer.monitor.sessions.is_empty());
            assert!(peer.host.declared.iter().all(|name| name == "new"));
        }
    }
}
