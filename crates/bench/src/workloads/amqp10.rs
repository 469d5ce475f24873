//! `warren-bench amqp10`: measures the accepted messages of one AMQP 1.0 sender to a quorum queue,
//! while one receiver takes and accepts them.
//!
//! Each body ends with its message's number. The run fails unless every message is accepted, and
//! arrives once and in order.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use warren_amqp10::DeliveryState;
use warren_amqp10_client::{CreditMode, Event, LinkId, SettleMode};
use warren_amqp091::{OwnedTable, QueueDeclare, Table};
use warren_amqp091_client::request;

use crate::cli::Urls;
use crate::client::amqp10::{Amqp10Connection, durable_message};
use crate::client::target::Target;
use crate::client::{connection, topology};
use crate::workloads::load::unique_run_id;

/// The sender waits while this many bytes are undelivered.
const BACKLOG_BYTES: u64 = 64 << 20;
/// The sender writes once it has this many bytes.
const WRITE_BYTES: usize = 64 << 10;

/// Arguments of `warren-bench amqp10`.
#[derive(Debug, Clone, Args)]
pub struct Amqp10Options {
    /// The brokers; only the first is used.
    #[command(flatten)]
    pub urls: Urls,
    /// Body size in bytes.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(8..=1_048_576))]
    pub size: u32,
    /// Maximum unsettled messages of the sender; the broker's link credit also applies.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub window: u64,
    /// Link credit of the receiver.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub credit: u32,
    /// Duration of the measurement.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Warm-up time before the measurement.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=600))]
    pub warmup: u32,
}

/// Runs the benchmark and returns the accepted messages per second.
pub fn run(options: &Amqp10Options) -> Result<f64> {
    with_queue(&options.urls.url[0], |address| measure(options, address))
}

/// Runs `measure` with the address of a temporary quorum queue, which the target node leads.
pub fn with_queue(target: &Target, measure: impl FnOnce(&str) -> Result<f64>) -> Result<f64> {
    let queue = format!("bench.{}", unique_run_id().0);
    let arguments = OwnedTable::from_iter([
        ("x-queue-type", "quorum"),
        ("x-queue-leader-locator", "client-local"),
    ]);
    let mut admin = connection::open(target, "warren-bench amqp10")?;
    admin.call(QueueDeclare {
        arguments: Table::parse(&arguments.to_bytes())?,
        ..request::declare_queue(&queue, true)
    })?;
    admin.close()?;
    let value = measure(&format!("/queues/{queue}"));
    let deleted = topology::delete(std::slice::from_ref(target), &[queue], "");
    value.and_then(|value| deleted.map(|()| value))
}

fn measure(options: &Amqp10Options, address: &str) -> Result<f64> {
    let (received, expected) = (&AtomicU64::new(0), &AtomicU64::new(u64::MAX));
    let sender = Sender::attach(options, address, received)?;
    thread::scope(|scope| {
        let receiver = scope.spawn(|| receive(options, address, received, expected));
        let result = sender.run();
        expected.store(result.as_ref().map_or(0, |(sent, _)| *sent), Relaxed);
        receiver
            .join()
            .map_err(|_| anyhow!("the receiver thread panicked"))??;
        result.map(|(_, rate)| rate)
    })
}

struct Sender<'a> {
    options: &'a Amqp10Options,
    connection: Amqp10Connection,
    link: LinkId,
    message: Vec<u8>,
    sent: u64,
    accepted: u64,
    received: &'a AtomicU64,
}

impl<'a> Sender<'a> {
    fn attach(options: &'a Amqp10Options, address: &str, received: &'a AtomicU64) -> Result<Self> {
        let mut connection = Amqp10Connection::open(&options.urls.url[0])?;
        let link = connection.client.attach_sender(Some(address));
        connection.complete()?;
        Ok(Self {
            options,
            connection,
            link,
            message: durable_message(options.size as usize),
            sent: 0,
            accepted: 0,
            received,
        })
    }

    /// Returns the number of messages, and the rate after the warm-up.
    fn run(mut self) -> Result<(u64, f64)> {
        self.send_for(self.options.warmup)?;
        let (started, earlier) = (Instant::now(), self.accepted);
        self.send_for(self.options.seconds)?;
        let rate = (self.accepted - earlier) as f64 / started.elapsed().as_secs_f64();
        while self.accepted < self.sent {
            self.read_outcomes()?;
        }
        self.connection.close()?;
        Ok((self.sent, rate))
    }

    fn send_for(&mut self, seconds: u32) -> Result<()> {
        let (started, backlog) = (Instant::now(), BACKLOG_BYTES / u64::from(self.options.size));
        while started.elapsed().as_secs() < seconds.into() {
            let limit = self.received.load(Relaxed) + backlog;
            if self.accepted >= limit {
                // No input is due until the receiver catches up.
                thread::sleep(Duration::from_millis(1));
                continue;
            }
            self.send_until(limit.min(self.accepted + self.options.window))?;
            self.read_outcomes()?;
        }
        Ok(())
    }

    /// Sends until `total` messages are sent, or the broker's credit or window is used up.
    fn send_until(&mut self, total: u64) -> Result<()> {
        let stamp = self.message.len() - size_of::<u64>();
        while self.sent < total {
            self.message[stamp..].copy_from_slice(&self.sent.to_be_bytes());
            if self
                .connection
                .client
                .try_send(self.link, &self.message)
                .is_none()
            {
                break;
            }
            self.sent += 1;
            if self.connection.client.poll_output().len() >= WRITE_BYTES {
                self.connection.flush()?;
            }
        }
        Ok(())
    }

    fn read_outcomes(&mut self) -> Result<()> {
        self.connection.exchange(|event| {
            if let Event::Settled(ids, outcome) = event {
                ensure!(
                    outcome == DeliveryState::Accepted,
                    "the messages {ids:?} got the outcome {outcome:?}"
                );
                self.accepted += ids.count() as u64;
            }
            Ok(())
        })
    }
}

/// Receives `expected` messages, and accepts those of each read with one disposition.
fn receive(
    options: &Amqp10Options,
    address: &str,
    received: &AtomicU64,
    expected: &AtomicU64,
) -> Result<()> {
    let mut connection = Amqp10Connection::open(&options.urls.url[0])?;
    let link = connection
        .client
        .attach_receiver(address, SettleMode::First);
    connection.complete()?;
    let mut next = 0;
    while next < expected.load(Relaxed) {
        if connection.client.credit(link) < options.credit {
            connection
                .client
                .set_credit(link, options.credit, CreditMode::Plain);
        }
        let mut ids = None;
        connection.exchange(|event| {
            if let Event::Delivered(delivery) = event {
                let number = delivery
                    .payload
                    .last_chunk()
                    .copied()
                    .map(u64::from_be_bytes);
                ensure!(
                    number == Some(next),
                    "expected message {next}, but received {number:?}"
                );
                next += 1;
                ids = Some((ids.map_or(delivery.id, |(first, _)| first), delivery.id));
            }
            Ok(())
        })?;
        if let Some((first, last)) = ids {
            connection
                .client
                .settle(first..=last, DeliveryState::Accepted, SettleMode::First);
        }
        received.store(next, Relaxed);
    }
    connection.close()
}
