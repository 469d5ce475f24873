//! `warrenctl definitions`: exports and imports definitions in RabbitMQ's JSON format.
//!
//! Unless `--yes` is set, an import starts with a dry run and prompts if it would change existing
//! objects. Exported files are readable only by their owner, because they contain secrets.

pub mod file;
mod interrupt;
mod plan;
pub mod rabbitmq_export;
pub(super) mod yaml;

use std::fs::{File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use serde_json::Value;
use warren_api_types::definitions::{ImportReport, ObjectCounts};

use super::preview::AllowLoss;
use super::users::user::Force;
use super::{Context, preview};
use crate::client::{Method, Request, Typed, segment};
use crate::failure::Failure;
use crate::output;
use file::DefinitionsFile;

/// Response timeout for exports and imports, which are slow for large definitions.
const DEFINITIONS_TIMEOUT: Duration = Duration::from_secs(130);

/// API path of the cluster-wide definitions.
const CLUSTER_DEFINITIONS_PATH: &str = "/api/definitions";

/// Maximum number of changed users listed by name.
const LISTED_USERS_MAX: usize = 20;

/// Subcommands of `warrenctl definitions`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Export the definitions of the cluster or of one virtual host.
    #[command(after_help = "Example: warrenctl definitions export cluster.json")]
    Export(Export),
    /// Import definitions from a file or standard input. If any definition is invalid, nothing is
    /// imported.
    ///
    /// Prompts for confirmation if existing users, policies or other objects would change.
    #[command(after_help = "Example: warrenctl definitions import cluster.json --dry-run")]
    Import(Import),
    /// Show what applying a definitions file to a virtual host would add, change, remove and lose.
    #[command(after_help = "Example: warrenctl definitions plan shop.yaml --vhost shop --prune")]
    Plan(plan::PlanOptions),
    /// Give a virtual host the exchanges, queues, bindings and policies of a file in one atomic change.
    ///
    /// Shows the plan and prompts for confirmation. `routing undo` reverses the change.
    #[command(after_help = "Example: warrenctl definitions apply shop.yaml --vhost shop --prune")]
    Apply(plan::ApplyOptions),
}

/// Arguments shared by export and import.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Definitions file; omit it or use - for standard input or output.
    file: Option<PathBuf>,
    /// Export only this virtual host, or import a single-vhost file into it; it must already exist.
    #[arg(long)]
    vhost: Option<String>,
}

/// Arguments of `definitions export`.
#[derive(Debug, clap::Args)]
pub struct Export {
    #[command(flatten)]
    options: Options,
    /// Omit and report items that RabbitMQ rejects: passwords set in Warren and Warren-specific
    /// policy keys. Also report items that need RabbitMQ 4.3 or a plugin.
    #[arg(long)]
    for_rabbitmq: bool,
    /// Write YAML instead of JSON. RabbitMQ cannot import it.
    #[arg(long, conflicts_with = "for_rabbitmq")]
    yaml: bool,
}

/// The form of an exported file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportFormat {
    /// All definitions, as JSON.
    Json,
    /// All definitions, as YAML.
    Yaml,
    /// The definitions that RabbitMQ accepts, as JSON.
    RabbitMq,
}

/// Arguments of `definitions import`.
#[derive(Debug, clap::Args)]
pub struct Import {
    #[command(flatten)]
    options: Options,
    /// Validate the definitions and show the changes without importing.
    #[arg(long)]
    dry_run: bool,
    /// Skip these kinds of definitions, for example policies,parameters.
    #[arg(long, value_name = "KIND,…")]
    ignore: Option<String>,
    /// Start the shovels and federation upstreams that are new, changed or have never run.
    #[arg(long)]
    start_links: bool,
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    allow_loss: AllowLoss,
}

impl Options {
    fn path(&self) -> String {
        match &self.vhost {
            Some(vhost) => format!("/api/definitions/{}", segment(vhost)),
            None => CLUSTER_DEFINITIONS_PATH.to_owned(),
        }
    }
}

