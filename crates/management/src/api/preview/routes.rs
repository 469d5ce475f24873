//! The routes that preview a change of a policy or a link, and the messages of a restore.

use super::{parameters, policies, restore};
use crate::api::topology::policies::PolicyKind;
use crate::api::topology::schemas;
use crate::auth::rights::AccessRule::{Administrator, PolicymakerInVhost};
use crate::route::Consistency::Linearizable;
use crate::route::ResponseKind::One;
use crate::route::schema::typed;
use crate::route::{Budget, Route, get, post};
use warren_api_types::preview::Preview;
use warren_api_types::restore_preview::{RestorePreview, RestorePreviewRequest};

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        post("/api/policies/{vhost}/{name}/preview", policies::put, PolicymakerInVhost, Linearizable)
            .describe("Preview creating or updating a policy", One(typed::<Preview>))
            .body(schemas::new_policy)
            .with(PolicyKind::Policy),
        get("/api/policies/{vhost}/{name}/deletion-preview", policies::delete, PolicymakerInVhost, Linearizable)
            .describe("Preview deleting a policy", One(typed::<Preview>))
            .with(PolicyKind::Policy),
        post("/api/operator-policies/{vhost}/{name}/preview", policies::put, Administrator, Linearizable)
            .describe("Preview creating or updating an operator policy", One(typed::<Preview>))
            .body(schemas::new_policy)
            .with(PolicyKind::Operator),
        get("/api/operator-policies/{vhost}/{name}/deletion-preview", policies::delete, Administrator, Linearizable)
            .describe("Preview deleting an operator policy", One(typed::<Preview>))
            .with(PolicyKind::Operator),
        post("/api/parameters/{component}/{vhost}/{name}/preview", parameters::put, PolicymakerInVhost, Linearizable)
            .describe("Preview setting a shovel, an upstream or a set of upstreams", One(typed::<Preview>))
            .body(schemas::new_parameter),
        get("/api/parameters/{component}/{vhost}/{name}/deletion-preview", parameters::delete, PolicymakerInVhost, Linearizable)
            .describe("Preview deleting a shovel, an upstream or a set of upstreams", One(typed::<Preview>)),
        post("/api/restores/preview", restore::post, Administrator, Linearizable)
            .describe("Preview restoring the messages of a backup", One(typed::<RestorePreview>))
            .body(typed::<RestorePreviewRequest>)
            .budget(Budget::Definitions),
    ]
}
