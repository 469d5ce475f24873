//! The crash test's publisher. It sends persistent, mandatory messages to random queues with a
//! bounded window of unconfirmed publishes, and logs every outcome.
//!
//! It never republishes. If the connection ends before a confirm, the outcome stays unknown. Every
//! duplicate was therefore created by the broker.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use warren_amqp091_client::{Event, Reply, request};

use crate::body::{MIN_BODY_LEN, Stamp};
use crate::connection::{AmqpConnection, ConnectionError};
use crate::history::{
    CloseReason, ConnectionEnd, ConnectionLog, PublishOutcome, Published, PublisherLog,
};
use crate::shared::{Phase, RoundState, add, subtract};

/// Maximum number of unconfirmed publishes.
const WINDOW: usize = 256;
/// Publishing pauses while this many bytes are waiting to be written.
const MAX_UNWRITTEN_BYTES: usize = 1 << 20;
/// Maximum time to wait for input in each loop iteration.
const POLL_TIMEOUT: Duration = Duration::from_millis(2);
/// Delay between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A publisher that stays with one node and reconnects after failures.
pub struct Publisher<'a> {
    shared: &'a RoundState,
    number: u16,
    address: SocketAddr,
    random: StdRng,
    log: PublisherLog,
}

/// The confirm state of the current channel. Its publishes are numbered from 1 and are contiguous
/// in the log.
struct ConfirmWindow {
    /// The log index of the channel's first publish.
    first: usize,
    /// Length of the prefix of publishes that all have an outcome.
    resolved: usize,
    /// Number of publishes without an outcome.
    unconfirmed: usize,
}

impl<'a> Publisher<'a> {
    /// Creates publisher `number` for a node.
    pub fn new(
        shared: &'a RoundState,
        number: u16,
        node: usize,
        address: SocketAddr,
        seed: u64,
    ) -> Self {
        Self {
            shared,
            number,
            address,
            random: StdRng::seed_from_u64(seed),
            log: PublisherLog {
                node,
                ..PublisherLog::default()
            },
        }
    }

    /// Publishes during the load phase, waits for outstanding confirms until the close phase, and
    /// returns the log.
    pub fn run(mut self) -> PublisherLog {
        while self.shared.phase() == Phase::Load {
            let opened = self.connect();
            let Ok(wire) = opened else {
                std::thread::sleep(RETRY_INTERVAL);
                continue;
            };
            self.log.connections.push(ConnectionLog {
                opened: self.shared.now(),
                closed: None,
            });
            add(&self.shared.connected, 1);
            let mut channel = ConfirmWindow {
                first: self.log.messages.len(),
                resolved: 0,
                unconfirmed: 0,
            };
            let end = match self.session(wire, &mut channel) {
                Ok(()) => CloseReason::ByClient,
                Err(ConnectionError::Lost(why)) => CloseReason::Lost(why),
                Err(ConnectionError::Protocol(why)) => CloseReason::ProtocolError(why),
            };
            subtract(&self.shared.connected, 1);
            subtract(&self.shared.unconfirmed, channel.unconfirmed as u64);
            let at = self.shared.now();
            if let Some(link) = self.log.connections.last_mut() {
                link.closed = Some(ConnectionEnd { at, reason: end });
            }
        }
        self.log
    }

    fn connect(&self) -> Result<AmqpConnection, ConnectionError> {
        let mut wire =
            AmqpConnection::open(self.address, &format!("crash publisher {}", self.number))?;
        wire.call(request::confirm())?;
        Ok(wire)
    }

    /// Uses one connection until it fails, the close phase starts, or all publishes are confirmed
    /// after the load phase.
    fn session(
        &mut self,
        mut wire: AmqpConnection,
        channel: &mut ConfirmWindow,
    ) -> Result<(), ConnectionError> {
        let begin = Instant::now();
        let mut due = 0.0;
        loop {
            wire.pump(POLL_TIMEOUT);
            while let Some(event) = wire.event()? {
                self.handle_event(event, channel)?;
            }
            let phase = self.shared.phase();
            if phase == Phase::Close || (phase == Phase::Drain && channel.unconfirmed == 0) {
                return wire.close();
            }
            if phase == Phase::Load {
                let allowed = begin.elapsed().as_secs_f64() * self.shared.rate;
                let paused = self.shared.estimated_backlog() > self.shared.backlog;
                while due < allowed
                    && !paused
                    && channel.unconfirmed < WINDOW
                    && wire.unwritten() < MAX_UNWRITTEN_BYTES
                {
                    self.publish(&mut wire, channel);
                    due += 1.0;
                }
                // Do not catch up on missed publishes, because a burst would hide the length of a
                // stall.
                due = due.max(allowed - 1.0);
            }
        }
    }

