//! Declares and deletes the queues, exchange and bindings of a benchmark. Commands are pipelined,
//! because a plan may have many thousands of bindings.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use warren_amqp091::{
    ExchangeDeclare, ExchangeDelete, Method, NOT_FOUND, OwnedTable, OwnedValue, QueueBind,
    QueueDeclare, QueueDelete, ShortStr, Table,
};
use warren_amqp091_client::{CHANNEL, Connection, Error, Termination};

use crate::cli::{ExchangeType, LoadOptions};
use crate::client::connection;
use crate::client::connection::short_str;
use crate::client::target::Target;
use crate::verify::plan::{Binding, Plan};

/// Maximum number of in-flight commands.
const WINDOW: u32 = 500;
/// Time limit for all commands of one kind. A slower broker cannot be benchmarked in reasonable
/// time.
const SETUP_TIMEOUT: Duration = Duration::from_secs(300);

/// Declares the plan's queues, exchange and bindings.
///
/// # Errors
/// Fails if the broker rejects a command or times out.
pub fn declare(connection: &mut Connection, plan: &Plan, options: &LoadOptions) -> Result<()> {
    let durable = !options.transient;
    let arguments = queue_arguments(
        options.queue_type.as_deref(),
        options.leader_locator.as_deref(),
    );
    pipeline_all(
        connection,
        plan.queues.len(),
        "queue.declare-ok",
        |index, out| {
            write_queue(
                out,
                &plan.queues[index],
                durable || options.durable_queues,
                &arguments,
            )
        },
    )?;
    let Some(kind) = plan.kind else { return Ok(()) };
    declare_exchange(connection, &plan.exchange, kind, durable)?;
    pipeline_all(
        connection,
        plan.bindings.len(),
        "queue.bind-ok",
        |index, out| {
            let binding = &plan.bindings[index];
            write_bind(
                out,
                &plan.queues[binding.queue as usize],
                &plan.exchange,
                binding,
            )
        },
    )
}

/// Deletes the queues, their bindings and the exchange. Missing objects are ignored.
///
/// # Errors
/// Fails if no broker is reachable, or if the broker rejects a command or times out.
pub fn delete(targets: &[Target], queues: &[String], exchange: &str) -> Result<()> {
    let mut connection = open_any(targets, "warren-bench clean-up")?;
    if !exchange.is_empty() {
        let delete = ExchangeDelete {
            exchange: short_str(exchange)?,
            if_unused: false,
            no_wait: false,
        };
        connection.call(delete)?;
    }
    pipeline_all(
        &mut connection,
        queues.len(),
        "queue.delete-ok",
        |index, out| {
            let delete = QueueDelete {
                queue: short_str(&queues[index])?,
                if_unused: false,
                if_empty: false,
                no_wait: false,
            };
            Method::QueueDelete(delete).write(CHANNEL, out);
            Ok(())
        },
    )?;
    Ok(connection.close()?)
}

