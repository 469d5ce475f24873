//! `warrenctl definitions plan` and `apply`: make a virtual host match a definitions file.
//!
//! `apply` shows the plan first and passes its id on, so the node makes no other change.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use warren_api_types::plan::{AppliedPlan, DefinitionsPlan, KeptObject, PrunedStore};
use warren_api_types::traffic::{ReroutedKey, TrafficCheck};

use super::file::DefinitionsFile;
use super::{DEFINITIONS_TIMEOUT, interrupt};
use crate::cli::Format;
use crate::client::{Method, Request, Typed, segment};
use crate::commands::routing::test::require_passing;
use crate::commands::{Context, preview};
use crate::failure::Failure;
use crate::output::{self, cell_of};

const ALLOW_LOSS_HINT: &str = "to accept the losses of this plan, add --allow-loss";
/// Part of the node's refusal of a plan that is out of date.
const STALE_PLAN: &str = "; plan again";
/// Maximum objects that are listed as staying for the same reason.
const LISTED_KEPT_MAX: usize = 20;

/// Arguments shared by `plan` and `apply`.
#[derive(Debug, clap::Args)]
struct Scope {
    /// Definitions file in JSON or YAML; use - for standard input.
    file: PathBuf,
    /// Virtual host, which must exist; defaults to the one that the file names.
    #[arg(long)]
    vhost: Option<String>,
    /// Remove the exchanges, queues, bindings and policies that the file lacks.
    #[arg(long)]
    prune: bool,
    /// Prune only names that match this regular expression. A binding counts under its destination.
    #[arg(long = "match", value_name = "PATTERN", requires = "prune")]
    pattern: Option<String>,
    /// Prune no name that matches this regular expression, and no binding from or to one; may be repeated.
    #[arg(long, value_name = "PATTERN", requires = "prune")]
    keep: Vec<String>,
}

/// Arguments of `definitions plan`.
#[derive(Debug, clap::Args)]
pub struct PlanOptions {
    #[command(flatten)]
    scope: Scope,
    /// Exit with status 1 if the virtual host differs from the file.
    #[arg(long)]
    exit_code: bool,
}

/// Arguments of `definitions apply`.
#[derive(Debug, clap::Args)]
pub struct ApplyOptions {
    #[command(flatten)]
    scope: Scope,
    /// Apply even if messages are lost, queues with consumers are deleted, or objects outside --match
    /// lose settings.
    #[arg(long)]
    allow_loss: bool,
    /// Apply only the plan with this id, from an earlier `definitions plan`.
    #[arg(long, value_name = "ID")]
    plan: Option<String>,
}

/// A file and its virtual host.
struct Deployment<'a> {
    context: &'a Context,
    scope: &'a Scope,
    file: DefinitionsFile,
    vhost: String,
}

/// Runs `definitions plan`.
pub fn plan(context: &Context, options: &PlanOptions) -> Result<(), Failure> {
    let deployment = Deployment::read(context, &options.scope)?;
    let plan = deployment.plan()?;
    context.print_text(&plan.json, || describe(&plan, &options.scope))?;
    if options.exit_code && !plan.is_empty() {
        let Deployment { vhost, file, .. } = deployment;
        return Err(Failure::Drift(format!(
            "vhost '{vhost}' differs from {}",
            file.name
        )));
    }
    Ok(())
}

/// Runs `definitions apply`.
pub fn apply(context: &Context, options: &ApplyOptions) -> Result<(), Failure> {
    let deployment = Deployment::read(context, &options.scope)?;
    let plan = deployment.plan()?;
    match show_and_apply(&deployment, options, &plan) {
        // The apply has waited for a deletion that had timed out. Nobody has confirmed an empty plan,
        // so the command starts over.
        Err(Failure::Data(text)) if plan.is_empty() && text.contains(STALE_PLAN) => {
            context.print_status("the virtual host has changed meanwhile; planning again");
            show_and_apply(&deployment, options, &deployment.plan()?)
        }
        result => result,
    }
}

