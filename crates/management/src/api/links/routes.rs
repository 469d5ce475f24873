//! The routes for shovels and federation.

use super::control::Component;
use super::status::Selection;
use super::{backlogs, control, failures, status};
use crate::api::topology::schemas::{new_parameter, parameter};
use crate::auth::rights::AccessRule::{Monitor, MonitorOrPolicymaker, PolicymakerInVhost};
use crate::route::Consistency::Linearizable;
use crate::route::ResponseKind::{Check, Done, List, One};
use crate::route::schema::{array, object, row, typed};
use crate::route::{Route, delete, get, put};
use warren_api_types::links::{FailedLink, FederationLink, LinkBacklog, Shovel, Upstream};
use warren_model::link::{SHOVEL, UPSTREAM};

pub(crate) fn routes() -> Vec<Route> {
    let groups = [shovel_routes(), federation_routes()];
    groups.into_iter().flatten().collect()
}

#[rustfmt::skip]
fn shovel_routes() -> Vec<Route> {
    vec![
        get("/api/shovels", status::list, MonitorOrPolicymaker, Linearizable)
            .describe("List shovels with their status", List(row::<Shovel>))
            .with(Selection::Shovels),
        get("/api/shovels/{vhost}", status::list, MonitorOrPolicymaker, Linearizable)
            .describe("List the shovels of a virtual host with their status", List(row::<Shovel>))
            .with(Selection::Shovels),
        get("/api/shovels/vhost/{vhost}/{name}", control::get_shovel, PolicymakerInVhost, Linearizable)
            .describe("Get the definition of a shovel", One(parameter)),
        put("/api/shovels/vhost/{vhost}/{name}", control::edit_shovel, PolicymakerInVhost, Linearizable)
            .describe("Replace the definition of an existing shovel; a paused one stays paused", Done)
            .body(new_parameter),
        delete("/api/shovels/vhost/{vhost}/{name}", control::delete_shovel, PolicymakerInVhost, Linearizable)
            .describe("Delete a shovel", Done),
        delete("/api/shovels/vhost/{vhost}/{name}/restart", control::restart_shovel, PolicymakerInVhost, Linearizable)
            .describe("Restart a shovel", Done),
        put("/api/shovels/vhost/{vhost}/{name}/pause", control::pause, PolicymakerInVhost, Linearizable)
            .describe("Pause a shovel", Done)
            .with(Component(SHOVEL)),
        put("/api/shovels/vhost/{vhost}/{name}/resume", control::resume, PolicymakerInVhost, Linearizable)
            .describe("Start a paused shovel", Done)
            .with(Component(SHOVEL)),
        put("/api/shovels/{vhost}/{name}/pause", control::pause, PolicymakerInVhost, Linearizable)
            .describe("Pause a shovel, with LavinMQ's path", Done)
            .with(Component(SHOVEL)),
        put("/api/shovels/{vhost}/{name}/resume", control::resume, PolicymakerInVhost, Linearizable)
            .describe("Start a paused shovel, with LavinMQ's path", Done)
            .with(Component(SHOVEL)),
        get("/api/link-backlogs/{vhost}", backlogs::list, PolicymakerInVhost, Linearizable)
            .describe("List the messages that stopping or deleting each link would discard", List(row::<LinkBacklog>)),
        get("/api/health/checks/links", failures::check, Monitor, Linearizable)
            .describe("Check that no shovel or federation link has failed", Check(|| object().field("links", array(typed::<FailedLink>())))),
    ]
}

#[rustfmt::skip]
fn federation_routes() -> Vec<Route> {
    vec![
        get("/api/federation-links", status::list, MonitorOrPolicymaker, Linearizable)
            .describe("List federation links with their status", List(row::<FederationLink>))
            .with(Selection::Federation),
        get("/api/federation-links/state/down", status::list, MonitorOrPolicymaker, Linearizable)
            .describe("List the federation links that are not running", List(row::<FederationLink>))
            .with(Selection::FederationDown),
        get("/api/federation-links/{vhost}", status::list, MonitorOrPolicymaker, Linearizable)
            .describe("List the federation links of a virtual host", List(row::<FederationLink>))
            .with(Selection::Federation),
        get("/api/federation-links/{vhost}/state/down", status::list, MonitorOrPolicymaker, Linearizable)
            .describe("List the federation links of a virtual host that are not running", List(row::<FederationLink>))
            .with(Selection::FederationDown),
        delete("/api/federation-links/vhost/{vhost}/{id}/{node}/restart", control::restart_federation_link, PolicymakerInVhost, Linearizable)
            .describe("Restart a federation link", Done),
        get("/api/federation-upstreams", status::list_upstreams, MonitorOrPolicymaker, Linearizable)
            .describe("List federation upstreams with their state", List(row::<Upstream>)),
        put("/api/federation-upstreams/{vhost}/{name}/pause", control::pause, PolicymakerInVhost, Linearizable)
            .describe("Pause the links of a federation upstream", Done)
            .with(Component(UPSTREAM)),
        put("/api/federation-upstreams/{vhost}/{name}/resume", control::resume, PolicymakerInVhost, Linearizable)
            .describe("Start the links of a paused federation upstream", Done)
            .with(Component(UPSTREAM)),
    ]
}
