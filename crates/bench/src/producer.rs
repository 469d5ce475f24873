//! One publishing connection: it writes blocks of ready frames, and reads confirms when its window is full.
//!
//! Flow: [`Producer::open`] on the main thread, then [`Producer::run`] on a thread of its own until time is up or its share of
//! `--messages` is sent; then the outstanding confirms are awaited.
//!
//! Reading only when an eighth of the window is not free costs no poll and no second thread: the acks of a window fit the socket's buffers, and
//! if they should not, a write that times out reads.

use std::io::Write as _;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use warren_client::{Connection, TICK, is_timeout, request};
use warren_protocol::{FrameKind, Method, parse_frame};

use crate::body::Stamp;
use crate::confirms::Confirms;
use crate::connection::ensure_not_closed;
use crate::meter::{Meter, sum};
use crate::ring::PublishRing;

/// How long a producer rests while too much is under way.
const BACKLOG_SLEEP: Duration = Duration::from_micros(200);
/// The shortest pause of a producer that keeps to a rate.
const MIN_RATE_SLEEP: Duration = Duration::from_millis(1);

/// How one producer goes about it.
#[derive(Clone, Copy, Debug)]
pub struct ProducerSettings {
    /// Its run and stream.
    pub stamp: Stamp,
    /// Most messages unconfirmed; 0: no confirms.
    pub window: u64,
    /// Messages a second.
    pub rate: Option<f64>,
    /// Messages in all.
    pub limit: u64,
    /// Deliveries that may be under way, over all producers.
    pub backlog: u64,
    /// Deliveries per message.
    pub deliveries_per_message: u64,
}

/// The producer.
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
    /// Messages written.
    pub sent: u64,
    /// The answers; none if it did not ask for any.
    pub confirms: Option<Confirms>,
    /// Why it ended early.
    pub error: Option<anyhow::Error>,
}

impl Producer {
    /// Makes a connection ready to publish.
    ///
    /// # Errors
    /// If the broker refuses confirms.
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

    /// Publishes until it is told to stop.
    pub fn run(mut self, meter: &Meter) -> ProducerResult {
        let outcome = self
            .publish(meter)
            .and_then(|()| self.await_confirms(meter));
        let error = outcome
            .err()
            .map(|error| self.connection.close_reason().map_or(error, Into::into));
        let confirms = (self.settings.window > 0).then_some(self.confirms);
        if error.is_none() {
            // Everything written is processed before close-ok; a broker that does not answer shows in what is missing.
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
                self.write(allowance.min(self.ring.block_size(self.sent)), meter)?;
            }
        }
        Ok(())
    }

    /// How many messages may be written now; if it is none, some time has been spent waiting.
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

    /// With a rate, confirms are read in the pauses, so that their times are true.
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
            // Stamping again after a pause would change what has been written in part, so the same stamp is used.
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
                        "the broker does not read: no write went through until the end"
                    );
                    if self.settings.window > 0 {
                        self.read_confirms(meter)?;
                    }
                }
                Err(error) => return Err(error).context("publishing"),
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
                "{missing} messages were not confirmed until the end"
            );
            self.read_confirms(meter)?;
        }
        Ok(())
    }

    /// One read, of acks and nacks.
    fn read_confirms(&mut self, meter: &Meter) -> Result<()> {
        let connection = &mut self.connection;
        connection
            .input
            .fill(&mut connection.socket)
            .context("waiting for confirms")?;
        // Part of a block may be on its way, and answered for, before it is counted.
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
        meter.settled[usize::from(self.settings.stamp.stream)]
            .store(self.confirms.settled(), Ordering::Relaxed);
        Ok(())
    }
}

/// How many messages a rate asks for within a time.
fn due(elapsed: Duration, rate: f64) -> u64 {
    (elapsed.as_secs_f64() * rate) as u64
}
