//! `warren-bench groups`: measures the deliveries to many consumers that must get each key in order.
//!
//! A broker with message groups gets one grouped quorum queue. Any other gets the usual substitute: a
//! consistent-hash exchange, and a quorum queue with a single active consumer for each consumer.
//!
//! Message n has the key n modulo the number of keys. The run fails if a key skips a message or goes
//! backwards.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use warren_amqp091::{
    BasicPublish, CLASS_BASIC, Method, OwnedTable, PRECONDITION_FAILED, Properties, QueueDeclare,
    Table, write_content,
};
use warren_amqp091_client::{CHANNEL, Connection, Error, Event, Termination, request};

use crate::cli::{ExchangeType, GroupsOptions};
use crate::client::connection::{self, short_str};
use crate::client::delivery_parser::DeliveryParser;
use crate::client::topology;
use crate::verify::stamp::STAMP_LEN;
use crate::workloads::load::unique_run_id;

/// Maximum unconfirmed messages.
const CONFIRM_WINDOW: usize = 1000;
/// Maximum undelivered messages.
const BACKLOG: u64 = 20_000;
/// Number of messages published per write.
const BATCH: u64 = 100;
const PREFETCH: u16 = 1000;
const FIRST_DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs the benchmark and returns the deliveries per second.
pub fn run(options: &GroupsOptions) -> Result<f64> {
    let exchange = format!("bench.{}", unique_run_id().0);
    let is_grouped = !options.partitioned && supports_groups(options, &exchange)?;
    ensure!(
        is_grouped || options.blocked == 0,
        "--blocked needs message groups"
    );
    let count = if is_grouped { 1 } else { options.consumers };
    let queues: Vec<String> = (0..count).map(|n| format!("{exchange}.{n}")).collect();
    let rate = declare(options, &exchange, &queues, is_grouped)
        .and_then(|()| measure(options, &exchange, &queues));
    let deleted = topology::delete(&options.urls.url, &queues, &exchange);
    rate.and_then(|rate| deleted.map(|()| rate))
}

fn connect(options: &GroupsOptions, number: usize) -> Result<Connection> {
    let brokers = &options.urls.url;
    connection::open(&brokers[number % brokers.len()], "warren-bench groups")
}

/// Only a broker that knows the argument refuses an invalid value.
fn supports_groups(options: &GroupsOptions, queue: &str) -> Result<bool> {
    let arguments = OwnedTable::from_iter([("x-group-by", "invalid")]).to_bytes();
    let mut connection = connect(options, 0)?;
    let declared = connection.call(QueueDeclare {
        exclusive: true,
        arguments: Table::parse(&arguments)?,
        ..request::declare_queue(queue, false)
    });
    match declared {
        Ok(()) => Ok(connection.close().map(|()| false)?),
        Err(Error::Ended(Termination::Closed(closed))) if closed.code == PRECONDITION_FAILED => {
            Ok(true)
        }
        Err(error) => Err(error.into()),
    }
}

fn declare(
    options: &GroupsOptions,
    exchange: &str,
    queues: &[String],
    is_grouped: bool,
) -> Result<()> {
    let mut arguments = OwnedTable::from_iter([
        ("x-queue-type", "quorum"),
        ("x-queue-leader-locator", "client-local"),
    ]);
    let kind = if is_grouped {
        arguments.put("x-group-by", "routing-key");
        ExchangeType::Fanout
    } else {
        arguments.put("x-single-active-consumer", true);
        ExchangeType::ConsistentHash
    };
    for (number, queue) in queues.iter().enumerate() {
        // Each queue is led by the node of its consumer.
        let mut connection = connect(options, number)?;
        topology::declare_exchange(&mut connection, exchange, kind, true)?;
        connection.call(QueueDeclare {
            arguments: Table::parse(&arguments.to_bytes())?,
            ..request::declare_queue(queue, true)
        })?;
        connection.call(request::bind(queue, exchange, "1"))?;
        connection.close()?;
    }
    Ok(())
}