/// Returns the file path, or `None` if it is absent or `-`.
fn file_path(file: Option<&PathBuf>) -> Option<&PathBuf> {
    file.filter(|file| file.as_os_str() != "-")
}

/// Runs a `definitions` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Export(Export {
            options,
            for_rabbitmq,
            yaml,
        }) => export(
            context,
            options.file.as_ref(),
            &options.path(),
            match (for_rabbitmq, yaml) {
                (true, _) => ExportFormat::RabbitMq,
                (false, true) => ExportFormat::Yaml,
                (false, false) => ExportFormat::Json,
            },
        ),
        Verb::Plan(options) => plan::plan(context, options),
        Verb::Apply(options) => plan::apply(context, options),
        Verb::Import(import) => {
            let Import {
                options,
                dry_run,
                ignore,
                start_links,
                force,
                allow_loss,
            } = import;
            let mut query = Vec::from_iter(ignore.as_deref().map(|kinds| ("ignore", kinds)));
            query.extend(start_links.then_some(("start_links", "true")));
            self::import(
                context,
                options.file.as_ref(),
                &options.path(),
                *dry_run,
                &query,
                *force,
                *allow_loss,
            )
        }
    }
}

/// Writes definitions to a file, or prints them.
pub fn export(
    context: &Context,
    file: Option<&PathBuf>,
    path: &str,
    format: ExportFormat,
) -> Result<(), Failure> {
    let extension = file.and_then(|file| file.extension());
    if format == ExportFormat::Yaml && extension.is_some_and(|it| it.eq_ignore_ascii_case("json")) {
        let reason = "an import would read this file as JSON; name it .yaml, or omit --yaml";
        return Err(Failure::Usage(reason.to_owned()));
    }
    let mut response = context.with_progress("exporting definitions", || {
        context.client.send_request(&Request {
            timeout: Some(DEFINITIONS_TIMEOUT),
            ..Request::new(Method::Get, path)
        })
    })?;
    if format == ExportFormat::RabbitMq {
        for note in rabbitmq_export::adapt(&mut response) {
            context.print_status(&note);
        }
    }
    let text = match format {
        ExportFormat::Json | ExportFormat::RabbitMq => format!("{response:#}\n"),
        ExportFormat::Yaml => yaml::format(&response)?,
    };
    let Some(file) = file_path(file) else {
        return output::write(&text);
    };
    write_privately(context, file, &text)
        .map_err(|error| Failure::Output(format!("{}: {error}", file.display())))?;
    context.print_status(&format!("definitions written to {}", file.display()));
    Ok(())
}

/// Writes a file that only its owner can read, because definitions contain password hashes and
/// shovel passwords.
fn write_privately(context: &Context, path: &Path, text: &str) -> std::io::Result<()> {
    const PRIVATE: u32 = 0o600;
    let mut options = File::options();
    let options = options.write(true).create(true).truncate(true);
    let mut file = options.mode(PRIVATE).open(path)?;
    // An existing file keeps its mode when opened. Changing the mode fails if another user owns the
    // file.
    if file.metadata()?.is_file()
        && let Err(error) = file.set_permissions(Permissions::from_mode(PRIVATE))
    {
        context.print_status(&format!(
            "failed to restrict permissions, so other users may be able to read {}: {error}",
            path.display()
        ));
    }
    file.write_all(text.as_bytes())
}

