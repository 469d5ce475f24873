//! The routes for nodes, membership and the placement of shards.

use super::{
    feature_flags, log, log_level, lost_shards, membership, nodes, overview, replicas, ring,
    ring_settings, schemas, status, top, totals, watermarks,
};
use crate::auth::rights::AccessRule::{Administrator, Monitor, User, Vhost};
use crate::route::Consistency::{Linearizable, Local};
use crate::route::ResponseKind::{Array, Done, List, One};
use crate::route::query::Query;
use crate::route::query::Samples::{Lengths, MessageRates};
use crate::route::schema::{choice, count, typed};
use crate::route::{Route, delete, get, post, put};
use warren_api_types::cluster::{Cluster, ForgottenNode, Log, Membership, StartedDrain};
use warren_api_types::ring::{Plan, QuorumStatus, Replicas, Ring, ShardRecovery};
use warren_api_types::top::{Top, TopView};

const FORCE_DRAIN: Query = Query::flag(
    "force",
    "Proceed even if durable queues are left with one replica",
);

pub(crate) fn routes() -> Vec<Route> {
    let groups = [node_routes(), placement_routes(), membership_routes()];
    groups.into_iter().flatten().collect()
}

#[rustfmt::skip]
fn node_routes() -> Vec<Route> {
    vec![
        get("/api/log", log::tail, Administrator, Local)
            .describe("Get recent lines of this node's log", One(typed::<Log>))
            .query([
                Query::new("since", count, "Number of the first line to return"),
                Query::new("limit", count, "Maximum number of lines; default 100, at most 1000"),
            ]),
        get("/api/overview", overview::overview, User, Local)
            .describe("Get cluster-wide totals and rates", One(schemas::overview))
            .samples(&[Lengths, MessageRates]),
        get("/api/top", top::get, Monitor, Local)
            .describe("List the busiest virtual hosts, users, clients, queues or shards", One(typed::<Top>))
            .query([
                Query::new("by", || choice(&TopView::NAMES), "The view; default vhost"),
                Query::text("sort", "A rate, or connections or messages if the view has them; by default, publishes and deliveries together"),
                Query::new("count", count, "Maximum number of rows; default 20, from 1 to 1000"),
            ]),
        get("/api/cluster-name", overview::cluster_name, User, Local)
            .describe("Get the cluster name", One(schemas::name)),
        put("/api/cluster-name", overview::rename_cluster, Administrator, Local)
            .describe("Set the cluster name", Done)
            .body(schemas::new_name),
        get("/api/nodes", nodes::list, Monitor, Local)
            .describe("List nodes", List(schemas::node))
            .samples(&[MessageRates]),
        get("/api/nodes/{node}", nodes::get, Monitor, Local)
            .describe("Get a node", One(schemas::node))
            .query([Query::flag("memory", "Include the memory use by category")])
            .samples(&[MessageRates]),
        put("/api/nodes/{node}/log-level", log_level::set, Administrator, Local)
            .describe("Set a node's log level until it restarts", Done)
            .body(schemas::new_log_level),
        put("/api/nodes/{node}/watermarks", watermarks::set, Administrator, Local)
            .describe("Set a node's memory and disk alarm thresholds until it restarts", Done)
            .body(schemas::new_watermarks),
        get("/api/nodes/{node}/memory", nodes::memory, Monitor, Local)
            .describe("Get a node's memory use", One(schemas::memory)),
        get("/api/nodes/{node}/memory/relative", nodes::relative_memory, Monitor, Local)
            .describe("Get a node's memory use as percentages", One(schemas::memory)),
        get("/api/feature-flags", feature_flags::list, User, Local)
            .describe("List the RabbitMQ feature flags that are always enabled", Array(schemas::feature_flag)),
        put("/api/feature-flags/{name}/enable", feature_flags::enable, Administrator, Local)
            .describe("Enable a feature flag; succeeds only for features that are always on, such as quorum_queue", Done),
        get("/api/totals/{vhost}", totals::of_vhost, Vhost, Local)
            .describe("Get the message totals of a virtual host as far as the reachable nodes know them", One(schemas::totals)),
    ]
}

