//! `warrenctl trace`: follows a virtual host's firehose.
//!
//! The command binds a bounded, expiring queue to `amq.rabbitmq.trace` and polls it over the HTTP
//! API. If tracing is off, the command turns it on, and the last such command to end turns it off
//! again. The names of their queues tell them about each other.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde_json::{Value, json};

use crate::cli::Format;
use crate::client::remedies::vhost_option;
use crate::client::{Method, exchange_segment, segment};
use crate::commands::Context;
use crate::commands::follow::{LinePrinter, POLL_INTERVAL, Stop};
use crate::commands::message::amqp10::SECTIONS;
use crate::commands::topology::vhost;
use crate::failure::Failure;
use crate::{output, units};

const TRACE_EXCHANGE: &str = "amq.rabbitmq.trace";
/// The queue name prefix of a command that leaves the tracing flag alone.
const QUEUE_PREFIX: &str = "warrenctl.trace.";
/// The queue name prefix of a command that must turn tracing off if it is the last to end.
const TEMPORARY_PREFIX: &str = "warrenctl.trace.temporary.";
/// The queue of a command that was killed is deleted after this time without a get.
const QUEUE_EXPIRES_MS: u64 = 60_000;
/// The longest time between two gets.
const RENEW_INTERVAL: Duration = Duration::from_secs(15);
/// The queue drops its oldest copies beyond these limits.
const QUEUE_LENGTH_MAX: u64 = 10_000;
const QUEUE_BYTES_MAX: u64 = 64 << 20;
const COPIES_PER_REQUEST: u64 = 500;
/// The number of exchanges that are named as feeding the traced one.
const SOURCES_MAX: usize = 10;
const COLUMNS: [&str; 9] = [
    "event",
    "exchange",
    "routing_keys",
    "queues",
    "user",
    "time",
    "message_id",
    "payload_bytes",
    "payload",
];
/// Scripts may rely on the positions of these columns.
const CSV_COLUMNS: [&str; 7] = [
    "event",
    "exchange",
    "routing_keys",
    "queues",
    "user",
    "payload_bytes",
    "payload",
];

/// Arguments of `trace`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// Show only messages published to this exchange; amq.default is the default exchange.
    #[arg(long)]
    exchange: Option<String>,
    /// Show only messages routed to or delivered from this queue.
    #[arg(long)]
    queue: Option<String>,
    /// Show only messages with a routing key that matches this topic pattern.
    #[arg(long, value_name = "PATTERN")]
    key: Option<String>,
    /// Show only the publishes and deliveries of this user.
    #[arg(long, value_name = "USER")]
    client_user: Option<String>,
    /// Show only one kind of event: publish, deliver or unroutable.
    #[arg(long, value_enum, value_name = "KIND", hide_possible_values = true)]
    only: Option<Kind>,
    /// Stop after this many messages.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Stop after DURATION.
    #[arg(long, value_name = "DURATION", value_parser = units::interval)]
    duration: Option<Duration>,
    /// Show at most SIZE of each body.
    #[arg(long, value_name = "SIZE", value_parser = units::size::<u32>, default_value_t = 200)]
    truncate: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    Publish,
    Deliver,
    Unroutable,
}

/// Prints matching publishes and deliveries until a limit is reached or a signal arrives.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    let stop = Stop::on_signal()?;
    let was_on = vhost::is_tracing(context, &options.vhost)?;
    if let Some(name) = options.exchange_name() {
        mention_sources(context, &options.vhost, name)?;
    }
    let is_temporary = !was_on || has_temporary_tracer(context, &options.vhost)?;
    let prefix = if is_temporary {
        TEMPORARY_PREFIX
    } else {
        QUEUE_PREFIX
    };
    let queue = format!(
        "{prefix}{:016x}",
        RandomState::new().hash_one(std::process::id())
    );
    let path = format!("/api/queues/{}/{queue}", segment(&options.vhost));
    let arguments = json!({
        "x-queue-type": "classic",
        "x-expires": QUEUE_EXPIRES_MS,
        "x-max-length": QUEUE_LENGTH_MAX,
        "x-max-length-bytes": QUEUE_BYTES_MAX,
    });
    let declaration = json!({"durable": false, "arguments": arguments});
    context
        .client
        .send(Method::Put, &path, Some(&declaration))?;
    let followed = start(context, options, &queue, was_on)
        .and_then(|()| follow(context, options, &path, &stop.or_after(options.duration)));
    let deleted = context.client.send(Method::Delete, &path, None);
    if is_temporary && !has_temporary_tracer(context, &options.vhost).unwrap_or(false) {
        return followed.and(turn_off(context, &options.vhost));
    }
    followed.and(deleted.map(drop))
}

