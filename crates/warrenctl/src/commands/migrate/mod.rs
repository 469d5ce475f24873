//! `warrenctl migrate`: moves a running RabbitMQ's definitions and messages to this cluster.
//!
//! `start` imports the definitions and federates the queues, so that consumers can move first.
//! `drain` replaces federation by shovels, which also move what no consumer asks for. `finish`
//! removes the links once RabbitMQ is empty and unused.
//!
//! The commands store no progress. Each reads both brokers and derives the [`links`] that should
//! exist, so any of them can be interrupted and repeated, through any node. They only read from
//! RabbitMQ's HTTP API.

mod copy;
mod links;
mod progress;
mod source;

use std::time::{Duration, Instant};

use clap::Subcommand;
use serde_json::{Value, json};

use super::Context;
use super::definitions::{change_summary, import_summary};
use crate::cli::seconds;
use crate::client::{Client, Method, Request};
use crate::failure::Failure;
use crate::output;
use copy::DefinitionsCopy;
use links::{LinkKind, Links};
use progress::Progress;
use source::{AmqpOption, Source, SourceOptions};

/// Response timeout for lists and definitions, which are slow on a large broker.
const LIST_TIMEOUT: Duration = Duration::from_secs(130);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Subcommands of `warrenctl migrate`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Report what does not carry over, copy the definitions and link the queues.
    ///
    /// Consumers of this cluster then receive the messages that RabbitMQ's consumers do not take.
    /// Repeat the command to resume it, or to copy and link newer queues.
    #[command(
        after_help = "Example: warrenctl migrate start --from http://rabbit:15672 --from-user admin --dry-run"
    )]
    Start(Start),
    /// Show what remains on RabbitMQ, the state of each link, and the next step.
    #[command(after_help = "Example: warrenctl migrate status --from http://rabbit:15672")]
    Status(SourceOptions),
    /// Move all messages of the queues that no longer have consumers on RabbitMQ.
    ///
    /// Messages that are published to these queues later follow too.
    #[command(after_help = "Example: warrenctl migrate drain --from http://rabbit:15672")]
    Drain(Drain),
    /// Remove the links once RabbitMQ has no messages and no clients.
    #[command(
        after_help = "Example: warrenctl migrate finish --from http://rabbit:15672 --timeout 600"
    )]
    Finish(Finish),
    /// Remove the links without checking RabbitMQ. All messages stay where they are.
    #[command(after_help = "Example: warrenctl migrate unlink --yes")]
    Unlink {
        /// Remove only the links of this virtual host [default: all].
        #[arg(long)]
        vhost: Option<String>,
    },
}

/// Arguments of `migrate start`.
#[derive(Debug, clap::Args)]
pub struct Start {
    #[command(flatten)]
    source: SourceOptions,
    #[command(flatten)]
    amqp: AmqpOption,
    /// Print the report and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not copy these kinds of definitions, for example users,permissions.
    #[arg(long, value_name = "KIND,…")]
    ignore: Option<String>,
}

/// Arguments of `migrate drain`.
#[derive(Debug, clap::Args)]
pub struct Drain {
    #[command(flatten)]
    source: SourceOptions,
    #[command(flatten)]
    amqp: AmqpOption,
    /// Drain only this queue; may be repeated.
    #[arg(long = "queue", value_name = "NAME")]
    queues: Vec<String>,
    /// List the queues and change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Arguments of `migrate finish`.
#[derive(Debug, clap::Args)]
pub struct Finish {
    #[command(flatten)]
    source: SourceOptions,
    /// Wait up to SECONDS for RabbitMQ to become empty and unused [default: do not wait].
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    timeout: Option<Duration>,
    /// How long RabbitMQ must stay so. Its statistics lag by up to two collection intervals.
    #[arg(long, value_name = "SECONDS", value_parser = seconds, default_value = "12")]
    settle: Duration,
}

/// Runs a `migrate` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Start(options) => start(context, options),
        Verb::Status(options) => {
            let source = Source::connect(context, options)?;
            Progress::read(&context.client, &source)?.print(context)
        }
        Verb::Drain(options) => drain(context, options),
        Verb::Finish(options) => finish(context, options),
        Verb::Unlink { vhost } => {
            let links = Links::read(&context.client, vhost.as_deref())?;
            context.confirm(
                "Remove the migration's links, although RabbitMQ may still have messages",
            )?;
            unlink(context, &links)
        }
    }
}

