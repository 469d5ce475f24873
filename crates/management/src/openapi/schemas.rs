//! The request and response schemas of the OpenAPI document, and the descriptions of path and query
//! parameters.
//!
//! Responses may have more fields than their schemas list. Required fields are always present.

use super::operations::{Operation, ResponseKind};
use serde_json::{Map, Value, json};

/// Returns the description of a path parameter.
pub(super) fn path_parameter_description(name: &str) -> &'static str {
    match name {
        "vhost" => "Virtual host name",
        "user" => "User name",
        "exchange" => "Exchange name; amq.default denotes the default exchange",
        "queue" => "Queue name",
        "source" => "Source exchange; amq.default denotes the default exchange",
        "kind" => "Destination type: q for a queue, e for an exchange",
        "destination" => "Destination queue or exchange",
        "pattern" => "Regular expression",
        "properties_key" => "Key that distinguishes bindings with the same source and destination",
        "component" => "Component that the parameter belongs to",
        "node" => "Node name",
        "id" => "Id of a federation link",
        "shard" => "Shard number",
        "name" => "Name of the object",
        "port" => "Port number",
        "protocol" => "Protocol name, such as amqp, amqp/ssl or http",
        "within" => "Number of time units",
        "unit" => "Time unit",
        _ => "",
    }
}

/// Returns the schema of a path parameter.
pub(super) fn path_parameter_schema(name: &str) -> Value {
    match name {
        "kind" => json!({"type": "string", "enum": ["q", "e"]}),
        "pattern" => json!({"type": "string", "minLength": 1, "format": "regex"}),
        "unit" => json!({"type": "string", "enum": ["days", "weeks", "months", "years"]}),
        "within" => json!({"type": "integer", "minimum": 0, "maximum": 4_294_967_295_u64}),
        "port" => json!({"type": "integer", "minimum": 0, "maximum": 65_535}),
        "protocol" | "node" => json!({"type": "string", "minLength": 1}),
        _ => json!({"type": "string", "minLength": 1, "maxLength": 255}),
    }
}

