//! Previews setting or deleting one policy.

use super::{ChangeSet, preview};
use crate::api::links::authorize;
use crate::api::topology::policies::{PolicyKind, find_policy, requested_policy};
use crate::auth::access::Access;
use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use axum::extract::State;
use axum::{Extension, Json};
use warren_api_types::preview::Preview;
use warren_model::Definition;

pub(super) async fn put(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    Extension(kind): Extension<PolicyKind>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<Json<Preview>, Error> {
    let policy = requested_policy(kind, vhost, name, &body)?;
    let mut proposed = node
        .metadata()
        .table()
        .read()
        .propose_policies(&policy.vhost);
    proposed.put(&policy)?;
    authorize::put_policy(&node, &access, policy.clone()).await?;
    let changes = ChangeSet {
        put: &[Definition::Policy(policy)],
        remove: &[],
    };
    Ok(Json(preview(&node, changes).await))
}

pub(super) async fn delete(
    State(node): NodeState,
    Extension(kind): Extension<PolicyKind>,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<Json<Preview>, Error> {
    let policy = find_policy(&node, kind, &vhost, &name)?;
    let changes = ChangeSet {
        put: &[],
        remove: &[Definition::Policy(policy)],
    };
    Ok(Json(preview(&node, changes).await))
}
