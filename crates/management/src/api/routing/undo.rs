//! `POST /api/routing/history/{id}/undo`: reverses a change, or shows what that would do.

use super::history::{describe_object, require_history};
use crate::auth::access;
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use warren_api_types::changes::{ChangedObject, RoutingUndo};
use warren_node::UndoError;
use warren_routing::changes::{Change, ObjectChange, ObjectPage};

pub(crate) async fn undo(
    State(node): NodeState,
    PathParams(id): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<RoutingUndo>, Error> {
    require_history(&node)?;
    let id: u64 = (id.parse())
        .map_err(|_| Error::not_found(format!("no change '{id}' in the routing history")))?;
    // A mistyped request for a dry run must not change anything.
    let is_dry_run = (parameters.get("dry_run").map_or(Ok(false), str::parse))
        .map_err(|_| Error::bad_request("dry_run must be true or false"))?;
    let preview = node.metadata().read_changes(move |history| {
        let inverse = history.find_map(id..id.saturating_add(1), |id, change| {
            Some(inverse(id, change))
        })?;
        Ok((inverse, history.retained()))
    });
    let (inverse, retained) = preview.await?;
    let mut response = inverse.ok_or_else(|| UndoError::missing(id, &retained))?;
    if is_dry_run {
        node.admin().plan_undo(id).await?;
        return Ok(Json(response));
    }
    node.admin().undo(id, &access::current_actor()).await?;
    let recorded = node.metadata().read_changes(move |history| {
        history.find_map(retained.end..u64::MAX, |new_id, change| {
            (change.header.undoes == Some(id)).then_some(new_id)
        })
    });
    let context = |error| Error::from(error).with_context("the change was undone");
    response.id = recorded.await.map_err(context)?;
    Ok(Json(response))
}

fn inverse(id: u64, mut change: Change<'_>) -> RoutingUndo {
    change.objects.retain(ObjectChange::is_visible);
    let page = ObjectPage::new(&change.objects, 0);
    let invert = |object: ChangedObject| ChangedObject {
        before: object.after,
        after: object.before,
        cause: None,
        ..object
    };
    RoutingUndo {
        undoes: id,
        id: None,
        objects: page
            .objects
            .iter()
            .filter_map(describe_object)
            .map(invert)
            .collect(),
        more_objects: page.remaining as u64,
    }
}

impl From<UndoError> for Error {
    fn from(error: UndoError) -> Self {
        match error {
            UndoError::Unknown(_) | UndoError::Trimmed(_) => Self::not_found(error.to_string()),
            UndoError::Conflict(reason) => Self::new(StatusCode::CONFLICT, "conflict", reason),
            UndoError::Read(error) => error.into(),
            UndoError::Propose(error) if !error.changed_nothing() => Self::unavailable(format!(
                "{error}; the routing history shows whether the change was undone"
            )),
            UndoError::Propose(_) | UndoError::Unplaced => Self::unavailable(error.to_string()),
        }
    }
}
