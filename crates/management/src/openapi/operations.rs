//! The operations, one a line: method, path, who may use it, what it does, what it takes, what it
//! answers.

use crate::rights::AccessRule;
use axum::http::Method;

/// One method of one path.
#[derive(Debug)]
pub(super) struct Operation {
    /// In small letters, as OpenAPI has it.
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) access_rule: AccessRule,
    pub(super) summary: &'static str,
    /// The schema of its body, if it takes one.
    pub(super) body: Option<&'static str>,
    pub(super) response: ResponseKind,
}

/// The answer on success; schemas by their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResponseKind {
    /// An object.
    One(&'static str),
    /// Objects, all of them.
    Array(&'static str),
    /// Objects, all of them or a page.
    List(&'static str),
    /// 201 or 204.
    Put,
    /// 204.
    Done,
    /// 201 with a place.
    Bound,
    /// 204, or 200 with counts.
    Imported,
    /// 200 or 503.
    Check,
    /// A text for Prometheus.
    Metrics,
}

impl Operation {
    /// Unique: the method and the path's parts.
    pub(super) fn id(&self) -> String {
        let parts = self.path.trim_start_matches("/api").split('/');
        let words = parts
            .map(|part| part.trim_matches(['{', '}']).replace(['-', '.'], "_"))
            .filter(|word| !word.is_empty());
        let words: Vec<String> = words.collect();
        format!("{}_{}", self.method, words.join("_"))
    }

    /// The operation's subject: the first part of its path.
    pub(super) fn tag(&self) -> &'static str {
        let path = self.path.trim_start_matches("/api/");
        path.trim_start_matches('/')
            .split('/')
            .next()
            .unwrap_or_default()
    }
}

/// The right to a method of one of the router's paths.
pub(crate) fn find_access_rule(method: &Method, path: &str) -> Option<AccessRule> {
    // A name that takes the rest of a path is a name like any other here.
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

/// Whether a GET of one of the router's paths answers with a single object.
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

/// Something that is set: there is no telling whether it was before.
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

/// Something that is put without more words.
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

/// A leadership that is given to another: answered with what is known of the replicas.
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
    get("/api/log", Administrator, "The last lines of this node's log", One("Log")),
    get("/api/overview", User, "What there is, in numbers", One("Overview")),
    get("/api/cluster-name", User, "The cluster's name", One("Name")),
    set("/api/cluster-name", Administrator, "Gives the cluster another name", "NewName"),
    get("/api/nodes", Monitor, "The nodes", List("Node")),
    get("/api/nodes/{node}", Monitor, "A node", One("Node")),
    set("/api/nodes/{node}/watermarks", Administrator, "Sets the limits of a node's memory and disk alarms, until it is started again", "NewWatermarks"),
    get("/api/nodes/{node}/memory", Monitor, "How much memory a node takes", One("Memory")),
    get("/api/nodes/{node}/memory/relative", Monitor, "How much memory a node takes, in percent", One("Memory")),
    get("/api/extensions", User, "Extensions of the web page, of which there are none", Array("Nothing")),
    get("/api/feature-flags", User, "Feature flags, of which there are none", Array("Nothing")),
    enable("/api/feature-flags/{name}/enable", Administrator, "Succeeds for a feature that is always on, such as quorum_queue, and refuses others"),
    get("/api/deprecated-features", User, "Deprecated features, of which there are none", Array("Nothing")),
    get("/api/deprecated-features/used", User, "Deprecated features that are used, of which there are none", Array("Nothing")),
    delete("/api/reset", Administrator, "Forgets statistics, of which none are kept: changes nothing"),
    delete("/api/reset/{node}", Administrator, "The same of one node"),
    get("/api/version", Public, "The release of RabbitMQ that this API is that of", One("Version")),
    get("/api/whoami", User, "Who has logged in", One("Whoami")),
    get("/api/auth", Public, "How to log in", One("Auth")),
    get("/api/auth/attempts/{node}", Monitor, "How many logins were tried at a node, by protocol", Array("LoginAttempts")),
    delete("/api/auth/attempts/{node}", Administrator, "Lets a node count logins anew"),
    get("/api/auth/attempts/{node}/source", Monitor, "The same by address and user, which is not counted: an empty list", Array("LoginAttempts")),
    delete("/api/auth/attempts/{node}/source", Administrator, "Lets a node count logins anew"),
    get("/api/openapi.json", Public, "This document", One("Document")),
    get("/api/health", Public, "Whether this node serves clients", Check),
    get("/api/health/checks/alarms", User, "Whether publishers are blocked anywhere", Check),
    get("/api/health/checks/local-alarms", User, "Whether publishers are blocked on this node", Check),
    get("/api/health/checks/parked-messages", User, "Fails while a queue has parked messages", Check),
    get("/api/health/checks/certificate-expiration/{within}/{unit}", User, "Whether a certificate of this node expires within a time", Check),
    get("/api/health/checks/port-listener/{port}", User, "Whether this node listens at a port", Check),
    get("/api/health/checks/protocol-listener/{protocol}", User, "Whether this node listens for protocols, divided by commas", Check),
    get("/api/health/checks/virtual-hosts", User, "Whether clients can use the virtual hosts on this node", Check),
    get("/api/health/checks/node-is-quorum-critical", User, "Whether the cluster or any queue would lose its majority without this node", Check),
    get("/api/health/checks/node-is-mirror-sync-critical", User, "There are no mirrored queues: always passes", Check),
    get("/api/health/checks/below-node-connection-limit", Public, "There is no such limit: always passes", Check),
    get("/api/health/checks/ready-to-serve-clients", Public, "Whether this node serves clients", Check),
    get("/api/health/checks/is-in-service", Public, "Whether this node serves clients", Check),
    get("/api/health/checks/metadata-store/initialized", User, "Whether this node is part of a cluster", Check),
    get("/api/health/checks/metadata-store/initialized/with-data", User, "Whether it also has a virtual host and a user", Check),
    get("/api/health/checks/reached-target-cluster-size", Public, "Whether as many nodes are up as the cluster is founded with", Check),
    get("/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts", User, "Whether all quorum queues have leaders", Check),
    get("/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern}", User, "Whether those have whose names fit", Check),
    get("/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}", VhostOrMonitor, "Whether those of a virtual host have", Check),
    get("/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}", VhostOrMonitor, "Whether those of a virtual host have whose names fit", Check),
    get("/api/healthchecks/node", User, "Whether this node serves clients and has no alarm", Check),
    get("/api/healthchecks/node/{node}", User, "The same of any node", Check),
    get("/api/aliveness-test/{vhost}", Vhost, "Opens a channel, and sends a message through a queue if the user may", One("Passed")),
    get("/metrics", Public, "This node's numbers for Prometheus", Metrics),
    get("/metrics/per-object", Public, "This node's queues one by one, as many as http.metrics_objects_max allows", Metrics),

    get("/api/all-configuration", Administrator, "All definitions, by their old name", One("Definitions")),
    post("/api/all-configuration", Administrator, "Imports definitions, by their old name", Some("Definitions"), Imported),
    get("/api/definitions", Administrator, "All definitions, for an import elsewhere", One("Definitions")),
    post("/api/definitions", Administrator, "Imports definitions", Some("Definitions"), Imported),
    get("/api/definitions/{vhost}", Administrator, "The definitions of a virtual host", One("Definitions")),
    post("/api/definitions/{vhost}", Administrator, "Imports definitions into a virtual host", Some("Definitions"), Imported),

    get("/api/connections", User, "Client connections", List("Connection")),
    get("/api/connections/{name}", SelfOrMonitor, "A connection", One("Connection")),
    delete("/api/connections/{name}", SelfOrAdministrator, "Closes a connection; the header X-Reason says why"),
    get("/api/connections/{name}/channels", SelfOrMonitor, "Channels of a connection", List("Channel")),
    get("/api/connections/username/{user}", SelfOrMonitor, "Connections of a user", List("Connection")),
    delete("/api/connections/username/{user}", SelfOrAdministrator, "Closes all connections of a user"),
    get("/api/users/{user}/connections", SelfOrMonitor, "Connections of a user", List("Connection")),
    delete("/api/users/{user}/connections", SelfOrAdministrator, "Closes all connections of a user"),
    get("/api/vhosts/{vhost}/connections", Vhost, "Connections to a virtual host", List("Connection")),
    get("/api/channels", User, "Channels", List("Channel")),
    get("/api/channels/{name}", SelfOrMonitor, "A channel", One("Channel")),
    get("/api/vhosts/{vhost}/channels", Vhost, "Channels in a virtual host", List("Channel")),
    get("/api/consumers", User, "Consumers", List("Consumer")),
    get("/api/consumers/{vhost}", VhostOrMonitor, "Consumers in a virtual host", List("Consumer")),

    get("/api/exchanges", User, "Exchanges", List("Exchange")),
    get("/api/exchanges/{vhost}", Vhost, "Exchanges of a virtual host", List("Exchange")),
    get("/api/exchanges/{vhost}/{exchange}", Vhost, "An exchange", One("Exchange")),
    put("/api/exchanges/{vhost}/{exchange}", Vhost, "Declares an exchange", "NewExchange"),
    delete("/api/exchanges/{vhost}/{exchange}", Vhost, "Deletes an exchange"),
    get("/api/exchanges/{vhost}/{exchange}/bindings/source", Vhost, "Bindings from an exchange", List("Binding")),
    get("/api/exchanges/{vhost}/{exchange}/bindings/destination", Vhost, "Bindings to an exchange", List("Binding")),
    post("/api/exchanges/{vhost}/{exchange}/publish", Vhost, "Publishes a message, for tests", Some("NewMessage"), One("Routed")),
    get("/api/queues", User, "Queues", List("Queue")),
    get("/api/queues/detailed", User, "The same", List("Queue")),
    get("/api/queues/{vhost}", Vhost, "Queues of a virtual host", List("Queue")),
    get("/api/queues/{vhost}/{queue}", Vhost, "A queue", One("Queue")),
    put("/api/queues/{vhost}/{queue}", Vhost, "Declares a queue", "NewQueue"),
    delete("/api/queues/{vhost}/{queue}", Vhost, "Deletes a queue"),
    get("/api/queues/{vhost}/{queue}/bindings", Vhost, "Bindings to a queue", List("Binding")),
    delete("/api/queues/{vhost}/{queue}/contents", Vhost, "Takes all messages that are ready out of a queue"),
    post("/api/queues/{vhost}/{queue}/get", Vhost, "Gets messages, for tests", Some("NewGet"), Array("Message")),
    Operation { method: "put", ..delete("/api/queues/{vhost}/{queue}/pause", Vhost, "Pauses a queue: publishes go on, deliveries wait") },
    delete("/api/queues/{vhost}/{queue}/pause", Vhost, "Lets a paused queue deliver again"),
    get("/api/queues/{vhost}/{queue}/messages", Vhost, "The first `count` ready messages, which stay as they are", Array("Peeked")),
    post("/api/queues/{vhost}/{queue}/move", Vhost, "Moves ready messages to another queue", Some("NewMove"), One("Moved")),
    post("/api/queues/{vhost}/{queue}/return", Vhost, "Sends dead letters back to the queues that they last died in", Some("NewReturn"), One("Moved")),
    get("/api/queues/{vhost}/{queue}/parked", Vhost, "The first `count` parked messages, each with its reason", Array("Peeked")),
    Operation { response: One("Moved"), ..delete("/api/queues/{vhost}/{queue}/parked", Vhost, "Deletes the parked messages") },
    post("/api/queues/{vhost}/{queue}/parked/return", Vhost, "Makes the parked messages ready again", None, One("Moved")),
    post("/api/queues/{vhost}/{queue}/parked/move", Vhost, "Moves parked messages to another queue", Some("NewMove"), One("Moved")),
    get("/api/queues/quorum/{vhost}/{queue}/status", Vhost, "Where a queue's replicas are and who leads them", One("Replicas")),
    transfer("/api/queues/quorum/{vhost}/{queue}/leader", Administrator, "Gives the leadership of a queue's shard to a node that has a replica"),
    post("/api/queues/quorum/replicas/on/{node}/grow", Administrator, "Gives a drained node its share of all queues' replicas again", Some("NewReplicas"), Done),
    delete("/api/queues/quorum/replicas/on/{node}/shrink", Administrator, "Empties a node of replicas and leaderships"),
    post("/api/queues/{vhost}/{queue}/actions", Administrator, "Starts or stops the synchronisation of mirrors, of which there are none: changes nothing", Some("NewAction"), Done),
    post("/api/rebalance/queues", Administrator, "Lets the ring decide again who leads each shard", None, Done),
    get("/api/bindings", User, "Bindings", List("Binding")),
    get("/api/bindings/{vhost}", Vhost, "Bindings of a virtual host", List("Binding")),
    get("/api/bindings/{vhost}/e/{source}/{kind}/{destination}", Vhost, "Bindings between two ends", List("Binding")),
    post("/api/bindings/{vhost}/e/{source}/{kind}/{destination}", Vhost, "Binds", Some("NewBinding"), Bound),
    get("/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{properties_key}", Vhost, "A binding", One("Binding")),
    delete("/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{properties_key}", Vhost, "Takes a binding away"),

    get("/api/vhosts", User, "Virtual hosts", List("Vhost")),
    get("/api/vhosts/{vhost}", VhostOrMonitor, "A virtual host", One("Vhost")),
    put("/api/vhosts/{vhost}", Administrator, "Makes or changes a virtual host", "NewVhost"),
    delete("/api/vhosts/{vhost}", Administrator, "Deletes a virtual host with all that is in it"),
    post("/api/vhosts/{vhost}/start/{node}", Administrator, "Starts a virtual host on a node: it runs wherever the node does, so that nothing changes", None, Done),
    post("/api/vhosts/{vhost}/deletion/protection", Administrator, "Protects a virtual host from deletion", None, Done),
    delete("/api/vhosts/{vhost}/deletion/protection", Administrator, "Lets a virtual host be deleted again"),
    get("/api/vhosts/{vhost}/permissions", Administrator, "Permissions in a virtual host", List("Permission")),
    get("/api/vhosts/{vhost}/topic-permissions", Administrator, "Topic permissions in a virtual host", List("TopicPermission")),
    get("/api/users", Administrator, "Users", List("User")),
    get("/api/users/without-permissions", Administrator, "Users who may do nothing in any virtual host", List("User")),
    post("/api/users/bulk-delete", Administrator, "Deletes users", Some("OldUsers"), Done),
    get("/api/users/{user}", Administrator, "A user", One("User")),
    put("/api/users/{user}", Administrator, "Makes or changes a user", "NewUser"),
    delete("/api/users/{user}", Administrator, "Deletes a user"),
    get("/api/users/{user}/permissions", Administrator, "Permissions of a user", List("Permission")),
    get("/api/users/{user}/topic-permissions", Administrator, "Topic permissions of a user", List("TopicPermission")),
    get("/api/permissions", Administrator, "Permissions", List("Permission")),
    get("/api/permissions/{vhost}/{user}", Administrator, "A user's permissions in a virtual host", One("Permission")),
    put("/api/permissions/{vhost}/{user}", Administrator, "Gives permissions", "NewPermission"),
    delete("/api/permissions/{vhost}/{user}", Administrator, "Takes permissions away"),
    get("/api/topic-permissions", Administrator, "Topic permissions", List("TopicPermission")),
    get("/api/topic-permissions/{vhost}/{user}", Administrator, "A user's topic permissions in a virtual host", List("TopicPermission")),
    put("/api/topic-permissions/{vhost}/{user}", Administrator, "Gives topic permissions", "NewTopicPermission"),
    delete("/api/topic-permissions/{vhost}/{user}", Administrator, "Takes topic permissions away"),
    delete("/api/topic-permissions/{vhost}/{user}/{exchange}", Administrator, "Takes the topic permission for an exchange away"),

    get("/api/policies", User, "Policies", List("Policy")),
    get("/api/policies/{vhost}", Vhost, "Policies of a virtual host", List("Policy")),
    get("/api/policies/{vhost}/{name}", Vhost, "A policy", One("Policy")),
    put("/api/policies/{vhost}/{name}", PolicymakerInVhost, "Makes or changes a policy", "NewPolicy"),
    delete("/api/policies/{vhost}/{name}", PolicymakerInVhost, "Deletes a policy"),
    get("/api/operator-policies", User, "Operator policies", List("Policy")),
    get("/api/operator-policies/{vhost}", Vhost, "Operator policies of a virtual host", List("Policy")),
    get("/api/operator-policies/{vhost}/{name}", Vhost, "An operator policy", One("Policy")),
    put("/api/operator-policies/{vhost}/{name}", Administrator, "Makes or changes an operator policy", "NewPolicy"),
    delete("/api/operator-policies/{vhost}/{name}", Administrator, "Deletes an operator policy"),
    get("/api/parameters", Policymaker, "Parameters", List("Parameter")),
    get("/api/parameters/{component}", Policymaker, "Parameters of a component", List("Parameter")),
    get("/api/parameters/{component}/{vhost}", PolicymakerInVhost, "Parameters of a component in a virtual host", List("Parameter")),
    get("/api/parameters/{component}/{vhost}/{name}", PolicymakerInVhost, "A parameter", One("Parameter")),
    put("/api/parameters/{component}/{vhost}/{name}", PolicymakerInVhost, "Sets a parameter", "NewParameter"),
    delete("/api/parameters/{component}/{vhost}/{name}", PolicymakerInVhost, "Deletes a parameter"),
    get("/api/global-parameters", Policymaker, "Parameters of the cluster", List("GlobalParameter")),
    get("/api/global-parameters/{name}", Policymaker, "A parameter of the cluster", One("GlobalParameter")),
    put("/api/global-parameters/{name}", Policymaker, "Sets a parameter of the cluster", "NewParameter"),
    delete("/api/global-parameters/{name}", Policymaker, "Deletes a parameter of the cluster"),
    get("/api/vhost-limits", User, "Limits of virtual hosts", List("VhostLimits")),
    get("/api/vhost-limits/{vhost}", VhostOrMonitor, "Limits of a virtual host", List("VhostLimits")),
    limit("/api/vhost-limits/{vhost}/{name}", Administrator, "Sets a limit of a virtual host"),
    delete("/api/vhost-limits/{vhost}/{name}", Administrator, "Takes a limit of a virtual host away"),
    get("/api/user-limits", Administrator, "Limits of users", List("UserLimits")),
    get("/api/user-limits/{user}", SelfOrMonitor, "Limits of a user", List("UserLimits")),
    limit("/api/user-limits/{user}/{name}", Administrator, "Sets a limit of a user"),
    delete("/api/user-limits/{user}/{name}", Administrator, "Takes a limit of a user away"),

    get("/api/cluster", Monitor, "The metadata group and its members as this node sees them", One("Cluster")),
    post("/api/cluster/drain/{node}", Administrator, "Empties a node of replicas and leaderships", None, One("Membership")),
    post("/api/cluster/revive/{node}", Administrator, "Gives a drained node its share again", None, One("Membership")),
    post("/api/cluster/forget/{node}", Administrator, "Takes a node that is down out of the cluster for good", None, One("Membership")),
    get("/api/ring/plan", Monitor, "Replicas and leaderships that are on their way", One("Plan")),
    get("/api/ring", Monitor, "Shards, their replicas and who leads them", One("Ring")),
    get("/api/routing/digest", User, "The routing table's digest and the index that it belongs to", One("Digest")),
    get("/api/routing/diff", Monitor, "Whether the nodes' routing tables are equal, and what they differ in", One("Diff")),
    get("/api/routing/explain", User, "Where a message would go, and why", One("Explanation")),

    post("/api/session", User, "Gives a token for the password, which any node takes instead of it for a while", None, One("Token")),
    get("/api/session", User, "The user and the virtual hosts that it may enter", One("Session")),
    delete("/api/session", User, "Ends the login whose token is shown"),
    get("/api/session/permissions/{vhost}", Vhost, "Of some names, those that the user may configure, write and read", One("Permitted")),
    get("/api/history", User, "Rates and lengths of the last ten minutes", One("History")),
    get("/api/topology/{vhost}", Vhost, "The busiest exchanges and the ends of their bindings", One("Topology")),
    get("/api/policy-preview/{vhost}", PolicymakerInVhost, "The queues and exchanges that a policy would match", One("Preview")),
    get("/api/ring/what-if/{node}", Monitor, "The shards' leaders after the loss of a node that is up, or the return of one that is down", One("WhatIf")),
];
