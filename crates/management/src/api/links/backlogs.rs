//! Reports the messages that pausing, editing or deleting a link would discard. Unlike the status of
//! links, this is open to everyone who may make those changes.

use super::status::{Observed, observe};
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use crate::server::listing::Listing;
use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use warren_api_types::links::LinkBacklog;
use warren_links::Definition;

pub(crate) async fn list(
    State(node): NodeState,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let listing = Listing::new(&parameters)?;
    let links = observe(&node, Some(&vhost)).await;
    listing
        .apply(links.iter().map(|link| json!(describe(link))).collect())
        .map(Json)
}

fn describe(link: &Observed) -> LinkBacklog {
    let (parameter, backlog) = (link.id.parameter(), link.status.backlog);
    let policy = match &link.definition {
        Ok(Definition::Federated(federated)) => Some(federated.policy.clone()),
        Ok(Definition::Shovel(_)) | Err(_) => None,
    };
    LinkBacklog {
        component: parameter.component,
        name: parameter.name,
        id: policy.is_some().then(|| format!("{:08x}", link.id.short())),
        policy,
        lost_on_stop: backlog.lost_on_stop,
        lost_on_delete: backlog.lost_on_delete,
        is_lower_bound: backlog.is_lower_bound,
    }
}
