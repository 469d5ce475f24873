//! Imports definitions as a single command, so that an import is applied on every node completely
//! or not at all.
//!
//! 1. The JSON is parsed into definitions in dependency order.
//! 2. Entries that can safely be left out are skipped (`skip_definitions`).
//! 3. Definitions that the routing table has already are left out, and queues are assigned their locations.
//! 4. One command carries the others through the metadata log. If one is refused, the routing
//!    table rolls back the earlier ones.
//!
//! A dry run applies the definitions to a scratch table (`validate_import`) and reports their
//! effects. A refused import is validated in that way too, so that the response lists every error.
//!
//! Once started, an import continues even if the client disconnects. A node runs one import at a
//! time. An import is limited by the body size and to [`IMPORTED_QUEUES_MAX`] queues.

use super::parse;
use super::parse::Definitions;
use super::previous::PreviousArguments;
use super::refusals::Refusals;
use super::skip::skip_definitions;
use super::validate::{check_grouping, validate_import};
use super::{import_refused, report};
use crate::api::links::imports::ImportedLinks;
use crate::api::topology::{effects, vhosts};
use crate::api::users::permissions;
use crate::auth::{access, administrators};
use crate::error::Error;
use crate::limits::CHUNK_SIZE;
use crate::server::bounds::ResourceLimits;
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams, Scope, Upload};
use crate::server::listing::run_blocking;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use warren_model::command::IMPORTED_QUEUES_MAX;
use warren_model::{Command, CommandOutcome, Definition};
use warren_node::Node;
use warren_node::audit::Actor;
use warren_routing::{ImportEffect, ImportFilter};

/// Timeout for committing and applying an import.
pub(super) const IMPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of attempts, each with newly chosen queue locations.
const ATTEMPTS_MAX: usize = 5;

/// Imports definitions for the whole cluster, or into the virtual host in the path.
pub(crate) async fn post(
    State(node): NodeState,
    Extension(bounds): Extension<ResourceLimits>,
    PathParams(scope): PathParams<Scope>,
    parameters: QueryParams,
    Upload(body): Upload,
) -> Result<Response, Error> {
    let vhost = scope.vhost.as_deref();
    permissions::check_vhost_and_user_exist(&node.metadata().table().read(), vhost, None)?;
    run_import(&node, &bounds, vhost, &parameters, body).await
}

pub(crate) async fn run_import(
    node: &Arc<Node>,
    bounds: &ResourceLimits,
    vhost: Option<&str>,
    parameters: &QueryParams,
    body: JsonBody,
) -> Result<Response, Error> {
    let permit = bounds.acquire_import_permit()?;
    let ignored = parameters.get("ignore").unwrap_or_default().to_owned();
    let (parser, vhost) = (node.clone(), vhost.map(str::to_owned));
    // The thread keeps the permit, because it continues if the request ends.
    let (previous, (mut definitions, mut refusals), permit) = run_blocking(move || {
        let (vhost, ignored) = (vhost.as_deref(), Vec::from_iter(ignored.split(',')));
        let previous = PreviousArguments::parse(&body, vhost)?;
        let parsed = parse::parse_definitions(&parser, body, vhost, &ignored);
        Ok::<_, Error>((previous, parsed, permit))
    })
    .await?;
    check_queue_count(&definitions)?;
    skip_definitions(node, &mut definitions).await;
    check_grouping(node, &definitions, &mut refusals).await;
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
    // A restore or a migration must not move messages before its operator is ready.
    let should_start = parameters.is_true("start_links");
    let mut links = ImportedLinks::of_request(node, &definitions.all, should_start);
    definitions.dropped.append(&mut links.notes);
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
        let deletions = node
            .admin()
            .await_pending_deletions(&definitions.all, IMPORT_TIMEOUT);
        let refusal = |error| Error::unavailable(format!("nothing was imported: {error}"));
        deletions.await.map_err(refusal)?;
        previous.append_to(&node.metadata().table().read(), &mut definitions.all);
        let (node, actor) = (node.clone(), access::current_actor());
        if access::is_current_user_internal() {
            add_importer_permissions(&node, &actor.user, &mut definitions.all);
        }
        let task = tokio::spawn(async move {
            let result = commit_import(&node, actor.clone(), definitions).await;
            drop(permit);
            result?;
            links.start(&node, &actor).await
        });
        task.await
            .map_err(|_| Error::unavailable("the import was interrupted; retry it"))??;
    }
    Ok(match report {
        Some(report) => Json(report).into_response(),
        None => (StatusCode::NO_CONTENT, headers).into_response(),
    })
}

/// Grants the importing user full permissions in each virtual host that the import creates, as in
/// RabbitMQ, unless the file has permissions for that user in it.
fn add_importer_permissions(node: &Node, user: &str, definitions: &mut Vec<Definition>) {
    let (mut listed, mut permitted) = (BTreeSet::new(), BTreeSet::new());
    for definition in definitions.iter() {
        if let Definition::Vhost { name } = definition {
            listed.insert(name.clone());
        } else if let Definition::Permission(permission) = definition
            && permission.user == user
        {
            permitted.insert(permission.vhost.clone());
        }
    }
    let table = node.metadata().table().read();
    let created = listed
        .difference(&permitted)
        .filter(|vhost| !table.vhost_exists(vhost));
    let permissions = created.map(|vhost| vhosts::creator_permission(user.into(), vhost.clone()));
    definitions.extend(permissions.map(Definition::Permission));
}

