//! Remote calls by direct reply-to or by queues: each caller has a connection and one call under
//! way.
//!
//! The server answers at the first broker; callers are spread over the others, if there are any.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use warren_client::{CHANNEL, Connection, Delivery, Event, FRAME_MAX, request};
use warren_protocol::{
    BasicPublish, CLASS_BASIC, Method, Properties, QueueDeclare, ShortStr, write_content,
};

use crate::cli::CallsOptions;
use crate::connection;

const QUEUE: &str = "bench.calls";
const REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// Returns the round trips a second.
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
            .map_err(|_| anyhow!("a caller has panicked"))??;
    }
    Ok(calls as f64 / duration.as_secs_f64())
}

fn exclusive(queue: &str) -> QueueDeclare<'_> {
    QueueDeclare {
        exclusive: true,
        ..request::declare_queue(queue, false)
    }
}

/// Its last message asks for no reply, which tells the server that it is done.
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
        next_delivery(&mut caller).context("a caller")?;
        calls += 1;
    }
    caller.send(&done_message)?;
    caller.close()?;
    Ok(calls)
}

fn serve(mut server: Connection, mut callers: u16) -> Result<()> {
    let mut out = Vec::new();
    while callers > 0 {
        let rpc_request = next_delivery(&mut server).context("the server")?;
        match Properties::parse(&rpc_request.properties)?.reply_to {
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
        bail!("the broker sent {event:?}");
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