/// Imports definitions from a file, or from standard input.
pub fn import(
    context: &Context,
    file: Option<&PathBuf>,
    path: &str,
    dry_run: bool,
    options: &[(&str, &str)],
    force: Force,
    allow_loss: AllowLoss,
) -> Result<(), Failure> {
    let file = DefinitionsFile::read_for_import(file)?;
    let (name, definitions) = (&file.name, &file.json);
    if path == CLUSTER_DEFINITIONS_PATH && is_single_vhost_export(definitions) {
        return Err(Failure::Data(format!(
            "{name} contains the definitions of one virtual host but does not name it; select the target with --vhost"
        )));
    }
    let post = |action: &str, mode: &str| {
        let mut query = vec![(mode, "true")];
        query.extend(options);
        query.extend(force.query());
        context
            .with_progress(&format!("{action} the definitions in {name}"), || {
                context.client.send_request(&Request {
                    query: &query,
                    body: Some(definitions),
                    timeout: Some(DEFINITIONS_TIMEOUT),
                    ..Request::new(Method::Post, path)
                })
            })
            .map_err(rewrite_ignore_hint)
            .and_then(parse_report)
    };
    if dry_run {
        let report = post("checking", "dry_run")?;
        return output::print(context.format, &report.json, || format_dry_run(&report));
    }
    let checks_first = !context.yes || !allow_loss.is_given();
    if checks_first {
        let plan = post("checking", "dry_run")?;
        warn_about_losses(&plan);
        allow_loss.check(plan.preview.iter().flat_map(|effects| &effects.queues))?;
        if let Some(changes) = change_summary(&plan) {
            context.confirm(&format!(
                "Change existing definitions: {changes} (see --dry-run for the full plan)"
            ))?;
        }
    }
    let report = post("importing", "report")?;
    if !checks_first {
        warn_about_losses(&report);
    }
    context.print_status(&format!(
        "imported the definitions in {name}: {}",
        import_summary(&report)
    ));
    let ineffective = format_without_effect(&report);
    if !ineffective.is_empty() {
        context.print_status(&format!("accepted but has no effect:\n{ineffective}"));
    }
    Ok(())
}

/// Reports the messages and rights that an import removes.
pub(super) fn warn_about_losses(report: &ImportReport) {
    if let Some(effects) = &report.preview {
        preview::warn(&effects.objects, &effects.warnings, &effects.queues);
        let unlisted = effects.changed.saturating_sub(effects.objects.len() as u64);
        let ObjectCounts {
            users,
            permissions,
            topic_permissions,
            ..
        } = report.changes;
        if unlisted > 0 && users + permissions + topic_permissions > 0 {
            output::write_status(&format!(
                "warning: {unlisted} more objects change, which may remove further rights"
            ));
        }
    }
}

/// Parses the response to an import. RabbitMQ sends no report, which counts as an empty one.
pub(super) fn parse_report(json: Value) -> Result<Typed<ImportReport>, Failure> {
    if json.is_null() {
        let body = ImportReport::default();
        return Ok(Typed { body, json });
    }
    Typed::parse(json, CLUSTER_DEFINITIONS_PATH)
}

/// Returns whether the definitions were exported from a single virtual host. Queues, exchanges and
/// bindings then have no `vhost` field, although policies and parameters still do.
fn is_single_vhost_export(definitions: &Value) -> bool {
    let kinds = ["queues", "exchanges", "bindings"];
    let lists = kinds.iter().filter_map(|kind| definitions[kind].as_array());
    let mut all = lists.flatten().peekable();
    all.peek().is_some() && all.all(|object| object.is_object() && object.get("vhost").is_none())
}

/// Rewrites the API's hint about `?ignore=` to name the `--ignore` flag.
pub(super) fn rewrite_ignore_hint(failure: Failure) -> Failure {
    if let Failure::Data(text) = &failure {
        let hint = "use `definitions import` with --ignore ";
        return Failure::Data(text.replace("add ?ignore=", hint));
    }
    failure
}

/// Formats the result of a dry run.
fn format_dry_run(report: &ImportReport) -> String {
    let ineffective = format_without_effect(report);
    let rest = if ineffective.is_empty() {
        "all definitions are supported\n".to_owned()
    } else {
        format!("accepted but has no effect:\n{ineffective}")
    };
    let effects = report
        .preview
        .as_ref()
        .map(preview::describe)
        .unwrap_or_default();
    format!(
        "would be imported: {}\n{rest}{effects}",
        import_summary(report)
    )
}

