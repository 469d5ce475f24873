//! Plans and applies a definitions file as the topology of one virtual host.
//!
//! No node stores a plan. An apply plans again, and compares the id with the one that its caller saw.
//! The log entry repeats that check for the time until it is applied.
//!
//! Once proposed, an apply continues even if the client disconnects.

mod file;
mod link_ends;
mod missing_exchanges;
mod report;

use super::authorize::authorize;
use super::import::IMPORT_TIMEOUT;
use crate::api::preview::ChangeSet;
use crate::api::traffic;
use crate::auth::access::{self, Access};
use crate::error::Error;
use crate::names::parse_pattern;
use crate::server::bounds::ResourceLimits;
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams, Upload};
use crate::server::listing::run_blocking;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use file::TopologyFile;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use warren_api_types::plan::{AppliedPlan, DefinitionsPlan, KeptObject};
use warren_definitions::routing_tests;
use warren_model::topology::TopologyChange;
use warren_model::{Command, Definition};
use warren_node::audit::{self, Actor};
use warren_node::{ApplyError, Node};
use warren_routing::Pattern;
use warren_routing::plan::{POLICIES_MAX, PlanError, Prune, STALE_PLAN, plan_topology};

/// The start of an error after which the cluster is as it was.
const UNCHANGED: &str = "nothing was changed";
/// The number of losses that a refusal names.
const NAMED_LOSSES_MAX: usize = 5;
/// Each pattern takes memory to compile, and is matched against all names.
const KEEP_PATTERNS_MAX: usize = 16;

/// The request for which a plan is made.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Preview,
    Apply,
}

/// A plan, in the forms for the log and for the caller.
struct Planned {
    change: TopologyChange,
    report: DefinitionsPlan,
    /// The authors that the file names for its policies.
    authors: Vec<Definition>,
    permit: OwnedSemaphorePermit,
}

pub(crate) async fn plan(
    State(node): NodeState,
    Extension(bounds): Extension<ResourceLimits>,
    Extension(caller): Extension<Access>,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
    Upload(body): Upload,
) -> Result<Json<DefinitionsPlan>, Error> {
    let mut planned =
        make_plan(&node, &bounds, &vhost, &parameters, body, Purpose::Preview).await?;
    traffic::plan::check(&node, &caller, &planned.change, &mut planned.report).await;
    Ok(Json(planned.report))
}

pub(crate) async fn apply(
    State(node): NodeState,
    Extension(bounds): Extension<ResourceLimits>,
    Extension(caller): Extension<Access>,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
    Upload(body): Upload,
) -> Result<Json<AppliedPlan>, Error> {
    if parameters.flag("dry_run")? {
        return Err(Error::bad_request(
            "apply has no dry_run; request a plan instead",
        ));
    }
    let (allows_loss, actor) = (parameters.flag("allow_loss")?, access::current_actor());
    let mut planned = make_plan(&node, &bounds, &vhost, &parameters, body, Purpose::Apply).await?;
    let TopologyChange { put, remove, .. } = &mut planned.change;
    let authors = authorize(&node, &caller, ChangeSet { put, remove }, &planned.authors)
        .await
        .map_err(|error| error.with_context(UNCHANGED))?;
    put.extend(authors.into_iter().map(Box::new).map(Definition::Author));
    if let Some(reason) = find_objection(&planned.report, parameters.get("plan"), allows_loss) {
        audit::change_refused(&actor, TopologyChange::ACTION, &vhost, &vhost, &reason);
        return Err(conflict(&reason));
    }
    let task = tokio::spawn(async move { commit(&node, planned, allows_loss, &actor).await });
    let interrupted = |_| Error::unavailable("the apply was interrupted; it is safe to retry");
    task.await.map_err(interrupted)?.map(Json)
}

async fn make_plan(
    node: &Arc<Node>,
    bounds: &ResourceLimits,
    vhost: &str,
    parameters: &QueryParams,
    body: JsonBody,
    purpose: Purpose,
) -> Result<Planned, Error> {
    let is_pruning = parameters.flag("prune")?;
    let pattern = parameters.get("match").map(str::to_owned);
    match pattern.as_deref() {
        Some(_) if !is_pruning => return Err(Error::bad_request("match applies only with prune")),
        // An unset variable in a script must not select the names of all teams.
        Some("") => {
            return Err(Error::bad_request(
                "match is empty; omit it to prune all names",
            ));
        }
        Some(text) if is_glob(text) => {
            return Err(Error::bad_request(
                "match is a regular expression, in which a final * makes the character before it optional; select a prefix as in ^team-a",
            ));
        }
        Some(_) | None => {}
    }
    let keep = keep_patterns(parameters, is_pruning)?;
    check_policy_count(node, &body)?;
    // The thread keeps the permit, because it continues if the request ends.
    let permit = bounds.acquire_plan_permit().await?;
    let (parser, name, keep_texts) = (node.clone(), vhost.to_owned(), keep.clone());
    let (file, scope, kept, tests, permit) = run_blocking(move || {
        let pattern = pattern
            .map(|text| parse_pattern("match", &text))
            .transpose()?;
        let keep = keep_texts.iter().map(|text| parse_pattern("keep", text));
        let keep: Vec<Pattern> = keep.collect::<Result<_, _>>()?;
        let tests = routing_tests::check(&body.0, Some(&name))?;
        let file = TopologyFile::parse(&parser, &name, body)?;
        Ok::<_, Error>((file, pattern, keep, tests, permit))
    })
    .await?;
    if purpose == Purpose::Apply {
        await_deletions(node, &file.definitions).await?;
    }
    let (planner, vhost, pattern) = (node.clone(), vhost.to_owned(), scope.clone());
    let (plan, mut file, permit) = run_blocking(move || {
        let prune = is_pruning.then(|| Prune {
            pattern,
            keep: kept,
            link_ends: link_ends::find(&planner, &vhost),
        });
        let lock_table = || planner.metadata().table().read();
        match plan_topology(lock_table, &vhost, &file.definitions, prune.as_ref()) {
            Ok(plan) => Ok((plan, file, permit)),
            Err(PlanError::Refused(refusals)) => Err(file.refuse(refusals)),
            Err(error @ PlanError::TooLarge) => Err(Error::bad_request(error.to_string())),
        }
    })
    .await?;
    node.admin().check_reordering(&plan.change.put).await?;
    let mut report = report::describe(node, &plan, &mut file, scope.as_ref()).await;
    report.keep = keep;
    report.routing_tests = tests as u64;
    Ok(Planned {
        change: plan.change,
        report,
        authors: file.authors,
        permit,
    })
}

