//! `warren-bench rules`: measures the throughput of 1 KiB messages through a queue with a TTL,
//! length limit, priorities or dead-lettering.
//!
//! One connection publishes and consumes. A message occupies the window until it is both confirmed
//! and consumed, from the queue or from its dead-letter queue, so the rate is end to end.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::ValueEnum;
use warren_amqp091::{
    BasicPublish, BasicReject, CLASS_BASIC, Method, OwnedTable, OwnedValue, Properties,
    QueueDeclare, Table, write_content,
};
use warren_amqp091_client::{CHANNEL, Connection, Event, request};

use crate::cli::RulesOptions;
use crate::client::connection;
use crate::client::connection::short_str;
use crate::client::topology;

const WINDOW: u64 = 1000;
/// Number of messages published or acknowledged per write.
const BATCH: u64 = 100;
const PRIORITIES: u8 = 5;
/// Tag of the consumer that rejects every message.
const REJECTING: &str = "rejecting";

/// The queue feature that each message exercises.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum QueueFeature {
    /// Consume from a quorum queue with no extra settings
    None,
    /// Consume from a quorum queue whose TTL, length limit and dead-letter exchange never trigger
    Idle,
    /// Reject each message; dead-lettering is at-least-once
    Reject,
    /// Expire each message after one millisecond; dead-lettering is at-least-once
    Ttl,
    /// Drop each message when the next arrives; RabbitMQ dead-letters it at most once
    Length,
    /// Use five priorities in a classic queue, which RabbitMQ does not replicate
    Priorities,
}

impl QueueFeature {
    fn arguments(self, dead_letter_queue: &str) -> OwnedTable {
        let mut table = OwnedTable::new();
        let kind = if self == Self::Priorities {
            "classic"
        } else {
            "quorum"
        };
        table.put("x-queue-type", kind);
        let numbers: &[(&str, i32)] = match self {
            Self::None | Self::Reject => &[],
            Self::Idle => &[("x-message-ttl", 600_000), ("x-max-length", 1_000_000)],
            Self::Ttl => &[("x-message-ttl", 1)],
            Self::Length => &[("x-max-length", 1)],
            Self::Priorities => &[("x-max-priority", PRIORITIES.into())],
        };
        for (key, number) in numbers {
            table.put(key, OwnedValue::I32(*number));
        }
        if self.dead_letters() || self == Self::Idle {
            table.put("x-dead-letter-exchange", "");
            table.put("x-dead-letter-routing-key", dead_letter_queue);
        }
        if matches!(self, Self::Reject | Self::Ttl) {
            table.put("x-dead-letter-strategy", "at-least-once");
            table.put("x-overflow", "reject-publish");
        }
        table
    }

    fn dead_letters(self) -> bool {
        matches!(self, Self::Reject | Self::Ttl | Self::Length)
    }
}

/// Runs the benchmark and returns the end-to-end rate in messages per second.
pub fn run(options: &RulesOptions) -> Result<f64> {
    // Fixed names keep runs comparable, because a queue's name determines its leader.
    let queues = ["bench.rules", "bench.rules.dead"].map(String::from);
    let rate = measure(options, &queues);
    let deleted = topology::delete(&options.urls.url, &queues, "");
    rate.and_then(|rate| deleted.map(|()| rate))
}

fn measure(options: &RulesOptions, [queue, dead_letter_queue]: &[String; 2]) -> Result<f64> {
    let rule = options.rule;
    let mut connection = connection::open(&options.urls.url[0], "warren-bench rules")?;
    for (name, rule) in [(dead_letter_queue, QueueFeature::None), (queue, rule)] {
        connection.call(QueueDeclare {
            arguments: Table::parse(&rule.arguments(dead_letter_queue).to_bytes())?,
            ..request::declare_queue(name, true)
        })?;
    }
    connection.call(request::confirm())?;
    connection.call(request::prefetch(2 * WINDOW as u16))?;
    connection.call(request::consume(
        if rule.dead_letters() {
            dead_letter_queue
        } else {
            queue
        },
        "",
        false,
    ))?;
    if rule == QueueFeature::Reject {
        connection.call(request::consume(queue, REJECTING, false))?;
    }
    let batch = batch(rule, queue, connection.frame_max)?;
    pump(
        &mut connection,
        &batch,
        Duration::from_secs(options.seconds.into()),
    )
}

fn batch(rule: QueueFeature, queue: &str, frame_max: u32) -> Result<Vec<u8>> {
    let publish = BasicPublish {
        routing_key: short_str(queue)?,
        ..BasicPublish::default()
    };
    let mut frames = Vec::new();
    for priority in (1..=PRIORITIES).cycle().take(BATCH as usize) {
        let mut properties = Vec::new();
        Properties {
            delivery_mode: Some(2),
            priority: (rule == QueueFeature::Priorities).then_some(priority),
            ..Properties::default()
        }
        .encode(&mut properties);
        Method::from(publish).write(CHANNEL, &mut frames);
        write_content(
            &mut frames,
            CHANNEL,
            frame_max,
            CLASS_BASIC,
            &properties,
            &[0; 1024],
        );
    }
    Ok(frames)
}

fn pump(connection: &mut Connection, batch: &[u8], duration: Duration) -> Result<f64> {
    let (mut sent, mut confirmed, mut completed) = (0, 0, 0u64);
    let (started, mut out) = (Instant::now(), Vec::new());
    while started.elapsed() < duration {
        while sent + BATCH <= completed.min(confirmed) + WINDOW {
            out.extend_from_slice(batch);
            sent += BATCH;
        }
        if out.len() >= batch.len() || connection.input.unread().is_empty() {
            connection.send(&out)?;
            out.clear();
        }
        match connection.event("delivery or confirm")? {
            Event::Confirm {
                tag,
                refused: false,
                ..
            } => confirmed = confirmed.max(tag),
            Event::Delivered(delivery) if delivery.consumer == REJECTING => {
                let reject = BasicReject {
                    delivery_tag: delivery.tag,
                    requeue: false,
                };
                Method::from(reject).write(CHANNEL, &mut out);
            }
            Event::Delivered(delivery) => {
                completed += 1;
                if completed.is_multiple_of(BATCH) {
                    Method::from(request::ack(delivery.tag, true)).write(CHANNEL, &mut out);
                }
            }
            other @ (Event::Confirm { .. }
            | Event::Returned(_)
            | Event::GetOk(_)
            | Event::Oversized { .. }
            | Event::Cancelled(_)
            | Event::Blocked(_)
            | Event::Reply(_)) => bail!("unexpected event from the broker: {other:?}"),
        }
    }
    Ok(completed as f64 / started.elapsed().as_secs_f64())
}
