//! `warrenctl shovel`: manages shovels.

use super::{Named, Pause, Stop};
use crate::client::{Method, segment};
use crate::commands::Context;
use crate::commands::listing::ListOptions;
use crate::commands::preview::AllowLoss;
use crate::commands::topology::parameter::json_value;
use crate::failure::Failure;
use clap::Subcommand;
use serde_json::{Value, json};
use warren_model::link::SHOVEL;

const PREFIX: &str = "shovels/vhost";
const COLUMNS: [&str; 14] = [
    "vhost",
    "name",
    "state",
    "src_vhost",
    "dest_vhost",
    "node",
    "forwarded",
    "pending",
    "remaining",
    "src_uri",
    "dest_uri",
    "timestamp",
    "failed_end",
    "reason",
];
const WIDE_ONLY: [&str; 5] = ["pending", "remaining", "src_uri", "dest_uri", "timestamp"];

/// Subcommands of `warrenctl shovel`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List shovels with their state, and the reason of any failure.
    #[command(after_help = "Example: warrenctl shovel list --vhost shop")]
    List(ListOptions),
    /// Create or replace a shovel, and start it.
    #[command(
        visible_alias = "create",
        after_help = "Example: warrenctl shovel declare move '{\"src-uri\": \"amqp://\", \"src-queue\": \"a\", \"dest-uri\": \"amqp://\", \"dest-queue\": \"b\"}'"
    )]
    Declare(Declare),
    /// Stop and delete a shovel.
    #[command(after_help = "Example: warrenctl shovel delete move --yes")]
    Delete(Stop),
    /// Stop a shovel until it is resumed.
    #[command(after_help = "Example: warrenctl shovel pause move")]
    Pause(Pause),
    /// Start a shovel that is paused, was imported, or was stored by an older release.
    #[command(after_help = "Example: warrenctl shovel resume move")]
    Resume(Named),
    /// Make a shovel reconnect now.
    #[command(after_help = "Example: warrenctl shovel restart move")]
    Restart(Restart),
}

/// Arguments of `shovel restart`.
#[derive(Debug, clap::Args)]
pub struct Restart {
    #[command(flatten)]
    shovel: Named,
    #[command(flatten)]
    allow_loss: AllowLoss,
}

/// Arguments of `shovel declare`.
#[derive(Debug, clap::Args)]
pub struct Declare {
    #[command(flatten)]
    shovel: Named,
    /// Definition, as a JSON object with RabbitMQ's keys.
    #[arg(value_parser = json_value)]
    definition: Value,
    #[command(flatten)]
    allow_loss: AllowLoss,
}

/// Runs a `shovel` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(options) => list(context, options),
        Verb::Declare(Declare {
            shovel,
            definition,
            allow_loss,
        }) => {
            check_vhosts_are_named(definition, &shovel.vhost)?;
            shovel
                .links(SHOVEL)
                .check_stop(context, &shovel.vhost, *allow_loss)?;
            let (path, body) = (
                shovel.path("parameters/shovel"),
                json!({"value": definition}),
            );
            let done = format!("{} started", shovel.describe("shovel"));
            context.send_change(Method::Put, &path, Some(&body), &done)
        }
        Verb::Delete(options @ Stop { named: shovel, .. }) => {
            shovel
                .links(SHOVEL)
                .warn_of_deletion(context, &shovel.vhost)?;
            if options.dry_run {
                return options.end_dry_run(context, SHOVEL);
            }
            context.confirm(&format!("Delete {}", shovel.describe("shovel")))?;
            remove(context, shovel)
        }
        Verb::Pause(options) => options.run(context, SHOVEL, |shovel| {
            act(context, Method::Put, shovel, "pause", "paused")
        }),
        Verb::Resume(shovel) => act(context, Method::Put, shovel, "resume", "resumed"),
        Verb::Restart(Restart { shovel, allow_loss }) => {
            shovel
                .links(SHOVEL)
                .check_stop(context, &shovel.vhost, *allow_loss)?;
            act(context, Method::Delete, shovel, "restart", "restarted")
        }
    }
}

/// Refuses `amqp://` in a shovel outside `/`. As in RabbitMQ it means `/`, but it reads as "here".
pub fn check_vhosts_are_named(definition: &Value, vhost: &str) -> Result<(), Failure> {
    let is_ambiguous = |key: &&str| {
        let value = &definition[*key];
        let uris = value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice);
        let mut texts = uris.iter().filter_map(Value::as_str);
        vhost != "/" && texts.any(lacks_host_and_vhost)
    };
    match ["src-uri", "dest-uri"].into_iter().find(is_ambiguous) {
        None => Ok(()),
        Some(key) => Err(Failure::Usage(format!(
            "{key} has no virtual host, so it means '/', not '{vhost}'; write amqp:///{} for '{vhost}', or amqp:///%2F for '/'",
            segment(vhost)
        ))),
    }
}

fn lacks_host_and_vhost(uri: &str) -> bool {
    let Some((_, rest)) = uri.split_once("://") else {
        return false;
    };
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let names_vhost = query
        .split('&')
        .any(|pair| pair.starts_with("hostname=vhost"));
    matches!(location.rsplit('@').next(), Some("" | "/")) && !names_vhost
}

/// Lists shovels.
pub fn list(context: &Context, options: &ListOptions) -> Result<(), Failure> {
    let path = options.path("shovels");
    let mut shovels = context.client.get(&path, &[])?;
    super::mark_stuck(context, &mut shovels, ["state", "reason"]);
    context.print_narrowed_list(&shovels, &path, &COLUMNS, &WIDE_ONLY)
}

/// Deletes a shovel without prompting.
pub fn delete(context: &Context, shovel: &Named) -> Result<(), Failure> {
    shovel
        .links(SHOVEL)
        .warn_of_deletion(context, &shovel.vhost)?;
    remove(context, shovel)
}

fn remove(context: &Context, shovel: &Named) -> Result<(), Failure> {
    context.delete_resource(
        &shovel.path("parameters/shovel"),
        &shovel.describe("shovel"),
    )
}

/// Restarts a shovel, even if that discards messages.
pub fn restart(context: &Context, shovel: &Named) -> Result<(), Failure> {
    shovel.links(SHOVEL).warn_of_stop(context, &shovel.vhost)?;
    act(context, Method::Delete, shovel, "restart", "restarted")
}

fn act(
    context: &Context,
    method: Method,
    shovel: &Named,
    action: &str,
    done: &str,
) -> Result<(), Failure> {
    let path = format!("{}/{action}", shovel.path(PREFIX));
    context.send_change(
        method,
        &path,
        None,
        &format!("{} {done}", shovel.describe("shovel")),
    )
}
