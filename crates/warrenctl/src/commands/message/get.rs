//! `warrenctl message get`: prints some of a queue's messages as one list. With `--take`, it removes
//! them once the whole list [is written](super::session).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::amqp10;
use super::session::{Session, Writer};
use crate::client::Method;
use crate::commands::Context;
use crate::commands::follow::Stop;
use crate::commands::listing::{self, VhostResource};
use crate::failure::Failure;
use crate::{output, units};

const COLUMNS: [&str; 7] = [
    "routing_key",
    "exchange",
    "redelivered",
    "message_count",
    "payload_bytes",
    "payload",
    "properties",
];
const WIDE_ONLY: [&str; 2] = ["message_count", "properties"];
const ENCODING: &str = "payload_encoding";
const OTHER_COLUMNS: [&str; 2] = [ENCODING, amqp10::SECTIONS];
/// Maximum messages per request.
const BATCH_MAX: u64 = 1000;
/// No more messages are taken once their bodies and properties have this size, as in the node's own get.
const TAKEN_BYTES_MAX: u64 = 16 << 20;

/// Arguments of `message get`.
#[derive(Debug, clap::Args)]
pub struct Get {
    #[command(flatten)]
    queue: VhostResource,
    /// Maximum number of messages.
    #[arg(long, default_value_t = 1)]
    count: u32,
    /// Remove the messages from the queue once they are written.
    #[arg(long)]
    take: bool,
    /// Show at most SIZE of each body.
    #[arg(long, value_name = "SIZE", value_parser = units::size::<u32>)]
    truncate: Option<u32>,
}

/// Runs `message get`.
pub fn run(context: &Context, options: &Get) -> Result<(), Failure> {
    let sort = context.sort.as_deref().map(output::sort_column);
    for column in context.columns.iter().map(String::as_str).chain(sort) {
        listing::validate_column(column, &[], &[&COLUMNS[..], &OTHER_COLUMNS].concat())?;
    }
    if options.take {
        let mut session = Session::new(&context.client, &options.queue, options.count.into());
        let taken = take(context, options, &mut session);
        let closed = session.close();
        session.report_unacknowledged();
        if taken.is_ok() {
            explain_shortfall(context, options, session.printed as usize);
        }
        return taken.and(closed);
    }
    let mut body =
        json!({"count": options.count, "ackmode": "ack_requeue_true", "encoding": "auto"});
    if let Some(bytes) = options.truncate {
        body["truncate"] = json!(bytes);
    }
    let path = format!("{}/get", options.queue.path("queues"));
    let response = context.client.send(Method::Post, &path, Some(&body))?;
    let response = amqp10::readable(context.format, response);
    context.print_narrowed_list(&response, &path, &COLUMNS, &WIDE_ONLY)?;
    explain_shortfall(context, options, response.as_array().map_or(0, Vec::len));
    Ok(())
}

/// Keeps a throttled queue from looking empty. The messages are printed, so a failure is ignored.
fn explain_shortfall(context: &Context, options: &Get, printed: usize) {
    if (printed as u64) < u64::from(options.count)
        && !context.quiet
        && let Ok(queue) = context.client.get(&options.queue.path("queues"), &[])
        && queue["throttled"] == true
    {
        context.print_status(
            "the queue's delivery rate holds further messages back; `message peek` shows them",
        );
    }
}

fn take(context: &Context, options: &Get, session: &mut Session) -> Result<(), Failure> {
    let stop = Stop::on_signal()?;
    let fetched = fetch(options, session, &stop)?.into_iter();
    let mut rows = Vec::from_iter(fetched.map(|row| amqp10::readable(context.format, row)));
    if let Some(sort) = &context.sort {
        output::sort(&mut rows, sort);
    }
    let (format, chosen, headings) = (context.format, context.columns.clone(), context.headings);
    // No cell is shortened, because the command cannot be repeated with wider output.
    let mut writer = Writer::start(move |rows: Vec<Value>| {
        let chosen = Vec::from_iter(chosen.iter().map(String::as_str));
        let columns = if chosen.is_empty() {
            &COLUMNS[..]
        } else {
            &chosen
        };
        output::print_list(format, &rows, columns, !chosen.is_empty(), headings)
    });
    let count = rows.len() as u64;
    if stop.is_due() || !writer.print(rows, session, &stop)? {
        return Err(Failure::Output(
            "it was interrupted or not read to its end; no message was removed".to_owned(),
        ));
    }
    session.printed = count;
    Ok(())
}

fn fetch(options: &Get, session: &mut Session, stop: &Stop) -> Result<Vec<Value>, Failure> {
    let (mut rows, mut bytes, count) = (Vec::new(), 0, u64::from(options.count));
    loop {
        let batch = session.fetch(BATCH_MAX.min(count - rows.len() as u64))?;
        let is_drained = batch.last().is_none_or(|last| last["message_count"] == 0);
        for mut row in batch {
            bytes += row["payload_bytes"].as_u64().unwrap_or(0)
                + row["properties"].to_string().len() as u64;
            if let Some(fields) = row.as_object_mut() {
                fields.retain(|name, _| {
                    OTHER_COLUMNS.contains(&name.as_str()) || COLUMNS.contains(&name.as_str())
                });
            }
            if let Some(bytes_max) = options.truncate {
                truncate_payload(&mut row, bytes_max as usize)?;
                amqp10::truncate_body(&mut row, bytes_max as usize);
            }
            rows.push(row);
        }
        if is_drained || rows.len() as u64 >= count || bytes >= TAKEN_BYTES_MAX || stop.is_due() {
            return Ok(rows);
        }
    }
}

fn truncate_payload(row: &mut Value, bytes_max: usize) -> Result<(), Failure> {
    let body = row["payload"]
        .as_str()
        .and_then(|text| match row[ENCODING] == "base64" {
            true => STANDARD.decode(text).ok(),
            false => Some(text.into()),
        });
    let mut body =
        body.ok_or_else(|| Failure::Protocol("the node sent an invalid payload".to_owned()))?;
    body.truncate(bytes_max);
    (row["payload"], row[ENCODING]) = match String::from_utf8(body) {
        Ok(text) => (text.into(), "string".into()),
        Err(binary) => (STANDARD.encode(binary.as_bytes()).into(), "base64".into()),
    };
    Ok(())
}