fn start(context: &Context, options: &Start) -> Result<(), Failure> {
    let (client, source) = (&context.client, Source::connect(context, &options.source)?);
    let address = source.amqp_address(&options.amqp)?;
    let copy = DefinitionsCopy::read(client, &source, options.ignore.as_deref())?;
    let preview = context.with_progress("checking the definitions", || copy.preview(client))?;
    let report = copy.report(&source, &address, &preview)?;
    context.print_text(&report, || copy::format_report(&report))?;
    if options.dry_run {
        context.print_status("dry run: nothing was changed");
        return Ok(());
    }
    if let Some(changes) = change_summary(&preview) {
        context.confirm(&format!("Change existing definitions: {changes}"))?;
    }
    let imported = context.with_progress("copying the definitions", || copy.import(client))?;
    context.print_status(&format!(
        "copied the definitions: {}",
        import_summary(&imported)
    ));

    let progress = Progress::read(client, &source)?;
    let wanted = progress.linkable().filter_map(|queue| match queue.link {
        Some(LinkKind::Shovel) => Some((queue, LinkKind::Shovel)),
        _ if !progress.links.may_federate(&queue.vhost) => None,
        Some(LinkKind::Federation) | None => Some((queue, LinkKind::Federation)),
    });
    let wanted: Vec<_> = wanted.collect();
    progress.links.replace(client, &wanted, &address)?;
    context.print_status(&format!(
        "linked {}; move the consumers, and follow the progress with `warrenctl migrate status`",
        output::count(wanted.len(), "queue")
    ));
    Ok(())
}

fn drain(context: &Context, options: &Drain) -> Result<(), Failure> {
    let (client, source) = (&context.client, Source::connect(context, &options.source)?);
    let address = source.amqp_address(&options.amqp)?;
    let progress = Progress::read(client, &source)?;
    let is_known = |name: &&String| progress.linkable().any(|queue| queue.name == **name);
    if let Some(name) = options.queues.iter().find(|name| !is_known(name)) {
        return Err(Failure::Data(format!(
            "queue '{name}' cannot be drained: it is temporary, a stream, or missing on one side; see `warrenctl migrate status`"
        )));
    }
    let (mut wanted, mut rows) = (Vec::new(), Vec::new());
    for queue in progress.linkable() {
        let is_selected = options.queues.is_empty() || options.queues.contains(&queue.name);
        // A shovel would compete with the consumers that are still on RabbitMQ.
        let (link, action) = match queue.link == Some(LinkKind::Shovel) || queue.old_consumers == 0
        {
            true => (Some(LinkKind::Shovel), "drain"),
            false => (queue.link, "skip: has consumers on RabbitMQ"),
        };
        let link = if is_selected { link } else { queue.link };
        wanted.extend(link.map(|link| (queue, link)));
        if is_selected {
            rows.push(json!({"vhost": queue.vhost, "queue": queue.name, "remaining": queue.remaining, "action": action}));
        }
    }
    if options.dry_run {
        context.print_status("dry run: nothing was changed");
    } else {
        progress.links.replace(client, &wanted, &address)?;
    }
    context.print_list(&rows.into(), "", &["vhost", "queue", "remaining", "action"])
}

fn finish(context: &Context, options: &Finish) -> Result<(), Failure> {
    let source = Source::connect(context, &options.source)?;
    let (started, mut idle_since) = (Instant::now(), None);
    let progress =
        context.with_progress("waiting for RabbitMQ to stay empty and unused", || {
            loop {
                let read_at = Instant::now();
                let progress = Progress::read(&context.client, &source)?;
                match progress.next_step() {
                    None if read_at - *idle_since.get_or_insert(read_at) >= options.settle => {
                        return Ok(progress);
                    }
                    None => {}
                    Some(step) if started.elapsed() >= options.timeout.unwrap_or_default() => {
                        return Err(Failure::Unhealthy(format!(
                            "the migration is not complete, so its links were kept: {step}"
                        )));
                    }
                    Some(_) => idle_since = None,
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        })?;
    unlink(context, &progress.links)
}

fn unlink(context: &Context, links: &Links) -> Result<(), Failure> {
    links.remove(&context.client)?;
    context.print_status("removed the migration's links");
    Ok(())
}

/// Fetches a list from this cluster.
fn list(client: &Client, path: &str, query: &[(&str, &str)]) -> Result<Vec<Value>, Failure> {
    let response = client.send_request(&Request {
        query,
        timeout: Some(LIST_TIMEOUT),
        ..Request::new(Method::Get, path)
    })?;
    super::listing::rows(&response, path).map(<[Value]>::to_vec)
}

/// Posts definitions to this cluster.
fn import(client: &Client, definitions: &Value, query: &[(&str, &str)]) -> Result<Value, Failure> {
    client.send_request(&Request {
        query,
        body: Some(definitions),
        timeout: Some(LIST_TIMEOUT),
        ..Request::new(Method::Post, "/api/definitions")
    })
}

/// Returns a text field, or the empty string.
fn text<'a>(row: &'a Value, key: &str) -> &'a str {
    row[key].as_str().unwrap_or_default()
}

/// Returns the elements of a list field, if it is one.
fn items<'a>(document: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    document[key].as_array().into_iter().flatten()
}
