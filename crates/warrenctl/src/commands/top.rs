//! `warrenctl top`: shows the busiest virtual hosts, users, clients, queues or shards.
//!
//! The node ranks the rows, because it sends only the first of them.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use warren_api_types::top::{COUNT_DEFAULT, COUNT_MAX, Top, TopView};

use super::Context;
use crate::cli::Format;
use crate::failure::Failure;
use crate::output;

const PATH: &str = "/api/top";
/// The time between two tables, which is also the shortest that a rate covers.
const INTERVAL: Duration = Duration::from_secs(5);

/// Arguments of `warrenctl top`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Rates are per second, over the last 5 to 15 s. The busiest rows come first: those with the most
publishes and deliveries, or with the highest value in the column of --sort.

Example: warrenctl top --by queue --sort messages --once"
)]
pub struct Options {
    /// Group the open connections by vhost, user or client, or show each queue or shard.
    #[arg(
        long,
        value_name = "VIEW",
        default_value = "vhost",
        hide_possible_values = true
    )]
    #[arg(value_parser = PossibleValuesParser::new(TopView::NAMES).try_map(view))]
    by: TopView,
    /// Show at most this many rows.
    #[arg(long, default_value_t = COUNT_DEFAULT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(COUNT_MAX)))]
    count: u16,
    /// Print one table, instead of repeating it every 5 s or as set by --watch.
    #[arg(long)]
    once: bool,
}

fn view(name: String) -> Result<TopView, &'static str> {
    TopView::named(&name).ok_or("unknown view")
}

impl Options {
    /// Returns the time between repetitions, given the value of `--watch`.
    pub(super) fn interval(&self, watch: Option<Duration>) -> Result<Option<Duration>, Failure> {
        match (self.once, watch) {
            (true, Some(_)) => Err(Failure::Usage(
                "use either --once or --watch, not both".to_owned(),
            )),
            (true, None) => Ok(None),
            (false, watch) => Ok(Some(watch.unwrap_or(INTERVAL))),
        }
    }
}

/// Prints one table.
pub fn run(mut context: Context, options: &Options) -> Result<(), Failure> {
    let (sort, count) = (context.sort.take(), options.count.to_string());
    let mut query = vec![("by", options.by.name()), ("count", &count)];
    if let Some(column) = sort.as_deref().map(output::sort_column) {
        if let Some(reason) = options.by.sort_refusal(column) {
            return Err(Failure::Usage(reason));
        }
        query.push(("sort", column));
    }
    let top = context.client.get_typed::<Top>(PATH, &query)?;
    if context.format == Format::Json && context.columns.is_empty() {
        context.print_object(&top.json)?;
    } else {
        context.print_list(&top.json["rows"], PATH, &columns(options.by))?;
    }
    if matches!(context.format, Format::Table | Format::Wide) {
        let totals = options.by.sort_columns().iter().map(|column| {
            let value = output::cell_with_units(column, &top.json["total"][*column]);
            format!("{column} {value}")
        });
        context.print_status(&format!("total: {}", Vec::from_iter(totals).join(", ")));
    }
    warn_of_gaps(&top);
    Ok(())
}

fn columns(view: TopView) -> Vec<&'static str> {
    let (before, after): (&[&str], &[&str]) = match view {
        TopView::Vhost | TopView::User | TopView::Client => (&["name"], &[]),
        TopView::Queue => (&["vhost", "name"], &["consumers", "shard", "leader"]),
        TopView::Shard => (&["shard", "leader"], &["consumers"]),
    };
    [before, view.sort_columns(), after].concat()
}

/// Names the sources that the figures lack, even with `--quiet`.
fn warn_of_gaps(top: &Top) {
    if !top.silent_nodes.is_empty() {
        let nodes = top.silent_nodes.join(", ");
        output::write_status(&format!(
            "the figures are incomplete: {nodes} did not answer"
        ));
    }
    if !top.unavailable_shards.is_empty() {
        let shards = Vec::from_iter(top.unavailable_shards.iter().map(u16::to_string));
        output::write_status(&format!(
            "the figures are incomplete: no leader answered for shard {}",
            shards.join(", ")
        ));
    }
}
