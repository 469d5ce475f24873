//! `warrenctl message consume`: prints a queue's messages and removes them.

use std::time::Duration;

use serde_json::Value;

use super::session::{Session, Writer};
use crate::commands::Context;
use crate::commands::follow::{LinePrinter, POLL_INTERVAL, Stop};
use crate::commands::listing::VhostResource;
use crate::failure::Failure;
use crate::{output, units};

/// The columns of the default format and of CSV. Only JSON has all that an import needs.
const COLUMNS: [&str; 6] = [
    "exchange",
    "routing_key",
    "redelivered",
    "properties",
    "payload_encoding",
    "payload",
];
const OTHER_COLUMNS: [&str; 9] = [
    super::amqp10::SECTIONS,
    "payload_bytes",
    "message_count",
    "vhost",
    "queue",
    "properties_base64",
    "exchange_base64",
    "routing_key_base64",
    "native_base64",
];
/// Maximum messages per request.
const BATCH_MAX: u64 = 100;
/// The same for a file, which is synced once per request.
const FILE_BATCH_MAX: u64 = 1000;

/// Arguments of `message consume`.
#[derive(Debug, clap::Args)]
pub struct Consume {
    #[command(flatten)]
    queue: VhostResource,
    /// Stop after this many messages.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Stop after DURATION.
    #[arg(long, value_name = "DURATION", value_parser = units::interval)]
    duration: Option<Duration>,
    /// Stop when the queue has no message to deliver; its delivery rate only slows the command.
    #[arg(long)]
    until_empty: bool,
}

/// Consumes until a limit is reached, a signal arrives or the output ends.
pub fn run(context: &Context, options: &Consume) -> Result<(), Failure> {
    let mut printer = LinePrinter::checked(context, &COLUMNS, &OTHER_COLUMNS)?;
    let mut writer = Writer::start(move |message| printer.print(&message));
    let stop = Stop::on_signal()?;
    let batch_max = match writer {
        Writer::File(_) => FILE_BATCH_MAX,
        Writer::Thread { .. } => BATCH_MAX,
    };
    let mut session = Session::new(&context.client, &options.queue, batch_max);
    session.fetch(0)?;
    context.print_status("waiting for messages; press Ctrl-C to stop");
    let consumed = consume(
        &mut session,
        &mut writer,
        options,
        &stop.or_after(options.duration),
    );
    let closed = session.close();
    let messages = output::count(session.acknowledged as usize, "message");
    context.print_status(&format!("{messages} consumed"));
    session.report_unacknowledged();
    consumed.and(closed)
}

fn consume(
    session: &mut Session,
    writer: &mut Writer<Value>,
    options: &Consume,
    stop: &Stop,
) -> Result<(), Failure> {
    let limit = options.count.unwrap_or(u64::MAX);
    while session.printed < limit && !stop.is_due() {
        // Batches start small, so that few messages are requeued for a reader such as `head`.
        let count = session
            .printed
            .clamp(1, session.prefetch)
            .min(limit - session.printed);
        let messages = match session.fetch(count) {
            Ok(messages) => messages,
            Err(failure) if session.printed > session.acknowledged => return Err(failure),
            Err(failure) => {
                stop.await_retry(&mut session.client, failure)?;
                continue;
            }
        };
        if let Some(delay) = session.retry_after {
            std::thread::sleep(delay.min(POLL_INTERVAL));
        } else if messages.is_empty() && options.until_empty {
            break;
        } else if messages.is_empty() {
            std::thread::sleep(POLL_INTERVAL);
        }
        for message in messages {
            if stop.is_due() || !writer.print(message, session, stop)? {
                return Ok(());
            }
            session.printed += 1;
        }
    }
    Ok(())
}