/// Waits for the deletions that have timed out but may still take effect. The plan would otherwise
/// take their objects for unchanged. A preview does not wait, because this counts as a use of each queue.
async fn await_deletions(node: &Node, definitions: &[Definition]) -> Result<(), Error> {
    let waited = async {
        node.metadata()
            .propose(Command::Barrier, IMPORT_TIMEOUT)
            .await?;
        node.admin()
            .await_pending_deletions(definitions, IMPORT_TIMEOUT)
            .await
    };
    waited
        .await
        .map_err(|error| Error::unavailable(error.to_string()).with_context(UNCHANGED))
}

fn keep_patterns(parameters: &QueryParams, is_pruning: bool) -> Result<Vec<String>, Error> {
    let patterns = Vec::from_iter(parameters.all("keep").map(str::to_owned));
    let mistake = if !is_pruning && !patterns.is_empty() {
        "keep applies only with prune".to_owned()
    } else if patterns.iter().any(String::is_empty) {
        "keep is empty, and would match all names".to_owned()
    } else if patterns.len() > KEEP_PATTERNS_MAX {
        format!("keep is given more than {KEEP_PATTERNS_MAX} times; join the patterns with |")
    } else {
        return Ok(patterns);
    };
    Err(Error::bad_request(mistake))
}

/// Returns whether a pattern is written like `team-a*`, which also matches `team-b`.
fn is_glob(pattern: &str) -> bool {
    let mut last = pattern.chars().rev();
    last.next() == Some('*')
        && last
            .next()
            .is_some_and(|c| c.is_alphanumeric() || "-_:/".contains(c))
        && last.next() != Some('\\')
}

/// Refuses a file with too many new policies before their patterns are compiled. The export of a
/// cluster has those of all virtual hosts.
fn check_policy_count(node: &Node, body: &JsonBody) -> Result<(), Error> {
    let listed = body
        .0
        .get("policies")
        .and_then(serde_json::Value::as_array)
        .map_or(0, Vec::len);
    let Some(excess) = listed.checked_sub(POLICIES_MAX + 1) else {
        return Ok(());
    };
    let table = node.metadata().table().read();
    let mut existing = table
        .vhosts()
        .flat_map(|vhost| table.policies(vhost, false));
    match existing.nth(excess) {
        Some(_) => Ok(()),
        None => Err(Error::bad_request(PlanError::TooLarge.to_string())),
    }
}

/// Returns why the caller may not want this plan.
fn find_objection(
    plan: &DefinitionsPlan,
    shown: Option<&str>,
    allows_loss: bool,
) -> Option<String> {
    if let Some(shown) = shown.filter(|shown| *shown != plan.id && !plan.is_empty()) {
        return Some(format!(
            "the objects concerned, the file or the options have changed since plan '{shown}'; plan again"
        ));
    }
    (plan.needs_allow_loss && !allows_loss).then(|| {
        let losses = Vec::from_iter(plan.losses().take(NAMED_LOSSES_MAX)).join("; ");
        format!("{losses}; to accept that, add ?allow_loss=true")
    })
}

async fn commit(
    node: &Node,
    planned: Planned,
    allows_loss: bool,
    actor: &Actor,
) -> Result<AppliedPlan, Error> {
    let mut result = AppliedPlan {
        plan: planned.report,
        ..AppliedPlan::default()
    };
    if planned.change.is_empty() {
        return Ok(result);
    }
    let applied = node
        .admin()
        .apply_topology(planned.change, actor, IMPORT_TIMEOUT)
        .await?;
    drop(planned.permit);
    result.change = applied.id;
    for (name, deleted) in node
        .admin()
        .delete_pruned(&applied, allows_loss, actor)
        .await
    {
        match deleted {
            Ok(()) => result.deleted_queues.push(name),
            Err(error) => result.remaining_queues.push(KeptObject {
                kind: "queue".to_owned(),
                name,
                reason: error.to_string(),
            }),
        }
    }
    Ok(result)
}

fn conflict(reason: &str) -> Error {
    Error::new(StatusCode::CONFLICT, "conflict", reason).with_context(UNCHANGED)
}

impl From<ApplyError> for Error {
    fn from(error: ApplyError) -> Self {
        match error {
            ApplyError::Refused(refusal) if refusal.code == STALE_PLAN => {
                conflict(&format!("{}; plan again", refusal.text))
            }
            ApplyError::Refused(refusal) => Self::bad_request(refusal.text).with_context(UNCHANGED),
            ApplyError::Propose(error) if !error.changed_nothing() => Self::unavailable(format!(
                "{error}; the change may have been applied; it is safe to retry"
            )),
            ApplyError::Propose(_) | ApplyError::Unplaced | ApplyError::Read(_) => {
                Self::unavailable(error.to_string()).with_context(UNCHANGED)
            }
        }
    }
}
