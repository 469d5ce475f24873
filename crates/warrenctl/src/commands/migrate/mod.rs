//! `warrenctl migrate`: moves a running RabbitMQ's definitions and messages to this cluster.
//!
//! `start` imports the definitions and federates the queues, so that consumers can move first.
//! `drain` replaces federation by shovels, which also move what no consumer asks for. `finish`
//! removes the links once RabbitMQ is empty and unused.
//!
//! Each command reads both brokers and derives the [`links`] that should exist, so any of them can
//! be interrupted and repeated, through any node. The only other state is a record for each of the
//! [`copies`], and the [`options`]. The commands only read from RabbitMQ's HTTP API.

mod copies;
mod definitions;
mod link_status;
mod links;
mod notes;
mod options;
mod progress;
mod routes;
mod source;
mod steps;
mod topology;

use std::time::{Duration, Instant};

use clap::Subcommand;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Context;
use super::definitions::{change_summary, import_summary, warn_about_losses};
use super::preview::AllowLoss;
use crate::client::{Client, Method, Request, segment};
use crate::failure::Failure;
use crate::{output, units};
use copies::{Copies, QueueName};
use definitions::DefinitionsCopy;
use links::{LinkKind, Links};
use options::StoredOptions;
use progress::{Orphan, Progress, QueueProgress};
use routes::{Given, Routes};
use source::{AmqpOption, Source, SourceOptions};
use topology::{Object, QueueKind};

/// Response timeout for lists and definitions, which are slow on a large broker.
const LIST_TIMEOUT: Duration = Duration::from_secs(130);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Subcommands of `warrenctl migrate`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Report what does not carry over, copy the definitions and link the queues.
    ///
    /// Consumers of this cluster then receive the messages that RabbitMQ's consumers do not take.
    /// Repeat the command to resume it, or to copy and link newer queues. Later commands remember its
    /// options.
    #[command(
        after_help = "Example: warrenctl migrate start --from http://rabbit:15672 --from-user admin --dry-run"
    )]
    Start(Start),
    /// Show what remains on RabbitMQ, the state of each link, and the next step.
    #[command(after_help = "Example: warrenctl migrate status --from http://rabbit:15672")]
    Status {
        #[command(flatten)]
        source: SourceOptions,
        #[command(flatten)]
        skip: SkipOption,
    },
    /// Move all messages of the queues that no longer have consumers on RabbitMQ.
    ///
    /// Messages that are published to these queues later follow too.
    #[command(after_help = "Example: warrenctl migrate drain --from http://rabbit:15672")]
    Drain(Drain),
    /// Remove the links once RabbitMQ has no messages and no clients.
    ///
    /// Also deletes the empty, unused copies of queues that RabbitMQ no longer has.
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
        /// Also remove links that hold messages which they cannot forward. RabbitMQ may have
        /// dropped those.
        #[arg(long)]
        force: bool,
    },
}

/// Arguments of `migrate start`.
#[derive(Debug, clap::Args)]
pub struct Start {
    #[command(flatten)]
    source: SourceOptions,
    #[command(flatten)]
    amqp: AmqpOption,
    /// Link the queues whose names match this regular expression over AMQP 1.0, which keeps the
    /// messages of that protocol unchanged [default: as given before, or none].
    #[arg(long, value_name = "PATTERN")]
    amqp10: Option<String>,
    /// Extend a migration that was started with --vhost to all virtual hosts.
    #[arg(long, conflicts_with = "vhost")]
    all_vhosts: bool,
    /// Print the report and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not copy these kinds of definitions, for example users,permissions.
    #[arg(long, value_name = "KIND,…")]
    ignore: Option<String>,
    #[command(flatten)]
    allow_loss: AllowLoss,
}

