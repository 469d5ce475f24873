//! The routes for virtual hosts and their contents. A user with access to a virtual host may see
//! its exchanges, queues and bindings; changing them also requires the AMQP permissions.

use super::policies::PolicyKind;
use super::{
    bindings, exchanges, globals, limits, parameters, policies, queue_details, queues, schemas,
    updates, vhosts,
};
use crate::auth::rights::AccessRule::{
    Administrator, Policymaker, PolicymakerInVhost, SelfOrMonitor, User, Vhost, VhostOrMonitor,
};
use crate::route::Consistency::{Linearizable, Local};
use crate::route::ResponseKind::{Bound, Check, Created, Declared, Done, List, One};
use crate::route::query::Query;
use crate::route::query::Samples::{DataRates, Lengths, MessageRates};
use crate::route::schema::{row, typed};
use crate::route::{Route, delete, get, post, put};
use warren_api_types::doctor::ParkedQueues;
use warren_api_types::preview::Preview;

const TRAFFIC: Query = Query::flag("traffic", "Add the messages that each binding has matched");
const DRY_RUN: Query = Query::flag("dry_run", "Only report the effects");
const DISABLE_STATS: Query = Query::flag(
    "disable_stats",
    "Omit the fields that only the queue leaders know",
);
const ENABLE_QUEUE_TOTALS: Query = Query::flag(
    "enable_queue_totals",
    "Include the message counts despite disable_stats",
);

pub(crate) fn routes() -> Vec<Route> {
    let groups = [
        queue_routes(),
        exchange_routes(),
        binding_routes(),
        vhost_routes(),
        policy_routes(),
        parameter_routes(),
        limit_routes(),
    ];
    groups.into_iter().flatten().collect()
}

#[rustfmt::skip]
fn queue_routes() -> Vec<Route> {
    vec![
        get("/api/health/checks/parked-messages", queue_details::check_parked, User, Local)
            .describe("Check that no queue has parked messages", Check(row::<ParkedQueues>)),
        get("/api/queues", queues::list, User, Linearizable)
            .describe("List queues", List(schemas::queue))
            .query([DISABLE_STATS, ENABLE_QUEUE_TOTALS])
            .samples(&[Lengths, MessageRates]),
        get("/api/queues/detailed", queues::list, User, Linearizable)
            .describe("List queues (alias of /api/queues)", List(schemas::queue))
            .query([DISABLE_STATS, ENABLE_QUEUE_TOTALS])
            .samples(&[Lengths, MessageRates]),
        get("/api/queues/{vhost}", queues::list, Vhost, Linearizable)
            .describe("List queues in a virtual host", List(schemas::queue))
            .query([DISABLE_STATS, ENABLE_QUEUE_TOTALS])
            .samples(&[Lengths, MessageRates]),
        get("/api/queues/{vhost}/{queue}", queues::get, Vhost, Linearizable)
            .describe("Get a queue", One(schemas::queue))
            .samples(&[Lengths, MessageRates]),
        put("/api/queues/{vhost}/{queue}", queues::put, Vhost, Linearizable)
            .describe("Declare a queue", Declared)
            .body(schemas::new_queue),
        post("/api/queues/{vhost}/{queue}/update", updates::queue, Vhost, Linearizable)
            .describe("Change the arguments of a queue in place", One(typed::<Preview>))
            .query([DRY_RUN, Query::flag("allow_loss", "Update even if queues may lose messages")])
            .body(schemas::argument_update),
        delete("/api/queues/{vhost}/{queue}", queues::delete, Vhost, Linearizable)
            .describe("Delete a queue", Done)
            .query([
                Query::flag("if-empty", "Delete only if the queue has no messages"),
                Query::flag("if-unused", "Delete only if the queue has no consumers"),
            ]),
        post("/api/queues/{vhost}/{queue}/actions", queues::run_action, Administrator, Linearizable)
            .describe("Start or cancel mirror synchronization (no effect: there are no mirrored queues)", Done)
            .body(schemas::new_action),
    ]
}