fn show_and_apply(
    deployment: &Deployment<'_>,
    options: &ApplyOptions,
    plan: &Typed<DefinitionsPlan>,
) -> Result<(), Failure> {
    let context = deployment.context;
    // A script reads one document, which should be the result.
    let prints_result = matches!(context.format, Format::Json | Format::Csv);
    if !prints_result {
        context.print_text(&plan.json, || describe(plan, &options.scope))?;
    } else if !context.yes {
        output::write_status(describe(plan, &options.scope).trim_end());
    } else {
        preview::warn(&[], &plan.warnings, &[]);
    }
    // The empty plan follows every successful apply, so a repeated job succeeds too.
    let id = options
        .plan
        .as_ref()
        .filter(|_| !plan.is_empty())
        .unwrap_or(&plan.id);
    if *id != plan.id {
        return Err(Failure::Data(format!(
            "nothing was changed: the objects concerned, the file or the options have changed since plan '{id}'; review plan '{}' instead",
            plan.id
        )));
    }
    if let Some(loss) = plan.losses().next().filter(|_| !options.allow_loss) {
        return Err(Failure::Data(format!(
            "nothing was changed: {loss}; {ALLOW_LOSS_HINT}"
        )));
    }
    if !plan.is_empty() {
        context.confirm(&format!("Apply this plan to vhost '{}'", plan.vhost))?;
    }
    // An empty plan is applied too, because only an apply waits for deletions that have timed out.
    let activity = match plan.pruned.is_empty() {
        true => "applying",
        false => "applying, and waiting for publishes in flight to pruned queues",
    };
    let allow_loss = options.allow_loss.to_string();
    let query = [("plan", id.as_str()), ("allow_loss", allow_loss.as_str())];
    let send = || deployment.post("apply", activity, &query);
    let mut done: Typed<AppliedPlan> = match plan.is_empty() {
        true => send()?,
        false => interrupt::explaining(&context.client, plan, send)?,
    };
    if prints_result {
        done.json["plan"]["routing_tests"] = plan.routing_tests.into();
        context.print_object(&done.json)?;
    }
    if prints_result || !plan.is_empty() {
        report(context, &done);
    }
    Ok(())
}

impl<'a> Deployment<'a> {
    fn read(context: &'a Context, scope: &'a Scope) -> Result<Self, Failure> {
        let file = DefinitionsFile::read(Some(&scope.file))?;
        let vhost = scope
            .vhost
            .clone()
            .or_else(|| only_vhost(&file))
            .ok_or_else(|| {
                Failure::Usage(format!(
                    "{} does not name exactly one virtual host; select the target with --vhost",
                    file.name
                ))
            })?;
        Ok(Self {
            context,
            scope,
            file,
            vhost,
        })
    }

    /// Runs the routing tests while the node plans. Their failure takes precedence.
    fn plan(&self) -> Result<Typed<DefinitionsPlan>, Failure> {
        let (file, vhost) = (&self.file, self.vhost.as_str());
        let (plan, tested) = std::thread::scope(|threads| {
            let testing = threads.spawn(|| require_passing(file, Some(vhost)));
            (self.post("plan", "planning", &[]), testing.join())
        });
        let passed = tested.unwrap_or_else(|panic| std::panic::resume_unwind(panic))? as u64;
        let mut plan: Typed<DefinitionsPlan> = plan?;
        plan.body.routing_tests = passed;
        plan.json["routing_tests"] = passed.into();
        Ok(plan)
    }

    fn post<T: DeserializeOwned>(
        &self,
        verb: &str,
        activity: &str,
        options: &[(&str, &str)],
    ) -> Result<Typed<T>, Failure> {
        let mut query = options.to_vec();
        query.extend(self.scope.prune.then_some(("prune", "true")));
        query.extend(
            self.scope
                .pattern
                .as_deref()
                .map(|pattern| ("match", pattern)),
        );
        query.extend(
            self.scope
                .keep
                .iter()
                .map(|pattern| ("keep", pattern.as_str())),
        );
        let path = format!("/api/definitions/{}/{verb}", segment(&self.vhost));
        let response = self.context.with_progress(activity, || {
            self.context.client.send_typed(&Request {
                query: &query,
                body: Some(&self.file.json),
                timeout: Some(DEFINITIONS_TIMEOUT),
                ..Request::new(Method::Post, &path)
            })
        });
        response.map_err(|failure| {
            let Failure::Data(text) = &failure else {
                return failure;
            };
            let text = text.replace("to accept that, add ?allow_loss=true", ALLOW_LOSS_HINT);
            Failure::Data(self.file.with_lines(&text))
        })
    }
}

/// Returns the virtual host that all entries of a file name.
fn only_vhost(file: &DefinitionsFile) -> Option<String> {
    let lists = ["exchanges", "queues", "bindings", "policies"];
    let entries = lists
        .iter()
        .filter_map(|list| file.json[list].as_array())
        .flatten();
    let mut named: BTreeSet<_> = entries.map(|entry| entry["vhost"].as_str()).collect();
    named
        .pop_first()?
        .filter(|_| named.is_empty())
        .map(str::to_owned)
}

