//! The import: read, and carried out as one command, so that all of it comes about on every node at once, or nothing.
//!
//! Flow: [`read`] makes definitions of the JSON, in an order in which they can succeed; queues get
//! their places; one command carries all of them through the metadata log. If one is refused, the
//! table takes back those before it. A dry run tries them on a table of its own ([`check`]) and
//! says what they would do ([`report`]); so all refusals are told, too. Once begun, an import goes
//! on though its client leaves. One at a time runs on a node. Entries of people's files that nobody
//! would miss do not stand in the way ([`skip_definitions`]).
//! Bounds: the largest body, and [`IMPORTED_QUEUES_MAX`] queues.

use super::check::validate_import;
use super::passed_over::skip_definitions;
use super::read::{self, Definitions};
use super::refusals::Refusals;
use super::{import_refused, report};
use crate::bounds::ResourceLimits;
use crate::error::Error;
use crate::extract::{JsonBody, PathParams, QueryParams, Upload};
use crate::{NodeState, access, administrators, effects, permissions};
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use std::sync::Arc;
use std::time::Duration;
use warren_model::command::IMPORTED_QUEUES_MAX;
use warren_model::{Command, CommandOutcome, Definition};
use warren_node::Node;
use warren_node::audit::Actor;

/// How long the cluster may take to commit and apply an import.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// How often places are chosen anew.
const ATTEMPTS_MAX: usize = 5;

/// Imports definitions of the whole cluster.
pub(crate) async fn import_cluster(
    State(node): NodeState,
    Extension(bounds): Extension<ResourceLimits>,
    parameters: QueryParams,
    Upload(body): Upload,
) -> Result<Response, Error> {
    run_import(&node, &bounds, None, &parameters, body).await
}

/// Imports definitions into a virtual host.
pub(crate) async fn import_vhost(
    State(node): NodeState,
    Extension(bounds): Extension<ResourceLimits>,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
    Upload(body): Upload,
) -> Result<Response, Error> {
    permissions::check_vhost_and_user_exist(&node.metadata().table().read(), Some(&vhost), None)?;
    run_import(&node, &bounds, Some(&vhost), &parameters, body).await
}

async fn run_import(
    node: &Arc<Node>,
    bounds: &ResourceLimits,
    vhost: Option<&str>,
    parameters: &QueryParams,
    body: JsonBody,
) -> Result<Response, Error> {
    let permit = bounds.acquire_import_permit()?;
    let ignored: Vec<&str> = parameters
        .get("ignore")
        .unwrap_or_default()
        .split(',')
        .collect();
    let (mut definitions, mut refusals) = read::parse_definitions(node, body, vhost, &ignored);
    check_queue_count(&definitions)?;
    skip_definitions(node, &mut definitions).await;
    if let Err(error) =
        administrators::check_administrator_remains(node, parameters, definitions.users())
    {
        refusals.add(error.into_reason(), None);
    }
    let dry_run = parameters.is_true("dry_run");
    if dry_run || !refusals.is_empty() {
        validate_import(node, &definitions.all, &mut refusals).await;
    }
    refusals.into_result()?;
    let report = if dry_run || parameters.is_true("report") {
        Some(report::build_report(node, &definitions).await)
    } else {
        None
    };
    let headers = effects::header_from_names(
        definitions
            .dropped
            .iter()
            .map(|(object, _)| object.as_str()),
    );
    if !dry_run {
        let (node, actor) = (node.clone(), access::current_actor());
        let task = tokio::spawn(async move {
            let result = commit_import(&node, actor, definitions).await;
            drop(permit);
            result
        });
        task.await
            .map_err(|_| Error::unavailable("the import was stopped: import again"))??;
    }
    Ok(match report {
        Some(report) => Json(report).into_response(),
        None => (StatusCode::NO_CONTENT, headers).into_response(),
    })
}

fn check_queue_count(definitions: &Definitions) -> Result<(), Error> {
    let is_queue = |definition: &&Definition| matches!(definition, Definition::Queue(_));
    let queues = definitions.all.iter().filter(is_queue).count();
    if queues <= IMPORTED_QUEUES_MAX {
        return Ok(());
    }
    Err(Error::bad_request(format!(
        "nothing is imported: {queues} queues are given, and an import may have {IMPORTED_QUEUES_MAX}; divide the file, with the bindings beside their queues"
    )))
}

async fn commit_import(
    node: &Arc<Node>,
    actor: Actor,
    definitions: Definitions,
) -> Result<(), Error> {
    let Definitions {
        mut all, passwords, ..
    } = definitions;
    for (index, password) in passwords {
        if let Some(Definition::User(user)) = all.get_mut(index) {
            node.access().set_password(user, &password).await;
        }
    }
    for _ in 0..ATTEMPTS_MAX {
        place_queues(node, &mut all)?;
        let definitions = all.clone();
        let actor = || actor.clone();
        let proposed = node.propose_for(&actor, Command::Import { definitions }, IMPORT_TIMEOUT);
        let proposed = proposed.await.map_err(|error| {
            Error::unavailable(if error.changed_nothing() {
                format!("nothing is imported: {error}")
            } else {
                format!("{error}; whether the definitions are imported is not known: import again, which does no harm")
            })
        })?;
        match proposed.outcome {
            CommandOutcome::Refused(refusal) => {
                // That is the first refusal. All of them are found by trying.
                let mut refusals = Refusals::default();
                validate_import(node, &all, &mut refusals).await;
                refusals.into_result()?;
                // The obstacle has gone meanwhile.
                return Err(import_refused(&refusal));
            }
            CommandOutcome::Done | CommandOutcome::Queue { .. } => return Ok(()),
            // A node that was to have queues has gone down, or other imports left too little room in their entry.
            CommandOutcome::Retry => {}
        }
    }
    Err(Error::unavailable(
        "nothing is imported, since nodes come and go; import again",
    ))
}

/// Chooses where queues are to live.
fn place_queues(node: &Node, definitions: &mut [Definition]) -> Result<(), Error> {
    let table = node.metadata().table().read();
    for definition in definitions {
        let Definition::Queue(queue) = definition else {
            continue;
        };
        let location = node.locate_new_queue(&table, queue);
        queue.location = location.ok_or_else(|| {
            Error::unavailable(format!(
                "nothing is imported, since no node is up that could take queue '{}' in vhost '{}'",
                queue.name, queue.vhost
            ))
        })?;
    }
    Ok(())
}