#[rustfmt::skip]
fn exchange_routes() -> Vec<Route> {
    vec![
        get("/api/exchanges", exchanges::list, User, Linearizable)
            .describe("List exchanges", List(schemas::exchange))
            .samples(&[MessageRates]),
        get("/api/exchanges/{vhost}", exchanges::list, Vhost, Linearizable)
            .describe("List exchanges in a virtual host", List(schemas::exchange))
            .samples(&[MessageRates]),
        get("/api/exchanges/{vhost}/{exchange}", exchanges::get, Vhost, Linearizable)
            .describe("Get an exchange", One(schemas::exchange))
            .samples(&[MessageRates]),
        put("/api/exchanges/{vhost}/{exchange}", exchanges::put, Vhost, Linearizable)
            .describe("Declare an exchange", Declared)
            .body(schemas::new_exchange),
        post("/api/exchanges/{vhost}/{exchange}/update", updates::exchange, Vhost, Linearizable)
            .describe("Change the arguments of an exchange in place", One(typed::<Preview>))
            .query([DRY_RUN])
            .body(schemas::argument_update),
        delete("/api/exchanges/{vhost}/{exchange}", exchanges::delete, Vhost, Linearizable)
            .describe("Delete an exchange", Done)
            .query([Query::flag("if-unused", "Delete only if the exchange is not the source of any binding")]),
    ]
}

#[rustfmt::skip]
fn binding_routes() -> Vec<Route> {
    vec![
        get("/api/exchanges/{vhost}/{exchange}/bindings/source", bindings::list_by_source, Vhost, Linearizable)
            .describe("List bindings from an exchange", List(schemas::binding))
            .query([TRAFFIC])
            .allow_missing_vhost(),
        get("/api/exchanges/{vhost}/{exchange}/bindings/destination", bindings::list_to_exchange, Vhost, Linearizable)
            .describe("List bindings to an exchange", List(schemas::binding))
            .query([TRAFFIC])
            .allow_missing_vhost(),
        get("/api/queues/{vhost}/{queue}/bindings", bindings::list_to_queue, Vhost, Linearizable)
            .describe("List bindings to a queue", List(schemas::binding))
            .query([TRAFFIC])
            .allow_missing_vhost(),
        get("/api/bindings", bindings::list, User, Linearizable)
            .describe("List bindings", List(schemas::binding))
            .query([TRAFFIC]),
        get("/api/bindings/{vhost}", bindings::list, Vhost, Linearizable)
            .describe("List bindings in a virtual host", List(schemas::binding))
            .query([TRAFFIC]),
        get("/api/bindings/{vhost}/e/{source}/{kind}/{destination}", bindings::list_between, Vhost, Linearizable)
            .describe("List bindings between a source and a destination", List(schemas::binding))
            .query([TRAFFIC])
            .allow_missing_vhost(),
        post("/api/bindings/{vhost}/e/{source}/{kind}/{destination}", bindings::post, Vhost, Linearizable)
            .describe("Create a binding", Bound)
            .body(schemas::new_binding),
        get("/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{properties_key}", bindings::get, Vhost, Linearizable)
            .describe("Get a binding", One(schemas::binding)),
        delete("/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{properties_key}", bindings::delete, Vhost, Linearizable)
            .describe("Delete a binding", Done),
    ]
}

#[rustfmt::skip]
fn vhost_routes() -> Vec<Route> {
    vec![
        get("/api/vhosts", vhosts::list, User, Linearizable)
            .describe("List virtual hosts", List(schemas::vhost))
            .samples(&[Lengths, MessageRates, DataRates]),
        get("/api/vhosts/{vhost}", vhosts::get, VhostOrMonitor, Linearizable)
            .describe("Get a virtual host", One(schemas::vhost))
            .samples(&[Lengths, MessageRates, DataRates]),
        put("/api/vhosts/{vhost}", vhosts::put, Administrator, Linearizable)
            .describe("Create or update a virtual host", Created)
            .body(schemas::new_vhost),
        delete("/api/vhosts/{vhost}", vhosts::delete, Administrator, Linearizable)
            .describe("Delete a virtual host and its contents", Done),
        post("/api/vhosts/{vhost}/start/{node}", vhosts::start, Administrator, Linearizable)
            .describe("Start a virtual host on a node (no effect: virtual hosts run on every running node)", Done),
        post("/api/vhosts/{vhost}/deletion/protection", vhosts::protect, Administrator, Linearizable)
            .describe("Protect a virtual host from deletion", Done),
        delete("/api/vhosts/{vhost}/deletion/protection", vhosts::unprotect, Administrator, Linearizable)
            .describe("Remove a virtual host's deletion protection", Done),
    ]
}

