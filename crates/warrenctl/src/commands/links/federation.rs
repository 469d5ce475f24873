//! `warrenctl federation`: shows federation links, and pauses and resumes their upstreams.

use super::backlog::Links;
use super::{Named, Pause, fetch_where};
use crate::client::{Method, segment};
use crate::commands::Context;
use crate::commands::listing::ListOptions;
use crate::commands::preview::AllowLoss;
use crate::failure::Failure;
use clap::Subcommand;
use warren_api_types::links::{FederationLink, Upstream};
use warren_model::link::UPSTREAM;

const LINKS_PATH: &str = "/api/federation-links";
const COLUMNS: [&str; 13] = [
    "id",
    "vhost",
    "type",
    "exchange",
    "queue",
    "upstream",
    "status",
    "node",
    "forwarded",
    "uri",
    "timestamp",
    "failed_end",
    "error",
];
const WIDE_ONLY: [&str; 5] = ["type", "node", "uri", "timestamp", "failed_end"];

/// Subcommands of `warrenctl federation`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List federation links with their status, and the reason of any failure.
    #[command(after_help = "Example: warrenctl federation list --only-down")]
    List(List),
    /// List upstreams with their state. They are parameters of the component federation-upstream.
    #[command(after_help = "Example: warrenctl federation upstreams")]
    Upstreams(ListOptions),
    /// Stop the links of an upstream until it is resumed.
    #[command(after_help = "Example: warrenctl federation pause origin")]
    Pause(Pause),
    /// Start an upstream that is paused, was imported, or was stored by an older release.
    #[command(after_help = "Example: warrenctl federation resume origin")]
    Resume(Named),
    /// Make a link reconnect now.
    #[command(after_help = "Example: warrenctl federation restart 1a2b3c4d")]
    Restart(Restart),
}

/// Arguments of `federation restart`.
#[derive(Debug, clap::Args)]
pub struct Restart {
    #[command(flatten)]
    link: LinkId,
    #[command(flatten)]
    allow_loss: AllowLoss,
}

/// Arguments of `federation list`.
#[derive(Debug, clap::Args)]
pub struct List {
    #[command(flatten)]
    options: ListOptions,
    /// List only the links that are not running.
    #[arg(long)]
    only_down: bool,
}

/// Identifies a link.
#[derive(Debug, clap::Args)]
pub struct LinkId {
    /// The link's id, as shown by `federation list`.
    id: String,
}

/// Runs a `federation` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    let act = |upstream: &Named, action: &str| {
        let path = format!("{}/{action}", upstream.path("federation-upstreams"));
        let done = format!("{} {action}d", upstream.describe("upstream"));
        context.send_change(Method::Put, &path, None, &done)
    };
    match verb {
        Verb::List(options) => list(context, options),
        Verb::Upstreams(options) => {
            let path = "/api/federation-upstreams";
            let rows = fetch_where(context, path, |row: &Upstream| options.includes(&row.vhost))?;
            context.print_list(&rows, path, &["vhost", "name", "state", "uris", "error"])
        }
        Verb::Pause(options) => options.run(context, UPSTREAM, |upstream| act(upstream, "pause")),
        Verb::Resume(upstream) => act(upstream, "resume"),
        Verb::Restart(Restart { link, allow_loss }) => reconnect(context, link, *allow_loss),
    }
}

/// Lists federation links.
pub fn list(context: &Context, List { options, only_down }: &List) -> Result<(), Failure> {
    let mut rows = fetch_where(context, LINKS_PATH, |link: &FederationLink| {
        options.includes(&link.status.vhost) && !(*only_down && link.state == "running")
    })?;
    super::mark_stuck(context, &mut rows, ["status", "error"]);
    context.print_narrowed_list(&rows, LINKS_PATH, &COLUMNS, &WIDE_ONLY)
}

/// Restarts a federation link, even if that discards messages.
pub fn restart(context: &Context, link: &LinkId) -> Result<(), Failure> {
    reconnect(context, link, AllowLoss::IMPLIED)
}

fn reconnect(
    context: &Context,
    LinkId { id }: &LinkId,
    allow_loss: AllowLoss,
) -> Result<(), Failure> {
    let links = context
        .client
        .get_typed::<Vec<FederationLink>>(LINKS_PATH, &[])?;
    let link = links.iter().find(|link| link.id == *id);
    let link = link.ok_or_else(|| {
        Failure::Data(format!(
            "no federation link '{id}'; `warrenctl federation list` shows the ids"
        ))
    })?;
    Links::WithId(id).check_stop(context, &link.status.vhost, allow_loss)?;
    // The API finds the link's node by itself.
    let path = format!(
        "{LINKS_PATH}/vhost/{}/{}/any/restart",
        segment(&link.status.vhost),
        segment(id)
    );
    context.send_change(
        Method::Delete,
        &path,
        None,
        &format!("federation link {id} restarted"),
    )
}