pub(super) fn check_queue_count(definitions: &Definitions) -> Result<(), Error> {
    let is_queue = |definition: &&Definition| matches!(definition, Definition::Queue(_));
    let queues = definitions.all.iter().filter(is_queue).count();
    if queues <= IMPORTED_QUEUES_MAX {
        return Ok(());
    }
    Err(Error::bad_request(format!(
        "nothing was imported: the file has {queues} queues, and the limit per import is {IMPORTED_QUEUES_MAX}; split the file, keeping bindings with their queues"
    )))
}

pub(super) async fn commit_import(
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
    let all = Arc::new(all);
    let mut result = commit_definitions(node, &actor, &all, Logged::Differences).await;
    // A client may have deleted and declared a queue again between the comparison and the entry. The
    // queue would then have the file's new bindings, but not those that were left out.
    if result.is_ok() && lacks_a_binding(node, &all).await {
        let repeated = commit_definitions(node, &actor, &all, Logged::Everything).await;
        result = repeated.map_err(|error| {
            error.with_context("the import was applied, but a client has deleted some of its bindings, and a second import failed")
        });
    }
    run_blocking(move || drop(all)).await;
    result
}

/// The definitions of a file that its log entry contains.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Logged {
    Differences,
    Everything,
}

async fn lacks_a_binding(node: &Arc<Node>, all: &Arc<Vec<Definition>>) -> bool {
    let (node, all) = (node.clone(), all.clone());
    let is_binding = |listed: &&Definition| matches!(listed, Definition::Binding(_));
    let lacks = run_blocking(move || {
        all.chunks(CHUNK_SIZE).any(|chunk| {
            let table = node.metadata().table().read();
            let mut bindings = chunk.iter().filter(is_binding);
            bindings.any(|binding| table.import_effect(binding) == ImportEffect::Create)
        })
    });
    lacks.await
}

async fn commit_definitions(
    node: &Arc<Node>,
    actor: &Actor,
    all: &Arc<Vec<Definition>>,
    logged: Logged,
) -> Result<(), Error> {
    let mut failure = Error::unavailable(
        "nothing was imported: cluster membership kept changing; retry the import",
    );
    for definition in all.iter() {
        if let Definition::Vhost { name } = definition {
            let put = Command::PutVhost { name: name.clone() };
            node.metadata().wait_swept(&put, IMPORT_TIMEOUT).await;
        }
    }
    for _ in 0..ATTEMPTS_MAX {
        // A deletion that is still on its way into the log must precede the comparison.
        let passed = node
            .metadata()
            .propose(Command::Barrier, IMPORT_TIMEOUT)
            .await;
        passed.map_err(|error| Error::unavailable(format!("nothing was imported: {error}")))?;
        let (proposer, actor, listed) = (node.clone(), actor.clone(), all.clone());
        // Copying and encoding a large import would hold up the client connections of this thread.
        let proposed = run_blocking(move || {
            let command = Command::Import {
                definitions: select_and_place(&proposer, &actor, &listed, logged)?,
            };
            Ok::<_, Error>(proposer.propose_for(&|| actor.clone(), command, IMPORT_TIMEOUT))
        });
        let proposed = proposed.await?.await.map_err(|error| {
            Error::unavailable(if error.changed_nothing() {
                format!("nothing was imported: {error}")
            } else {
                format!("{error}; the import may have been applied; it is safe to retry")
            })
        })?;
        match proposed.outcome {
            CommandOutcome::Refused(refusal) => {
                // The outcome carries only the first refusal. Validation finds all of them.
                let mut refusals = Refusals::default();
                validate_import(node, all, &mut refusals).await;
                refusals.into_result()?;
                // Validation passed, so an object may have been deleted since it was left out.
                failure = import_refused(&refusal);
            }
            CommandOutcome::Done | CommandOutcome::Queue { .. } => return Ok(()),
            // A node chosen for some queues has gone down, or other imports left too little room in
            // the log entry.
            CommandOutcome::Retry => {}
        }
    }
    Err(failure)
}

/// Returns the definitions to log, with a location for each queue.
fn select_and_place(
    node: &Node,
    actor: &Actor,
    all: &[Definition],
    logged: Logged,
) -> Result<Vec<Definition>, Error> {
    let (mut filter, mut selected) = (ImportFilter::default(), Vec::new());
    for chunk in all.chunks(CHUNK_SIZE) {
        let table = node.metadata().table().read();
        let changes_declarers = |new: &Definition| matches!(new, Definition::Binding(new) if table.changes_declarers(new, &actor.user, actor.via));
        for mut definition in chunk
            .iter()
            .filter(|new| {
                logged == Logged::Everything || filter.keeps(&table, new) || changes_declarers(new)
            })
            .cloned()
        {
            if let Definition::Queue(queue) = &mut definition {
                queue.location = node.locate_new_queue(&table, queue).ok_or_else(|| {
                    Error::unavailable(format!(
                        "nothing was imported: no running node can host queue '{}' in vhost '{}'",
                        queue.name, queue.vhost
                    ))
                })?;
            }
            selected.push(definition);
        }
    }
    Ok(selected)
}