/// Returns an operation's query parameters.
pub(super) fn query(operation: &Operation) -> Vec<Value> {
    let query_param = |name: &str, schema: Value, description: &str| json!({"name": name, "in": "query", "schema": schema, "description": description});
    let flag = |name, description| query_param(name, json!({"type": "boolean"}), description);
    let text = |name, description| query_param(name, json!({"type": "string"}), description);
    if let ResponseKind::List(_) = operation.response {
        let names = LISTING.iter().map(|(name, ..)| name);
        return names
            .map(|name| json!({"$ref": format!("#/components/parameters/{name}")}))
            .collect();
    }
    if let ResponseKind::One("Moved") = operation.response {
        return vec![text(
            "from",
            "Bookmark from an earlier response with `more` set; resumes from there",
        )];
    }
    match (operation.method, operation.path) {
        ("delete", "/api/queues/{vhost}/{queue}") => vec![
            flag("if-empty", "Delete only if the queue has no messages"),
            flag("if-unused", "Delete only if the queue has no consumers"),
        ],
        ("delete", "/api/exchanges/{vhost}/{exchange}") => {
            vec![flag(
                "if-unused",
                "Delete only if the exchange is not the source of any binding",
            )]
        }
        ("get", "/api/definitions" | "/api/definitions/{vhost}" | "/api/all-configuration") => {
            vec![text(
                "download",
                "File name under which to save the response",
            )]
        }
        ("post", "/api/definitions" | "/api/definitions/{vhost}" | "/api/all-configuration") => {
            vec![
                flag("dry_run", "Validate and report without applying any change"),
                flag("report", "Return a report of the import"),
                flag(
                    "start_links",
                    "Start the shovels and federation upstreams that are new, changed or have never run",
                ),
                text("ignore", "Comma-separated kinds of definitions to skip"),
                flag("force", FORCE_USERS_DESCRIPTION),
            ]
        }
        ("put" | "delete", "/api/users/{user}") | ("post", "/api/users/bulk-delete") => {
            vec![flag("force", FORCE_USERS_DESCRIPTION)]
        }
        ("get", "/api/nodes/{node}") => vec![
            flag("memory", "Include the memory use by category"),
            text("columns", "Comma-separated fields to return"),
        ],
        ("get", "/api/cluster") => vec![flag(
            "health",
            "Include the health of each member that responds",
        )],
        ("get", "/api/doctor") => vec![text(
            "vhost",
            "Examine only the queues and exchanges of this virtual host",
        )],
        ("get", "/api/stream/{vhost}/{queue}/tracking") => {
            vec![text("type", "offset or writer; default both")]
        }
        ("get", "/api/ring") => vec![flag("queues", "Count the queues of each shard")],
        ("get", "/api/health") => vec![flag(
            "allow_drained",
            "Pass on a drained node, which still serves the clients that connect to it",
        )],
        ("get", "/api/log") => {
            let integer = |name, description| {
                query_param(name, json!({"type": "integer", "minimum": 0}), description)
            };
            vec![
                integer("since", "Number of the first line to return"),
                integer(
                    "limit",
                    "Maximum number of lines; default 100, at most 1000",
                ),
            ]
        }
        ("post", "/api/cluster/forget/{node}") => vec![flag(
            "force",
            "Proceed even if shards have no quorum without the node; their messages are lost",
        )],
        ("post", "/api/cluster/drain/{node}")
        | ("delete", "/api/queues/quorum/replicas/on/{node}/shrink") => vec![flag(
            "force",
            "Proceed even if durable queues are left with one replica",
        )],
        ("post", "/api/session") => {
            let seconds = json!({"type": "integer", "minimum": 1, "maximum": 28_800});
            vec![query_param(
                "seconds",
                seconds,
                "Token lifetime; default 8 hours",
            )]
        }
        ("get", "/api/session/permissions/{vhost}") => {
            let names = json!({"type": "array", "items": {"type": "string"}, "maxItems": 100});
            vec![query_param("name", names, "Names of queues and exchanges")]
        }
        ("get", "/api/history") => vec![
            text("vhost", "Restrict to this virtual host"),
            text("queue", "Restrict to this queue of the virtual host"),
            text(
                "node",
                "Restrict to this node's clients and the queues that it leads",
            ),
            query_param(
                "seconds",
                json!({"type": "integer", "minimum": 1, "maximum": 86_400}),
                "Time span, which determines the resolution; default 600",
            ),
            flag("partial", "Include samples that lack a node or a shard"),
        ],
        ("get", "/api/topology/{vhost}") => {
            vec![text("name", "Substring of a name or binding key")]
        }
        ("get", "/api/policy-preview/{vhost}") => vec![
            text("name", "Policy name"),
            text(
                "pattern",
                "Regular expression that the policy matches names against",
            ),
            text("apply-to", "Kind of objects that the policy applies to"),
            query_param("priority", json!({"type": "integer"}), "Policy priority"),
            flag("operator", "Whether it is an operator policy"),
        ],
        ("get", "/api/routing/explain") => {
            let headers = json!({"type": "array", "items": {"type": "string"}});
            vec![
                text("vhost", "Virtual host; default /"),
                text("exchange", "Exchange; defaults to the default exchange"),
                text("routing_key", "Routing key"),
                text("key", "Alias for routing_key, used if that is absent"),
                query_param(
                    "header",
                    headers,
                    "Message header as NAME=VALUE; repeatable",
                ),
                text(
                    "user",
                    "Apply this user's permissions and list the queues they exclude",
                ),
            ]
        }
        ("get", _) if matches!(operation.response, ResponseKind::One(name) if has_no_required_fields(name)) =>
        {
            vec![text(
                "columns",
                "Comma-separated fields to return; a.b selects b within a",
            )]
        }
        _ => Vec::new(),
    }
}

/// Returns the query parameters that request samples, if the response has statistics.
pub(super) fn sample_ranges(operation: &Operation) -> Vec<Value> {
    let (ResponseKind::One(schema) | ResponseKind::List(schema)) = operation.response else {
        return Vec::new();
    };
    let prefixes: &[&str] = match schema {
        "Overview" | "Queue" => &["lengths", "msg_rates"],
        "Vhost" => &["lengths", "msg_rates", "data_rates"],
        "Exchange" | "Channel" | "Node" => &["msg_rates"],
        "Connection" => &["data_rates"],
        _ => &[],
    };
    let suffixes = [
        ("age", "Seconds that samples, avg and avg_rate cover"),
        ("incr", "Seconds between samples; at most 500 intervals"),
    ];
    let parameters = prefixes.iter().flat_map(|prefix| {
        suffixes.map(|(suffix, description)| {
            let (name, schema) = (
                format!("{prefix}_{suffix}"),
                json!({"type": "integer", "minimum": 1}),
            );
            json!({"name": name, "in": "query", "schema": schema, "description": description})
        })
    });
    parameters.collect()
}