fn measure(options: &GroupsOptions, exchange: &str, queues: &[String]) -> Result<f64> {
    let mut publisher = Publisher::open(options, exchange)?;
    let _holder = block_group(options, &queues[0], &mut publisher)?;
    let consumers = (0..usize::from(options.consumers))
        .map(|number| subscribe(options, number, &queues[number % queues.len()], PREFETCH))
        .collect::<Result<Vec<_>>>()?;
    let progress = &Progress::new(options.keys);
    thread::scope(|scope| {
        let spawn =
            |connection| scope.spawn(move || progress.stop_after(consume(connection, progress)));
        let consumers: Vec<_> = consumers.into_iter().map(spawn).collect();
        let rate = progress.stop_after(drive(options, &mut publisher, progress));
        for consumer in consumers {
            consumer
                .join()
                .map_err(|_| anyhow!("a consumer thread panicked"))??;
        }
        rate
    })
}

/// Publishes the blocked group, if there is one. Returns the connection that holds its first message.
fn block_group(
    options: &GroupsOptions,
    queue: &str,
    publisher: &mut Publisher<'_>,
) -> Result<Option<Connection>> {
    if options.blocked == 0 {
        return Ok(None);
    }
    let mut holder = subscribe(options, 0, queue, 1)?;
    for first in (0..options.blocked).step_by(BATCH as usize) {
        let numbers = first..options.blocked.min(first + BATCH);
        publisher.publish(numbers.map(|number| ("blocked".to_owned(), number)))?;
    }
    holder.event("the first message of the blocked group")?;
    Ok(Some(holder))
}

fn subscribe(
    options: &GroupsOptions,
    number: usize,
    queue: &str,
    prefetch: u16,
) -> Result<Connection> {
    let mut connection = connect(options, number)?;
    connection.call(request::prefetch(prefetch))?;
    // The delivery parser expects a number as the tag.
    connection.call(request::consume(queue, "0", false))?;
    Ok(connection)
}

/// Publishes until the first delivery, during the warm-up, and during the measurement.
fn drive(
    options: &GroupsOptions,
    publisher: &mut Publisher<'_>,
    progress: &Progress,
) -> Result<f64> {
    let (mut sent, delivered) = (0, || progress.delivered.load(Relaxed));
    let mut publish_for = |time: Duration, deliveries_max: u64| -> Result<f64> {
        let started = Instant::now();
        while started.elapsed() < time
            && delivered() < deliveries_max
            && !progress.is_stopped.load(Relaxed)
        {
            if sent >= delivered() + BACKLOG {
                thread::sleep(Duration::from_millis(1));
                continue;
            }
            publisher.publish((sent..sent + BATCH).map(|n| ((n % options.keys).to_string(), n)))?;
            sent += BATCH;
        }
        Ok(started.elapsed().as_secs_f64())
    };
    let waited = publish_for(FIRST_DELIVERY_TIMEOUT, 1)?;
    ensure!(delivered() > 0, "no delivery within {waited:.0} s");
    if options.blocked > 0 {
        eprintln!("skipped the blocked group in {waited:.2} s");
    }
    publish_for(Duration::from_secs(options.warmup.into()), u64::MAX)?;
    let before = delivered();
    let seconds = publish_for(Duration::from_secs(options.seconds.into()), u64::MAX)?;
    Ok((delivered() - before) as f64 / seconds)
}

/// Checks the deliveries of each socket read, and then acknowledges them together.
fn consume(mut connection: Connection, progress: &Progress) -> Result<()> {
    let mut parser = DeliveryParser::new(connection.frame_max);
    let (mut numbers, mut last_tag) = (Vec::new(), 0);
    while !progress.is_stopped.load(Relaxed) {
        connection.input.fill(&mut connection.socket)?;
        let used = parser.parse(connection.input.unread(), |delivery| {
            numbers.push(u128::from_le_bytes(delivery.head) as u64);
            last_tag = delivery.tag;
        })?;
        connection.input.consume(used);
        // A consumer that has stopped requeues its messages, which must not count as disorder.
        if !numbers.is_empty() && !progress.is_stopped.load(Relaxed) {
            progress.record(&numbers)?;
            numbers.clear();
            connection.send(&request::frame(request::ack(last_tag, true)))?;
        }
    }
    Ok(())
}

