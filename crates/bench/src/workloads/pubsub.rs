//! `warren-bench pubsub`: measures deliveries over MQTT or STOMP.
//!
//! Each pair of a publisher and a subscriber has its own topic or queue. Each body ends with its
//! message's number, and the run fails unless every message arrives once and in order. A message
//! counts against the window until it is both confirmed and delivered, so no broker has a reason to
//! drop one at QoS 0.

use std::io::Write as _;
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::{Args, ValueEnum};

use crate::cli::Urls;
use crate::client::pubsub::{Protocol, PubSubClient};
use crate::client::topology;
use crate::workloads::load::unique_run_id;

/// The number of messages in flight, which the pairs share equally.
const WINDOW: u64 = 1000;
/// The hexadecimal digits of a message's number.
const STAMP_BYTES: usize = 16;
/// The number of the message that stops a subscriber.
const LAST: u64 = u64::MAX;

/// Arguments of `warren-bench pubsub`.
#[derive(Debug, Clone, Args)]
#[command(
    after_help = "The MQTT and STOMP ports are as far from the URL's port as 1883 and 61613 are from 5672."
)]
pub struct PubSubOptions {
    /// The brokers; only the first is used.
    #[command(flatten)]
    pub urls: Urls,
    /// Protocol and delivery guarantee.
    #[arg(value_enum)]
    pub mode: Mode,
    /// Number of publishers, each with its own subscriber.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=500))]
    pub pairs: u64,
    /// Body size in bytes.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(16..=65_536))]
    pub size: u32,
    /// Duration of the measurement.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Warm-up time before the measurement.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=600))]
    pub warmup: u32,
}

/// A protocol and its delivery guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// MQTT at QoS 0, with clean sessions.
    MqttQos0,
    /// MQTT at QoS 1, with a persistent session for each subscriber.
    MqttQos1,
    /// STOMP with receipts and a classic queue.
    StompClassic,
    /// STOMP with receipts and a quorum queue.
    StompQuorum,
}

/// Runs the benchmark and returns the deliveries per second.
pub fn run(options: &PubSubOptions) -> Result<f64> {
    let protocol = match options.mode {
        Mode::MqttQos0 => Protocol::Mqtt(0),
        Mode::MqttQos1 => Protocol::Mqtt(1),
        Mode::StompClassic => Protocol::Stomp("classic"),
        Mode::StompQuorum => Protocol::Stomp("quorum"),
    };
    // RabbitMQ turns a dot in a topic into a slash.
    let run_id = unique_run_id().0.replace('.', "-");
    let name = |pair| format!("bench-{run_id}-{pair}");
    let names: Vec<String> = (0..options.pairs).map(name).collect();
    let rate = measure(options, protocol, &names);
    let deleted = match protocol {
        // A clean session replaces the persistent one.
        Protocol::Mqtt(_) => names.iter().try_for_each(|name| {
            PubSubClient::open(&options.urls.url[0], protocol, name, false).map(drop)
        }),
        Protocol::Stomp(_) => topology::delete(&options.urls.url, &names, ""),
    };
    rate.and_then(|rate| deleted.map(|()| rate))
}

fn measure(options: &PubSubOptions, protocol: Protocol, names: &[String]) -> Result<f64> {
    let (target, mut pairs) = (&options.urls.url[0], Vec::new());
    for name in names {
        let is_persistent = options.mode == Mode::MqttQos1;
        let mut subscriber = PubSubClient::open(target, protocol, name, is_persistent)?;
        subscriber.subscribe(name)?;
        let (progress, deliveries) = mpsc::channel();
        let publisher = Publisher {
            client: PubSubClient::open(target, protocol, &format!("{name}-publisher"), false)?,
            name,
            body: vec![b'x'; options.size as usize],
            deliveries,
            sent: 0,
            completed: 0,
        };
        pairs.push((publisher, subscriber, progress));
    }
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (publisher, subscriber, progress) in pairs {
            let name = publisher.name;
            // The subscriber comes first, because its error explains the publisher's.
            threads.push(scope.spawn(move || receive(subscriber, name, &progress).map(|()| 0.0)));
            threads.push(scope.spawn(move || publisher.run(options)));
        }
        let mut total = 0.0;
        for thread in threads {
            let rate: Result<f64> = thread.join().map_err(|_| anyhow!("a client panicked"))?;
            total += rate?;
        }
        Ok(total)
    })
}

struct Publisher<'a> {
    client: PubSubClient,
    name: &'a str,
    body: Vec<u8>,
    /// The subscriber's count of messages after each of its reads.
    deliveries: mpsc::Receiver<u64>,
    sent: u64,
    /// The number of messages that are confirmed and delivered.
    completed: u64,
}

impl Publisher<'_> {
    /// Returns the rate after the warm-up.
    fn run(mut self, options: &PubSubOptions) -> Result<f64> {
        let window = WINDOW / options.pairs;
        self.send_for(options.warmup, window)?;
        let (started, earlier) = (Instant::now(), self.completed);
        self.send_for(options.seconds, window)?;
        let rate = (self.completed - earlier) as f64 / started.elapsed().as_secs_f64();
        while self.completed < self.sent {
            self.wait_for_progress()?;
        }
        self.publish(LAST)?;
        self.client.flush()?;
        self.client.read_confirm()?;
        Ok(rate)
    }

    fn send_for(&mut self, seconds: u32, window: u64) -> Result<()> {
        let started = Instant::now();
        while started.elapsed().as_secs() < u64::from(seconds) {
            while self.sent < self.completed + window {
                self.publish(self.sent)?;
                self.sent += 1;
            }
            self.client.flush()?;
            self.wait_for_progress()?;
        }
        Ok(())
    }

    fn publish(&mut self, number: u64) -> Result<()> {
        self.body.truncate(self.body.len() - STAMP_BYTES);
        write!(self.body, "{number:016x}")?;
        self.client.publish(self.name, number, &self.body)
    }

    /// Waits for the subscriber's next read, and for the confirms of the messages that it has.
    fn wait_for_progress(&mut self) -> Result<()> {
        let next = self.deliveries.recv().context("the subscriber failed")?;
        let delivered = self.deliveries.try_iter().last().unwrap_or(next);
        while self.completed < delivered {
            self.client.read_confirm()?;
            self.completed += 1;
        }
        Ok(())
    }
}

fn receive(mut client: PubSubClient, name: &str, progress: &mpsc::Sender<u64>) -> Result<()> {
    let mut next = 0;
    loop {
        let stamp = client.receive(name)?.last_chunk::<STAMP_BYTES>();
        let stamp = std::str::from_utf8(stamp.context("a message is too short")?.as_slice())?;
        let number = u64::from_str_radix(stamp, 16)?;
        if number == LAST {
            return client.flush();
        }
        ensure!(
            number == next,
            "expected message {next}, but received {number}"
        );
        next += 1;
        if !client.has_input() && progress.send(next).is_err() {
            // The publisher has failed, and reports its own error.
            return Ok(());
        }
    }
}
