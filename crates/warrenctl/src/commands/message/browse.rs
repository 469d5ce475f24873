//! Subcommands of `queue` and `message` that operate on a queue's contents: peek, move, return dead
//! letters, manage parked messages, and pause deliveries.
//!
//! A parked message is a dead letter that had no destination and stays in its queue. The node
//! limits the duration of a bulk request and returns a cursor when time runs out;
//! `send_with_cursor` repeats the request until it completes.

use serde_json::{Value, json};
use warren_api_types::queues::BulkResult;

use super::amqp10;
use crate::client::{Method, Request};
use crate::commands::listing::VhostResource;
use crate::commands::{Context, arguments};
use crate::failure::Failure;
use crate::output;

/// Columns of a message list. The last one applies only to parked messages.
const COLUMNS: [&str; 7] = [
    "routing_key",
    "exchange",
    "age_ms",
    "payload_bytes",
    "payload",
    "properties",
    "reason",
];
const WIDE_ONLY: [&str; 1] = ["properties"];

/// Arguments of `message peek`.
#[derive(Debug, clap::Args)]
pub struct Peek {
    #[command(flatten)]
    pub(super) queue: VhostResource,
    /// Maximum number of messages to show, up to 1000.
    #[arg(long, default_value_t = 10)]
    pub(super) count: u32,
    /// Show at most BYTES of each body.
    #[arg(long, value_name = "BYTES", default_value_t = 1000)]
    pub(super) truncate: u32,
}

/// Arguments of `queue parked`. An action applies to all parked messages of the queue.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("action").conflicts_with_all(["count", "truncate"]))]
pub struct Parked {
    #[command(flatten)]
    shown: Peek,
    /// Make the parked messages ready again, resetting their TTL and delivery count.
    #[arg(long = "return", group = "action")]
    back: bool,
    /// Move the parked messages to this queue.
    #[arg(long, value_name = "QUEUE", group = "action")]
    move_to: Option<String>,
    /// Delete the parked messages.
    #[arg(long, group = "action")]
    delete: bool,
}

impl Parked {
    /// Returns whether the command changes the parked messages instead of showing them.
    pub fn has_action(&self) -> bool {
        self.back || self.move_to.is_some() || self.delete
    }
}

/// Arguments of `message move`.
#[derive(Debug, clap::Args)]
pub struct Move {
    #[command(flatten)]
    queue: VhostResource,
    /// Destination queue.
    target: String,
    /// Maximum number of messages; defaults to all ready messages.
    #[arg(long)]
    count: Option<u64>,
}

/// Arguments of `message return`.
#[derive(Debug, clap::Args)]
pub struct Return {
    #[command(flatten)]
    queue: VhostResource,
    /// Return only messages last dead-lettered for this reason.
    #[arg(long, value_parser = ["rejected", "expired", "maxlen", "delivery_limit"])]
    reason: Option<String>,
    /// Return only messages that entered this queue at least SECONDS ago.
    #[arg(long, value_name = "SECONDS")]
    older_than: Option<u32>,
    /// Return only messages that entered this queue at most SECONDS ago.
    #[arg(long, value_name = "SECONDS")]
    newer_than: Option<u32>,
    /// Return only messages with this header; may be repeated.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = arguments::pair)]
    headers: Vec<(String, Value)>,
    /// Include messages whose x-death header was written by another broker or a publisher, and so
    /// may name any queue.
    #[arg(long)]
    foreign: bool,
    /// Show how many messages would go to each queue, without moving any.
    #[arg(long)]
    dry_run: bool,
}

fn path(queue: &VhostResource, endpoint: &str) -> String {
    format!("{}/{endpoint}", queue.path("queues"))
}

/// Pauses or resumes deliveries from a queue.
pub fn set_paused(context: &Context, queue: &VhostResource, paused: bool) -> Result<(), Failure> {
    let (method, action) = if paused {
        (Method::Put, "paused")
    } else {
        (Method::Delete, "resumed")
    };
    context.send_change(
        method,
        &path(queue, "pause"),
        None,
        &format!("queue '{}' {action}", queue.name),
    )
}

/// Shows ready messages.
pub fn peek(context: &Context, options: &Peek) -> Result<(), Failure> {
    show(context, options, "messages", &COLUMNS[..COLUMNS.len() - 1])
}

fn show(
    context: &Context,
    options: &Peek,
    endpoint: &str,
    columns: &[&str],
) -> Result<(), Failure> {
    let (path, count, truncate) = (
        path(&options.queue, endpoint),
        options.count.to_string(),
        options.truncate.to_string(),
    );
    let response = context
        .client
        .get(&path, &[("count", &count), ("truncate", &truncate)])?;
    let response = amqp10::readable(context.format, response);
    context.print_narrowed_list(&response, &path, columns, &WIDE_ONLY)
}

