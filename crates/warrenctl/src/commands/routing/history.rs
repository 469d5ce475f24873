//! `warrenctl routing history`: lists changes of the routing table, or their net difference.

use std::time::Duration;

use serde_json::{Value, json};
use warren_api_types::changes::{RoutingChange, RoutingHistory, RoutingNetChange};

use super::{Context, changed_objects};
use crate::cli::Format;
use crate::client::{Method, Request};
use crate::failure::Failure;
use crate::output;
use crate::units::{self, UnitError};

pub(super) const PATH: &str = "/api/routing/history";
/// The largest page that a node returns.
const PAGE_MAX: usize = 1000;
/// A query may read the whole history from disk.
const TIMEOUT: Duration = Duration::from_secs(15);
const COLUMNS: [&str; 9] = [
    "id", "time", "user", "peer", "via", "action", "cause", "vhost", "objects",
];

/// Arguments of `routing history`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Show only this virtual host.
    #[arg(long)]
    vhost: Option<String>,
    /// Show only this exchange and its bindings.
    #[arg(long)]
    exchange: Option<String>,
    /// Show only this queue and its bindings.
    #[arg(long)]
    queue: Option<String>,
    /// Show only the changes that this user made.
    #[arg(long, value_name = "USER")]
    of_user: Option<String>,
    /// Start at this change id, RFC 3339 time, or age such as 2h.
    #[arg(long, value_name = "T")]
    since: Option<String>,
    /// End at this change id, RFC 3339 time, or age.
    #[arg(long, value_name = "T")]
    until: Option<String>,
    /// Print the net difference over the range, with each object's fields.
    #[arg(long)]
    diff: bool,
    /// Maximum number of changes to list.
    #[arg(long, default_value_t = 100, conflicts_with = "diff", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    limit: u32,
}

/// Runs `routing history`.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    // Other durations refuse this unit, but a released version accepted it here.
    for age in options.since.iter().chain(&options.until) {
        if units::duration(age) == Err(UnitError::AmbiguousUnit) {
            output::write_status(&format!(
                "the M in '{age}' means minutes, not months; use m for minutes or d for days"
            ));
        }
    }
    let last_page = match options.diff {
        true => print_difference(context, options)?,
        false => print_changes(context, options)?,
    };
    if let Some(oldest) = last_page.oldest_id.filter(|_| last_page.truncated) {
        output::write_status(&format!("changes before {oldest} are no longer kept"));
    }
    Ok(())
}

fn print_changes(context: &Context, options: &Options) -> Result<RoutingHistory, Failure> {
    let (mut rows, mut before, limit) = (Vec::new(), u64::MAX, options.limit as usize);
    let last_page = loop {
        let size = PAGE_MAX.min(limit - rows.len());
        let page = fetch(
            context,
            options,
            &[("limit", size.to_string()), ("before", before.to_string())],
        )?;
        rows.extend(
            page.changes
                .iter()
                .map(|change| row(change, context.format)),
        );
        match page.next_before {
            Some(next) if rows.len() < limit && next < before => before = next,
            Some(_) | None => break page,
        }
    };
    context.print_narrowed_list(
        &Value::Array(rows),
        PATH,
        &COLUMNS,
        &["peer", "via", "cause", "vhost"],
    )?;
    if let Some(next) = last_page.next_before {
        let until = next.saturating_sub(1);
        context.print_status(&format!(
            "older changes match too; raise --limit, or continue with --until {until}"
        ));
    }
    Ok(last_page)
}

fn print_difference(context: &Context, options: &Options) -> Result<RoutingHistory, Failure> {
    let mut page = fetch(context, options, &[("diff", "true".to_owned())])?;
    let mut net = take_difference(&mut page)?;
    while net.more_objects > 0 {
        // The range is pinned, because new changes or the passing time would shift the offsets.
        let pinned = [
            ("diff", "true".to_owned()),
            ("offset", net.objects.len().to_string()),
            ("since", net.first_id.unwrap_or(0).to_string()),
            ("until", net.last_id.unwrap_or(0).to_string()),
        ];
        let next = take_difference(&mut fetch(context, options, &pinned)?)?;
        if next.first_id != net.first_id
            || next.objects.len() as u64 + next.more_objects != net.more_objects
        {
            let reason = "the history changed while it was read; choose a later --since";
            return Err(Failure::Unavailable(reason.to_owned()));
        }
        net.more_objects = next.more_objects;
        net.objects.extend(next.objects);
    }
    context.print_text(&json!(net.objects), || match net.objects.is_empty() {
        true => "no differences\n".to_owned(),
        false => changed_objects::describe(&net.objects),
    })?;
    if net.summarized_changes > 0 {
        let changes = output::count(net.summarized_changes as usize, "large change");
        output::write_status(&format!(
            "this leaves out {changes}, of which only a summary is kept"
        ));
    }
    Ok(page)
}

fn take_difference(page: &mut RoutingHistory) -> Result<RoutingNetChange, Failure> {
    let net = page
        .diff
        .take()
        .filter(|net| net.more_objects == 0 || !net.objects.is_empty());
    net.ok_or_else(|| Failure::Protocol(format!("{PATH} returned no difference")))
}

/// Requests one page. The parameters in `paging` replace options of the same name.
fn fetch(
    context: &Context,
    options: &Options,
    paging: &[(&str, String)],
) -> Result<RoutingHistory, Failure> {
    let filters = [
        ("vhost", &options.vhost),
        ("exchange", &options.exchange),
        ("queue", &options.queue),
        ("user", &options.of_user),
        ("since", &options.since),
        ("until", &options.until),
    ];
    let query: Vec<(&str, &str)> = filters
        .into_iter()
        .filter(|(name, _)| paging.iter().all(|(other, _)| name != other))
        .filter_map(|(name, value)| Some((name, value.as_deref()?)))
        .chain(paging.iter().map(|(name, value)| (*name, value.as_str())))
        .collect();
    let request = Request {
        query: &query,
        timeout: Some(TIMEOUT),
        ..Request::new(Method::Get, PATH)
    };
    Ok(context.client.send_typed(&request)?.body)
}

fn row(change: &RoutingChange, format: Format) -> Value {
    let mut row = json!(change);
    let vhosts = change
        .objects
        .iter()
        .filter_map(|object| object.vhost.as_ref());
    let mut vhosts = vhosts.chain(change.summary.iter().flat_map(|summary| &summary.vhosts));
    row["vhost"] = json!(
        vhosts
            .next()
            .filter(|first| vhosts.all(|other| other == *first))
    );
    if format != Format::Json {
        row["objects"] = changed_objects::summarize(change).into();
    }
    if format == Format::Table {
        // The narrow table has no room for milliseconds, or for a column of causes.
        if let Some((seconds, _)) = change.time.split_once('.') {
            row["time"] = format!("{seconds}Z").into();
        }
        if let (None, Some(cause)) = (&change.user, &change.cause) {
            row["user"] = format!("({cause})").into();
        }
    }
    row
}