/// The description of `force` on routes that change users.
const FORCE_USERS_DESCRIPTION: &str =
    "Proceed even if no administrator who can log in would remain";

/// The query parameters of listings: name, type and description.
const LISTING: [(&str, &str, &str); 7] = [
    ("page", "integer", "Page number, starting at 1"),
    (
        "page_size",
        "integer",
        "Items per page, 1 to 500; default 100",
    ),
    (
        "name",
        "string",
        "Filter by a substring of the name or by a regular expression; requires page",
    ),
    (
        "use_regex",
        "boolean",
        "Whether name is a regular expression",
    ),
    ("sort", "string", "Field to sort by"),
    ("sort_reverse", "boolean", "Reverse the sort order"),
    ("columns", "string", "Comma-separated fields to return"),
];

pub(super) fn listing_parameters() -> Value {
    let entries = LISTING.iter().map(|(name, kind, description)| {
        let schema = match *name {
            "page" => json!({"type": kind, "minimum": 1}),
            "page_size" => json!({"type": kind, "minimum": 1, "maximum": 500}),
            _ => json!({"type": kind}),
        };
        let parameter =
            json!({"name": name, "in": "query", "schema": schema, "description": description});
        ((*name).to_owned(), parameter)
    });
    Value::Object(entries.collect())
}

pub(super) fn responses() -> Value {
    let error = |description: &str| json!({"description": description, "content": {"application/json": {"schema": super::reference("Error")}}});
    json!({
        "Refused": error("Not authenticated or not authorized"),
        "Error": error("Invalid request (400, 405, 413), cross-site request (403), not found (404), or temporarily unavailable (408, 503)"),
    })
}

/// Builds an object schema from its required fields, given as space-separated `NAME:TYPE`. A type
/// is one letter: s(tring), n(umber), b(oolean), o(bject), a(rray), or x for any type.
fn object(fields: &str) -> Value {
    let mut properties = Map::new();
    for field in fields.split_whitespace() {
        let (name, kind) = field.split_once(':').unwrap_or((field, "o"));
        let kind = match kind {
            "s" => json!({"type": "string"}),
            "n" => json!({"type": "number"}),
            "b" => json!({"type": "boolean"}),
            "a" => json!({"type": "array", "items": {}}),
            "x" => json!({}),
            _ => json!({"type": "object"}),
        };
        properties.insert(name.to_owned(), kind);
    }
    let required: Vec<&String> = properties.keys().collect();
    if required.is_empty() {
        return json!({"type": "object"});
    }
    json!({"type": "object", "required": required, "properties": properties})
}

/// Builds the schema of a listing's row. No field is required, because `columns` may omit any of
/// them.
fn row(fields: &str) -> Value {
    let mut schema = object(fields);
    if let Some(schema) = schema.as_object_mut() {
        schema.remove("required");
    }
    schema
}

pub(super) fn all() -> Value {
    let mut schemas = response_schemas();
    schemas.extend(request_schemas());
    Value::Object(schemas)
}