fn turn_on(context: &Context, vhost: &str) -> Result<(), Failure> {
    let result = vhost::set_tracing(context, vhost, true);
    if let Err(Failure::NoPermission(_)) = result {
        output::write_status(&format!(
            "tracing is off; an administrator can turn it on with `warrenctl trace_on {}`",
            vhost_option(vhost)
        ));
    }
    result
}

/// Turns tracing off, unless it is known to be off, as after a refusal to turn it on.
fn turn_off(context: &Context, vhost: &str) -> Result<(), Failure> {
    if vhost::is_tracing(context, vhost) == Ok(false) {
        return Ok(());
    }
    vhost::set_tracing(context, vhost, false).inspect_err(|_| {
        output::write_status(&format!(
            "tracing may still be on; an administrator can turn it off with `warrenctl trace_off {}`",
            vhost_option(vhost)
        ));
    })
}

/// Fails for a missing exchange, and names the exchanges that feed it. A copy has only the exchange that
/// its original was published to.
fn mention_sources(context: &Context, vhost: &str, exchange: &str) -> Result<(), Failure> {
    let all_path = format!("/api/exchanges/{}", segment(vhost));
    let path = |name: &str| format!("{all_path}/{}", exchange_segment(name));
    context
        .client
        .get(&path(exchange), &[("columns", "name")])?;
    let all = context.client.get(
        &all_path,
        &[("columns", "name,arguments,effective_policy_definition")],
    )?;
    let (mut found, mut next) = (vec![exchange.to_owned()], 0);
    while let Some(name) = found.get(next).cloned() {
        let bindings = context
            .client
            .get(&format!("{}/bindings/destination", path(&name)), &[])?;
        let diverting = items(&all).filter(|other| {
            let settings = ["arguments", "effective_policy_definition"];
            let mut alternates = settings
                .iter()
                .filter_map(|field| other[field]["alternate-exchange"].as_str());
            alternates.next() == Some(&name)
        });
        let sources = items(&bindings).map(|binding| &binding["source"]);
        for source in sources
            .chain(diverting.map(|other| &other["name"]))
            .map(text)
        {
            if found.len() <= SOURCES_MAX && !found.iter().any(|known| known == source) {
                found.push(source.to_owned());
            }
        }
        next += 1;
    }
    if found.len() > 1 {
        output::write_status(&format!(
            "exchange '{exchange}' also gets messages from '{}'; trace those, or use `warrenctl exchange watch`, which includes them",
            found[1..].join("', '")
        ));
    }
    Ok(())
}

fn has_temporary_tracer(context: &Context, vhost: &str) -> Result<bool, Failure> {
    let path = format!(
        "/api/exchanges/{}/{TRACE_EXCHANGE}/bindings/source",
        segment(vhost)
    );
    let bindings = context.client.get(&path, &[])?;
    Ok(items(&bindings).any(|binding| text(&binding["destination"]).starts_with(TEMPORARY_PREFIX)))
}

fn start(context: &Context, options: &Options, queue: &str, is_on: bool) -> Result<(), Failure> {
    let path = format!(
        "/api/bindings/{}/e/{TRACE_EXCHANGE}/q/{queue}",
        segment(&options.vhost)
    );
    for key in options.binding_keys() {
        let binding = json!({"routing_key": key});
        context.client.send(Method::Post, &path, Some(&binding))?;
    }
    if !is_on {
        turn_on(context, &options.vhost)?;
    }
    context.print_status("waiting for messages; press Ctrl-C to stop");
    Ok(())
}

fn follow(context: &Context, options: &Options, path: &str, stop: &Stop) -> Result<(), Failure> {
    let columns: &[&str] = match context.format {
        Format::Csv => &CSV_COLUMNS,
        Format::Table | Format::Wide | Format::Json | Format::Tabs => &COLUMNS,
    };
    let (mut printer, mut last_get) = (LinePrinter::new(context, columns), Instant::now());
    let (mut shown, mut has_warned) = (0, false);
    let request = json!({
        "count": COPIES_PER_REQUEST,
        "ackmode": "ack_requeue_false",
        "encoding": "auto",
        "truncate": options.truncate,
    });
    while !stop.is_due() {
        // A get opens a connection, which the node logs, so an idle queue is only looked at.
        let waiting = context.client.get(path, &[])?["messages"].as_u64();
        if waiting == Some(0) && last_get.elapsed() < RENEW_INTERVAL {
            std::thread::sleep(POLL_INTERVAL);
            continue;
        }
        if waiting >= Some(QUEUE_LENGTH_MAX) && !std::mem::replace(&mut has_warned, true) {
            output::write_status(
                "skipping messages: they arrive too fast; use --exchange, --queue and --only",
            );
        }
        last_get = Instant::now();
        let copies = context
            .client
            .send(Method::Post, &format!("{path}/get"), Some(&request))?;
        for row in items(&copies)
            .map(to_row)
            .filter(|row| options.matches(row))
        {
            printer.print(&row)?;
            shown += 1;
            if options.count == Some(shown) {
                return Ok(());
            }
        }
    }
    Ok(())
}

