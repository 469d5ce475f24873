//! `POST /api/routing/history/{id}/undo`: reverses a change, or shows what that would do.
//!
//! A user who is not an administrator can reverse their own changes, with the permissions that an
//! apply of the same objects would need.

use super::history::{describe_object, owner_of};
use crate::api::definitions::authorize::authorize;
use crate::api::preview::{ChangeSet, preview};
use crate::auth::access::{self, Access};
use crate::error::Error;
use crate::server::bounds::ResourceLimits;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use futures::FutureExt as _;
use parking_lot::Mutex;
use warren_api_types::changes::{ChangedObject, RoutingUndo};
use warren_node::{Node, UndoError, UndoReport};
use warren_routing::changes::{ChangeOwner, ObjectPage, Ownership, SkipReason, UndoPlan};

pub(crate) async fn undo(
    State(node): NodeState,
    Extension(bounds): Extension<ResourceLimits>,
    Extension(caller): Extension<Access>,
    PathParams(id): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<RoutingUndo>, Error> {
    let id: u64 = id
        .parse()
        .map_err(|_| Error::not_found(format!("no change '{id}' in the routing history")))?;
    let is_dry_run = parameters.flag("dry_run")?;
    // An administrator who repairs an accident does not wait for the plans of tenants.
    let permit = match owner_of(&node, &caller, None).await? {
        Some(owner) => {
            require_ownership(&node, &bounds, id, owner).await?;
            Some(bounds.acquire_plan_permit().await?)
        }
        None => None,
    };
    let authorize = |plan| authorize_plan(&node, &caller, plan);
    if is_dry_run {
        let plan = authorize(node.admin().plan_undo(id).await?).await?;
        return Ok(Json(describe(&node, plan).await));
    }
    // Other plans must not wait for the commit, or for pending deletions after it.
    let permit = Mutex::new(permit);
    let describe = |plan| {
        let permit = permit.lock().take();
        describe(&node, plan).map(|description| {
            drop(permit);
            Report(description)
        })
    };
    let Report(mut response) = node
        .admin()
        .undo(id, &access::current_actor(), authorize, describe)
        .await?;
    if !response.objects.is_empty() {
        let context = |error| Error::from(error).with_context("the change was undone");
        response.id = node.admin().undone_by(id).await.map_err(context)?;
    }
    Ok(Json(response))
}

/// Precedes the plan, whose conflicts name objects. Another user's change seems not to exist.
async fn require_ownership(
    node: &Node,
    bounds: &ResourceLimits,
    id: u64,
    owner: ChangeOwner,
) -> Result<(), Error> {
    let permit = bounds.acquire_history_permit().await?;
    let found = node.metadata().read_changes(move |history| {
        let _permit = permit;
        let ownership = history.ownership(id, owner)?;
        Ok(ownership.ok_or_else(|| UndoError::missing(id, &history.retained())))
    });
    match found.await?? {
        Ownership::Whole => Ok(()),
        Ownership::Partial => Err(Error::not_authorised(format!(
            "change {id} includes objects that you may not access; ask an administrator to undo it"
        ))),
        Ownership::Foreign => Err(UndoError::Unknown(id).into()),
    }
}

async fn authorize_plan(
    node: &Node,
    caller: &Access,
    mut plan: UndoPlan,
) -> Result<UndoPlan, Error> {
    if !caller.is_administrator() {
        let (put, remove) = (&plan.restored(), &plan.removed());
        let authors = authorize(node, caller, ChangeSet { put, remove }, &[]).await?;
        // A federation policy must not regain the rights of an earlier author.
        plan.replace_authors(authors);
    }
    Ok(plan)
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

struct Report(RoutingUndo);

impl UndoReport for Report {
    fn merge(&mut self, Self(second): Self) {
        let first = &mut self.0;
        // The second plan also skips the changes of the first.
        first
            .skipped
            .retain(|object| second.skipped.contains(object));
        first.more_skipped = first.more_skipped.min(second.more_skipped);
        // A binding that the first undo restored was deleted with its queue, and has returned again.
        first
            .objects
            .retain(|object| !second.objects.contains(object));
        first.objects.extend(second.objects);
        first.more_objects += second.more_objects;
        first.queues.extend(second.queues);
        first.settings.extend(second.settings);
        first.more_settings = first
            .more_settings
            .into_iter()
            .chain(second.more_settings)
            .reduce(u64::saturating_add);
        first.warnings.extend(second.warnings);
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn report(objects: &[&str], skipped: &[&str]) -> Report {
        let object = |name| json!({"kind": "", "name": name, "before": null, "after": null, "secret_changed": false});
        let [objects, skipped] =
            [objects, skipped].map(|names| Vec::from_iter(names.iter().map(|name| object(*name))));
        let fields =
            json!({"undoes": 1, "objects": objects, "more_objects": 0, "skipped": skipped});
        Report(serde_json::from_value(fields).unwrap())
    }

    #[test]
    fn report_of_two_passes_lists_each_object_once() {
        let mut merged = report(&["exchange", "binding"], &["deleted queue", "other queue"]);
        merged.merge(report(
            &["deleted queue", "binding"],
            &["exchange", "other queue"],
        ));
        let expected = report(&["exchange", "deleted queue", "binding"], &["other queue"]);
        assert_eq!(json!(merged.0), json!(expected.0));
    }
}