    fn publish(&mut self, wire: &mut AmqpConnection, channel: &mut ConfirmWindow) {
        let queue = self.random.random_range(0..self.shared.queues.len());
        let stamp = Stamp {
            run: self.shared.run,
            round: self.shared.round,
            publisher: self.number,
            queue: queue as u16,
            seq: self.log.messages.len() as u64,
        };
        let body = stamp.body(self.size());
        self.log.messages.push(Published {
            queue: stamp.queue,
            connection: self.log.connections.len() as u32 - 1,
            sent: self.shared.now(),
            outcome: PublishOutcome::Unknown,
        });
        channel.unconfirmed += 1;
        add(&self.shared.published, 1);
        add(&self.shared.unconfirmed, 1);
        wire.publish(&self.shared.queues[queue], &body);
    }

    /// Draws a body size: usually small, sometimes larger than a page, and rarely larger than a
    /// frame.
    fn size(&mut self) -> usize {
        match self.random.random_range(0..1000) {
            0 => self.random.random_range(100_000..300_000),
            1..50 => self.random.random_range(4_000..16_000),
            _ => self.random.random_range(MIN_BODY_LEN..1_200),
        }
    }

    fn handle_event(
        &mut self,
        event: Event,
        channel: &mut ConfirmWindow,
    ) -> Result<(), ConnectionError> {
        match event {
            Event::Confirm {
                tag,
                multiple,
                refused,
            } => self.handle_confirm(tag, multiple, refused, channel),
            Event::Returned(body) => self.handle_return(&body, channel),
            Event::Delivered(_)
            | Event::Cancelled(_)
            | Event::GetOk(_)
            | Event::Oversized { .. }
            | Event::Reply(Reply {
                name: "queue.declare-ok",
                ..
            }) => Err(ConnectionError::Protocol(format!(
                "unexpected event on a publisher connection: {event:?}"
            ))),
            Event::Reply(_) | Event::Blocked(_) => Ok(()),
        }
    }

    fn handle_confirm(
        &mut self,
        tag: u64,
        multiple: bool,
        refused: bool,
        channel: &mut ConfirmWindow,
    ) -> Result<(), ConnectionError> {
        let sent = self.log.messages.len() - channel.first;
        let last = match usize::try_from(tag) {
            Ok(tag) if (1..=sent).contains(&tag) => tag,
            // Tag 0 with `multiple` covers all publishes.
            Ok(0) if multiple => sent,
            Ok(_) | Err(_) => {
                return Err(ConnectionError::Protocol(format!(
                    "confirm for publish {tag}, but only {sent} were sent on this channel"
                )));
            }
        };
        let first = if multiple { channel.resolved + 1 } else { last };
        let now = self.shared.now();
        for number in first..=last {
            let message = &mut self.log.messages[channel.first + number - 1];
            let already_confirmed = matches!(
                message.outcome,
                PublishOutcome::Confirmed(_) | PublishOutcome::Refused(_)
            );
            if already_confirmed && multiple {
                continue;
            }
            if already_confirmed {
                return Err(ConnectionError::Protocol(format!(
                    "duplicate confirm for publish {number}"
                )));
            }
            // A returned message is also acked, but keeps the outcome `Returned`.
            if message.outcome == PublishOutcome::Unknown {
                message.outcome = if refused {
                    PublishOutcome::Refused(now)
                } else {
                    add(&self.shared.confirmed, 1);
                    PublishOutcome::Confirmed(now)
                };
                channel.unconfirmed -= 1;
                subtract(&self.shared.unconfirmed, 1);
            }
        }
        while channel.resolved < sent
            && self.log.messages[channel.first + channel.resolved].outcome
                != PublishOutcome::Unknown
        {
            channel.resolved += 1;
        }
        Ok(())
    }

    /// Handles `basic.return`. It carries no delivery tag, so the stamp identifies the message. The
    /// confirm that follows is ignored.
    fn handle_return(
        &mut self,
        body: &[u8],
        channel: &mut ConfirmWindow,
    ) -> Result<(), ConnectionError> {
        let stamp = Stamp::parse(body).map_err(|error| {
            ConnectionError::Protocol(format!("invalid returned message: {error}"))
        })?;
        let message = usize::try_from(stamp.seq)
            .ok()
            .filter(|_| stamp.publisher == self.number && stamp.round == self.shared.round)
            .and_then(|seq| self.log.messages.get_mut(seq));
        match message {
            Some(message) if message.outcome == PublishOutcome::Unknown => {
                message.outcome = PublishOutcome::Returned(self.shared.now());
                channel.unconfirmed -= 1;
                subtract(&self.shared.unconfirmed, 1);
                Ok(())
            }
            Some(_) | None => Err(ConnectionError::Protocol(format!(
                "message {} was returned, but is not awaiting a confirm",
                stamp.seq
            ))),
        }
    }
}