/// Connects to the first broker that accepts a connection.
fn open_any(targets: &[Target], name: &str) -> Result<Connection> {
    let mut outcome = Err(anyhow::anyhow!("no broker address given"));
    for target in targets {
        outcome = connection::open(target, name);
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// Checks that `exchange` does not exist, because the benchmark deletes it at the end.
///
/// # Errors
/// Fails if the exchange exists or the broker cannot be queried.
pub fn ensure_exchange_absent(target: &Target, exchange: &str) -> Result<()> {
    let mut connection = connection::open(target, "warren-bench check")?;
    let declare = ExchangeDeclare {
        passive: true,
        ..exchange_declare(exchange, ExchangeType::Direct, false)?
    };
    match connection.call(declare) {
        Ok(()) => {
            bail!("exchange {exchange} already exists; choose another name or omit --exchange")
        }
        Err(Error::Ended(Termination::Closed(closed))) if closed.code == NOT_FOUND => {
            Ok(connection.close()?)
        }
        Err(error) => Err(error.into()),
    }
}

/// Declares an exchange.
///
/// # Errors
/// Fails if the broker rejects the declaration.
pub fn declare_exchange(
    connection: &mut Connection,
    name: &str,
    kind: ExchangeType,
    durable: bool,
) -> Result<()> {
    let declare = exchange_declare(name, kind, durable)?;
    Ok(connection.call(declare)?)
}

fn exchange_declare(name: &str, kind: ExchangeType, durable: bool) -> Result<ExchangeDeclare<'_>> {
    Ok(ExchangeDeclare {
        exchange: short_str(name)?,
        kind: ShortStr::from_static(kind.name()),
        passive: false,
        durable,
        auto_delete: false,
        internal: false,
        no_wait: false,
        arguments: Table::EMPTY,
    })
}

/// Returns the queue arguments as encoded table entries.
pub fn queue_arguments(queue_type: Option<&str>, leader_locator: Option<&str>) -> Vec<u8> {
    let mut arguments = OwnedTable::new();
    for (name, value) in [
        ("x-queue-type", queue_type),
        ("x-queue-leader-locator", leader_locator),
    ] {
        if let Some(value) = value {
            arguments.put(name, value);
        }
    }
    entries(&arguments)
}

/// Appends a `queue.declare` frame to `out`.
///
/// # Errors
/// Fails if the name is too long.
pub fn write_queue(out: &mut Vec<u8>, name: &str, durable: bool, arguments: &[u8]) -> Result<()> {
    let declare = QueueDeclare {
        queue: short_str(name)?,
        passive: false,
        durable,
        exclusive: false,
        auto_delete: false,
        no_wait: false,
        arguments: Table::parse(arguments)?,
    };
    Method::QueueDeclare(declare).write(CHANNEL, out);
    Ok(())
}

/// Appends a `queue.bind` frame to `out`.
///
/// # Errors
/// Fails if a name or the key is too long.
pub fn write_bind(out: &mut Vec<u8>, queue: &str, exchange: &str, binding: &Binding) -> Result<()> {
    let mut table = OwnedTable::new();
    if let Some(value) = binding.header {
        table.put("x-match", OwnedValue::LongStr(b"all".to_vec()));
        table.put("n", OwnedValue::I32(value));
    }
    let arguments = entries(&table);
    let bind = QueueBind {
        queue: short_str(queue)?,
        exchange: short_str(exchange)?,
        routing_key: short_str(&binding.key)?,
        no_wait: false,
        arguments: Table::parse(&arguments)?,
    };
    Method::QueueBind(bind).write(CHANNEL, out);
    Ok(())
}

fn entries(table: &OwnedTable) -> Vec<u8> {
    let mut bytes = Vec::new();
    table.encode_entries(&mut bytes);
    bytes
}

fn pipeline_all(
    connection: &mut Connection,
    count: usize,
    reply: &'static str,
    write: impl FnMut(usize, &mut Vec<u8>) -> Result<()>,
) -> Result<()> {
    let done = pipeline(connection, count, WINDOW, SETUP_TIMEOUT, reply, write)?;
    if done < count {
        bail!(
            "timed out: received only {done} of {count} {reply} within {} s",
            SETUP_TIMEOUT.as_secs()
        );
    }
    Ok(())
}

/// Sends up to `count` commands with at most `window` in flight, and returns how many completed.
/// That is less than `count` only if `time_limit` expired.
///
/// # Errors
/// Fails if the broker rejects a command or does not reply.
pub fn pipeline(
    connection: &mut Connection,
    count: usize,
    window: u32,
    time_limit: Duration,
    reply: &'static str,
    mut write: impl FnMut(usize, &mut Vec<u8>) -> Result<()>,
) -> Result<usize> {
    let deadline = Instant::now() + time_limit;
    let window = window as usize;
    let (mut sent, mut replied) = (0, 0);
    let mut bytes = Vec::new();
    while sent < count && Instant::now() < deadline {
        bytes.clear();
        let until = count.min(replied + window);
        while sent < until {
            write(sent, &mut bytes)?;
            sent += 1;
        }
        connection.send(&bytes)?;
        // Keep half the window in flight while the next half is written.
        while sent - replied > window / 2 {
            connection.wait_for_reply(reply)?;
            replied += 1;
        }
    }
    while replied < sent {
        connection.wait_for_reply(reply)?;
        replied += 1;
    }
    Ok(replied)
}
