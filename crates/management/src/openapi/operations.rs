//! The table of API operations, one per line: method, path, access rule, summary, request schema
//! and response.
//!
//! Both the OpenAPI document and the authorization middleware read this table. A route that is
//! missing from it is refused.

use crate::auth::rights::AccessRule;
use axum::http::{HeaderValue, Method};

/// One HTTP method on one path.
#[derive(Debug)]
pub(super) struct Operation {
    /// The method in lowercase, as OpenAPI requires.
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) access_rule: AccessRule,
    pub(super) summary: &'static str,
    /// The name of the request body's schema, if the operation has a body.
    pub(super) body: Option<&'static str>,
    pub(super) response: ResponseKind,
}

/// The response of a successful operation. The strings are schema names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResponseKind {
    /// A single object.
    One(&'static str),
    /// An array that does not support pagination.
    Array(&'static str),
    /// An array, or one page of it.
    List(&'static str),
    /// 201 or 204.
    Put,
    /// 204.
    Done,
    /// 201 with a `Location` header.
    Bound,
    /// 204, or 200 with an import report.
    Imported,
    /// 200 or 503.
    Check,
    /// Text in the Prometheus format.
    Metrics,
}

impl Operation {
    /// Returns a unique operation id, built from the method and the path segments.
    pub(super) fn id(&self) -> String {
        let parts = self.path.trim_start_matches("/api").split('/');
        let words = parts
            .map(|part| part.trim_matches(['{', '}']).replace(['-', '.'], "_"))
            .filter(|word| !word.is_empty());
        let words: Vec<String> = words.collect();
        format!("{}_{}", self.method, words.join("_"))
    }

    /// Returns the OpenAPI tag, which is the first path segment after `/api`.
    pub(super) fn tag(&self) -> &'static str {
        let path = self.path.trim_start_matches("/api/");
        path.trim_start_matches('/')
            .split('/')
            .next()
            .unwrap_or_default()
    }
}

/// Returns the access rule for a method on one of the router's paths.
pub(crate) fn find_access_rule(method: &Method, path: &str) -> Option<AccessRule> {
    // OpenAPI writes a wildcard parameter like any other parameter.
    let path = path.replace("{*", "{");
    let method = match *method {
        Method::HEAD => &Method::GET,
        ref other => other,
    };
    let found = OPERATIONS.iter().find(|operation| {
        operation.path == path && method.as_str().eq_ignore_ascii_case(operation.method)
    });
    found.map(|operation| operation.access_rule)
}

/// Returns the `Allow` header for one of the router's paths, or `None` if it is not an API path.
pub(crate) fn allow_header(path: &str) -> Option<HeaderValue> {
    let path = path.replace("{*", "{");
    let of_path = OPERATIONS.iter().filter(|operation| operation.path == path);
    let methods = of_path.map(|operation| match operation.method {
        "get" => "HEAD, GET".to_owned(),
        other => other.to_uppercase(),
    });
    let methods = methods.reduce(|all, method| format!("{all}, {method}"))?;
    format!("{methods}, OPTIONS").parse().ok()
}

/// Returns whether a request lists the bindings of a queue or exchange that its path names.
pub(crate) fn lists_bindings_of_object(method: &Method, path: &str) -> bool {
    method.is_safe()
        && !path.ends_with("{vhost}")
        && OPERATIONS.iter().any(|operation| {
            operation.path == path && operation.response == ResponseKind::List("Binding")
        })
}

/// Returns whether a GET on one of the router's paths returns a single object.
pub(crate) fn returns_single_object(path: &str) -> bool {
    let mut of_path = OPERATIONS.iter().filter(|operation| operation.path == path);
    of_path.any(|operation| {
        operation.method == "get" && matches!(operation.response, ResponseKind::One(_))
    })
}

const fn get(
    path: &'static str,
    access_rule: AccessRule,
    summary: &'static str,
    response: ResponseKind,
) -> Operation {
    Operation {
        method: "get",
        path,
        access_rule,
        summary,
        body: None,
        response,
    }
}

const fn put(
    path: &'static str,
    access_rule: AccessRule,
    summary: &'static str,
    body: &'static str,
) -> Operation {
    Operation {
        method: "put",
        path,
        access_rule,
        summary,
        body: Some(body),
        response: ResponseKind::Put,
    }
}

const fn post(
    path: &'static str,
    access_rule: AccessRule,
    summary: &'static str,
    body: Option<&'static str>,
    response: ResponseKind,
) -> Operation {
    Operation {
        method: "post",
        path,
        access_rule,
        summary,
        body,
        response,
    }
}

const fn delete(path: &'static str, access_rule: AccessRule, summary: &'static str) -> Operation {
    Operation {
        method: "delete",
        path,
        access_rule,
        summary,
        body: None,
        response: ResponseKind::Done,
    }
}

/// A PUT that always responds with 204, whether or not the value was set before.
const fn set(
    path: &'static str,
    access_rule: AccessRule,
    summary: &'static str,
    body: &'static str,
) -> Operation {
    Operation {
        method: "put",
        path,
        access_rule,
        summary,
        body: Some(body),
        response: ResponseKind::Done,
    }
}

/// A PUT without a body.
const fn enable(path: &'static str, access_rule: AccessRule, summary: &'static str) -> Operation {
    Operation {
        method: "put",
        path,
        access_rule,
        summary,
        body: None,
        response: ResponseKind::Done,
    }
}

const fn limit(path: &'static str, access_rule: AccessRule, summary: &'static str) -> Operation {
    set(path, access_rule, summary, "NewLimit")
}

/// A leadership transfer, which responds with the state of the replicas.
const fn transfer(path: &'static str, access_rule: AccessRule, summary: &'static str) -> Operation {
    Operation {
        method: "put",
        path,
        access_rule,
        summary,
        body: Some("NewLeader"),
        response: ResponseKind::One("Replicas"),
    }
}

use AccessRule::{
    Administrator, Monitor, Policymaker, PolicymakerInVhost, Public, SelfOrAdministrator,
    SelfOrMonitor, User, Vhost, VhostOrMonitor,
};
use ResponseKind::{Array, Bound, Check, Done, Imported, List, Metrics, One};

#[rustfmt::skip]
pub(super) const OPERATIONS: &[Operation] = &[
    get("/api/log", Administrator, "Get recent lines of this node's log", One("Log")),
    get("/api/overview", User, "Get cluster-wide totals and rates", One("Overview")),
    get("/api/cluster-name", User, "Get the cluster name", One("Name")),
    set("/api/cluster-name", Administrator, "Set the cluster name", "NewName"),
    get("/api/nodes", Monitor, "List nodes", List("Node")),
    get("/api/nodes/{node}", Monitor, "Get a node", One("Node")),
    set("/api/nodes/{node}/log-level", Administrator, "Set a node's log level until it restarts", "NewLogLevel"),
    set("/api/nodes/{node}/watermarks", Administrator, "Set a node's memory and disk alarm thresholds until it restarts", "NewWatermarks"),
    get("/api/nodes/{node}/memory", Monitor, "Get a node's memory use", One("Memory")),
    get("/api/nodes/{node}/memory/relative", Monitor, "Get a node's memory use as percentages", One("Memory")),
    get("/api/extensions", User, "List management UI extensions (always empty)", Array("Nothing")),
    get("/api/feature-flags", User, "List the RabbitMQ feature flags that are always enabled", Array("FeatureFlag")),
    enable("/api/feature-flags/{name}/enable", Administrator, "Enable a feature flag; succeeds only for features that are always on, such as quorum_queue"),
    get("/api/deprecated-features", User, "List deprecated features (always empty)", Array("Nothing")),
    get("/api/deprecated-features/used", User, "List deprecated features in use (always empty)", Array("Nothing")),
    delete("/api/reset", Administrator, "Reset statistics (no effect: none are stored)"),
    delete("/api/reset/{node}", Administrator, "Reset a node's statistics (no effect: none are stored)"),
    get("/api/version", Public, "Get the RabbitMQ version that this API is compatible with", One("Version")),
    get("/api/whoami", User, "Get the authenticated user", One("Whoami")),
    get("/api/auth", Public, "Get the authentication settings", One("Auth")),
    post("/api/auth/explain", Administrator, "Try a login, and report each backend's result and the user's rights", Some("NewLogin"), One("LoginReport")),
    post("/api/auth/sso/authorize", Public, "Start a login at the identity provider", Some("NewSignOn"), One("SignOn")),
    post("/api/auth/sso/token", Public, "Exchange the identity provider's authorization code or refresh token for an access token", Some("NewGrant"), One("SignOnTokens")),
    get("/api/auth/attempts/{node}", Monitor, "List a node's login attempts by protocol", Array("LoginAttempts")),
    delete("/api/auth/attempts/{node}", Administrator, "Reset a node's login attempt counters"),
    get("/api/auth/attempts/{node}/source", Monitor, "List a node's login attempts by address and user (not tracked; always empty)", Array("LoginAttempts")),
    delete("/api/auth/attempts/{node}/source", Administrator, "Reset a node's login attempt counters"),
    get("/api/openapi.json", Public, "Get this OpenAPI document", One("Document")),
    get("/api/health", Public, "Check that this node is serving clients", Check),
    get("/api/health/checks/alarms", User, "Check that no node has a resource alarm", Check),
    get("/api/health/checks/local-alarms", User, "Check that this node has no resource alarm", Check),
    get("/api/health/checks/parked-messages", User, "Check that no queue has parked messages", Check),
    get("/api/health/checks/certificate-expiration/{within}/{unit}", User, "Check that no certificate of this node expires within the given period", Check),
    get("/api/health/checks/port-listener/{port}", User, "Check that this node listens on a port", Check),
    get("/api/health/checks/protocol-listener/{protocol}", User, "Check that this node has listeners for a comma-separated list of protocols", Check),
    get("/api/health/checks/virtual-hosts", User, "Check that the virtual hosts on this node are available", Check),
    get("/api/health/checks/node-is-quorum-critical", User, "Check that the cluster and all queues would keep their quorum without this node", Check),
    get("/api/health/checks/node-is-mirror-sync-critical", User, "Check mirror synchronization (always passes: there are no mirrored queues)", Check),
    get("/api/health/checks/below-node-connection-limit", Public, "Check that the node has file descriptors left for AMQP connections", Check),
    get("/api/health/checks/ready-to-serve-clients", Public, "Check that this node is serving clients", Check),
    get("/api/health/checks/is-in-service", Public, "Check that this node is serving clients", Check),
    get("/api/health/checks/metadata-store/initialized", User, "Check that this node belongs to a cluster", Check),
    get("/api/health/checks/metadata-store/initialized/with-data", User, "Check that the metadata contains a virtual host and a user", Check),
    get("/api/health/checks/reached-target-cluster-size", Public, "Check that at least as many nodes are up as there are bootstrap members", Check),
    get("/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts", User, "Check that all quorum queues have a leader", Check),
    get("/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern}", User, "Check that all quorum queues matching a pattern have a leader", Check),
    get("/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}", VhostOrMonitor, "Check that all quorum queues in a virtual host have a leader", Check),
    get("/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}", VhostOrMonitor, "Check that all quorum queues in a virtual host matching a pattern have a leader", Check),
    get("/api/healthchecks/node", User, "Check that this node is serving clients and has no alarm", Check),
    get("/api/healthchecks/node/{node}", User, "Check that a node is serving clients and has no alarm", Check),
    get("/api/aliveness-test/{vhost}", Vhost, "Open a channel and, if the user has permission, send a message through a queue", One("Passed")),
    get("/metrics", Public, "Get this node's Prometheus metrics", Metrics),
    get("/metrics/per-object", Public, "Get per-queue metrics of this node, up to http.metrics_objects_max queues", Metrics),

    get("/api/all-configuration", Administrator, "Export all definitions (legacy path)", One("Definitions")),
    post("/api/all-configuration", Administrator, "Import definitions (legacy path)", Some("Definitions"), Imported),
    get("/api/definitions", Administrator, "Export all definitions", One("Definitions")),
    post("/api/definitions", Administrator, "Import definitions", Some("Definitions"), Imported),
    get("/api/definitions/{vhost}", Administrator, "Export the definitions of a virtual host", One("Definitions")),
    post("/api/definitions/{vhost}", Administrator, "Import definitions into a virtual host", Some("Definitions"), Imported),

    get("/api/connections", User, "List client connections", List("Connection")),
    get("/api/connections/{name}", SelfOrMonitor, "Get a connection", One("Connection")),
    delete("/api/connections/{name}", SelfOrAdministrator, "Close a connection; the X-Reason header gives the reason"),
    get("/api/connections/{name}/channels", SelfOrMonitor, "List a connection's channels", List("Channel")),
    get("/api/connections/username/{user}", SelfOrMonitor, "List a user's connections", List("Connection")),
    delete("/api/connections/username/{user}", SelfOrAdministrator, "Close all connections of a user"),
    get("/api/users/{user}/connections", SelfOrMonitor, "List a user's connections", List("Connection")),
    delete("/api/users/{user}/connections", SelfOrAdministrator, "Close all connections of a user"),
    get("/api/vhosts/{vhost}/connections", Vhost, "List connections to a virtual host", List("Connection")),
    get("/api/channels", User, "List channels", List("Channel")),
    get("/api/channels/{name}", SelfOrMonitor, "Get a channel", One("Channel")),
    get("/api/vhosts/{vhost}/channels", Vhost, "List channels in a virtual host", List("Channel")),
    get("/api/consumers", User, "List consumers", List("Consumer")),
    get("/api/consumers/{vhost}", VhostOrMonitor, "List consumers in a virtual host", List("Consumer")),

    get("/api/exchanges", User, "List exchanges", List("Exchange")),
    get("/api/exchanges/{vhost}", Vhost, "List exchanges in a virtual host", List("Exchange")),
    get("/api/exchanges/{vhost}/{exchange}", Vhost, "Get an exchange", One("Exchange")),
    put("/api/exchanges/{vhost}/{exchange}", Vhost, "Declare an exchange", "NewExchange"),
    delete("/api/exchanges/{vhost}/{exchange}", Vhost, "Delete an exchange"),
    get("/api/exchanges/{vhost}/{exchange}/bindings/source", Vhost, "List bindings from an exchange", List("Binding")),
    get("/api/exchanges/{vhost}/{exchange}/bindings/destination", Vhost, "List bindings to an exchange", List("Binding")),
    post("/api/exchanges/{vhost}/{exchange}/publish", Vhost, "Publish a message (for testing)", Some("NewMessage"), One("Routed")),
    get("/api/queues", User, "List queues", List("Queue")),
    get("/api/queues/detailed", User, "List queues (alias of /api/queues)", List("Queue")),
    get("/api/queues/{vhost}", Vhost, "List queues in a virtual host", List("Queue")),
    get("/api/queues/{vhost}/{queue}", Vhost, "Get a queue", One("Queue")),
    put("/api/queues/{vhost}/{queue}", Vhost, "Declare a queue", "NewQueue"),
    delete("/api/queues/{vhost}/{queue}", Vhost, "Delete a queue"),
    get("/api/queues/{vhost}/{queue}/bindings", Vhost, "List bindings to a queue", List("Binding")),
    delete("/api/queues/{vhost}/{queue}/contents", Vhost, "Purge a queue's ready, delayed and parked messages"),
    post("/api/queues/{vhost}/{queue}/get", Vhost, "Get messages from a queue (for testing)", Some("NewGet"), Array("Message")),
    Operation { method: "put", ..delete("/api/queues/{vhost}/{queue}/pause", Vhost, "Pause a queue's deliveries; publishing continues") },
    delete("/api/queues/{vhost}/{queue}/pause", Vhost, "Resume a paused queue"),
    get("/api/queues/{vhost}/{queue}/messages", Vhost, "Browse the first `count` ready messages without consuming them", Array("Peeked")),
    post("/api/queues/{vhost}/{queue}/move", Vhost, "Move ready messages to another queue", Some("NewMove"), One("Moved")),
    post("/api/queues/{vhost}/{queue}/import", Administrator, "Append the messages of an offline export to a queue, without routing them", Some("NewMessages"), Done),
    post("/api/queues/{vhost}/{queue}/return", Vhost, "Return dead letters to the queues from which they were last dead-lettered", Some("NewReturn"), One("Moved")),
    get("/api/queues/{vhost}/{queue}/parked", Vhost, "Browse the first `count` parked messages, with the reason for each", Array("Peeked")),
    Operation { response: One("Moved"), ..delete("/api/queues/{vhost}/{queue}/parked", Vhost, "Delete the parked messages") },
    post("/api/queues/{vhost}/{queue}/parked/return", Vhost, "Make the parked messages ready again", None, One("Moved")),
    post("/api/queues/{vhost}/{queue}/parked/move", Vhost, "Move parked messages to another queue", Some("NewMove"), One("Moved")),
    get("/api/streams", User, "List streams with their offsets and consumer lag", List("Stream")),
    get("/api/streams/{vhost}", Vhost, "List streams in a virtual host", List("Stream")),
    get("/api/streams/{vhost}/{queue}", Vhost, "Get a stream with its consumers, stored offsets and publishers", One("Stream")),
    post("/api/streams/{vhost}/{queue}/truncate", Vhost, "Delete a stream's messages before an offset, or all", Some("NewTruncation"), One("Truncated")),
    set("/api/streams/{vhost}/{queue}/offsets/{name}", Vhost, "Store a consumer's offset", "NewOffset"),
    delete("/api/streams/{vhost}/{queue}/offsets/{name}", Vhost, "Delete a stored offset"),
    get("/api/stream/connections", User, "List stream protocol connections", List("Connection")),
    get("/api/stream/connections/{vhost}", VhostOrMonitor, "List stream protocol connections in a virtual host", List("Connection")),
    get("/api/stream/connections/{vhost}/{name}", VhostOrMonitor, "Get a stream protocol connection", One("Connection")),
    get("/api/stream/connections/{vhost}/{name}/publishers", VhostOrMonitor, "List a stream protocol connection's publishers", List("StreamPublisher")),
    get("/api/stream/connections/{vhost}/{name}/consumers", VhostOrMonitor, "List a stream protocol connection's consumers", List("StreamConsumer")),
    get("/api/stream/publishers", User, "List stream protocol publishers", List("StreamPublisher")),
    get("/api/stream/publishers/{vhost}", VhostOrMonitor, "List stream protocol publishers in a virtual host", List("StreamPublisher")),
    get("/api/stream/publishers/{vhost}/{queue}", VhostOrMonitor, "List a stream's stream protocol publishers", List("StreamPublisher")),
    get("/api/stream/consumers", User, "List stream protocol consumers", List("StreamConsumer")),
    get("/api/stream/consumers/{vhost}", VhostOrMonitor, "List stream protocol consumers in a virtual host", List("StreamConsumer")),
    get("/api/stream/{vhost}/{queue}/tracking", Vhost, "Get a stream's stored offsets and publisher sequences", One("Tracking")),
    get("/api/stream/super-streams", User, "List super streams", List("SuperStream")),
    get("/api/stream/super-streams/{vhost}", Vhost, "List super streams in a virtual host", List("SuperStream")),
    set("/api/stream/super-streams/{vhost}/{name}", Vhost, "Create a super stream and its partitions", "NewSuperStream"),
    delete("/api/stream/super-streams/{vhost}/{name}", Vhost, "Delete a super stream and its partitions"),
    get("/api/queues/quorum/{vhost}/{queue}/status", Vhost, "Get a queue's replicas and leader", One("Replicas")),
    transfer("/api/queues/quorum/{vhost}/{queue}/leader", Administrator, "Transfer leadership of a queue's shard to a node that has a replica"),
    post("/api/queues/quorum/replicas/on/{node}/grow", Administrator, "Revive a drained node so that it receives replicas again", Some("NewReplicas"), Done),
    delete("/api/queues/quorum/replicas/on/{node}/shrink", Administrator, "Drain a node of its replicas and leaderships"),
    post("/api/queues/{vhost}/{queue}/actions", Administrator, "Start or cancel mirror synchronization (no effect: there are no mirrored queues)", Some("NewAction"), Done),
    post("/api/rebalance/queues", Administrator, "Return each shard's leadership to the node that the placement ring prefers", None, Done),
    get("/api/bindings", User, "List bindings", List("Binding")),
    get("/api/bindings/{vhost}", Vhost, "List bindings in a virtual host", List("Binding")),
    get("/api/bindings/{vhost}/e/{source}/{kind}/{destination}", Vhost, "List bindings between a source and a destination", List("Binding")),
    post("/api/bindings/{vhost}/e/{source}/{kind}/{destination}", Vhost, "Create a binding", Some("NewBinding"), Bound),
    get("/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{properties_key}", Vhost, "Get a binding", One("Binding")),
    delete("/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{properties_key}", Vhost, "Delete a binding"),

    get("/api/vhosts", User, "List virtual hosts", List("Vhost")),
    get("/api/vhosts/{vhost}", VhostOrMonitor, "Get a virtual host", One("Vhost")),
    put("/api/vhosts/{vhost}", Administrator, "Create or update a virtual host", "NewVhost"),
    delete("/api/vhosts/{vhost}", Administrator, "Delete a virtual host and its contents"),
    post("/api/vhosts/{vhost}/start/{node}", Administrator, "Start a virtual host on a node (no effect: virtual hosts run on every running node)", None, Done),
    post("/api/vhosts/{vhost}/deletion/protection", Administrator, "Protect a virtual host from deletion", None, Done),
    delete("/api/vhosts/{vhost}/deletion/protection", Administrator, "Remove a virtual host's deletion protection"),
    get("/api/vhosts/{vhost}/permissions", Administrator, "List permissions in a virtual host", List("Permission")),
    get("/api/vhosts/{vhost}/topic-permissions", Administrator, "List topic permissions in a virtual host", List("TopicPermission")),
    get("/api/users", Administrator, "List users", List("User")),
    get("/api/users/without-permissions", Administrator, "List users without permissions in any virtual host", List("User")),
    post("/api/users/bulk-delete", Administrator, "Delete several users", Some("OldUsers"), Done),
    get("/api/users/{user}", Administrator, "Get a user", One("User")),
    put("/api/users/{user}", Administrator, "Create or update a user", "NewUser"),
    delete("/api/users/{user}", Administrator, "Delete a user"),
    get("/api/users/{user}/permissions", Administrator, "List a user's permissions", List("Permission")),
    get("/api/users/{user}/topic-permissions", Administrator, "List a user's topic permissions", List("TopicPermission")),
    get("/api/permissions", Administrator, "List permissions", List("Permission")),
    get("/api/permissions/{vhost}/{user}", Administrator, "Get a user's permissions in a virtual host", One("Permission")),
    put("/api/permissions/{vhost}/{user}", Administrator, "Set a user's permissions in a virtual host", "NewPermission"),
    delete("/api/permissions/{vhost}/{user}", Administrator, "Clear a user's permissions in a virtual host"),
    get("/api/topic-permissions", Administrator, "List topic permissions", List("TopicPermission")),
    get("/api/topic-permissions/{vhost}/{user}", Administrator, "List a user's topic permissions in a virtual host; 404 if there are none", List("TopicPermission")),
    put("/api/topic-permissions/{vhost}/{user}", Administrator, "Set a user's topic permission for an exchange", "NewTopicPermission"),
    delete("/api/topic-permissions/{vhost}/{user}", Administrator, "Clear a user's topic permissions in a virtual host"),
    delete("/api/topic-permissions/{vhost}/{user}/{exchange}", Administrator, "Clear a user's topic permission for an exchange"),

    get("/api/policies", User, "List policies", List("Policy")),
    get("/api/policies/{vhost}", Vhost, "List policies in a virtual host", List("Policy")),
    get("/api/policies/{vhost}/{name}", Vhost, "Get a policy", One("Policy")),
    put("/api/policies/{vhost}/{name}", PolicymakerInVhost, "Create or update a policy", "NewPolicy"),
    delete("/api/policies/{vhost}/{name}", PolicymakerInVhost, "Delete a policy"),
    get("/api/operator-policies", User, "List operator policies", List("Policy")),
    get("/api/operator-policies/{vhost}", Vhost, "List operator policies in a virtual host", List("Policy")),
    get("/api/operator-policies/{vhost}/{name}", Vhost, "Get an operator policy", One("Policy")),
    put("/api/operator-policies/{vhost}/{name}", Administrator, "Create or update an operator policy", "NewPolicy"),
    delete("/api/operator-policies/{vhost}/{name}", Administrator, "Delete an operator policy"),
    get("/api/parameters", Policymaker, "List parameters", List("Parameter")),
    get("/api/parameters/{component}", Policymaker, "List a component's parameters", List("Parameter")),
    get("/api/parameters/{component}/{vhost}", PolicymakerInVhost, "List a component's parameters in a virtual host", List("Parameter")),
    get("/api/parameters/{component}/{vhost}/{name}", PolicymakerInVhost, "Get a parameter", One("Parameter")),
    put("/api/parameters/{component}/{vhost}/{name}", PolicymakerInVhost, "Set a parameter", "NewParameter"),
    delete("/api/parameters/{component}/{vhost}/{name}", PolicymakerInVhost, "Delete a parameter"),
    get("/api/shovels", Monitor, "List shovels with their status", List("Shovel")),
    get("/api/shovels/{vhost}", Monitor, "List the shovels of a virtual host with their status", List("Shovel")),
    get("/api/shovels/vhost/{vhost}/{name}", PolicymakerInVhost, "Get the definition of a shovel", One("Parameter")),
    delete("/api/shovels/vhost/{vhost}/{name}", PolicymakerInVhost, "Delete a shovel"),
    delete("/api/shovels/vhost/{vhost}/{name}/restart", PolicymakerInVhost, "Restart a shovel"),
    enable("/api/shovels/vhost/{vhost}/{name}/pause", PolicymakerInVhost, "Pause a shovel"),
    enable("/api/shovels/vhost/{vhost}/{name}/resume", PolicymakerInVhost, "Start a paused shovel"),
    enable("/api/shovels/{vhost}/{name}/pause", PolicymakerInVhost, "Pause a shovel, with LavinMQ's path"),
    enable("/api/shovels/{vhost}/{name}/resume", PolicymakerInVhost, "Start a paused shovel, with LavinMQ's path"),
    get("/api/federation-links", Monitor, "List federation links with their status", List("FederationLink")),
    get("/api/federation-links/state/down", Monitor, "List the federation links that are not running", List("FederationLink")),
    get("/api/federation-links/{vhost}", Monitor, "List the federation links of a virtual host", List("FederationLink")),
    get("/api/federation-links/{vhost}/state/down", Monitor, "List the federation links of a virtual host that are not running", List("FederationLink")),
    delete("/api/federation-links/vhost/{vhost}/{id}/{node}/restart", PolicymakerInVhost, "Restart a federation link"),
    get("/api/federation-upstreams", Monitor, "List federation upstreams with their state", List("FederationUpstream")),
    enable("/api/federation-upstreams/{vhost}/{name}/pause", PolicymakerInVhost, "Pause the links of a federation upstream"),
    enable("/api/federation-upstreams/{vhost}/{name}/resume", PolicymakerInVhost, "Start the links of a paused federation upstream"),
    get("/api/health/checks/links", Monitor, "Check that no shovel or federation link has failed", Check),
    get("/api/global-parameters", Policymaker, "List global parameters", List("GlobalParameter")),
    get("/api/global-parameters/{name}", Policymaker, "Get a global parameter", One("GlobalParameter")),
    put("/api/global-parameters/{name}", Policymaker, "Set a global parameter", "NewParameter"),
    delete("/api/global-parameters/{name}", Policymaker, "Delete a global parameter"),
    get("/api/vhost-limits", User, "List virtual host limits", List("VhostLimits")),
    get("/api/vhost-limits/{vhost}", VhostOrMonitor, "Get a virtual host's limits", List("VhostLimits")),
    limit("/api/vhost-limits/{vhost}/{name}", Administrator, "Set a virtual host limit"),
    delete("/api/vhost-limits/{vhost}/{name}", Administrator, "Clear a virtual host limit"),
    get("/api/user-limits", Administrator, "List user limits", List("UserLimits")),
    get("/api/user-limits/{user}", SelfOrMonitor, "Get a user's limits", List("UserLimits")),
    limit("/api/user-limits/{user}/{name}", Administrator, "Set a user limit"),
    delete("/api/user-limits/{user}/{name}", Administrator, "Clear a user limit"),

    get("/api/cluster", Monitor, "Get this node's view of the metadata group and its members", One("Cluster")),
    get("/api/doctor", User, "List the cluster's problems with their remedies, most severe first", One("Findings")),
    post("/api/cluster/drain/{node}", Administrator, "Drain a node of its replicas and leaderships", None, One("Membership")),
    post("/api/cluster/revive/{node}", Administrator, "Revive a drained node so that it receives replicas again", None, One("Membership")),
    post("/api/cluster/forget/{node}", Administrator, "Permanently remove a node that is down from the cluster", None, One("Membership")),
    get("/api/ring/plan", Monitor, "List pending replica and leadership moves", One("Plan")),
    get("/api/ring", Monitor, "Get the shards with their replicas and leaders", One("Ring")),
    set("/api/ring/settings/{name}", Administrator, "Set the placement setting replicas, shards or shards-per-node", "NewRingSetting"),
    set("/api/ring/pins/{shard}", Administrator, "Pin a shard's leader to a node until it is unpinned", "NewLeader"),
    delete("/api/ring/pins/{shard}", Administrator, "Unpin a shard's leader"),
    delete("/api/ring/shards/{shard}", Administrator, "Replace a shard that has lost its replicas, and delete its queues"),
    get("/api/ring/shards/{shard}/recovery", Administrator, "Describe how a lost shard would be recovered, and what that may lose", One("ShardRecovery")),
    post("/api/ring/shards/{shard}/recovery", Administrator, "Restart a lost shard from its most up-to-date replica", None, One("ShardRecovery")),
    get("/api/routing/digest", User, "Get the routing table's digest and applied index", One("Digest")),
    get("/api/routing/diff", Monitor, "Compare the routing tables of all nodes", One("Diff")),
    get("/api/routing/explain", User, "Explain how a message would be routed", One("Explanation")),

    post("/api/session", User, "Exchange the password for an expiring token that every node accepts", None, One("Token")),
    get("/api/session", User, "Get the authenticated user and the virtual hosts that the user may access", One("Session")),
    delete("/api/session", User, "Revoke the request's token"),
    get("/api/session/permissions/{vhost}", Vhost, "Check which of the given names the user may configure, write and read", One("Permitted")),
    get("/api/history", User, "Get message rates and queue lengths of up to 24 hours", One("History")),
    get("/api/totals/{vhost}", Vhost, "Get the message totals of a virtual host as far as the reachable nodes know them", One("Totals")),
    get("/api/ring/preview/drain/{node}", Monitor, "Predict the moves that draining a node would cause", One("MovePreview")),
    get("/api/ring/preview/revive/{node}", Monitor, "Predict the moves that reviving a drained node would cause", One("MovePreview")),
    get("/api/ring/preview/rebalance", Monitor, "Predict the moves that rebalancing leaders would cause", One("MovePreview")),
    get("/api/topology/{vhost}", Vhost, "Get the busiest exchanges and their binding destinations", One("Topology")),
    get("/api/policy-preview/{vhost}", PolicymakerInVhost, "List the queues and exchanges that a policy would match", One("Preview")),
    get("/api/ring/what-if/{node}", Monitor, "Predict the shard leaders after a running node fails or a stopped node returns", One("WhatIf")),
];
