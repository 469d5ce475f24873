//! `warrenctl definitions`: all that is declared, as RabbitMQ exports and imports it.

use std::fs::{File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use serde_json::Value;

use super::user::Force;
use super::{Context, for_rabbitmq};
use crate::client::{Method, Request, segment};
use crate::failure::Failure;
use crate::output;
use crate::text;

/// Large definitions take their time.
const DEFINITIONS_TIMEOUT: Duration = Duration::from_secs(130);

/// Where those of the whole cluster are.
const CLUSTER_DEFINITIONS_PATH: &str = "/api/definitions";

/// So many users that change are named.
const LISTED_USERS_MAX: usize = 20;

/// The verbs for definitions.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Print the definitions of the cluster or of a virtual host, or write them to a file.
    #[command(after_help = "Example: warrenctl definitions export cluster.json")]
    Export(Export),
    /// Import definitions from a file, or from standard input: all of them, or none if anything in them is wrong.
    ///
    /// Asks first if users, policies or anything else that is there already would change.
    #[command(after_help = "Example: warrenctl definitions import cluster.json --dry-run")]
    Import(Import),
}

/// Which definitions.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The file; without it, or with -, standard input or output.
    file: Option<PathBuf>,
    /// Those of one virtual host: an export is of that one only, and such a file is imported into that one, which must be there.
    #[arg(long)]
    vhost: Option<String>,
}

/// Definitions to be exported.
#[derive(Debug, clap::Args)]
pub struct Export {
    #[command(flatten)]
    options: Options,
    /// Leave out and name what RabbitMQ refuses: passwords that were set here, and Warren's own
    /// keys of policies. Name what needs RabbitMQ 4.3 or a plugin.
    #[arg(long)]
    for_rabbitmq: bool,
}

/// Definitions to be imported.
#[derive(Debug, clap::Args)]
pub struct Import {
    #[command(flatten)]
    options: Options,
    /// Only check them, and say what there is.
    #[arg(long)]
    dry_run: bool,
    /// Leave out these kinds, as policies,parameters.
    #[arg(long, value_name = "KIND,…")]
    ignore: Option<String>,
    #[command(flatten)]
    force: Force,
}

impl Options {
    fn path(&self) -> String {
        match &self.vhost {
            Some(vhost) => format!("/api/definitions/{}", segment(vhost)),
            None => CLUSTER_DEFINITIONS_PATH.to_owned(),
        }
    }
}

/// The file that is named, unless it stands for standard input or output.
fn file_path(file: Option<&PathBuf>) -> Option<&PathBuf> {
    file.filter(|file| file.as_os_str() != "-")
}

/// Runs one verb.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Export(Export {
            options,
            for_rabbitmq,
        }) => export(
            context,
            options.file.as_ref(),
            &options.path(),
            *for_rabbitmq,
        ),
        Verb::Import(import) => {
            let Import {
                options,
                dry_run,
                ignore,
                force,
            } = import;
            let (path, ignore) = (options.path(), ignore.as_deref());
            self::import(
                context,
                options.file.as_ref(),
                &path,
                *dry_run,
                ignore,
                *force,
            )
        }
    }
}

/// Writes definitions to a file, or prints them.
pub fn export(
    context: &Context,
    file: Option<&PathBuf>,
    path: &str,
    for_rabbitmq: bool,
) -> Result<(), Failure> {
    let mut response = context.with_progress("exporting definitions", || {
        context.client.send_request(&Request {
            timeout: Some(DEFINITIONS_TIMEOUT),
            ..Request::new(Method::Get, path)
        })
    })?;
    if for_rabbitmq {
        for note in for_rabbitmq::adapt(&mut response) {
            context.print_status(&note);
        }
    }
    let text = format!("{response:#}\n");
    let Some(file) = file_path(file) else {
        return output::write(&text);
    };
    write_privately(context, file, &text)
        .map_err(|error| Failure::Output(format!("{}: {error}", file.display())))?;
    context.print_status(&format!("definitions are written to {}", file.display()));
    Ok(())
}

/// Writes a file for its owner alone: definitions have hashes, and shovels' passwords.
fn write_privately(context: &Context, path: &Path, text: &str) -> std::io::Result<()> {
    const PRIVATE: u32 = 0o600;
    let mut options = File::options();
    let options = options.write(true).create(true).truncate(true);
    let mut file = options.mode(PRIVATE).open(path)?;
    // A file that was there before has kept its mode, and may be somebody else's.
    if file.metadata()?.is_file()
        && let Err(error) = file.set_permissions(Permissions::from_mode(PRIVATE))
    {
        context.print_status(&format!("others may read {}: {error}", path.display()));
    }
    file.write_all(text.as_bytes())
}