/// The state that all threads share.
struct Progress {
    /// The number of distinct messages that each key has delivered.
    by_key: Vec<AtomicU64>,
    delivered: AtomicU64,
    is_stopped: AtomicBool,
}

impl Progress {
    fn new(keys: u64) -> Self {
        Self {
            by_key: (0..keys).map(|_| AtomicU64::new(0)).collect(),
            delivered: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
        }
    }

    fn record(&self, numbers: &[u64]) -> Result<()> {
        let (keys, mut distinct) = (self.by_key.len() as u64, 0);
        for number in numbers {
            let (key, ordinal) = (number % keys, number / keys + 1);
            let previous = self.by_key[key as usize].swap(ordinal, Relaxed);
            ensure!(
                (previous..=previous + 1).contains(&ordinal),
                "key {key} delivered its message {ordinal} after message {previous}"
            );
            distinct += ordinal - previous;
        }
        self.delivered.fetch_add(distinct, Relaxed);
        Ok(())
    }

    /// Stops the other threads, because one has ended with `result`.
    fn stop_after<T>(&self, result: T) -> T {
        self.is_stopped.store(true, Relaxed);
        result
    }
}

/// A connection that publishes persistent messages within the confirm window.
struct Publisher<'a> {
    connection: Connection,
    exchange: &'a str,
    body: Vec<u8>,
    last_tag: u64,
    unconfirmed: BTreeSet<u64>,
}

impl<'a> Publisher<'a> {
    fn open(options: &GroupsOptions, exchange: &'a str) -> Result<Self> {
        let mut connection = connect(options, 0)?;
        connection.call(request::confirm())?;
        Ok(Self {
            connection,
            exchange,
            body: vec![0; options.size as usize],
            last_tag: 0,
            unconfirmed: BTreeSet::new(),
        })
    }

    /// Publishes up to [`BATCH`] messages, each given as key and number.
    fn publish(&mut self, messages: impl Iterator<Item = (String, u64)>) -> Result<()> {
        while self.unconfirmed.len() + BATCH as usize > CONFIRM_WINDOW {
            self.await_confirm()?;
        }
        let (mut frames, mut properties) = (Vec::new(), Vec::new());
        Properties {
            delivery_mode: Some(2),
            ..Properties::default()
        }
        .encode(&mut properties);
        for (key, number) in messages {
            let publish = BasicPublish {
                exchange: short_str(self.exchange)?,
                routing_key: short_str(&key)?,
                ..BasicPublish::default()
            };
            Method::from(publish).write(CHANNEL, &mut frames);
            self.body[..STAMP_LEN].copy_from_slice(&u128::from(number).to_le_bytes());
            let frame_max = self.connection.frame_max;
            write_content(
                &mut frames,
                CHANNEL,
                frame_max,
                CLASS_BASIC,
                &properties,
                &self.body,
            );
            self.last_tag += 1;
            self.unconfirmed.insert(self.last_tag);
        }
        Ok(self.connection.send(&frames)?)
    }

    fn await_confirm(&mut self) -> Result<()> {
        let event = self.connection.event("confirm")?;
        let Event::Confirm {
            tag,
            multiple,
            refused: false,
        } = event
        else {
            bail!("unexpected event from the broker: {event:?}");
        };
        if multiple {
            self.unconfirmed = self.unconfirmed.split_off(&tag);
        }
        self.unconfirmed.remove(&tag);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_may_repeat_a_message_but_neither_skip_nor_go_back() {
        assert!(Progress::new(2).record(&[1, 0, 2, 2, 4, 3]).is_ok());
        assert!(Progress::new(2).record(&[0, 4]).is_err());
        assert!(Progress::new(2).record(&[0, 2, 0]).is_err());
    }
}