#[rustfmt::skip]
fn placement_routes() -> Vec<Route> {
    vec![
        get("/api/queues/quorum/{vhost}/{queue}/status", replicas::status, Vhost, Linearizable)
            .describe("Get a queue's replicas and leader", One(typed::<QuorumStatus>)),
        put("/api/queues/quorum/{vhost}/{queue}/leader", replicas::transfer_leader, Administrator, Linearizable)
            .describe("Transfer leadership of a queue's shard to a node that has a replica", One(typed::<Replicas>))
            .body(schemas::new_leader),
        post("/api/rebalance/queues", replicas::rebalance, Administrator, Linearizable)
            .describe("Return each shard's leadership to the node that the placement ring prefers", Done),
        get("/api/ring/plan", ring::plan, Monitor, Local)
            .describe("List pending replica and leadership moves", One(typed::<Plan>)),
        get("/api/ring", ring::ring, Monitor, Local)
            .describe("Get the shards with their replicas and leaders", One(typed::<Ring>))
            .query([Query::flag("queues", "Count the queues of each shard")]),
        put("/api/ring/settings/{name}", ring_settings::set, Administrator, Linearizable)
            .describe("Set the placement setting replicas, shards or shards-per-node", Done)
            .body(schemas::new_ring_setting),
        put("/api/ring/pins/{shard}", ring_settings::pin, Administrator, Linearizable)
            .describe("Pin a shard's leader to a node until it is unpinned", Done)
            .body(schemas::new_leader),
        delete("/api/ring/pins/{shard}", ring_settings::unpin, Administrator, Linearizable)
            .describe("Unpin a shard's leader", Done),
        delete("/api/ring/shards/{shard}", lost_shards::retire, Administrator, Linearizable)
            .describe("Replace a shard that has lost its replicas, and delete its queues", Done),
        get("/api/ring/shards/{shard}/recovery", lost_shards::plan_recovery, Administrator, Linearizable)
            .describe("Describe how a lost shard would be recovered, and what that may lose", One(typed::<ShardRecovery>)),
        post("/api/ring/shards/{shard}/recovery", lost_shards::recover, Administrator, Linearizable)
            .describe("Restart a lost shard from its most up-to-date replica", One(typed::<ShardRecovery>)),
    ]
}

#[rustfmt::skip]
fn membership_routes() -> Vec<Route> {
    vec![
        post("/api/queues/quorum/replicas/on/{node}/grow", membership::grow, Administrator, Linearizable)
            .describe("Revive a drained node so that it receives replicas again", Done)
            .body(schemas::new_replicas),
        delete("/api/queues/quorum/replicas/on/{node}/shrink", membership::shrink, Administrator, Linearizable)
            .describe("Drain a node of its replicas and leaderships", Done)
            .query([FORCE_DRAIN]),
        get("/api/cluster", status::cluster, Monitor, Local)
            .describe("Get this node's view of the metadata group and its members", One(typed::<Cluster>))
            .query([Query::flag("health", "Include the health of each member that responds")]),
        post("/api/cluster/drain/{node}", membership::drain, Administrator, Linearizable)
            .describe("Drain a node of its replicas and leaderships", One(typed::<StartedDrain>))
            .query([FORCE_DRAIN]),
        post("/api/cluster/revive/{node}", membership::revive, Administrator, Linearizable)
            .describe("Revive a drained node so that it receives replicas again", One(typed::<Membership>)),
        post("/api/cluster/forget/{node}", membership::forget, Administrator, Linearizable)
            .describe("Permanently remove a node that is down from the cluster", One(typed::<ForgottenNode>))
            .query([Query::flag("force", "Proceed even if shards have no quorum without the node; their messages are lost")]),
    ]
}