fn response_schemas() -> Map<String, Value> {
    let objects = [
        ("Error", "error:s reason:s"),
        ("Passed", "status:s"),
        ("Failed", "status:s reason:s"),
        ("Truncated", "first_offset:n messages:n"),
        ("Nothing", ""),
        ("Document", "openapi:s info:o paths:o"),
        ("Auth", "oauth_enabled:b"),
        ("LoginReport", "accepted:b backends:a"),
        ("SignOn", "url:s state:s verifier:s"),
        ("SignOnTokens", "access_token:s"),
        (
            "LoginAttempts",
            "protocol:s auth_attempts:n auth_attempts_failed:n auth_attempts_succeeded:n",
        ),
        ("Name", "name:s"),
        ("Whoami", "name:s tags:a is_internal_user:b"),
        (
            "FeatureFlag",
            "name:s desc:s doc_url:s state:s stability:s provided_by:s",
        ),
        ("Routed", "routed:b"),
        (
            "Message",
            "payload:s payload_encoding:s payload_bytes:n redelivered:b exchange:s routing_key:s message_count:n properties:o",
        ),
        (
            "Peeked",
            "payload:s payload_encoding:s payload_bytes:n redelivered:b exchange:s routing_key:s age_ms:n properties:o",
        ),
        ("Moved", "messages:n more:b"),
        ("Membership", "name:s node:s"),
        (
            "Cluster",
            "node:s term:n applied_index:n level:n lease_held:b authorities:a members:a verdict:o",
        ),
        (
            "Ring",
            "epoch:n shards:n default_replicas:n shards_per_node:n members:a owners:a placements:a moves:a given:a",
        ),
        ("Findings", "findings:a partial:b"),
        ("Plan", "epoch:n moves:a"),
        (
            "ShardRecovery",
            "shard:n survivor:s last_index:n complete:b queues:n lost_voters:a superseded:a",
        ),
        (
            "WhatIf",
            "node:s event:s leaders:a cluster_has_majority:b queues_lost:n connections_lost:n",
        ),
        ("Token", "token:s seconds:n"),
        ("Session", "name:s tags:a node:s cluster_name:s vhosts:a"),
        ("Permitted", "configure:a write:a read:a"),
        ("History", "step_ms:n samples:a busiest:a loads:o"),
        (
            "Totals",
            "queue_totals:o message_stats:o partial:b silent_nodes:a unavailable:o",
        ),
        ("MovePreview", "moves:a nodes:a"),
        (
            "Topology",
            "binding_count:n exchange_count:n exchanges:a dead_letters:a",
        ),
        ("Preview", "matched:n outranked:n complete:b items:a"),
        ("Memory", "memory:x"),
        ("Log", "node:s lines:a next:n lost:n"),
        ("Replicas", "replicas:a"),
        ("Diff", "nodes:a differences:a more:b"),
        ("Digest", "node:s applied_index:n digest:s ring_epoch:n"),
        (
            "Explanation",
            "node:s applied_index:n ring_epoch:n queue_write_checks:b vhost:s exchange:s routing_key:s headers:o queues:a steps:a",
        ),
        (
            "Page",
            "page:n page_size:n page_count:n item_count:n filtered_count:n total_count:n",
        ),
    ];
    let rows = [
        (
            "Overview",
            "product_name:s product_version:s rabbitmq_version:s management_version:s cluster_name:s node:s object_totals:o queue_totals:o message_stats:o churn_rates:o exchange_types:a listeners:a failed_link_count:n failed_links:a disable_stats:b enable_queue_totals:b default_queue_type:s message_bytes_max:n",
        ),
        ("Node", "name:s type:s running:b"),
        (
            "Connection",
            "name:s node:s user:s vhost:s type:s protocol:s client_properties:o ssl:b connected_at:n channel_max:n frame_max:n timeout:n",
        ),
        (
            "Channel",
            "name:s number:n node:s user:s vhost:s state:s confirm:b consumer_count:n messages_unacknowledged:n messages_unconfirmed:n prefetch_count:n global_prefetch_count:n connection_details:o",
        ),
        (
            "Consumer",
            "consumer_tag:s queue:o ack_required:b exclusive:b prefetch_count:n arguments:o active:b channel_details:o",
        ),
        (
            "Exchange",
            "name:s vhost:s type:s durable:b auto_delete:b internal:b arguments:o",
        ),
        (
            "Queue",
            "name:s vhost:s type:s durable:b auto_delete:b exclusive:b arguments:o state:s effective_policy_definition:o delivery_limit:x head_message_timestamp:x deduplication_keys:x messages_deduplicated:x",
        ),
        (
            "Binding",
            "source:s vhost:s destination:s destination_type:s routing_key:s arguments:o properties_key:s",
        ),
        (
            "Vhost",
            "name:s description:s tags:a default_queue_type:s protected_from_deletion:b metadata:o tracing:b cluster_state:o messages:n messages_ready:n messages_unacknowledged:n",
        ),
        (
            "User",
            "name:s password_hash:s hashing_algorithm:s tags:a limits:o",
        ),
        ("Permission", "user:s vhost:s configure:s write:s read:s"),
        (
            "TopicPermission",
            "user:s vhost:s exchange:s write:s read:s",
        ),
        (
            "Policy",
            "vhost:s name:s pattern:s apply-to:s definition:o priority:n",
        ),
        (
            "Stream",
            "vhost:s name:s arguments:o state:s leader:s first_offset:n next_offset:n messages:n bytes:n segments:n last_timestamp_ms:n epoch:n consumers:n max_offset_lag:n consumer_details:a offsets:a publishers:a",
        ),
        (
            "StreamPublisher",
            "publisher_id:n reference:s published:n confirmed:n errored:n queue:o connection_details:o",
        ),
        (
            "StreamConsumer",
            "subscription_id:n credits:n consumed:n offset:n offset_lag:n active:b activity_status:s properties:o queue:o connection_details:o",
        ),
        ("Tracking", "offsets:o writers:o"),
        ("SuperStream", "vhost:s name:s partitions:a binding_keys:a"),
        (
            "Shovel",
            "vhost:s name:s type:s state:s node:s timestamp:s forwarded:n pending:n dropped:n reason:s failed_end:s halted:b",
        ),
        (
            "FederationLink",
            "vhost:s id:s type:s upstream:s uri:s status:s node:s timestamp:s forwarded:n dropped:n error:s failed_end:s halted:b",
        ),
        (
            "FederationUpstream",
            "vhost:s name:s uris:a state:s error:s",
        ),
        ("VhostLimits", "vhost:s value:o"),
        ("UserLimits", "user:s value:o"),
    ];
    let mut schemas = Map::new();
    schemas.extend(objects.map(|(name, fields)| (name.to_owned(), object(fields))));
    schemas.extend(rows.map(|(name, fields)| (name.to_owned(), row(fields))));
    schemas.insert("Version".into(), json!({"type": "string"}));
    // Parameter values are arbitrary JSON.
    let mut parameter = row("vhost:s component:s name:s");
    parameter["properties"]["value"] = json!({});
    schemas.insert("Parameter".into(), parameter);
    let mut global = row("name:s");
    global["properties"]["value"] = json!({});
    schemas.insert("GlobalParameter".into(), global);
    let counts = [
        "vhosts",
        "users",
        "permissions",
        "exchanges",
        "queues",
        "bindings",
        "policies",
    ];
    let counts = counts.map(|kind| format!("{kind}:n")).join(" ");
    let report = format!("{counts} creates:o changes:o changed_users:a without_effect:a");
    schemas.insert("Imported".into(), object(&report));
    schemas
}