/// Imports definitions from a file, or from standard input.
pub fn import(
    context: &Context,
    file: Option<&PathBuf>,
    path: &str,
    dry_run: bool,
    ignore: Option<&str>,
    force: Force,
) -> Result<(), Failure> {
    let (name, read) = match file_path(file) {
        Some(file) => (file.display().to_string(), text::read_file(file)),
        None => ("standard input".to_owned(), text::read_stdin()),
    };
    let text = read.map_err(|error| Failure::Input(format!("cannot read {name}: {error}")))?;
    let definitions: Value = serde_json::from_str(&text)
        .map_err(|error| Failure::Data(format!("{name} is not JSON: {error}")))?;
    if path == CLUSTER_DEFINITIONS_PATH && is_single_vhost_export(&definitions) {
        return Err(Failure::Data(format!(
            "{name} has the definitions of one virtual host, and does not say of which: name the one to import them into with --vhost"
        )));
    }
    let post = |action: &str, mode: &str| {
        let mut query = vec![(mode, "true")];
        query.extend(ignore.map(|kinds| ("ignore", kinds)));
        query.extend(force.query());
        context
            .with_progress(&format!("{action} the definitions in {name}"), || {
                context.client.send_request(&Request {
                    query: &query,
                    body: Some(&definitions),
                    timeout: Some(DEFINITIONS_TIMEOUT),
                    ..Request::new(Method::Post, path)
                })
            })
            .map_err(rewrite_ignore_hint)
    };
    if dry_run {
        let report = post("checking", "dry_run")?;
        return output::print(context.format, &report, || format_dry_run(&report));
    }
    if !context.yes
        && let Some(changes) = change_summary(&post("checking", "dry_run")?)
    {
        context.confirm(&format!(
            "Change what is there already: {changes} (--dry-run says what else there is)"
        ))?;
    }
    let report = post("importing", "report")?;
    context.print_status(&format!(
        "the definitions in {name} are imported: {}",
        import_summary(&report)
    ));
    let ineffective = format_without_effect(&report);
    if !ineffective.is_empty() {
        context.print_status(&format!("without effect here:\n{ineffective}"));
    }
    Ok(())
}

/// Whether definitions were exported of one virtual host: then these do not say in which they are. Policies and parameters do all the same.
fn is_single_vhost_export(definitions: &Value) -> bool {
    let kinds = ["queues", "exchanges", "bindings"];
    let lists = kinds.iter().filter_map(|kind| definitions[kind].as_array());
    let mut all = lists.flatten().peekable();
    all.peek().is_some() && all.all(|object| object.is_object() && object.get("vhost").is_none())
}

/// A refusal with this command's way to leave lists out, where the node tells the API's.
fn rewrite_ignore_hint(failure: Failure) -> Failure {
    if let Failure::Data(text) = &failure {
        let hint = "use `definitions import` with --ignore ";
        return Failure::Data(text.replace("add ?ignore=", hint));
    }
    failure
}

/// The plan of an import, for people.
fn format_dry_run(report: &Value) -> String {
    let ineffective = format_without_effect(report);
    let rest = if ineffective.is_empty() {
        "all of it has an effect here\n".to_owned()
    } else {
        format!("without effect here:\n{ineffective}")
    };
    format!("would be imported: {}\n{rest}", import_summary(report))
}

/// How much is made and changed.
fn import_summary(report: &Value) -> String {
    let new = match format_counts(report, "creates", "") {
        Some(new) => format!("new {new}"),
        None => "nothing new".to_owned(),
    };
    match change_summary(report) {
        Some(changed) => format!("{new}; changed {changed}"),
        None => format!("{new}; what was there before is as it was"),
    }
}

/// The existing objects that are changed, if any; users by their names, since a wrong one locks
/// people out.
fn change_summary(report: &Value) -> Option<String> {
    let users = report.get("changed_users").and_then(Value::as_array);
    let named = users.into_iter().flatten().map(|user| {
        let parts = user["changes"].as_array().into_iter().flatten();
        let parts: Vec<&str> = parts.filter_map(Value::as_str).collect();
        format!("{}: {}", output::cell(&user["name"]), parts.join(", "))
    });
    let mut named: Vec<String> = named.collect();
    if named.len() > LISTED_USERS_MAX {
        let more = named.split_off(LISTED_USERS_MAX).len();
        named.push(format!(
            "and {more} more, whom --dry-run --output json names"
        ));
    }
    format_counts(report, "changes", &named.join("; "))
}

/// How many of each kind are made or changed, if any are, and which `users`.
fn format_counts(report: &Value, key: &str, users: &str) -> Option<String> {
    let fields = report
        .get(key)
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let nonzero = fields.filter(|(_, count)| count.as_u64() != Some(0));
    let texts: Vec<String> = nonzero
        .map(|(kind, count)| match kind.as_str() {
            "users" if !users.is_empty() => format!("{count} users ({users})"),
            kind => format!("{count} {}", kind.replace('_', " ")),
        })
        .collect();
    (!texts.is_empty()).then(|| texts.join(", "))
}

/// The definitions without effect: one object a line, with all that is in it.
fn format_without_effect(report: &Value) -> String {
    let rows = report.get("without_effect").and_then(Value::as_array);
    let text = |row: &Value, key: &str| output::cell(row.get(key).unwrap_or(&Value::Null));
    let mut lines: Vec<(String, String)> = Vec::new();
    for row in rows.into_iter().flatten() {
        let (object, setting) = (text(row, "object"), text(row, "what"));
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
        let report = |users: Vec<Value>| json!({"changes": {"users": users.len(), "queues": 0}, "changed_users": users});
        assert_eq!(change_summary(&report(vec![])), None);
        let two = change_summary(&report(vec![user("a"), user("b")])).unwrap();
        assert_eq!(two, "2 users (a: password, tags; b: password, tags)");
        let many = report((0..25).map(|n| user(&n.to_string())).collect());
        assert!(change_summary(&many).unwrap().contains("and 5 more"));
        let older = json!({"changes": {"users": 1}});
        assert_eq!(
            change_summary(&older).unwrap(),
            "1 users",
            "of a node that does not name them"
        );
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