#[rustfmt::skip]
fn policy_routes() -> Vec<Route> {
    vec![
        get("/api/policies", policies::list, User, Linearizable)
            .describe("List policies", List(schemas::policy))
            .with(PolicyKind::Policy),
        get("/api/policies/{vhost}", policies::list, Vhost, Linearizable)
            .describe("List policies in a virtual host", List(schemas::policy))
            .with(PolicyKind::Policy),
        get("/api/policies/{vhost}/{name}", policies::get, Vhost, Linearizable)
            .describe("Get a policy", One(schemas::policy))
            .with(PolicyKind::Policy),
        put("/api/policies/{vhost}/{name}", policies::put, PolicymakerInVhost, Linearizable)
            .describe("Create or update a policy", Declared)
            .body(schemas::new_policy)
            .with(PolicyKind::Policy),
        delete("/api/policies/{vhost}/{name}", policies::delete, PolicymakerInVhost, Linearizable)
            .describe("Delete a policy", Done)
            .with(PolicyKind::Policy),
        get("/api/operator-policies", policies::list, User, Linearizable)
            .describe("List operator policies", List(schemas::policy))
            .with(PolicyKind::Operator),
        get("/api/operator-policies/{vhost}", policies::list, Vhost, Linearizable)
            .describe("List operator policies in a virtual host", List(schemas::policy))
            .with(PolicyKind::Operator),
        get("/api/operator-policies/{vhost}/{name}", policies::get, Vhost, Linearizable)
            .describe("Get an operator policy", One(schemas::policy))
            .with(PolicyKind::Operator),
        put("/api/operator-policies/{vhost}/{name}", policies::put, Administrator, Linearizable)
            .describe("Create or update an operator policy", Declared)
            .body(schemas::new_policy)
            .with(PolicyKind::Operator),
        delete("/api/operator-policies/{vhost}/{name}", policies::delete, Administrator, Linearizable)
            .describe("Delete an operator policy", Done)
            .with(PolicyKind::Operator),
    ]
}

#[rustfmt::skip]
fn parameter_routes() -> Vec<Route> {
    vec![
        get("/api/parameters", parameters::list, Policymaker, Linearizable)
            .describe("List parameters", List(schemas::parameter)),
        get("/api/parameters/{component}", parameters::list, Policymaker, Linearizable)
            .describe("List a component's parameters", List(schemas::parameter)),
        get("/api/parameters/{component}/{vhost}", parameters::list, PolicymakerInVhost, Linearizable)
            .describe("List a component's parameters in a virtual host", List(schemas::parameter)),
        get("/api/parameters/{component}/{vhost}/{name}", parameters::get, PolicymakerInVhost, Linearizable)
            .describe("Get a parameter", One(schemas::parameter)),
        put("/api/parameters/{component}/{vhost}/{name}", parameters::put, PolicymakerInVhost, Linearizable)
            .describe("Set a parameter", Created)
            .body(schemas::new_parameter),
        delete("/api/parameters/{component}/{vhost}/{name}", parameters::delete, PolicymakerInVhost, Linearizable)
            .describe("Delete a parameter", Done),
        get("/api/global-parameters", globals::list, Policymaker, Linearizable)
            .describe("List global parameters", List(schemas::global_parameter)),
        get("/api/global-parameters/{name}", globals::get, Policymaker, Linearizable)
            .describe("Get a global parameter", One(schemas::global_parameter)),
        put("/api/global-parameters/{name}", globals::put, Policymaker, Linearizable)
            .describe("Set a global parameter", Created)
            .body(schemas::new_parameter),
        delete("/api/global-parameters/{name}", globals::delete, Policymaker, Linearizable)
            .describe("Delete a global parameter", Done),
    ]
}

#[rustfmt::skip]
fn limit_routes() -> Vec<Route> {
    vec![
        get("/api/vhost-limits", limits::list_vhost_limits, User, Linearizable)
            .describe("List virtual host limits", List(schemas::vhost_limits)),
        get("/api/vhost-limits/{vhost}", limits::get_vhost_limits, VhostOrMonitor, Linearizable)
            .describe("Get a virtual host's limits", List(schemas::vhost_limits)),
        put("/api/vhost-limits/{vhost}/{name}", limits::put_vhost, Administrator, Linearizable)
            .describe("Set a virtual host limit", Done)
            .body(schemas::new_limit),
        delete("/api/vhost-limits/{vhost}/{name}", limits::delete_vhost, Administrator, Linearizable)
            .describe("Clear a virtual host limit", Done),
        get("/api/user-limits", limits::list_user_limits, Administrator, Linearizable)
            .describe("List user limits", List(schemas::user_limits)),
        get("/api/user-limits/{user}", limits::get_user_limits, SelfOrMonitor, Linearizable)
            .describe("Get a user's limits", List(schemas::user_limits)),
        put("/api/user-limits/{user}/{name}", limits::put_user, Administrator, Linearizable)
            .describe("Set a user limit", Done)
            .body(schemas::new_limit),
        delete("/api/user-limits/{user}/{name}", limits::delete_user, Administrator, Linearizable)
            .describe("Clear a user limit", Done),
    ]
}