/// Arguments of `migrate drain`.
#[derive(Debug, clap::Args)]
pub struct Drain {
    #[command(flatten)]
    source: SourceOptions,
    #[command(flatten)]
    amqp: AmqpOption,
    /// Drain only this queue, or copy this stream; may be repeated.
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
    #[command(flatten)]
    skip: SkipOption,
    /// Wait up to DURATION for RabbitMQ to become empty and unused [default: do not wait].
    #[arg(long, value_name = "DURATION", value_parser = units::interval)]
    timeout: Option<Duration>,
    /// How long RabbitMQ must stay so. Its statistics lag by up to two collection intervals.
    #[arg(long, value_name = "DURATION", value_parser = units::interval, default_value = "12s")]
    settle: Duration,
}

/// The option of the commands that judge whether the migration is complete.
#[derive(Debug, clap::Args)]
pub struct SkipOption {
    /// Leave this queue, stream, exchange or RabbitMQ node out of the checks; may be repeated.
    #[arg(long = "skip", value_name = "NAME")]
    skipped: Vec<String>,
}

/// Runs a `migrate` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Start(options) => start(context, options),
        Verb::Status { source, skip } => {
            let source = Source::resume(context, source)?;
            Progress::read(&context.client, &source)?.print(context, &skip.skipped)
        }
        Verb::Drain(options) => drain(context, options),
        Verb::Finish(options) => finish(context, options),
        Verb::Unlink { vhost, force } => unlink(context, vhost.as_deref(), *force),
    }
}

fn start(context: &Context, options: &Start) -> Result<(), Failure> {
    let client = &context.client;
    let source = match options.all_vhosts {
        true => Source::connect(context, &options.source)?,
        false => Source::resume(context, &options.source)?,
    };
    if source.vhost().is_none() && source.stored.is_per_vhost() && !options.all_vhosts {
        return Err(Failure::Usage(
            "the migration was started for single virtual hosts; set --vhost or --all-vhosts"
                .into(),
        ));
    }
    let given = Given {
        all_vhosts: options.all_vhosts,
        from_amqp: options.amqp.from_amqp.as_deref(),
        amqp10: options.amqp10.as_deref(),
        ignore: options.ignore.as_deref(),
    };
    let routes = Routes::new(&source, &given)?;
    if routes.has_amqp10() && source.is_before_rabbitmq_4() {
        return Err(Failure::Usage(
            "--amqp10 requires RabbitMQ 4.0 or later".into(),
        ));
    }
    let ignored_before = source.stored.common(|stored| &stored.ignore).flatten();
    let ignore = given
        .ignore
        .or(ignored_before.as_deref())
        .filter(|kinds| !kinds.is_empty());
    let copy = DefinitionsCopy::read(client, &source, ignore)?;
    let preview = context.with_progress("checking the definitions", || copy.preview(client))?;
    let report = copy.report(client, &source, &routes, &preview.json)?;
    context.print_text(&json!(report), || {
        definitions::format_report(&report, &preview)
    })?;
    warn_about_losses(&preview);
    if options.dry_run {
        context.print_status("dry run: nothing was changed");
        return Ok(());
    }
    let losses = preview.preview.iter().flat_map(|effects| &effects.queues);
    options.allow_loss.check(losses)?;
    if let Some(changes) = change_summary(&preview) {
        context.confirm(&format!("Change existing definitions: {changes}"))?;
    }
    let copies = Copies::read(
        client,
        source.vhost(),
        &Links::read(client, source.vhost())?,
    )?;
    context.with_progress("copying the definitions", || copy.import(client, &copies))?;
    context.print_status(&format!(
        "copied the definitions: {}",
        import_summary(&preview)
    ));

    let progress = Progress::read(client, &source)?;
    let wanted = progress.linkable().filter_map(|queue| match queue.link {
        Some(LinkKind::Shovel) => Some((queue, LinkKind::Shovel)),
        _ if queue.kind == QueueKind::Stream || !progress.links.may_federate(&queue.vhost) => None,
        Some(LinkKind::Federation) | None => Some((queue, LinkKind::Federation)),
    });
    let wanted: Vec<_> = wanted.collect();
    link(client, &progress, &wanted, &routes)?;
    context.print_status(&format!(
        "linked {}; move the consumers, and follow the progress with `warrenctl migrate status`",
        output::count(wanted.len(), "queue")
    ));
    Ok(())
}