impl Options {
    /// Returns the bindings that select a superset of the matching copies.
    fn binding_keys(&self) -> Vec<String> {
        let key = |event: &str, name: Option<&str>| {
            let exact = name.map(|name| format!("{event}.{name}"));
            exact
                .filter(|key| key.len() <= usize::from(u8::MAX))
                .unwrap_or(format!("{event}.#"))
        };
        let publish = key("publish", self.exchange_name());
        let deliver = key("deliver", self.queue.as_deref());
        match self.only {
            None => vec![publish, deliver],
            Some(Kind::Publish | Kind::Unroutable) => vec![publish],
            Some(Kind::Deliver) => vec![deliver],
        }
    }

    fn exchange_name(&self) -> Option<&str> {
        let name = self.exchange.as_deref()?;
        Some(if name == "amq.default" { "" } else { name })
    }

    fn matches(&self, row: &Value) -> bool {
        let has_key =
            |pattern| items(&row["routing_keys"]).any(|key| topic_matches(pattern, text(key)));
        self.exchange_name()
            .is_none_or(|name| row["exchange"] == name)
            && self
                .queue
                .as_deref()
                .is_none_or(|name| items(&row["queues"]).any(|q| q == name))
            && self
                .client_user
                .as_deref()
                .is_none_or(|user| row["user"] == user)
            && self.key.as_deref().is_none_or(has_key)
            && (self.only != Some(Kind::Unroutable) || row["queues"] == json!([]))
    }
}

/// Returns whether `key` matches a topic pattern, in which `*` is one word and `#` any number.
fn topic_matches(pattern: &str, key: &str) -> bool {
    let words: Vec<&str> = key.split('.').filter(|_| !key.is_empty()).collect();
    // Whether the pattern so far matches the first `n` words, for each `n`.
    let mut matched: Vec<bool> = (0..=words.len()).map(|n| n == 0).collect();
    for part in pattern.split('.').filter(|_| !pattern.is_empty()) {
        let extends = |n: usize| match part {
            "#" => matched[..=n].contains(&true),
            _ => n > 0 && matched[n - 1] && (part == "*" || part == words[n - 1]),
        };
        matched = (0..=words.len()).map(extends).collect();
    }
    matched[words.len()]
}

/// Describes the original of a copy.
fn to_row(copy: &Value) -> Value {
    let headers = &copy["properties"]["headers"];
    let (event, name) = text(&copy["routing_key"])
        .split_once('.')
        .unwrap_or_default();
    // The copies of release 1.1.0 have no time.
    let time = headers["timestamp_in_ms"].as_i64();
    let time = time.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let mut row = json!({
        "event": event,
        "time": time.map(|time| format!("{time:.3}")),
        "message_id": headers["properties"]["message_id"],
        "exchange": headers["exchange_name"],
        "routing_keys": headers["routing_keys"],
        "queues": if event == "deliver" { json!([name]) } else { headers["routed_queues"].clone() },
        "redelivered": headers["redelivered"] == 1,
        "user": headers["user"],
        "connection": headers["connection"],
        "channel": headers["channel"],
        "node": headers["node"],
        "properties": headers["properties"],
        "payload_bytes": copy["payload_bytes"],
        "payload_encoding": copy["payload_encoding"],
        "payload": copy["payload"],
    });
    if let Some(sections) = copy.get(SECTIONS) {
        row[SECTIONS] = sections.clone();
    }
    row
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_filter_follows_topic_rules() {
        for (pattern, key) in [
            ("a.#", "a"),
            ("#.c", "a.b.c"),
            ("*.b", "a.b"),
            ("#", ""),
            ("", ""),
        ] {
            assert!(topic_matches(pattern, key), "{pattern} {key}");
        }
        for (pattern, key) in [
            ("a.*", "a"),
            ("#.c", "c.b"),
            ("*", ""),
            ("a", "a.b"),
            ("", "a"),
        ] {
            assert!(!topic_matches(pattern, key), "{pattern} {key}");
        }
    }
}