fn describe(plan: &DefinitionsPlan, scope: &Scope) -> String {
    let DefinitionsPlan {
        id,
        vhost,
        preview: effects,
        ..
    } = plan;
    // The last line names the virtual host once.
    let mut objects = effects.objects.clone();
    for object in &mut objects {
        object.vhost = None;
    }
    let mut lines = Vec::from_iter(plan.pruned.iter().filter_map(PrunedStore::loss));
    lines.extend(plan.outside_match.iter().cloned());
    lines.extend(plan.warnings.iter().map(|text| format!("warning: {text}")));
    lines.extend(describe_traffic(&plan.traffic));
    lines.extend(list_kept(&plan.kept));
    let notes = plan.without_effect.iter();
    lines.extend(notes.map(|note| format!("no effect: {}: {}", note.object, note.what)));
    if !plan.irreversible.is_empty() {
        lines.push(format!(
            "cannot be undone: {}",
            plan.irreversible.join("; ")
        ));
    }
    if plan.routing_tests > 0 {
        lines.push(format!("routing tests passed: {}", plan.routing_tests));
    }
    let condition = if plan.needs_allow_loss {
        "; needs --allow-loss"
    } else {
        ""
    };
    lines.push(match plan.is_empty() {
        true if !scope.prune => format!("no changes: vhost '{vhost}' has all objects of the file"),
        true => format!("no changes: vhost '{vhost}' matches the file"),
        false => format!(
            "plan {id} for vhost '{vhost}': {} to add, {} to change, {} to remove{condition}",
            effects.added, effects.changed, effects.removed
        ),
    });
    let mut text = preview::describe_objects(&objects, 0);
    text.extend(plan.further_objects.iter().map(|line| cell_of(line) + "\n"));
    let more = effects
        .more_objects()
        .saturating_sub(plan.further_objects.len() as u64);
    text.extend((more > 0).then(|| format!("and {more} more to add\n")));
    text += &preview::describe_settings(&effects.settings, effects.more_settings);
    text += &preview::describe_losses(&effects.queues);
    text.extend(lines.iter().map(|line| cell_of(line) + "\n"));
    text
}

fn describe_traffic(check: &TrafficCheck) -> Vec<String> {
    let mut lines = Vec::from_iter(check.rerouted_keys.iter().map(describe_rerouted));
    let more = check.more_rerouted_keys;
    lines.extend((more > 0).then(|| format!("and {more} more keys would reach other queues")));
    lines.extend(
        check
            .not_judged
            .iter()
            .map(|note| format!("not judged: {note}")),
    );
    lines
}

fn describe_rerouted(key: &ReroutedKey) -> String {
    let (lost, new) = (key.lost_queues.join("', '"), key.new_queues.join("', '"));
    let effect = match (&key.lost_queues[..], &key.new_queues[..]) {
        _ if key.unroutable => format!("reach no queue instead of '{lost}'"),
        (_, []) => format!("no longer reach '{lost}'"),
        ([], _) => format!("also reach '{new}'"),
        _ => format!("reach '{new}' instead of '{lost}'"),
    };
    let messages = output::count(key.messages as usize, "message");
    format!(
        "key '{}' to exchange '{}' ({messages}) would {effect}",
        key.routing_key, key.exchange
    )
}

/// Names the first objects that stay for each reason. A busy virtual host has many temporary queues.
fn list_kept(kept: &[KeptObject]) -> Vec<String> {
    let (mut lines, mut counts) = (Vec::new(), BTreeMap::<&str, usize>::new());
    for object in kept {
        let count = counts.entry(&object.reason).or_default();
        *count += 1;
        lines.extend((*count <= LISTED_KEPT_MAX).then(|| describe_kept(object)));
    }
    counts.retain(|_, count| *count > LISTED_KEPT_MAX);
    lines.extend(counts.iter().map(|(reason, count)| {
        format!("each of {} more stays: {reason}", count - LISTED_KEPT_MAX)
    }));
    lines
}

fn describe_kept(KeptObject { kind, name, reason }: &KeptObject) -> String {
    format!("{kind} '{name}' stays: {reason}")
}

fn report(context: &Context, done: &AppliedPlan) {
    if let Some(id) = done.change {
        context.print_status(&format!("applied as change {id} of the routing history"));
    }
    if !done.deleted_queues.is_empty() {
        context.print_status(&format!(
            "pruned queues deleted: {}",
            done.deleted_queues.len()
        ));
    }
    for queue in &done.remaining_queues {
        output::write_status(&format!(
            "warning: pruned {}",
            cell_of(&describe_kept(queue))
        ));
    }
}
