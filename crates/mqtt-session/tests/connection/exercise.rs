//! Drives a connection from arbitrary bytes, for the random tests and the fuzzer.

use crate::peer::{
    DISCONNECT, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, Peer, SUBACK, SUBSCRIBE, UNSUBACK,
    UNSUBSCRIBE, packet,
};
use warren_session_host::Pressure;

/// Keeps a script's identifiers unique, and its unreleased publishes within the Receive Maximum.
const EVENTS_MAX: usize = 4000;

/// Sends `data` as a connection's first bytes, and after a CONNECT of each version. Checks that the
/// connection releases everything once its socket is lost.
pub fn raw_input(data: &[u8]) {
    let peers = [
        (Peer::new(), 7),
        (Peer::connected(false, false), 1),
        (Peer::connected(true, true), usize::MAX),
    ];
    for (mut peer, piece_len) in peers {
        for piece in data.chunks(piece_len) {
            peer.write(piece).reply();
        }
        peer.connection.complete_login(Ok(()), &mut peer.host);
        if peer.connection.handle_socket_loss() {
            peer.iterate().settle().assert_released();
        }
    }
}

/// Treats `data` as a script of valid packets and of the host's events. Checks that every message is
/// published once and in order, and that every response arrives once and in order.
pub fn script(data: &[u8]) -> Peer {
    let options = data.first().copied().unwrap_or(0);
    let mut client = Client {
        is_v5: options & 1 == 0,
        ..Client::default()
    };
    let mut peer = Peer::connected(client.is_v5, options & 2 == 0);
    for &[event, value] in data.as_chunks::<2>().0.iter().take(EVENTS_MAX) {
        let (is_on, index) = (value.is_multiple_of(4), usize::from(value % 3));
        match event % 16 {
            0 => _ = peer.set_alarm(is_on),
            1 => peer.pressure.is_window_full = is_on,
            2 => peer.host.lacks_lease = is_on,
            3 => peer.host.must_ask |= is_on,
            4..=6 => _ = peer.reply(),
            7 | 8 => _ = peer.confirm(index),
            9 => peer.settle().deliver(index),
            10 | 11 => _ = client.respond(&mut peer),
            event => {
                let packet = match event {
                    12 => client.change_filter(value),
                    _ => client.publish(value),
                };
                // The pieces arrive in separate iterations.
                let (first, rest) = packet.split_at(packet.len() * usize::from(value) / 256);
                peer.write(first).write(rest);
            }
        }
    }
    (peer.pressure, peer.host.lacks_lease) = (Pressure::default(), false);
    peer.set_alarm(false);
    while client.respond(peer.settle()) {}
    assert_eq!(peer.connection.waiting_delivery_bytes(), 0);
    peer.write(&packet(DISCONNECT, 0, &[]))
        .settle()
        .assert_released();

    let published = peer.host.published.iter();
    let numbers = published.map(|(_, body)| u16::from_be_bytes([body[0], body[1]]));
    let sent_from = |qos_min| {
        let sent = client.sent.iter().filter(|(_, qos)| *qos >= qos_min);
        Vec::from_iter(sent.map(|(id, _)| *id))
    };
    assert_eq!(Vec::from_iter(numbers), sent_from(0));
    assert_eq!(peer.ids_of(&[PUBACK, PUBREC]), sent_from(1));
    assert_eq!(peer.ids_of(&[SUBACK, UNSUBACK]), client.filter_changes);
    // The fake host commits writes in any order.
    let mut completed = peer.ids_of(&[PUBCOMP]);
    completed.sort_unstable();
    assert_eq!(completed, sent_from(2));
    peer
}

/// The state from which a script's packets are chosen, and the results that they must have.
#[derive(Default)]
struct Client {
    is_v5: bool,
    last_id: u16,
    /// The number of the server's packets that have been handled.
    handled: usize,
    /// The identifier and the QoS of each publish.
    sent: Vec<(u16, u8)>,
    filter_changes: Vec<u16>,
}

impl Client {
    fn publish(&mut self, value: u8) -> Vec<u8> {
        let (id, qos, retain) = (self.next_id(), value % 3, value.is_multiple_of(5));
        self.sent.push((self.last_id, qos));
        let header_id = if qos == 0 { &[][..] } else { &id };
        let padding = vec![0; usize::from(value > 252) * 300_000];
        let parts = [&b"\0\x01a"[..], header_id, self.properties(), &id, &padding];
        packet(PUBLISH, qos << 1 | u8::from(retain), &parts)
    }

    fn change_filter(&mut self, value: u8) -> Vec<u8> {
        let id = self.next_id();
        self.filter_changes.push(self.last_id);
        let filter = ["a", "+", "a/#", "$share/g/a"][usize::from(value % 4)].as_bytes();
        let (len, qos) = ([0, filter.len() as u8], [value % 3]);
        let parts = [&id[..], self.properties(), &len, filter, &qos];
        match value < 180 {
            true => packet(SUBSCRIBE, 2, &parts),
            false => packet(UNSUBSCRIBE, 2, &parts[..4]),
        }
    }

    /// Handles the server's next packet. Returns false if there is none.
    fn respond(&mut self, peer: &mut Peer) -> bool {
        let Some((first_byte, body)) = peer.packets.get(self.handled) else {
            return false;
        };
        self.handled += 1;
        // Every topic has one byte.
        let response = match (first_byte >> 4, first_byte >> 1 & 3) {
            (PUBLISH, 1) => packet(PUBACK, 0, &[&body[3..5]]),
            (PUBLISH, 2) => packet(PUBREC, 0, &[&body[3..5]]),
            (PUBREC, _) => packet(PUBREL, 2, &[&body[..2]]),
            (PUBREL, _) => packet(PUBCOMP, 0, &[&body[..2]]),
            _ => return true,
        };
        peer.write(&response);
        true
    }

    fn next_id(&mut self) -> [u8; 2] {
        self.last_id += 1;
        self.last_id.to_be_bytes()
    }

    fn properties(&self) -> &'static [u8] {
        if self.is_v5 { b"\0" } else { b"" }
    }
}
