//! The crash test's consumer. It consumes from all queues on one channel with a prefetch limit, and
//! logs every delivery.
//!
//! Most deliveries are acked immediately, some after a delay, and a few are requeued. The delayed
//! acks test that a failover neither loses nor redelivers unacked messages.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use warren_amqp091::BasicNack;
use warren_amqp091_client::{Event, Reply, request};

use crate::body::{BodyError, Stamp};
use crate::connection::{AmqpConnection, ConnectionError};
use crate::history::{
    CloseReason, ConnectionEnd, ConnectionLog, ConsumerLog, Delivery, Micros, Settlement,
    UnexpectedDelivery, UnexpectedReason,
};
use crate::shared::{Phase, RoundState, add, subtract};

/// Prefetch count per queue.
const PREFETCH: u16 = 64;
/// Maximum time to wait for input in each loop iteration.
const POLL_TIMEOUT: Duration = Duration::from_millis(5);
/// Delay between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A consumer that stays with one node and reconnects after failures.
pub struct Consumer<'a> {
    shared: &'a RoundState,
    number: usize,
    address: SocketAddr,
    random: StdRng,
    log: ConsumerLog,
    /// Unacked deliveries on the current connection, keyed by settlement time and delivery tag.
    unacked: BTreeMap<(Micros, u64), PendingDelivery>,
}

/// A delivery that is waiting to be acked or requeued.
#[derive(Clone, Copy)]
struct PendingDelivery {
    /// Its index in the delivery log, or `None` for an unexpected delivery.
    log_index: Option<usize>,
    requeue: bool,
}

impl<'a> Consumer<'a> {
    /// Creates consumer `number` for a node.
    pub fn new(
        shared: &'a RoundState,
        number: usize,
        node: usize,
        address: SocketAddr,
        seed: u64,
    ) -> Self {
        Self {
            shared,
            number,
            address,
            random: StdRng::seed_from_u64(seed),
            log: ConsumerLog {
                node,
                ..ConsumerLog::default()
            },
            unacked: BTreeMap::new(),
        }
    }

    /// Consumes until the close phase and returns the log.
    pub fn run(mut self) -> ConsumerLog {
        while self.shared.phase() != Phase::Close {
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
            let end = match self.session(wire) {
                Ok(()) => CloseReason::ByClient,
                Err(ConnectionError::Lost(why)) => CloseReason::Lost(why),
                Err(ConnectionError::Protocol(why)) => CloseReason::ProtocolError(why),
            };
            subtract(&self.shared.connected, 1);
            subtract(&self.shared.unacked, self.unacked.len() as u64);
            self.unacked.clear();
            let at = self.shared.now();
            if let Some(link) = self.log.connections.last_mut() {
                link.closed = Some(ConnectionEnd { at, reason: end });
            }
        }
        self.log
    }

    fn connect(&self) -> Result<AmqpConnection, ConnectionError> {
        let mut wire =
            AmqpConnection::open(self.address, &format!("crash consumer {}", self.number))?;
        wire.call(request::prefetch(PREFETCH))?;
        // Do not wait for consume-ok, because deliveries from earlier queues may arrive first. The
        // responses are handled as events.
        for (number, queue) in self.shared.queues.iter().enumerate() {
            wire.send(request::consume(queue, &number.to_string(), false));
        }
        Ok(wire)
    }

    fn session(&mut self, mut wire: AmqpConnection) -> Result<(), ConnectionError> {
        loop {
            wire.pump(POLL_TIMEOUT);
            while let Some(event) = wire.event()? {
                self.handle_event(event)?;
            }
            let phase = self.shared.phase();
            self.settle(&mut wire, phase);
            if phase == Phase::Close {
                return wire.close();
            }
        }
    }

