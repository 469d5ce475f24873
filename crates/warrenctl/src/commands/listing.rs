//! Helpers shared by the commands that list or name resources: the `--vhost` options, column
//! validation and extraction of rows from a response.

use serde_json::Value;

use super::{Context, arguments};
use crate::client::segment;
use crate::failure::Failure;

/// Options shared by the `list` subcommands.
#[derive(Debug, clap::Args)]
pub struct ListOptions {
    /// List only this virtual host instead of all.
    #[arg(long)]
    pub vhost: Option<String>,
}

impl ListOptions {
    /// Returns `/api/{kind}[/{vhost}]`.
    pub fn path(&self, kind: &str) -> String {
        match &self.vhost {
            Some(vhost) => format!("/api/{kind}/{}", segment(vhost)),
            None => format!("/api/{kind}"),
        }
    }

    /// Returns whether the rows of a virtual host are listed.
    pub fn includes(&self, vhost: &str) -> bool {
        self.vhost.as_ref().is_none_or(|only| only == vhost)
    }
}

/// Prints the result of `GET /api/{kind}[/{vhost}]` with the given columns, of which the default
/// table omits those in `wide_only`.
pub fn list(
    context: &Context,
    kind: &str,
    options: &ListOptions,
    columns: &[&str],
    wide_only: &[&str],
) -> Result<(), Failure> {
    context.list(&options.path(kind), columns, wide_only)
}

/// Arguments that identify a resource in a virtual host.
#[derive(Debug, clap::Args)]
pub struct VhostResource {
    /// The name, whose help depends on the command.
    #[arg(help = crate::help::SHARED_NAME_HELP)]
    pub name: String,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    pub vhost: String,
}

impl VhostResource {
    /// Returns `/api/{kind}/{vhost}/{name}`.
    pub fn path(&self, kind: &str) -> String {
        format!(
            "/api/{kind}/{}/{}",
            segment(&self.vhost),
            segment(&self.name)
        )
    }
}

/// Rejects a column that is neither in any row nor in `static_columns`, and suggests the closest
/// match. The static list is needed because a list may be empty and some fields are optional.
pub fn validate_column(
    column: &str,
    rows: &[Value],
    static_columns: &[&str],
) -> Result<(), Failure> {
    let first = column.split('.').next().unwrap_or(column);
    let exists = |name: &str| {
        static_columns.contains(&name) || rows.iter().any(|row| row.get(name).is_some())
    };
    if exists(column)
        || exists(first)
        || static_columns
            .iter()
            .any(|candidate| candidate.split('.').next() == Some(first))
    {
        return Ok(());
    }
    let fields = rows
        .iter()
        .take(1)
        .filter_map(Value::as_object)
        .flat_map(|row| row.keys());
    let mut all: Vec<&str> = static_columns
        .iter()
        .copied()
        .chain(fields.map(String::as_str))
        .collect();
    all.sort_unstable();
    all.dedup();
    let tip = arguments::closest(column, all.iter().copied());
    let tip = tip.map_or_else(
        || ";".to_owned(),
        |near| format!("; did you mean '{near}'?"),
    );
    Err(Failure::Usage(format!(
        "unknown column '{column}'{tip} available columns: {}",
        all.join(", ")
    )))
}

/// Returns `value` as an array, or a protocol error that names `path`.
pub fn rows<'a>(value: &'a Value, path: &str) -> Result<&'a [Value], Failure> {
    match value.as_array() {
        Some(rows) => Ok(rows),
        None => Err(Failure::Protocol(format!(
            "{path} did not return a list; the node may run a different release; check --url"
        ))),
    }
}
