//! `warren-bench calls`: measures RPC round trips over direct reply-to or reply queues.
//!
//! Each caller has its own connection and one call in flight. The RPC server connects to the first
//! broker; the callers are spread over the remaining brokers, if any.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use warren_amqp091::{
    BasicPublish, CLASS_BASIC, Method, Properties, QueueDeclare, ShortStr, write_content,
};
use warren_amqp091_client::{CHANNEL, Connection, Delivery, Event, FRAME_MAX, request};

use crate::cli::CallsOptions;
use crate::client::connection;

const QUEUE: &str = "bench.calls";
const REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// Runs the benchmark and returns the round trips per second.
pub fn run(options: &CallsOptions) -> Result<f64> {
    let brokers = &options.urls.url;
    let mut server = connection::open(&brokers[0], "warren-bench server")?;
    server.call(exclusive(QUEUE))?;
    server.call(request::consume(QUEUE, "", true))?;
    let others = brokers[usize::from(brokers.len() > 1)..].iter().cycle();
    let mut callers = Vec::new();
    for (number, broker) in (0..options.callers).zip(others) {
        let mut caller = connection::open(broker, "warren-bench caller")?;
        let mut reply_to = REPLY_TO.to_owned();
        if options.reply_queues {
            reply_to = format!("{QUEUE}.{number}");
            caller.call(exclusive(&reply_to))?;
        }
        caller.call(request::consume(&reply_to, "", true))?;
        callers.push((caller, reply_to));
    }
    let duration = Duration::from_secs(options.seconds.into());
    let deadline = Instant::now() + duration;
    let spawn = |(caller, reply_to): (_, String)| {
        std::thread::spawn(move || run_caller(caller, &reply_to, deadline))
    };
    let callers: Vec<_> = callers.into_iter().map(spawn).collect();
    serve(server, options.callers)?;
    let mut calls = 0;
    for caller in callers {
        calls += caller
            .join()
            .map_err(|_| anyhow!("a caller thread panicked"))??;
    }
    Ok(calls as f64 / duration.as_secs_f64())
}

/// Returns the declaration of an exclusive queue.
pub fn exclusive(queue: &str) -> QueueDeclare<'_> {
    QueueDeclare {
        exclusive: true,
        ..request::declare_queue(queue, false)
    }
}

/// Makes calls until `deadline` and returns their count. A final message without `reply_to` signals
/// to the server that this caller is done.
fn run_caller(mut caller: Connection, reply_to: &str, deadline: Instant) -> Result<u64> {
    let (mut rpc_request, mut done_message, mut calls) = (Vec::new(), Vec::new(), 0);
    write_message(
        &mut rpc_request,
        QUEUE.into(),
        Some(ShortStr::truncated(reply_to)),
    );
    write_message(&mut done_message, QUEUE.into(), None);
    while Instant::now() < deadline {
        caller.send(&rpc_request)?;
        next_delivery(&mut caller).context("caller failed to receive a reply")?;
        calls += 1;
    }
    caller.send(&done_message)?;
    caller.close()?;
    Ok(calls)
}

fn serve(mut server: Connection, mut callers: u16) -> Result<()> {
    let mut out = Vec::new();
    while callers > 0 {
        let rpc_request =
            next_delivery(&mut server).context("server failed to receive a request")?;
        match Properties::parse(&rpc_request.message.properties)?.reply_to {
            Some(address) => write_message(&mut out, address, None),
            None => callers -= 1,
        }
        if server.input.unread().is_empty() {
            server.send(&out)?;
            out.clear();
        }
    }
    Ok(server.close()?)
}

fn next_delivery(connection: &mut Connection) -> Result<Delivery> {
    let event = connection.event("delivery")?;
    let Event::Delivered(delivery) = event else {
        bail!("unexpected event from the broker: {event:?}");
    };
    Ok(delivery)
}

fn write_message(out: &mut Vec<u8>, routing_key: ShortStr<'_>, reply_to: Option<ShortStr<'_>>) {
    let mut properties = Vec::new();
    Properties {
        reply_to,
        ..Properties::default()
    }
    .encode(&mut properties);
    Method::from(BasicPublish {
        routing_key,
        ..BasicPublish::default()
    })
    .write(CHANNEL, out);
    write_content(out, CHANNEL, FRAME_MAX, CLASS_BASIC, &properties, &[0; 16]);
}