    fn handle_event(&mut self, event: Event) -> Result<(), ConnectionError> {
        match event {
            Event::Delivered(got) => {
                let consumer = String::from_utf8_lossy(&got.consumer);
                self.handle_delivery(&consumer, got.tag, got.redelivered, &got.message.body)
            }
            Event::Cancelled(consumer) => {
                let queue = self.queue(&String::from_utf8_lossy(&consumer))?;
                Err(ConnectionError::Lost(format!(
                    "the broker cancelled the consumer of {}",
                    self.shared.queues[usize::from(queue)]
                )))
            }
            Event::Confirm { .. }
            | Event::Returned(_)
            | Event::GetOk(_)
            | Event::Oversized { .. }
            | Event::Reply(Reply {
                name: "queue.declare-ok",
                ..
            }) => Err(ConnectionError::Protocol(format!(
                "unexpected event on a consumer connection: {event:?}"
            ))),
            Event::Reply(_) | Event::Blocked(_) => Ok(()),
        }
    }

    fn queue(&self, consumer: &str) -> Result<u16, ConnectionError> {
        consumer
            .parse()
            .ok()
            .filter(|queue| usize::from(*queue) < self.shared.queues.len())
            .ok_or_else(|| {
                ConnectionError::Protocol(format!("delivery for unknown consumer tag {consumer:?}"))
            })
    }

    fn handle_delivery(
        &mut self,
        consumer: &str,
        tag: u64,
        redelivered: bool,
        body: &[u8],
    ) -> Result<(), ConnectionError> {
        let queue = self.queue(consumer)?;
        let at = self.shared.now();
        self.shared.last_delivery.store(at, Ordering::Relaxed);
        add(&self.shared.delivered, 1);
        let log_index = match self.verify_body(body, redelivered) {
            Ok(stamp) => {
                self.log.deliveries.push(Delivery {
                    connection: self.log.connections.len() as u32 - 1,
                    publisher: stamp.publisher,
                    queue,
                    seq: stamp.seq,
                    at,
                    redelivered,
                    settlement: Settlement::Unacked,
                });
                Some(self.log.deliveries.len() - 1)
            }
            Err(reason) => {
                self.log
                    .unexpected
                    .push(UnexpectedDelivery { at, queue, reason });
                None
            }
        };
        let (wait, requeue) = self.plan_settlement();
        let unacked = PendingDelivery { log_index, requeue };
        self.unacked.insert((at + wait, tag), unacked);
        add(&self.shared.unacked, 1);
        Ok(())
    }

    fn verify_body(&self, body: &[u8], redelivered: bool) -> Result<Stamp, UnexpectedReason> {
        let stamp = Stamp::parse(body)
            .map_err(|error: BodyError| UnexpectedReason::InvalidBody(error.to_string()))?;
        if stamp.run != self.shared.run {
            return Err(UnexpectedReason::InvalidBody(
                "message from another run".to_owned(),
            ));
        }
        if stamp.round != self.shared.round {
            return Err(UnexpectedReason::EarlierRound {
                round: stamp.round,
                redelivered,
            });
        }
        Ok(stamp)
    }

    /// Draws how long to keep a delivery unacked, and whether to requeue it afterwards.
    fn plan_settlement(&mut self) -> (Micros, bool) {
        let wait = match self.random.random_range(0..1000) {
            0..10 => self.random.random_range(0..5_000_000),
            10..100 => self.random.random_range(0..500_000),
            _ => 0,
        };
        (wait, self.random.random_ratio(1, 100))
    }

    /// Acks or requeues the deliveries that are due. After the load phase, all deliveries are acked
    /// immediately.
    fn settle(&mut self, wire: &mut AmqpConnection, phase: Phase) {
        let now = self.shared.now();
        while let Some(entry) = self.unacked.first_entry() {
            if entry.key().0 > now && phase == Phase::Load {
                break;
            }
            let delivery_tag = entry.key().1;
            let PendingDelivery { log_index, requeue } = entry.remove();
            subtract(&self.shared.unacked, 1);
            let requeue = requeue && phase == Phase::Load && log_index.is_some();
            if requeue {
                wire.send(BasicNack {
                    delivery_tag,
                    multiple: false,
                    requeue: true,
                });
            } else {
                wire.send(request::ack(delivery_tag, false));
                add(&self.shared.acked, 1);
            }
            if let Some(log_index) = log_index {
                self.log.deliveries[log_index].settlement = if requeue {
                    Settlement::Requeued(now)
                } else {
                    Settlement::Acked(now)
                };
            }
        }
    }
}
