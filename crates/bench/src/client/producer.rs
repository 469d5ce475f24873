//! A publishing connection of `warren-bench load`. It writes blocks of prebuilt frames and reads
//! confirms when its window is nearly full.
//!
//! The main thread calls [`Producer::open`]. [`Producer::run`] then publishes on its own thread
//! until time is up or its share of `--messages` is sent, and waits for the outstanding confirms.
//!
//! Confirms are read only when less than an eighth of the window is free, which needs neither
//! polling nor a second thread. One window's acks normally fit in the socket buffers. If they do
//! not, the write times out and the producer reads them then.

use std::io::Write as _;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use warren_amqp091::{FrameKind, Method, parse_frame};
use warren_amqp091_client::{Connection, TICK, is_timeout, request};

use crate::client::connection::ensure_not_closed;
use crate::client::publish_ring::PublishRing;
use crate::report::meter::{Meter, sum};
use crate::verify::confirms::Confirms;
use crate::verify::stamp::Stamp;

/// Sleep time while the backlog is full.
const BACKLOG_SLEEP: Duration = Duration::from_micros(200);
/// Minimum sleep time of a rate-limited producer.
const MIN_RATE_SLEEP: Duration = Duration::from_millis(1);

/// Identity and flow-control limits of one producer.
#[derive(Clone, Copy, Debug)]
pub struct ProducerSettings {
    /// Stamp template with the run id and the stream.
    pub stamp: Stamp,
    /// Maximum unconfirmed messages; 0 disables confirms.
    pub window: u64,
    /// Target rate in messages per second.
    pub rate: Option<f64>,
    /// Total number of messages to publish.
    pub limit: u64,
    /// Maximum pending deliveries across all producers; 0 means unlimited.
    pub backlog: u64,
    /// Deliveries per message.
    pub deliveries_per_message: u64,
}

/// A publishing connection and its progress.
#[derive(Debug)]
pub struct Producer {
    connection: Connection,
    ring: PublishRing,
    settings: ProducerSettings,
    confirms: Confirms,
    sent: u64,
}

/// A producer's results.
#[derive(Debug)]
pub struct ProducerResult {
    /// Messages written, including those of a failed write.
    pub sent: u64,
    /// The acks and nacks, if confirms were enabled.
    pub confirms: Option<Confirms>,
    /// The error that stopped the producer early, if any.
    pub error: Option<anyhow::Error>,
}

impl Producer {
    /// Prepares a connection for publishing.
    ///
    /// # Errors
    /// Fails if the broker rejects `confirm.select`.
    pub fn open(
        mut connection: Connection,
        ring: PublishRing,
        settings: ProducerSettings,
    ) -> Result<Self> {
        if settings.window > 0 {
            connection.call(request::confirm())?;
        }
        Ok(Self {
            connection,
            ring,
            settings,
            confirms: Confirms::default(),
            sent: 0,
        })
    }

    /// Publishes until the message limit is reached, `meter` signals a stop or an error occurs.
    pub fn run(mut self, meter: &Meter) -> ProducerResult {
        let outcome = self
            .publish(meter)
            .and_then(|()| self.await_confirms(meter));
        let error = outcome
            .err()
            .map(|error| self.connection.close_reason().map_or(error, Into::into));
        let confirms = (self.settings.window > 0).then_some(self.confirms);
        if error.is_none() {
            // The broker processes all publishes before close-ok. A failed close is ignored,
            // because it shows up as missing messages.
            let _ = self.connection.close();
        }
        ProducerResult {
            sent: self.sent,
            confirms,
            error,
        }
    }

    fn publish(&mut self, meter: &Meter) -> Result<()> {
        while self.sent < self.settings.limit && !meter.publishing_stopped() {
            let allowance = self.allowance(meter)?;
            if allowance > 0 {
                let allowance = usize::try_from(allowance).unwrap_or(usize::MAX);
                let count = allowance.min(self.ring.block_size(self.sent));
                // The broker may have confirmed part of a failed write, so the drain must check it.
                self.write(count, meter)
                    .inspect_err(|_| self.sent += count as u64)?;
            }
        }
        Ok(())
    }

