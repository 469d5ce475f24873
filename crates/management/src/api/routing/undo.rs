//! `POST /api/routing/history/{id}/undo`: reverses a change, or shows what that would do.

use super::history::{describe_object, require_history};
use crate::api::preview::{ChangeSet, preview};
use crate::auth::access;
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use warren_api_types::changes::{ChangedObject, RoutingUndo};
use warren_node::{Node, UndoError};
use warren_routing::changes::{ObjectPage, SkipReason, UndoPlan};

pub(crate) async fn undo(
    State(node): NodeState,
    PathParams(id): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<RoutingUndo>, Error> {
    require_history(&node)?;
    let id: u64 = id
        .parse()
        .map_err(|_| Error::not_found(format!("no change '{id}' in the routing history")))?;
    if parameters.flag("dry_run")? {
        return Ok(Json(
            describe(&node, node.admin().plan_undo(id).await?).await,
        ));
    }
    let describe = |plan| describe(&node, plan);
    let mut response = node
        .admin()
        .undo(id, &access::current_actor(), describe)
        .await?;
    if !response.objects.is_empty() {
        let context = |error| Error::from(error).with_context("the change was undone");
        response.id = node.admin().undone_by(id).await.map_err(context)?;
    }
    Ok(Json(response))
}

async fn describe(node: &Node, mut plan: UndoPlan) -> RoutingUndo {
    let (put, remove) = (&plan.restored(), &plan.removed());
    let preview = preview(node, ChangeSet { put, remove }).await;
    // The objects that do not return matter most.
    plan.skipped
        .sort_by_key(|(_, reason)| *reason != SkipReason::Gone);
    let (objects, reasons): (Vec<_>, Vec<_>) = plan.skipped.into_iter().unzip();
    let page = ObjectPage::new(&objects, 0);
    let skipped = page
        .objects
        .iter()
        .zip(reasons)
        .filter_map(|(object, reason)| {
            let cause = match reason {
                SkipReason::Exists => "already-exists",
                SkipReason::Removed => "already-removed",
                SkipReason::Gone => "temporary-object-gone",
                SkipReason::Added => "added-queue-stays",
                SkipReason::AddedInUse => "added-exchange-in-use",
            };
            Some(ChangedObject {
                cause: Some(cause.to_owned()),
                ..describe_object(object)?
            })
        });
    RoutingUndo {
        undoes: plan.undo.change,
        id: None,
        more_objects: preview.more_objects(),
        objects: preview.objects,
        queues: preview.queues,
        settings: preview.settings,
        more_settings: preview.more_settings,
        warnings: preview.warnings,
        skipped: skipped.collect(),
        more_skipped: (page.remaining > 0).then_some(page.remaining as u64),
    }
}

impl From<UndoError> for Error {
    fn from(error: UndoError) -> Self {
        match error {
            UndoError::Unknown(_) | UndoError::Trimmed(_) => Self::not_found(error.to_string()),
            UndoError::Conflict(reason) => Self::new(StatusCode::CONFLICT, "conflict", reason),
            UndoError::Reorder(error) => error.into(),
            UndoError::Read(error) => error.into(),
            UndoError::Propose(error) if !error.changed_nothing() => Self::unavailable(format!(
                "{error}; the routing history shows whether the change was undone"
            )),
            UndoError::Propose(_) | UndoError::Unplaced => Self::unavailable(error.to_string()),
        }
    }
}