/// Summarizes how many objects an import creates and changes.
pub(super) fn import_summary(report: &ImportReport) -> String {
    let new = match format_counts(&report.creates, "") {
        Some(new) => format!("new {new}"),
        None => "nothing new".to_owned(),
    };
    match change_summary(report) {
        Some(changed) => format!("{new}; changed {changed}"),
        None => format!("{new}; existing objects unchanged"),
    }
}

/// Summarizes the changes to existing objects, if any. Users are listed by name, because a wrong
/// change locks them out.
pub(super) fn change_summary(report: &ImportReport) -> Option<String> {
    let named = report.changed_users.iter().map(|user| {
        format!(
            "{}: {}",
            output::cell_of(&user.name),
            user.changes.join(", ")
        )
    });
    let mut named: Vec<String> = named.collect();
    if named.len() > LISTED_USERS_MAX {
        let more = named.split_off(LISTED_USERS_MAX).len();
        named.push(format!(
            "and {more} more, listed by --dry-run --output json"
        ));
    }
    format_counts(&report.changes, &named.join("; "))
}

/// Formats the nonzero counts. `users` is appended to the user count.
fn format_counts(counts: &ObjectCounts, users: &str) -> Option<String> {
    let nonzero = counts.by_kind().into_iter().filter(|(_, count)| *count > 0);
    let texts: Vec<String> = nonzero
        .map(|(kind, count)| {
            let noun = match (count, kind) {
                (1, "policies") => "policy",
                (1, _) => kind.trim_end_matches('s'),
                _ => kind,
            };
            match kind {
                "users" if !users.is_empty() => format!("{count} {noun} ({users})"),
                _ => format!("{count} {noun}"),
            }
        })
        .collect();
    (!texts.is_empty()).then(|| texts.join(", "))
}

/// Lists the imported settings that have no effect in Warren, one line per object.
pub(super) fn format_without_effect(report: &ImportReport) -> String {
    let mut lines: Vec<(String, String)> = Vec::new();
    for row in &report.without_effect {
        let (object, setting) = (output::cell_of(&row.object), output::cell_of(&row.what));
        match lines.last_mut() {
            Some((last, parts)) if *last == object => *parts += &format!(", {setting}"),
            Some(_) | None => lines.push((object, setting)),
        }
    }
    let lines = lines
        .iter()
        .map(|(object, parts)| format!("  {object}: {parts}\n"));
    lines.collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    #[test]
    fn change_summary_lists_changed_users() {
        let user = |name: &str| json!({"name": name, "changes": ["password", "tags"]});
        let report = |users: Vec<Value>| {
            let changes = json!({"users": users.len(), "queues": 0});
            parse_report(json!({"changes": changes, "changed_users": users})).unwrap()
        };
        assert_eq!(change_summary(&report(vec![])), None);
        let two = change_summary(&report(vec![user("a"), user("b")])).unwrap();
        assert_eq!(two, "2 users (a: password, tags; b: password, tags)");
        let many = report((0..25).map(|n| user(&n.to_string())).collect());
        assert!(change_summary(&many).unwrap().contains("and 5 more"));
    }

    #[test]
    fn single_vhost_export_is_detected_by_missing_vhost_fields() {
        let policies = json!([{"name": "p", "vhost": "shop"}]);
        let single_vhost =
            json!({"queues": [{"name": "q"}], "exchanges": [], "policies": policies});
        assert!(is_single_vhost_export(&single_vhost));
        for other in [
            json!({"queues": [{"name": "q", "vhost": "shop"}], "exchanges": [{"name": "e"}]}),
            json!({"queues": [], "policies": policies}),
            json!({"queues": [7]}),
            json!([]),
        ] {
            assert!(!is_single_vhost_export(&other), "{other}");
        }
    }
}
