//! Drives a connection from arbitrary bytes, for the random tests and the fuzzer.

use crate::peer::{CONNECT, Peer};
use std::collections::BTreeSet;
use warren_session_host::{DuplexSession as _, PublishOutcome, QueueSession as _, Stage};

/// Checks that the connection does the same whether `data` arrives at once or in small pieces.
pub fn raw_input(data: &[u8]) {
    let run = |piece_len: usize| {
        let mut peer = Peer::new();
        for piece in [CONNECT.as_bytes(), data].concat().chunks(piece_len) {
            peer.write(piece);
            while peer.reply() {}
        }
        // The receipt of a commit is written at the end of an iteration.
        peer.settle().frames.sort();
        (peer.frames, peer.host.published)
    };
    let whole = run(usize::MAX);
    assert_eq!(run(1), whole);
    assert_eq!(run(7), whole);
}

/// Treats `data` as a script of valid frames and of the host's events. Checks that every message is
/// published once and in order, and that every receipt arrives once.
pub fn script(data: &[u8]) -> Peer {
    let (mut peer, mut client) = (Peer::connected(), Client::default());
    for &[event, value] in data.as_chunks::<2>().0 {
        let (is_on, index) = (value.is_multiple_of(4), usize::from(value % 3));
        match event % 16 {
            0 => _ = peer.set_alarm(is_on),
            1 => peer.pressure.is_window_full = is_on,
            2 => peer.pressure.is_memory_exhausted = is_on,
            3 => peer.host.lacks_lease = is_on,
            4 => peer.host.must_ask |= is_on,
            5 | 6 => _ = peer.reply(),
            7 => _ = peer.confirm(index, PublishOutcome::Accepted),
            8 => client.unacked.extend(peer.deliver(index)),
            event => {
                let frame = client.next_frame(event, value);
                // The pieces arrive in separate iterations.
                let (first, rest) = frame
                    .as_bytes()
                    .split_at(frame.len() * usize::from(value) / 256);
                peer.write(first).write(rest);
            }
        }
    }
    (peer.pressure, peer.host.lacks_lease) = (Default::default(), false);
    peer.set_alarm(false)
        .write("DISCONNECT\nreceipt:end\n\n\0")
        .settle();

    let mut receipts = peer.receipts();
    assert_eq!(receipts.pop(), Some("end"), "{:?}", peer.frames.last());
    let mut receipts: Vec<usize> = receipts.iter().map(|id| id.parse().unwrap()).collect();
    receipts.sort_unstable();
    assert_eq!(receipts, Vec::from_iter(client.receipts));
    let published = peer.host.published.iter();
    assert!(
        published.map(|(_, body)| body.trim_ascii_end()).eq(client
            .sent
            .iter()
            .map(|number| number.to_string().into_bytes()))
    );
    assert_eq!(peer.stage(), Stage::Closed);
    assert_eq!(
        peer.connection.shared_bytes() + peer.connection.unfinished_bytes(),
        0
    );
    peer
}

/// The state from which a script's frames are chosen, and the results that they must have.
#[derive(Default)]
struct Client {
    last_frame: usize,
    subscriptions: BTreeSet<u8>,
    unacked: Vec<String>,
    /// The frame numbers of the open transaction's messages.
    transaction: Option<Vec<usize>>,
    sent: Vec<usize>,
    receipts: BTreeSet<usize>,
}

impl Client {
    fn next_frame(&mut self, event: u8, value: u8) -> String {
        self.last_frame += 1;
        let (number, id, mut body) = (self.last_frame, value % 3, String::new());
        let destination =
            ["/queue/q", "/queue/new", "/topic/k", "/exchange/fan"][usize::from(value % 4)];
        let head = match (event, &mut self.transaction) {
            (9, _) if self.subscriptions.remove(&id) => {
                format!("UNSUBSCRIBE\nid:{id}\ndurable:{}", value > 200)
            }
            (9, _) => {
                self.subscriptions.insert(id);
                format!("SUBSCRIBE\nid:{id}\nack:client-individual\ndestination:{destination}")
            }
            (10, transaction) if !self.unacked.is_empty() => {
                let id = self
                    .unacked
                    .swap_remove(usize::from(value) % self.unacked.len());
                let staged = transaction.as_ref().map_or("", |_| "\ntransaction:t");
                format!(
                    "{}\nid:{id}{staged}",
                    ["ACK", "NACK"][usize::from(value % 2)]
                )
            }
            (11, None) => {
                self.transaction = Some(Vec::new());
                "BEGIN\ntransaction:t".to_owned()
            }
            (11, Some(_)) => {
                let staged = self.transaction.take().filter(|_| id > 0);
                self.receipts.extend(staged.iter().flatten());
                self.sent.extend(staged.iter().flatten());
                format!("{}\ntransaction:t", staged.map_or("ABORT", |_| "COMMIT"))
            }
            (12, Some(staged)) => {
                staged.push(number);
                return format!(
                    "SEND\ndestination:{destination}\ntransaction:t\nreceipt:{number}\n\n{number}\0"
                );
            }
            _ => {
                self.sent.push(number);
                body = number.to_string() + &" ".repeat(usize::from(value > 252) * 70_000);
                let reply_to = if value > 230 { "/temp-queue/t" } else { "r" };
                format!("SEND\ndestination:{destination}\nreply-to:{reply_to}")
            }
        };
        self.receipts.insert(number);
        format!("{head}\nreceipt:{number}\n\n{body}\0\n")
    }
}