fn request_schemas() -> Map<String, Value> {
    let text = || json!({"type": "string"});
    let flag =
        || json!({"oneOf": [{"type": "boolean"}, {"type": "string", "enum": ["true", "false"]}]});
    let any = || json!({"type": "object"});
    let one_of = |texts: &[&str]| json!({"type": "string", "enum": texts});
    let integer = || json!({"type": "integer", "format": "int64"});
    let pattern = || json!({"type": "string", "format": "regex"});
    let list = || json!({"type": "array", "items": {"type": "object"}});
    let tags =
        json!({"oneOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}}]});
    let schema = |required: &[&str], properties: Value| {
        let mut schema = json!({"type": "object", "properties": properties});
        if !required.is_empty() {
            schema["required"] = json!(required);
        }
        schema
    };
    let schemas = [
        (
            "NewExchange",
            schema(
                &[],
                json!({
                    "type": one_of(&crate::api::cluster::nodes::EXCHANGE_TYPES),
                    "durable": flag(), "auto_delete": flag(), "internal": flag(), "arguments": any(),
                }),
            ),
        ),
        (
            "NewQueue",
            schema(
                &[],
                json!({"durable": flag(), "auto_delete": flag(), "arguments": any()}),
            ),
        ),
        (
            "NewLogin",
            schema(
                &[],
                json!({"token": text(), "user": text(), "password": text()}),
            ),
        ),
        ("NewSignOn", schema(&["ui_url"], json!({"ui_url": text()}))),
        (
            "NewGrant",
            schema(
                &["ui_url"],
                json!({"ui_url": text(), "code": text(), "verifier": text(), "refresh_token": text()}),
            ),
        ),
        (
            "NewBinding",
            schema(&[], json!({"routing_key": text(), "arguments": any()})),
        ),
        (
            "NewMessage",
            schema(
                &["properties", "routing_key", "payload", "payload_encoding"],
                json!({
                    "properties": any(), "routing_key": text(), "payload": text(),
                    "payload_encoding": one_of(&["string", "base64"]),
                }),
            ),
        ),
        (
            "NewGet",
            schema(
                &["count", "ackmode", "encoding"],
                json!({
                    "count": {"type": "integer", "minimum": 0}, "truncate": {"type": "integer", "minimum": 0},
                    "ackmode": one_of(&["ack_requeue_true", "ack_requeue_false", "reject_requeue_true", "reject_requeue_false"]),
                    "encoding": one_of(&["auto", "base64"]),
                }),
            ),
        ),
        (
            "NewMove",
            schema(
                &["queue"],
                json!({"queue": text(), "count": {"type": "integer", "minimum": 0}}),
            ),
        ),
        (
            "NewMessages",
            schema(
                &["messages"],
                json!({"messages": {"type": "array", "items": {"type": "object"}}}),
            ),
        ),
        (
            "NewReturn",
            schema(
                &[],
                json!({
                    "reason": one_of(&["rejected", "expired", "maxlen", "delivery_limit"]), "headers": {"type": "object"}, "dry_run": {"type": "boolean"},
                    "foreign": {"type": "boolean"}, "min_age_ms": {"type": "integer", "minimum": 0}, "max_age_ms": {"type": "integer", "minimum": 0},
                }),
            ),
        ),
        (
            "NewVhost",
            schema(
                &[],
                json!({
                    "description": text(), "tags": tags,
                    "default_queue_type": one_of(&["classic", "quorum", "stream", "undefined"]),
                    "defaultqueuetype": one_of(&["classic", "quorum", "stream", "undefined"]),
                    "protected_from_deletion": flag(),
                }),
            ),
        ),
        (
            "NewUser",
            schema(
                &["tags"],
                json!({
                    "password": text(), "password_hash": text(), "tags": tags,
                    "hashing_algorithm": one_of(&["argon2id", "rabbit_password_hashing_sha256", "rabbit_password_hashing_sha512", "SHA256", "SHA512"]),
                }),
            ),
        ),
        (
            "NewPermission",
            schema(
                &["configure", "write", "read"],
                json!({"configure": pattern(), "write": pattern(), "read": pattern()}),
            ),
        ),
        (
            "NewTopicPermission",
            schema(
                &["exchange", "write", "read"],
                json!({"exchange": text(), "write": pattern(), "read": pattern()}),
            ),
        ),
        (
            "NewPolicy",
            schema(
                &["pattern", "definition"],
                json!({
                    "pattern": pattern(), "definition": any(), "priority": integer(),
                    "apply-to": one_of(&["all", "exchanges", "queues", "classic_queues", "quorum_queues", "streams"]),
                }),
            ),
        ),
        (
            "OldUsers",
            schema(
                &["users"],
                json!({"users": {"type": "array", "items": {"type": "string"}}}),
            ),
        ),
        (
            "NewReplicas",
            schema(
                &["vhost_pattern", "queue_pattern", "strategy"],
                json!({
                    "vhost_pattern": one_of(&[".*"]), "queue_pattern": one_of(&[".*"]), "strategy": one_of(&["all"]),
                }),
            ),
        ),
        ("NewWatermarks", {
            let amount = json!({"oneOf": [
                schema(&["bytes"], json!({"bytes": integer()})),
                schema(&["of_memory"], json!({"of_memory": {"type": "number"}})),
            ]});
            schema(&[], json!({"memory": amount, "disk_free": amount}))
        }),
        ("NewLogLevel", {
            let levels = ["error", "warn", "warning", "info", "debug", "trace"];
            schema(
                &["level"],
                json!({"level": {"type": "string", "enum": levels}}),
            )
        }),
        (
            "NewTruncation",
            schema(&[], json!({"before": integer(), "all": flag()})),
        ),
        (
            "NewOffset",
            schema(&["offset"], json!({"offset": integer()})),
        ),
        (
            "NewSuperStream",
            schema(
                &[],
                json!({"partitions": integer(), "binding-keys": text(), "arguments": any()}),
            ),
        ),
        ("NewLeader", schema(&["node"], json!({"node": text()}))),
        (
            "NewRingSetting",
            schema(&["value"], json!({"value": integer()})),
        ),
        ("NewName", schema(&["name"], json!({"name": text()}))),
        ("NewAction", schema(&["action"], json!({"action": text()}))),
        ("NewParameter", schema(&["value"], json!({"value": {}}))),
        ("NewLimit", schema(&["value"], json!({"value": integer()}))),
        (
            "Definitions",
            schema(
                &[],
                json!({
                    "vhosts": list(), "users": list(), "permissions": list(), "topic_permissions": list(),
                    "exchanges": list(), "queues": list(), "bindings": list(), "policies": list(),
                    "parameters": list(), "global_parameters": list(),
                }),
            ),
        ),
    ];
    schemas
        .into_iter()
        .map(|(name, schema)| (name.to_owned(), schema))
        .collect()
}

/// Returns whether a response still matches its schema after `columns` has removed fields.
fn has_no_required_fields(schema: &str) -> bool {
    response_schemas()
        .get(schema)
        .is_some_and(|schema| schema.get("required").is_none())
}
