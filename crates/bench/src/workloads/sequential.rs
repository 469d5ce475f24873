//! `warren-bench sequential`: measures a client that handles one message of 1 KiB at a time.
//!
//! The rate depends on whether the client's node leads the queue. A run therefore uses several new
//! durable queues in turn, wherever the broker places them. Declaring and filling them is not timed.

use std::slice;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use warren_amqp091::{BasicGet, QueueDeclare, Table};
use warren_amqp091_client::{Connection, Event, FRAME_MAX, request};

use crate::cli::Urls;
use crate::client::target::Target;
use crate::client::{connection, topology};
use crate::workloads::load::unique_run_id;

/// The timed operations on each queue.
const OPERATIONS: u32 = 500;
const QUEUES_MIN: u32 = 6;

/// Arguments of `warren-bench sequential`.
#[derive(Debug, Clone, Args)]
pub struct SequentialOptions {
    /// The brokers; clients use the first.
    #[command(flatten)]
    pub urls: Urls,
    /// Operation to repeat.
    #[arg(value_enum)]
    pub pattern: Pattern,
    /// Value of x-queue-type, such as classic or quorum.
    #[arg(long, value_name = "TYPE")]
    pub queue_type: Option<String>,
    /// Value of x-queue-leader-locator, such as client-local or balanced.
    #[arg(long, value_name = "LOCATOR")]
    pub leader_locator: Option<String>,
    /// Declare each queue through the last broker, so that `client-local` places it there.
    #[arg(long)]
    pub remote: bool,
    /// Minimum duration of the run.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
}

/// The operation that a client repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Pattern {
    /// Publish, and wait for the confirm.
    ConfirmEach,
    /// Declare the queue again, and publish without a confirm.
    DeclarePublish,
    /// Receive from a backlog with a prefetch count of 1, and acknowledge.
    #[value(name = "prefetch-1")]
    PrefetchOne,
    /// Get a message from a backlog, and acknowledge it.
    GetAck,
    /// Get a message from a backlog without an acknowledgement.
    GetNoAck,
    /// Send a request through the queue, and receive the reply through an exclusive queue.
    Rpc,
}

/// Runs the benchmark and returns the operations per second.
pub fn run(options: &SequentialOptions) -> Result<f64> {
    let (brokers, (unique, _)) = (&options.urls.url, unique_run_id());
    let arguments = topology::queue_arguments(
        options.queue_type.as_deref(),
        options.leader_locator.as_deref(),
    );
    let deadline = Instant::now() + Duration::from_secs(options.seconds.into());
    let (mut queues, mut elapsed) = (0, Duration::ZERO);
    while queues < QUEUES_MIN || Instant::now() < deadline {
        let queue = format!("bench.{unique}.{queues}");
        let declarer = &brokers[if options.remote { brokers.len() - 1 } else { 0 }];
        let measured = measure(options.pattern, (declarer, &brokers[0]), &queue, &arguments);
        let deleted = topology::delete(brokers, slice::from_ref(&queue), "");
        elapsed += measured?;
        deleted?;
        queues += 1;
    }
    Ok(f64::from(queues) * f64::from(OPERATIONS) / elapsed.as_secs_f64())
}

/// Declares a queue through `declarer`, and returns the time that the operations on it take.
fn measure(
    pattern: Pattern,
    (declarer, broker): (&Target, &Target),
    queue: &str,
    arguments: &[u8],
) -> Result<Duration> {
    let declare = QueueDeclare {
        arguments: Table::parse(arguments)?,
        ..request::declare_queue(queue, true)
    };
    let mut control = connection::open(declarer, "warren-bench declarer")?;
    control.call(declare)?;
    control.close()?;
    let mut client = connection::open(broker, "warren-bench sequential")?;
    let publish = message(queue);
    let elapsed = match pattern {
        Pattern::ConfirmEach => {
            client.call(request::confirm())?;
            repeat(|| {
                client.send(&publish)?;
                next_confirm(&mut client).map(drop)
            })
        }
        Pattern::DeclarePublish => repeat(|| {
            client.call(declare)?;
            Ok(client.send(&publish)?)
        }),
        Pattern::PrefetchOne => {
            fill(&mut client, &publish)?;
            consume(&mut client, queue)?;
            repeat(|| receive(&mut client, false))
        }
        Pattern::GetAck | Pattern::GetNoAck => {
            fill(&mut client, &publish)?;
            let (queue, no_ack) = (connection::short_str(queue)?, pattern == Pattern::GetNoAck);
            let get = request::frame(BasicGet { queue, no_ack });
            repeat(|| {
                client.send(&get)?;
                receive(&mut client, no_ack)
            })
        }
        Pattern::Rpc => measure_calls(&mut client, broker, queue),
    }?;
    client.close()?;
    Ok(elapsed)
}

fn measure_calls(server: &mut Connection, broker: &Target, queue: &str) -> Result<Duration> {
    let mut caller = connection::open(broker, "warren-bench caller")?;
    let reply_queue = format!("{queue}.replies");
    caller.call(super::rpc::exclusive(&reply_queue))?;
    caller.call(request::consume(&reply_queue, "", true))?;
    consume(server, queue)?;
    let (call, reply) = (message(queue), message(&reply_queue));
    let elapsed = repeat(|| {
        caller.send(&call)?;
        receive(server, false)?;
        server.send(&reply)?;
        receive(&mut caller, true)
    })?;
    caller.close()?;
    Ok(elapsed)
}

/// Runs `operation` once to warm up, and returns the time of [`OPERATIONS`] further runs.
fn repeat(mut operation: impl FnMut() -> Result<()>) -> Result<Duration> {
    operation()?;
    let started = Instant::now();
    (0..OPERATIONS).try_for_each(|_| operation())?;
    Ok(started.elapsed())
}

fn message(queue: &str) -> Vec<u8> {
    request::publish("", queue, false, Table::EMPTY, &[0; 1024], FRAME_MAX)
}

/// Stores as many messages as [`repeat`] takes.
fn fill(client: &mut Connection, publish: &[u8]) -> Result<()> {
    client.call(request::confirm())?;
    client.send(&publish.repeat(OPERATIONS as usize + 1))?;
    while next_confirm(client)? <= u64::from(OPERATIONS) {}
    Ok(())
}

fn consume(client: &mut Connection, queue: &str) -> Result<()> {
    client.call(request::prefetch(1))?;
    Ok(client.call(request::consume(queue, "", false))?)
}

fn next_confirm(client: &mut Connection) -> Result<u64> {
    let event = client.event("confirm")?;
    let Event::Confirm {
        tag,
        refused: false,
        ..
    } = event
    else {
        bail!("the broker sent {event:?} instead of a confirm");
    };
    Ok(tag)
}

fn receive(client: &mut Connection, no_ack: bool) -> Result<()> {
    let event = client.event("message")?;
    let (Event::Delivered(delivery) | Event::GetOk(delivery)) = &event else {
        bail!("the broker sent {event:?} instead of a message");
    };
    if !no_ack {
        client.send(&request::frame(request::ack(delivery.tag, false)))?;
    }
    Ok(())
}
