//! The routes for health checks, and the stubs that RabbitMQ's tools expect.

use super::{checks, quorum, schemas, stop_turn};
use crate::auth::rights::AccessRule::{Administrator, Public, User, Vhost, VhostOrMonitor};
use crate::route::Consistency::{Linearizable, Local};
use crate::route::ResponseKind::{Array, Check, Done, One};
use crate::route::query::Query;
use crate::route::schema::{object, row, table, text, typed};
use crate::route::{Budget, Route, delete, get, post};
use warren_api_types::cluster::StopTurn;
use warren_api_types::doctor::Alarms;

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/api/extensions", checks::empty_list, User, Local)
            .describe("List management UI extensions (always empty)", Array(table)),
        get("/api/deprecated-features", checks::empty_list, User, Local)
            .describe("List deprecated features (always empty)", Array(table)),
        get("/api/deprecated-features/used", checks::empty_list, User, Local)
            .describe("List deprecated features in use (always empty)", Array(table)),
        delete("/api/reset", checks::reset, Administrator, Local)
            .describe("Reset statistics (no effect: none are stored)", Done),
        delete("/api/reset/{node}", checks::reset, Administrator, Local)
            .describe("Reset a node's statistics (no effect: none are stored)", Done),
        get("/api/version", checks::version, Public, Local)
            .describe("Get the RabbitMQ version that this API is compatible with", One(text)),
        get("/api/health", checks::health, Public, Local)
            .describe("Check that this node is serving clients", Check(object))
            .query([
                Query::flag("allow_drained", "Pass on a drained node, which still serves the clients that connect to it"),
                Query::flag("caught_up", "Also fail until this node's replicas have caught up after its start"),
            ]),
        post("/api/cluster/stop-turn", stop_turn::request, Administrator, Local)
            .describe("Ask for this node's turn to stop without the loss of a quorum", One(typed::<StopTurn>)),
        delete("/api/cluster/stop-turn", stop_turn::cancel, Administrator, Local)
            .describe("Give up this node's turn to stop", Done),
        get("/api/health/checks/alarms", checks::alarms, User, Local)
            .describe("Check that no node has a resource alarm", Check(row::<Alarms>)),
        get("/api/health/checks/local-alarms", checks::local_alarms, User, Local)
            .describe("Check that this node has no resource alarm", Check(row::<Alarms>)),
        get("/api/health/checks/certificate-expiration/{within}/{unit}", checks::certificate_expiration, User, Local)
            .describe("Check that no certificate of this node expires within the given period", Check(schemas::expiring_certificates)),
        get("/api/health/checks/port-listener/{port}", checks::port_listener, User, Local)
            .describe("Check that this node listens on a port", Check(schemas::ports)),
        get("/api/health/checks/protocol-listener/{*protocol}", checks::protocol_listener, User, Local)
            .describe("Check that this node has listeners for a comma-separated list of protocols", Check(schemas::protocols)),
        get("/api/health/checks/virtual-hosts", checks::virtual_hosts, User, Local)
            .describe("Check that the virtual hosts on this node are available", Check(schemas::stopped_vhosts)),
        get("/api/health/checks/node-is-quorum-critical", quorum::critical, User, Local)
            .describe("Check that the cluster and all queues would keep their quorum without this node", Check(schemas::quorum_loss)),
        get("/api/health/checks/node-is-mirror-sync-critical", checks::mirror_sync_critical, User, Local)
            .describe("Check mirror synchronization (always passes: there are no mirrored queues)", Check(object)),
        get("/api/health/checks/below-node-connection-limit", checks::below_connection_limit, Public, Local)
            .describe("Check that the node has file descriptors left for AMQP connections", Check(object)),
        get("/api/health/checks/ready-to-serve-clients", checks::ready, Public, Local)
            .describe("Check that this node is serving clients", Check(object)),
        get("/api/health/checks/is-in-service", checks::ready, Public, Local)
            .describe("Check that this node is serving clients", Check(object)),
        get("/api/health/checks/metadata-store/initialized", checks::store_initialized, User, Local)
            .describe("Check that this node belongs to a cluster", Check(object)),
        get("/api/health/checks/metadata-store/initialized/with-data", checks::store_with_data, User, Local)
            .describe("Check that the metadata contains a virtual host and a user", Check(object)),
        get("/api/health/checks/reached-target-cluster-size", checks::target_size, Public, Local)
            .describe("Check that at least as many nodes are up as there are bootstrap members", Check(schemas::cluster_size)),
        get("/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts", quorum::leaders, User, Local)
            .describe("Check that all quorum queues have a leader", Check(schemas::leaderless_queues)),
        get("/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern}", quorum::leaders, User, Local)
            .describe("Check that all quorum queues matching a pattern have a leader", Check(schemas::leaderless_queues)),
        get("/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}", quorum::leaders, VhostOrMonitor, Local)
            .describe("Check that all quorum queues in a virtual host have a leader", Check(schemas::leaderless_queues)),
        get("/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}", quorum::leaders, VhostOrMonitor, Local)
            .describe("Check that all quorum queues in a virtual host matching a pattern have a leader", Check(schemas::leaderless_queues)),
        get("/api/healthchecks/node", checks::node_health, User, Local)
            .describe("Check that this node is serving clients and has no alarm", Check(object)),
        get("/api/healthchecks/node/{node}", checks::health_of_node, User, Local)
            .describe("Check that a node is serving clients and has no alarm", Check(object)),
        get("/api/aliveness-test/{vhost}", checks::aliveness, Vhost, Linearizable)
            .describe("Open a channel and, if the user has permission, send a message through a queue", One(schemas::passed))
            .budget(Budget::Session),
    ]
}
