//! A publisher: persistent, mandatory messages to random queues, each confirmed, at most a window of them without an answer.
//!
//! It publishes nothing twice: what has no answer when its connection ends stays unknown. So every message that is seen twice was
//! doubled by the broker.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use warren_client::{Event, ReplyMethod, request};

use crate::body::{MIN_BODY_LEN, Stamp};
use crate::history::{
    CloseReason, ConnectionEnd, ConnectionLog, PublishOutcome, Published, PublisherLog,
};
use crate::shared::{Phase, RoundState, add, subtract};
use crate::wire::{AmqpConnection, ConnectionError};

/// Publishes without an answer.
const WINDOW: usize = 256;
/// The bytes that may wait to be written before publishing pauses.
const MAX_UNWRITTEN_BYTES: usize = 1 << 20;
/// How long to wait for something to come.
const POLL_TIMEOUT: Duration = Duration::from_millis(2);
/// How long to wait between attempts to connect.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The publisher.
pub struct Publisher<'a> {
    shared: &'a RoundState,
    number: u16,
    address: SocketAddr,
    random: StdRng,
    log: PublisherLog,
}

/// The publishes of a connection's channel: they are numbered from 1, and follow each other in the
/// log.
struct ConfirmWindow {
    /// The first one's place in the log.
    first: usize,
    /// How many of them have an answer, from the first on without a gap.
    resolved: usize,
    /// How many have none.
    unconfirmed: usize,
}

impl<'a> Publisher<'a> {
    /// A publisher with this number at a node.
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

    /// Publishes until the load ends, waits for all answers until clients shall close, and hands over its log.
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

    /// Until clients shall close, or all is answered after the load, or the connection ends.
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
                // Missed publishes are not made up for: a burst would hide how long a stall was.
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

    /// Mostly small; now and then more than a page, and rarely more than a frame.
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
            | Event::Reply(ReplyMethod::Declared { .. }) => Err(ConnectionError::Protocol(
                format!("a publisher got {event:?}"),
            )),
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
            // All that there are.
            Ok(0) if multiple => sent,
            Ok(_) | Err(_) => {
                return Err(ConnectionError::Protocol(format!(
                    "an answer to publish {tag} of {sent} of this channel"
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
                    "a second answer to publish {number}"
                )));
            }
            // A returned message is acknowledged too, and stays returned.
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

    /// Its number in the channel is not told; its stamp tells which it is. The answer that follows changes nothing.
    fn handle_return(
        &mut self,
        body: &[u8],
        channel: &mut ConfirmWindow,
    ) -> Result<(), ConnectionError> {
        let stamp = Stamp::parse(body)
            .map_err(|error| ConnectionError::Protocol(format!("returned {error}")))?;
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
                "message {} was returned, which waits for no answer",
                stamp.seq
            ))),
        }
    }
}
