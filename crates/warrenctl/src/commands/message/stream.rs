//! `warrenctl stream peek` and `stream tail`: show a stream's messages without becoming a consumer.

use std::time::{Duration, SystemTime};

use serde::Deserialize;
use serde_json::Value;

use super::amqp10;
use super::browse;
use crate::client::{Client, Method, Request};
use crate::commands::Context;
use crate::commands::follow::{LinePrinter, POLL_INTERVAL, Stop};
use crate::commands::listing::VhostResource;
use crate::failure::Failure;
use crate::{output, units};

const COLUMNS: [&str; 7] = [
    "offset",
    "routing_key",
    "exchange",
    "age_ms",
    "payload_bytes",
    "payload",
    "properties",
];
const LINE_COLUMNS: [&str; 5] = [
    "offset",
    "timestamp_ms",
    "routing_key",
    "payload_bytes",
    "payload",
];
const OTHER_LINE_COLUMNS: [&str; 6] = [
    amqp10::SECTIONS,
    "exchange",
    "age_ms",
    "payload_encoding",
    "properties",
    "redelivered",
];
/// Maximum messages per request.
const PAGE_MAX: u64 = 1000;
/// The node may read for 5 s before it responds.
const PAGE_TIMEOUT: Duration = Duration::from_secs(7);

/// Arguments of `stream peek`.
#[derive(Debug, clap::Args)]
pub struct PeekStream {
    #[command(flatten)]
    shown: browse::Peek,
    #[command(flatten)]
    start: Start,
}

/// Arguments of `stream tail`.
#[derive(Debug, clap::Args)]
pub struct Tail {
    #[command(flatten)]
    stream: VhostResource,
    /// Start this many messages before the end.
    #[arg(long, default_value_t = 10, conflicts_with_all = ["offset", "newer_than"])]
    count: u64,
    #[command(flatten)]
    start: Start,
    /// Keep printing new messages until interrupted.
    #[arg(long, short)]
    follow: bool,
    /// Stop following after DURATION.
    #[arg(long, value_name = "DURATION", value_parser = units::interval, requires = "follow")]
    duration: Option<Duration>,
    /// Show at most SIZE of each body.
    #[arg(long, value_name = "SIZE", value_parser = units::size::<u32>, default_value_t = 1000)]
    truncate: u32,
}

#[derive(Debug, clap::Args)]
#[group(multiple = false)]
struct Start {
    /// Start at this offset, at `first` or `next`, or at -N for the last N messages.
    #[arg(long, allow_negative_numbers = true)]
    offset: Option<String>,
    /// Start at the first message that was appended at most DURATION ago.
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    newer_than: Option<Duration>,
}

/// The query parameter that says where a page starts.
type Place = (&'static str, String);

impl Start {
    fn place(&self, default_offset: String) -> Place {
        let Some(age) = self.newer_than else {
            return ("offset", self.offset.clone().unwrap_or(default_offset));
        };
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let since = now.saturating_sub(age);
        ("timestamp_ms", since.as_millis().to_string())
    }
}

#[derive(Deserialize)]
struct Page {
    messages: Vec<Value>,
    first_offset: u64,
    next_offset: u64,
    resume_offset: u64,
}

/// Shows one page of messages.
pub fn peek(context: &Context, options: &PeekStream) -> Result<(), Failure> {
    let browse::Peek {
        queue,
        count,
        truncate,
    } = &options.shown;
    let from = options.start.place("first".to_owned());
    let page = read(&context.client, queue, &from, *count, *truncate)?;
    let (path, rows) = (
        path(queue),
        amqp10::readable(context.format, page.messages.into()),
    );
    context.print_narrowed_list(&rows, &path, &COLUMNS, &["properties"])?;
    if page.resume_offset < page.next_offset {
        context.print_status(&format!("continue with --offset {}", page.resume_offset));
    }
    Ok(())
}

/// Prints the messages up to the stream's end, and with `--follow` all later ones.
pub fn tail(context: &Context, options: &Tail) -> Result<(), Failure> {
    let mut printer = LinePrinter::checked(context, &LINE_COLUMNS, &OTHER_LINE_COLUMNS)?;
    let (mut client, stream) = (context.client.clone(), &options.stream);
    let from = options.start.place(format!("-{}", options.count));
    let start = read(&client, stream, &from, 0, 0)?;
    let stop = Stop::on_signal()?.or_after(options.duration);
    let end = if options.follow {
        u64::MAX
    } else {
        start.next_offset
    };
    let (mut offset, mut known_end) = (start.resume_offset, start.next_offset);
    while offset < end && !stop.is_due() {
        let (from, count) = (("offset", offset.to_string()), (end - offset).min(PAGE_MAX));
        let page = match read(&client, stream, &from, count as u32, options.truncate) {
            Ok(page) => page,
            Err(failure) if options.follow => {
                stop.await_retry(&mut client, failure)?;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        if page.next_offset < known_end {
            let reason = "the stream has become shorter, so it was declared again or recovered";
            return Err(Failure::Data(reason.to_owned()));
        }
        if page.first_offset > offset {
            let missed = output::count((page.first_offset - offset) as usize, "message");
            output::write_status(&format!("skipping {missed} that the stream no longer has"));
        }
        page.messages
            .iter()
            .try_for_each(|row| printer.print(row))?;
        (offset, known_end) = (page.resume_offset, page.next_offset);
        if options.follow && offset >= known_end {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

fn read(
    client: &Client,
    stream: &VhostResource,
    from: &Place,
    count: u32,
    truncate: u32,
) -> Result<Page, Failure> {
    let (path, count, truncate) = (path(stream), count.to_string(), truncate.to_string());
    let request = Request {
        query: &[
            (from.0, &from.1),
            ("count", &count),
            ("truncate", &truncate),
        ],
        timeout: Some(PAGE_TIMEOUT),
        ..Request::new(Method::Get, &path)
    };
    Ok(client.send_typed(&request)?.body)
}

fn path(stream: &VhostResource) -> String {
    format!("{}/messages", stream.path("streams"))
}