fn drain(context: &Context, options: &Drain) -> Result<(), Failure> {
    let (client, source) = (&context.client, Source::resume(context, &options.source)?);
    let given = Given {
        from_amqp: options.amqp.from_amqp.as_deref(),
        ..Given::default()
    };
    let routes = Routes::new(&source, &given)?;
    let progress = Progress::read(client, &source)?;
    let is_known = |name: &&String| progress.linkable().any(|queue| queue.name == **name);
    if let Some(name) = options.queues.iter().find(|name| !is_known(name)) {
        return Err(Failure::Data(format!(
            "queue '{name}' cannot be drained: it is temporary, or missing on one side; see `warrenctl migrate status`"
        )));
    }
    let (mut wanted, mut rows) = (Vec::new(), Vec::new());
    for queue in progress.linkable() {
        let is_named = options.queues.contains(&queue.name);
        // A consumer that has moved would read the copied messages again.
        let is_unnamed_stream =
            queue.kind == QueueKind::Stream && queue.link.is_none() && !is_named;
        let reason = is_unnamed_stream
            .then_some("a stream must be named with --queue")
            .or_else(|| queue.reason_not_to_drain());
        let is_selected = options.queues.is_empty() || is_named;
        let link = match is_selected && reason.is_none() {
            true => Some(LinkKind::Shovel),
            false => queue.link,
        };
        wanted.extend(link.map(|link| (queue, link)));
        if is_selected {
            let action = reason.map_or("drain".to_owned(), |reason| format!("skip: {reason}"));
            rows.push(json!({"vhost": queue.vhost, "queue": queue.name, "remaining": queue.remaining, "action": action}));
        }
    }
    if options.dry_run {
        context.print_status("dry run: nothing was changed");
    } else {
        link(client, &progress, &wanted, &routes)?;
    }
    context.print_list(&rows.into(), "", &["vhost", "queue", "remaining", "action"])
}

/// Makes `wanted` the migration's links. Also stores the options, and the records that a migration
/// of an earlier release lacks.
fn link(
    client: &Client,
    progress: &Progress,
    wanted: &[(&QueueProgress, LinkKind)],
    routes: &Routes,
) -> Result<(), Failure> {
    let names = progress
        .linkable()
        .map(|queue| (queue.vhost.clone(), queue.name.clone()));
    let mut records = progress.copies.definitions(names);
    let vhosts = list::<Value>(client, "/api/vhosts", &[("columns", "name")])?;
    records.extend(
        vhosts
            .iter()
            .filter_map(|row| routes.definition(text(row, "name"))),
    );
    progress.links.replace(client, wanted, routes, records)
}

fn finish(context: &Context, options: &Finish) -> Result<(), Failure> {
    let (client, source) = (&context.client, Source::resume(context, &options.source)?);
    let progress = context
        .with_progress("waiting for RabbitMQ to stay empty and unused", || {
            await_completion(client, &source, options)
        })?;
    let orphans = progress
        .orphans
        .iter()
        .filter(|orphan| !options.skip.skipped.contains(&orphan.name));
    if let Some(named) = first_and_more(orphans.clone().map(Orphan::object)) {
        context.confirm(&format!(
            "Delete the empty, unused copy of {named}, which RabbitMQ no longer has"
        ))?;
    }
    // The records go last, so that a repetition still finds the orphans.
    for orphan in orphans {
        let path = format!(
            "/api/queues/{}/{}",
            segment(&orphan.vhost),
            segment(&orphan.name)
        );
        delete(
            client,
            &path,
            &[("if-empty", "true"), ("if-unused", "true")],
        )?;
        context.print_status(&format!("deleted {}", orphan.object()));
    }
    progress.links.remove(client, false)?;
    progress.copies.release(client, &[])?;
    source.stored.remove(client)?;
    context.print_status("removed the migration's links");
    if let Some(named) = name_queues(&progress.copies.at_risk_of_expiry()) {
        context.print_status(&format!(
            "{named} can expire again, with its messages, unless a client uses it"
        ));
    }
    Ok(())
}