/// Shows, moves, returns or deletes parked messages.
pub fn parked(context: &Context, options: &Parked) -> Result<(), Failure> {
    let queue = &options.shown.queue;
    if let Some(target) = &options.move_to {
        post(
            context,
            &path(queue, "parked/move"),
            json!({"queue": target}),
            "moved",
        )
    } else if options.back {
        post(
            context,
            &path(queue, "parked/return"),
            json!({}),
            "returned",
        )
    } else if options.delete {
        context.confirm(&format!(
            "Delete the parked messages of queue '{}' in vhost '{}'",
            queue.name, queue.vhost
        ))?;
        let deleted = send_bulk_request(context, Method::Delete, &path(queue, "parked"), None)?;
        print_counts(context, &deleted, "deleted")
    } else {
        show(context, &options.shown, "parked", &COLUMNS)
    }
}

/// Moves ready messages.
pub fn move_to(context: &Context, options: &Move) -> Result<(), Failure> {
    let body = json!({"queue": options.target, "count": options.count});
    post(context, &path(&options.queue, "move"), body, "moved")
}

/// Returns dead letters to their source queues.
pub fn return_dead_letters(context: &Context, options: &Return) -> Result<(), Failure> {
    let ms = |seconds: Option<u32>| seconds.map(|seconds| u64::from(seconds) * 1000);
    let body = json!({
        "reason": options.reason,
        "min_age_ms": ms(options.older_than),
        "max_age_ms": ms(options.newer_than),
        "headers": arguments::object(&options.headers),
        "foreign": options.foreign,
        "dry_run": options.dry_run,
    });
    let done = if options.dry_run {
        "would be returned"
    } else {
        "returned"
    };
    post(context, &path(&options.queue, "return"), body, done)
}

pub(super) fn post(context: &Context, path: &str, body: Value, done: &str) -> Result<(), Failure> {
    let response = send_bulk_request(context, Method::Post, path, Some(body))?;
    print_counts(context, &response, done)
}

fn send_bulk_request(
    context: &Context,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> Result<BulkResult, Failure> {
    send_with_cursor(body, |query, body| {
        let request = Request {
            query,
            body,
            ..Request::new(method, path)
        };
        Ok(context.client.send_typed(&request)?.body)
    })
}

/// Repeats a request from the returned `from` cursor until it completes, and sums the counts in the
/// responses.
fn send_with_cursor(
    mut body: Option<Value>,
    mut send: impl FnMut(&[(&str, &str)], Option<&Value>) -> Result<BulkResult, Failure>,
) -> Result<BulkResult, Failure> {
    let limit = body.as_ref().and_then(|body| body["count"].as_u64());
    let mut sum = send(&[], body.as_ref())?;
    while let Some(from) = &sum.from {
        if let (Some(body), Some(limit)) = (&mut body, limit) {
            body["count"] = limit.saturating_sub(sum.messages).into();
        }
        let mut next = send(&[("from", from)], body.as_ref())?;
        next.messages += sum.messages;
        for (total, earlier) in [
            (&mut next.queues, sum.queues),
            (&mut next.missing, sum.missing),
        ] {
            for (name, count) in earlier.into_iter().flatten() {
                *total.get_or_insert_default().entry(name).or_default() += count;
            }
        }
        sum = next;
    }
    Ok(sum)
}

fn print_counts(context: &Context, result: &BulkResult, done: &str) -> Result<(), Failure> {
    output::print(context.format, &json!(result), || {
        let messages = output::count(result.messages as usize, "message");
        let mut text = format!("{messages} {done}\n");
        for (counts, label) in [
            (&result.queues, "to queue"),
            (&result.missing, "not returned: missing queue"),
        ] {
            for (name, count) in counts.iter().flatten() {
                text += &format!("  {count} {label} '{}'\n", output::cell_of(name));
            }
        }
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Typed;

    #[test]
    fn bulk_request_resumes_from_cursor() {
        let mut responses = vec![
            json!({"messages": 4, "more": false, "queues": {"a": 1, "c": 3}}),
            json!({"messages": 3, "more": true, "from": "here", "queues": {"a": 2, "b": 1}}),
        ];
        let mut requests = Vec::new();
        let sum = send_with_cursor(Some(json!({"count": 10})), |query, body| {
            requests.push(json!([query, body]));
            Ok(Typed::parse(responses.pop().unwrap_or_default(), "")?.body)
        });
        assert_eq!(
            json!(requests),
            json!([[[], {"count": 10}], [[["from", "here"]], {"count": 7}]])
        );
        assert_eq!(
            json!(sum.unwrap_or_default()),
            json!({"messages": 7, "more": false, "queues": {"a": 3, "b": 1, "c": 3}})
        );
    }
}
