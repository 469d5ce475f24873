//! `warrenctl exchange watch`: prints a sample of the messages that pass an exchange.
//!
//! The command only polls. It creates nothing, so it leaves nothing behind if it is killed.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use warren_api_types::traffic::{WatchedBinding, WatchedMessage, WatchedMessages};

use super::binding_list::describe_missing_nodes;
use crate::cli::Format;
use crate::client::{Method, Request};
use crate::commands::Context;
use crate::commands::follow::{LinePrinter, POLL_INTERVAL, Stop};
use crate::commands::listing::VhostResource;
use crate::failure::Failure;
use crate::{output, units};

const COLUMNS: [&str; 7] = [
    "event",
    "exchange",
    "routing_key",
    "sender",
    "bindings",
    "queues",
    "payload",
];
const OTHER_COLUMNS: [&str; 7] = [
    "time",
    "publisher",
    "dead_letter_of",
    "route",
    "properties",
    "payload_bytes",
    "payload_encoding",
];
/// The least time between two notes about skipped messages.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);

/// Arguments of `exchange watch`.
#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub(super) exchange: VhostResource,
    /// Stop after this many messages.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Stop after DURATION.
    #[arg(long, value_name = "DURATION", value_parser = units::interval)]
    duration: Option<Duration>,
    /// Show at most SIZE of each body, up to 1 KiB.
    #[arg(long, value_name = "SIZE", value_parser = units::size::<u32>, default_value_t = 200)]
    truncate: u32,
}

/// Prints the messages of the exchange at `path` until a limit is reached or a signal arrives.
pub fn run(context: &Context, options: &Options, path: &str) -> Result<(), Failure> {
    let mut printer = LinePrinter::checked(context, &COLUMNS, &OTHER_COLUMNS)?;
    let (path, mut client) = (format!("{path}/watch"), context.client.clone());
    let stop = Stop::on_signal()?.or_after(options.duration);
    let (mut cursor, mut gaps) = (None::<String>, Gaps::default());
    let mut remaining = options.count.unwrap_or(u64::MAX);
    loop {
        let body = json!({"cursor": cursor, "truncate": options.truncate});
        let request = Request {
            body: Some(&body),
            ..Request::new(Method::Post, &path)
        };
        let page = match client.send_typed::<WatchedMessages>(&request) {
            Ok(page) => page.body,
            Err(failure) if cursor.is_none() => return Err(failure),
            Err(failure) => {
                stop.await_retry(&mut client, failure)?;
                continue;
            }
        };
        if cursor.is_none() {
            context.print_status("waiting for messages; press Ctrl-C to stop");
        }
        for message in page
            .messages
            .iter()
            .take(remaining.try_into().unwrap_or(usize::MAX))
        {
            printer.print(&to_row(message, context.format))?;
            remaining -= 1;
        }
        let is_last = remaining == 0 || stop.is_due();
        gaps.report(&page, is_last);
        if is_last {
            return Ok(());
        }
        cursor = Some(page.cursor);
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The messages that the viewer does not see.
#[derive(Default)]
struct Gaps {
    skipped: u64,
    noted: Option<Instant>,
    unobserved_nodes: Vec<String>,
    notes: Vec<String>,
}

impl Gaps {
    fn report(&mut self, page: &WatchedMessages, is_last: bool) {
        self.skipped += page.skipped;
        if self.skipped > 0
            && (is_last || self.noted.is_none_or(|at| at.elapsed() >= NOTE_INTERVAL))
        {
            let skipped = output::count(std::mem::take(&mut self.skipped) as usize, "message");
            output::write_status(&format!("showing a sample: skipped {skipped}"));
            self.noted = Some(Instant::now());
        }
        for note in page.notes.iter().filter(|note| !self.notes.contains(note)) {
            output::write_status(&output::cell_of(note));
        }
        self.notes.clone_from(&page.notes);
        if self.unobserved_nodes != page.unobserved_nodes {
            self.unobserved_nodes.clone_from(&page.unobserved_nodes);
            let missing = describe_missing_nodes(&self.unobserved_nodes);
            output::write_status(missing.as_deref().unwrap_or("all nodes are observed again"));
        }
    }
}

/// Adds summaries to the fields of the API. Lines show those by default.
fn to_row(message: &WatchedMessage, format: Format) -> Value {
    let route = message.route.as_ref();
    let listed = |names: Vec<String>, count: u64| {
        let more = count.saturating_sub(names.len() as u64);
        let more = (more > 0 && format != Format::Json).then(|| format!("… {more} more"));
        Vec::from_iter(names.into_iter().chain(more))
    };
    let mut row = json!({
        "event": match route {
            Some(route) if route.queue_count == 0 => "unroutable",
            Some(_) => "routed",
            None => "message",
        },
        "sender": describe_sender(message),
        "bindings": route.map(|route| listed(route.bindings.iter().map(describe_binding).collect(), route.binding_count)),
        "queues": route.map(|route| listed(route.queues.clone(), route.queue_count)),
    });
    if let (Value::Object(row), Value::Object(fields)) = (&mut row, json!(message)) {
        row.extend(fields);
    }
    row
}

fn describe_sender(message: &WatchedMessage) -> Option<String> {
    if let Some(queue) = &message.dead_letter_of {
        return Some(format!("dead letters of {queue}"));
    }
    let publisher = message.publisher.as_ref()?;
    let name = publisher
        .user_provided_name
        .as_ref()
        .or(publisher.connection.as_ref());
    Some(format!(
        "{} ({})",
        name.map_or("HTTP API", String::as_str),
        publisher.user
    ))
}

fn describe_binding(binding: &WatchedBinding) -> String {
    let has_arguments = binding
        .arguments
        .as_object()
        .is_some_and(|all| !all.is_empty());
    let arguments = match has_arguments {
        true => format!(" {}", binding.arguments),
        false => String::new(),
    };
    format!(
        "{} -> {} [{}]{arguments}",
        binding.source, binding.destination, binding.routing_key
    )
}
