//! A named publisher that sends every message at least twice, through each node in turn. At the end
//! of the round, its stream must hold each confirmed message once.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use warren_amqp091_client::stream::{self, StreamError};

use super::{PUBLISH_INTERVAL, connect, end_session};
use crate::checker::{FindingClass, Findings, StreamLedger};
use crate::network::NODES;
use crate::shared::{Phase, RoundState};

/// Each frame repeats this many confirmed messages, and adds as many new ones.
const STEP: u64 = 5;
const FRAMES_PER_CONNECTION: usize = 100;
const BODY_LEN: usize = 100;
const CREDIT: u16 = 100;

struct NamedPublisher<'a> {
    shared: &'a RoundState,
    stream: String,
    /// All lower publishing ids are confirmed.
    next_id: u64,
    ledger: StreamLedger,
}

/// Publishes until the round ends, replays the stream, and returns the violations.
pub(super) fn run(
    shared: &RoundState,
    nodes: [SocketAddr; NODES],
    hang_limit: Duration,
) -> Findings {
    let mut client = NamedPublisher {
        shared,
        stream: format!("crash.deduplicated.{}", shared.round),
        next_id: 0,
        ledger: StreamLedger::default(),
    };
    let nodes = || nodes.into_iter().cycle();
    for node in nodes().take_while(|_| shared.phase() != Phase::Close) {
        end_session(client.publish(node), shared, &mut client.ledger.findings);
    }
    if client.next_id == 0 {
        let describe = || format!("{}: no publish was confirmed", client.stream);
        client
            .ledger
            .findings
            .add(FindingClass::Hung, false, shared.now(), describe);
    }
    let deadline = Instant::now() + hang_limit;
    for node in nodes() {
        if client.ledger.is_complete() || Instant::now() > deadline {
            break;
        }
        end_session(client.replay(node), shared, &mut client.ledger.findings);
    }
    client.ledger.finish(shared.now())
}

impl NamedPublisher<'_> {
    /// Keeps one frame in flight. If a later frame overtook a refused one, the broker would rightly
    /// discard the refused messages when they are sent again.
    fn publish(&mut self, node: SocketAddr) -> Result<(), StreamError> {
        let mut connection = connect(node, &self.stream)?;
        connection.require(
            &stream::declare_named_publisher(&self.stream, "crash"),
            "declare a publisher",
        )?;
        for _ in (0..FRAMES_PER_CONNECTION).take_while(|_| self.shared.phase() != Phase::Close) {
            let (ids, mut frame) = (
                self.next_id.saturating_sub(STEP)..self.next_id + STEP,
                Vec::new(),
            );
            stream::publish(&mut frame, ids.clone(), BODY_LEN);
            connection.send(&frame)?;
            let mut confirmed = 0;
            while confirmed < ids.end - ids.start {
                confirmed += connection.receive_confirms()?;
            }
            self.next_id = ids.end;
            ids.for_each(|id| self.ledger.resolved(id, false));
            std::thread::sleep(PUBLISH_INTERVAL);
        }
        Ok(())
    }

    fn replay(&mut self, node: SocketAddr) -> Result<(), StreamError> {
        let (mut connection, mut offset) = (connect(node, &self.stream)?, 0);
        connection.require(&stream::subscribe(&self.stream, CREDIT, &[]), "subscribe")?;
        while !self.ledger.is_complete() {
            connection.receive_messages(|body| {
                let id = stream::id_of(body).unwrap_or(u64::MAX);
                self.ledger.delivered(self.shared.now(), offset, offset, id);
                offset += 1;
            })?;
        }
        Ok(())
    }
}