/// Returns the state of the migration once it has been complete for the settling time.
fn await_completion(
    client: &Client,
    source: &Source,
    options: &Finish,
) -> Result<Progress, Failure> {
    let (started, mut idle_since, mut last_copied) = (Instant::now(), None, 0);
    loop {
        let read_at = Instant::now();
        let progress = Progress::read(client, source)?;
        // A stream's counts cannot prove that its link has reached the end.
        let streams = progress
            .queues
            .iter()
            .filter(|queue| queue.kind == QueueKind::Stream);
        let copied: u64 = streams.map(|stream| stream.status.forwarded).sum();
        if std::mem::replace(&mut last_copied, copied) != copied {
            idle_since = None;
        }
        match progress.next_step(&options.skip.skipped) {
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
}

fn unlink(context: &Context, vhost: Option<&str>, force: bool) -> Result<(), Failure> {
    let client = &context.client;
    let links = Links::read(client, vhost)?;
    context.confirm("Remove the migration's links, although RabbitMQ may still have messages")?;
    links.remove(client, force)?;
    // The clients of these queues may still be on RabbitMQ.
    let copies = Copies::read(client, vhost, &links)?;
    let kept = copies.at_risk_of_expiry();
    copies.release(client, &kept)?;
    StoredOptions::read(client, vhost)?.remove(client)?;
    context.print_status("removed the migration's links");
    if let Some(named) = name_queues(&kept) {
        context.print_status(&format!(
            "{named} has messages, so it still does not expire; repeat this command once it is empty or has consumers"
        ));
    }
    Ok(())
}

fn name_queues(queues: &[&QueueName]) -> Option<String> {
    first_and_more(queues.iter().map(|(vhost, name)| Object {
        kind: "queue",
        vhost,
        name,
    }))
}

/// Names the first object and counts the others. Returns `None` if there are none.
fn first_and_more<'a>(mut objects: impl Iterator<Item = Object<'a>>) -> Option<String> {
    let first = objects.next()?;
    Some(match objects.count() {
        0 => first.to_string(),
        more => format!("{first} and {more} more"),
    })
}

/// Deletes an object of this cluster, if it exists.
fn delete(client: &Client, path: &str, query: &[(&str, &str)]) -> Result<(), Failure> {
    let response = client.send_raw(&Request {
        query,
        ..Request::new(Method::Delete, path)
    })?;
    match response.status {
        404 => Ok(()),
        _ => client.parse_response(response).map(drop),
    }
}

/// Fetches a list from this cluster.
fn list<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    query: &[(&str, &str)],
) -> Result<Vec<T>, Failure> {
    let response = client.send_typed(&Request {
        query,
        timeout: Some(LIST_TIMEOUT),
        ..Request::new(Method::Get, path)
    })?;
    Ok(response.body)
}

/// Lists the objects of this cluster in the virtual host `only`, or in all if it is `None`.
fn list_in_vhost(
    client: &Client,
    path: &str,
    query: &[(&str, &str)],
    only: Option<&str>,
) -> Result<Vec<Value>, Failure> {
    let mut rows = list::<Value>(client, path, query)?;
    rows.retain(|row| only.is_none_or(|vhost| row["vhost"] == vhost));
    Ok(rows)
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

/// Returns a queue's argument for the policy key `key`, or else the value of its policies, or null.
fn setting<'a>(queue: &'a Value, key: &str) -> &'a Value {
    let argument = &queue["arguments"][format!("x-{key}")];
    if argument.is_null() {
        return &queue["effective_policy_definition"][key];
    }
    argument
}