    /// Returns how many messages may be written now. Before returning 0 it sleeps or reads
    /// confirms, so that the caller does not spin.
    fn allowance(&mut self, meter: &Meter) -> Result<u64> {
        let mut allowance = self.settings.limit - self.sent;
        if self.settings.window > 0 {
            let free = self.settings.window - (self.sent - self.confirms.settled());
            if free < (self.settings.window / 8).max(1) {
                self.read_confirms(meter)?;
                return Ok(0);
            }
            allowance = allowance.min(free);
        }
        if let Some(rate) = self.settings.rate {
            let due = due(meter.elapsed(), rate).saturating_sub(self.sent);
            if due == 0 {
                self.wait_until_due(rate, meter)?;
            }
            allowance = allowance.min(due);
        }
        if self.settings.backlog > 0 && allowance > 0 {
            let pending = (sum(&meter.published) * self.settings.deliveries_per_message)
                .saturating_sub(sum(&meter.received));
            if pending >= self.settings.backlog {
                std::thread::sleep(BACKLOG_SLEEP);
                return Ok(0);
            }
        }
        Ok(allowance)
    }

    /// Waits until the next message is due. Confirms are read meanwhile, so that their latencies
    /// stay accurate.
    fn wait_until_due(&mut self, rate: f64, meter: &Meter) -> Result<()> {
        let pause = Duration::from_secs_f64(1.0 / rate).clamp(MIN_RATE_SLEEP, TICK);
        if self.confirms.settled() < self.sent && self.settings.window > 0 {
            self.connection.socket.set_read_timeout(Some(pause))?;
            let outcome = self.read_confirms(meter);
            self.connection.socket.set_read_timeout(Some(TICK))?;
            return outcome;
        }
        std::thread::sleep(pause);
        Ok(())
    }

    /// Writes the next `count` messages.
    fn write(&mut self, count: usize, meter: &Meter) -> Result<()> {
        let stamp = Stamp {
            seq: self.sent,
            sent_us: meter.now_us(),
            ..self.settings.stamp
        };
        let mut done = 0;
        loop {
            // Reuse the stamp on every retry: a new timestamp would change bytes of a partly
            // written block.
            let bytes = self.ring.stamp(stamp, count);
            let (mut socket, rest) = (&self.connection.socket, &bytes[done..]);
            match socket.write(rest) {
                Ok(written) => {
                    done += written;
                    if written == rest.len() {
                        break;
                    }
                }
                Err(error) if is_timeout(&error) => {
                    ensure!(
                        !meter.is_past_deadline(),
                        "timed out publishing: the broker stopped reading from the connection"
                    );
                    if self.settings.window > 0 {
                        self.read_confirms(meter)?;
                    }
                }
                Err(error) => return Err(error).context("failed to publish"),
            }
        }
        self.sent += count as u64;
        if self.settings.window > 0 {
            self.confirms.record_write(self.sent, stamp.sent_us);
        }
        meter.published[usize::from(stamp.stream)].store(self.sent, Ordering::Relaxed);
        Ok(())
    }

    fn await_confirms(&mut self, meter: &Meter) -> Result<()> {
        while self.settings.window > 0 && self.confirms.settled() < self.sent {
            let missing = self.sent - self.confirms.settled();
            ensure!(
                !meter.is_past_deadline(),
                "timed out with {missing} messages not confirmed"
            );
            self.read_confirms(meter)?;
        }
        Ok(())
    }

    /// Reads from the socket once and records the acks and nacks.
    fn read_confirms(&mut self, meter: &Meter) -> Result<()> {
        let connection = &mut self.connection;
        connection
            .input
            .fill(&mut connection.socket)
            .context("failed to read confirms")?;
        // The broker can confirm part of a block before the whole block is counted as sent.
        let written = self.sent + self.ring.block_size(self.sent) as u64;
        while let Some(frame) = parse_frame(connection.input.unread(), connection.frame_max)? {
            if frame.kind == FrameKind::Method {
                let method = Method::decode(frame.payload)?;
                ensure_not_closed(&method)?;
                if let Method::BasicAck(ack) = &method {
                    self.confirms
                        .record_confirm(ack.delivery_tag, ack.multiple, true, written)?;
                } else if let Method::BasicNack(nack) = &method {
                    self.confirms.record_confirm(
                        nack.delivery_tag,
                        nack.multiple,
                        false,
                        written,
                    )?;
                }
            }
            let length = frame.wire_len();
            connection.input.consume(length);
        }
        self.confirms
            .record_latencies(meter.now_us(), meter.is_recording());
        meter.confirmed[usize::from(self.settings.stamp.stream)]
            .store(self.confirms.acked(), Ordering::Relaxed);
        Ok(())
    }
}

/// Returns how many messages should have been sent after `elapsed` at `rate`.
fn due(elapsed: Duration, rate: f64) -> u64 {
    (elapsed.as_secs_f64() * rate) as u64
}
