//! The verbs of `queue` and `message` that look at a queue's messages, move them, or send them
//! home.

use serde_json::{Value, json};

use super::listing::VhostResource;
use super::{Context, arguments};
use crate::client::{Method, Request};
use crate::failure::Failure;
use crate::output;

/// The last one is for parked messages.
const COLUMNS: [&str; 7] = [
    "routing_key",
    "exchange",
    "age_ms",
    "payload_bytes",
    "payload",
    "properties",
    "reason",
];

/// Messages to be shown.
#[derive(Debug, clap::Args)]
pub struct Peek {
    #[command(flatten)]
    queue: VhostResource,
    /// How many to show at most, up to 1000.
    #[arg(long, default_value_t = 10)]
    count: u32,
    /// Show so many bytes of each body at most.
    #[arg(long, value_name = "BYTES", default_value_t = 1000)]
    truncate: u32,
}

/// Parked messages, and what is to be done with all of them.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("action").conflicts_with_all(["count", "truncate"]))]
pub struct Parked {
    #[command(flatten)]
    shown: Peek,
    /// Make them ready again, with a new time to live and delivery limit.
    #[arg(long = "return", group = "action")]
    back: bool,
    /// Move them to this queue.
    #[arg(long, value_name = "QUEUE", group = "action")]
    move_to: Option<String>,
    /// Delete them.
    #[arg(long, group = "action")]
    delete: bool,
}

/// Messages to be moved.
#[derive(Debug, clap::Args)]
pub struct Move {
    #[command(flatten)]
    queue: VhostResource,
    /// The queue that gets them.
    target: String,
    /// How many at most; all that are ready without it.
    #[arg(long)]
    count: Option<u64>,
}

/// Dead letters to be sent home.
#[derive(Debug, clap::Args)]
pub struct Return {
    #[command(flatten)]
    queue: VhostResource,
    /// Only those that last died for this reason.
    #[arg(long, value_parser = ["rejected", "expired", "maxlen", "delivery_limit"])]
    reason: Option<String>,
    /// Only those that came to this queue at least so long ago.
    #[arg(long, value_name = "SECONDS")]
    older_than: Option<u32>,
    /// Only those that came at most so long ago.
    #[arg(long, value_name = "SECONDS")]
    newer_than: Option<u32>,
    /// Only those with this header; may be repeated.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = arguments::pair)]
    headers: Vec<(String, Value)>,
    /// Also those whose x-death another broker or a publisher wrote, which may name any queue.
    #[arg(long)]
    foreign: bool,
    /// Say how many would go where, and move none.
    #[arg(long)]
    dry_run: bool,
}

fn path(queue: &VhostResource, endpoint: &str) -> String {
    format!("{}/{endpoint}", queue.path("queues"))
}

/// Pauses a queue, or lets it deliver again.
pub fn set_paused(context: &Context, queue: &VhostResource, paused: bool) -> Result<(), Failure> {
    let (method, action) = if paused {
        (Method::Put, "is paused")
    } else {
        (Method::Delete, "delivers again")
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
    context.print_list(&response, &path, columns)
}

/// Shows parked messages, or deals with them.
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

/// Sends dead letters home.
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

fn post(context: &Context, path: &str, body: Value, done: &str) -> Result<(), Failure> {
    let response = send_bulk_request(context, Method::Post, path, Some(body))?;
    print_counts(context, &response, done)
}

fn send_bulk_request(
    context: &Context,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> Result<Value, Failure> {
    send_with_cursor(body, |query, body| {
        context.client.send_request(&Request {
            query,
            body,
            ..Request::new(method, path)
        })
    })
}

/// Repeats a request from where its time ran out, and adds up the answers.
fn send_with_cursor(
    mut body: Option<Value>,
    mut send: impl FnMut(&[(&str, &str)], Option<&Value>) -> Result<Value, Failure>,
) -> Result<Value, Failure> {
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    let limit = body.as_ref().and_then(|body| body["count"].as_u64());
    let mut sum = send(&[], body.as_ref())?;
    while let Some(from) = sum["from"].as_str() {
        let done = number(&sum["messages"]);
        if let (Some(body), Some(limit)) = (&mut body, limit) {
            body["count"] = limit.saturating_sub(done).into();
        }
        let mut next = send(&[("from", from)], body.as_ref())?;
        next["messages"] = (done + number(&next["messages"])).into();
        for field in ["queues", "missing"] {
            for (name, count) in sum[field].as_object().into_iter().flatten() {
                next[field][name] = (number(count) + number(&next[field][name])).into();
            }
        }
        sum = next;
    }
    Ok(sum)
}

fn print_counts(context: &Context, response: &Value, done: &str) -> Result<(), Failure> {
    output::print(context.format, response, || {
        let noun = if response["messages"] == 1 {
            "message"
        } else {
            "messages"
        };
        let mut text = format!("{} {noun} {done}\n", response["messages"]);
        for (field, label) in [
            ("queues", "to queue"),
            ("missing", "left here: there is no queue"),
        ] {
            for (name, count) in response[field].as_object().into_iter().flatten() {
                text += &format!("  {count} {label} '{}'\n", output::cell(&json!(name)));
            }
        }
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_request_resumes_from_cursor() {
        let mut responses = vec![
            json!({"messages": 4, "more": false, "queues": {"a": 1, "c": 3}}),
            json!({"messages": 3, "more": true, "from": "here", "queues": {"a": 2, "b": 1}}),
        ];
        let mut requests = Vec::new();
        let sum = send_with_cursor(Some(json!({"count": 10})), |query, body| {
            requests.push(json!([query, body]));
            Ok(responses.pop().unwrap_or_default())
        });
        assert_eq!(
            json!(requests),
            json!([[[], {"count": 10}], [[["from", "here"]], {"count": 7}]])
        );
        assert_eq!(
            sum.unwrap_or_default(),
            json!({"messages": 7, "more": false, "queues": {"a": 3, "b": 1, "c": 3}})
        );
    }
}
