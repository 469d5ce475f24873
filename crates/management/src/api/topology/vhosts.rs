//! Handlers for virtual hosts, their metadata and their deletion protection.

use crate::api::cluster::availability::nodes_up;
use crate::api::cluster::nodes::find_node;
use crate::api::{propose_change, users};
use crate::auth::access::Access;
use crate::error::Error;
use crate::json::growth::{GrowthTracker, RateScope};
use crate::json::stats;
use crate::limits::PEER_TIMEOUT;
use crate::names::check_name;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;
use warren_definitions::objects::UNSET;
use warren_model::command::{ParameterKey, Permission, VhostDetails};
use warren_model::{Command, NodeId};
use warren_node::{Node, VhostTotals};
use warren_routing::{Table, queue_types, tracing_key};

/// RabbitMQ 3.11's name for `default_queue_type`, which some clients still send.
const LEGACY_TYPE_FIELD: &str = "defaultqueuetype";

/// The parameter component that stores a virtual host's deletion protection and tracing flag.
pub(crate) const COMPONENT: &str = warren_routing::VHOST_FLAGS_COMPONENT;
/// The name of the deletion protection parameter and of its JSON field.
const PROTECTED: &str = "protected_from_deletion";

fn protection_key(vhost: &str) -> ParameterKey {
    ParameterKey {
        vhost: vhost.to_owned(),
        component: COMPONENT.to_owned(),
        name: PROTECTED.to_owned(),
    }
}

/// Returns the command that enables or disables a virtual host's deletion protection.
pub(crate) fn set_protection(vhost: &str, is_protected: bool) -> Command {
    Command::PutParameter {
        parameter: protection_key(vhost),
        value: is_protected.to_string(),
    }
}

/// Fails with 404 if the virtual host does not exist.
pub(crate) fn check_exists(table: &Table, vhost: &str) -> Result<(), Error> {
    let exists = table.vhost_exists(vhost);
    exists.ok_or_else(|| Error::no_vhost(vhost))
}

fn is_protected(table: &Table, vhost: &str) -> bool {
    table.parameter(&protection_key(vhost)) == Some("true")
}

/// Returns the deletion protection requested in `body`, or `None` if the field is absent.
pub(crate) fn parse_protection(body: &JsonBody) -> Result<Option<bool>, Error> {
    match body.0.get(PROTECTED) {
        None | Some(Value::Null) => Ok(None),
        Some(_) => body.flag(PROTECTED).map(Some),
    }
}

/// Returns the command that turns a virtual host's firehose on or off, if `body` changes it.
pub(crate) fn parse_tracing(
    table: &Table,
    vhost: &str,
    body: &JsonBody,
) -> Result<Option<Command>, Error> {
    if body.0.get("tracing").is_none_or(Value::is_null) {
        return Ok(None);
    }
    let is_on = body.flag("tracing")?;
    Ok(
        (is_on != table.is_tracing(vhost)).then(|| Command::PutParameter {
            parameter: tracing_key(vhost),
            value: is_on.to_string(),
        }),
    )
}

fn vhost_json(table: &Table, name: &str, node_queue_type: &str) -> Value {
    let metadata_fields = table.vhost_details(name).cloned().unwrap_or_default();
    let default = metadata_fields
        .default_queue_type
        .as_deref()
        .unwrap_or(node_queue_type);
    let is_protected = is_protected(table, name);
    let mut row = json!({
        "name": name,
        "description": metadata_fields.description,
        "tags": metadata_fields.tags,
        "default_queue_type": default,
        "metadata": {"description": metadata_fields.description, "tags": metadata_fields.tags, "default_queue_type": default},
        "protected_from_deletion": is_protected,
        "tracing": table.is_tracing(name),
    });
    if is_protected {
        row["metadata"][PROTECTED] = true.into();
    }
    row
}

/// Per-virtual-host totals, collected from the nodes that responded.
struct VhostStats {
    totals: BTreeMap<String, VhostTotals>,
    nodes_up: Vec<NodeId>,
    growth: GrowthTracker,
    /// The queue type used if a virtual host sets no default.
    node_queue_type: &'static str,
}

impl VhostStats {
    async fn fetch(node: &Arc<Node>, growth: GrowthTracker) -> Self {
        let (totals, reports) = node.admin().vhost_totals(PEER_TIMEOUT).await;
        Self {
            totals,
            nodes_up: nodes_up(node, &reports),
            growth,
            node_queue_type: node.settings().default_queue_type,
        }
    }

    /// Formats a virtual host with its totals. Every running node runs every virtual host.
    fn vhost_with_totals_json(&self, table: &Table, name: &str) -> Value {
        let mut row = vhost_json(table, name, self.node_queue_type);
        let totals = self.totals.get(name).cloned().unwrap_or_default();
        let states = table.nodes().map(|member| {
            let is_running = self.nodes_up.contains(&member.id);
            let state = if is_running { "running" } else { "nodedown" };
            (member.name.clone(), json!(state))
        });
        if let Some(row) = row.as_object_mut() {
            row.insert("cluster_state".into(), Value::Object(states.collect()));
            row.insert("messages".into(), json!(totals.ready + totals.unacked));
            row.insert("messages_ready".into(), json!(totals.ready));
            row.insert("messages_unacknowledged".into(), json!(totals.unacked));
            let (vhost, lengths) = (
                RateScope::Vhost(name.into()),
                [totals.ready, totals.unacked],
            );
            for (field, details) in
                self.growth
                    .record_and_compute_rates(vhost, lengths, Instant::now())
            {
                row.insert(field.into(), json!(details));
            }
            row.insert(
                "message_stats".into(),
                stats::channel_stats_json(&totals.stats),
            );
            stats::put_counter(row, "recv_oct", totals.received);
            stats::put_counter(row, "send_oct", totals.sent);
        }
        row
    }
}

/// Formats a virtual host for an export, including its metadata if any is set.
pub(crate) fn export_json(table: &Table, name: &str) -> Value {
    let mut row = json!({"name": name});
    let metadata_fields = table.vhost_details(name).cloned().unwrap_or_default();
    let is_protected = is_protected(table, name);
    if metadata_fields == VhostDetails::default() && !is_protected {
        return row;
    }
    let mut metadata =
        json!({"description": metadata_fields.description, "tags": metadata_fields.tags});
    if let Some(kind) = &metadata_fields.default_queue_type {
        metadata["default_queue_type"] = kind.as_str().into();
    }
    if let (Some(row), Some(metadata_fields)) = (row.as_object_mut(), metadata.as_object()) {
        row.extend(metadata_fields.clone());
    }
    // RabbitMQ reads the flag only from `metadata`.
    if is_protected {
        metadata[PROTECTED] = true.into();
    }
    row["metadata"] = metadata;
    row
}

/// Applies the metadata fields in `body` to `before`. Returns `None` if the body has none of them.
pub(crate) fn parse_details(
    body: &JsonBody,
    before: VhostDetails,
) -> Result<Option<VhostDetails>, Error> {
    let keys = [
        "description",
        "tags",
        "default_queue_type",
        LEGACY_TYPE_FIELD,
    ];
    if !keys.iter().any(|key| body.0.contains_key(*key)) {
        return Ok(None);
    }
    let mut metadata_fields = before;
    if let Some(description) = body.optional_str("description")? {
        metadata_fields.description = description.to_owned();
    }
    if body.0.get("tags").is_some_and(|tags| !tags.is_null()) {
        metadata_fields.tags = users::parse_tags(body)?;
    }
    let legacy_type = body.optional_str(LEGACY_TYPE_FIELD)?;
    match body.optional_str("default_queue_type")?.or(legacy_type) {
        None => {}
        Some("" | UNSET) => metadata_fields.default_queue_type = None,
        Some(kind) if queue_types().any(|supported| supported == kind) => {
            metadata_fields.default_queue_type = Some(kind.to_owned());
        }
        Some(other) => {
            let supported: Vec<&str> = queue_types().collect();
            return Err(Error::bad_request(format!(
                "unsupported default queue type '{other}'; supported types are {}",
                supported.join(", ")
            )));
        }
    }
    Ok(Some(metadata_fields))
}

pub(crate) async fn list(
    State(node): NodeState,
    Extension(growth): Extension<GrowthTracker>,
    Extension(access): Extension<Access>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    let vhost_stats = VhostStats::fetch(&node, growth).await;
    listing.read_table(&node, |table| {
        let vhosts = access.visible_vhosts(table);
        let rows = vhosts
            .iter()
            .map(|name| vhost_stats.vhost_with_totals_json(table, name));
        Ok(rows.collect())
    })
}

pub(crate) async fn get(
    State(node): NodeState,
    Extension(growth): Extension<GrowthTracker>,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    let vhost_stats = VhostStats::fetch(&node, growth).await;
    let table = node.metadata().table().read();
    check_exists(&table, &name)?;
    Ok(Json(vhost_stats.vhost_with_totals_json(&table, &name)))
}

/// Accepts RabbitMQ's request to start a virtual host on a node. Virtual hosts run whenever their
/// node does, so this only checks that the node is up.
pub(crate) async fn start(
    State(node): NodeState,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    let reports = node.admin().processes(PEER_TIMEOUT).await;
    let up = nodes_up(&node, &reports);
    let table = node.metadata().table().read();
    check_exists(&table, &vhost)?;
    let member = find_node(&table, &name)?;
    if up.contains(&member.id) {
        return Ok(StatusCode::NO_CONTENT);
    }
    Err(Error::unavailable(format!(
        "node '{name}' is down; its virtual hosts start when the node starts"
    )))
}

/// Creates a virtual host and grants the calling user full permissions in it, as in RabbitMQ. For
/// an existing virtual host, updates the fields present in the body.
pub(crate) async fn put(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(name): PathParams<String>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    check_name("virtual host name", &name)?;
    let (existed, metadata_fields) = {
        let table = node.metadata().table().read();
        let before = table.vhost_details(&name).cloned();
        (
            before.is_some(),
            parse_details(&body, before.unwrap_or_default())?,
        )
    };
    let protection = parse_protection(&body)?;
    let tracing = parse_tracing(&node.metadata().table().read(), &name, &body)?;
    propose_change(&node, Command::PutVhost { name: name.clone() }).await?;
    if let Some(details) = metadata_fields {
        let vhost = name.clone();
        propose_change(&node, Command::SetVhostDetails { vhost, details }).await?;
    }
    if let Some(is_protected) = protection {
        propose_change(&node, set_protection(&name, is_protected)).await?;
    }
    if let Some(command) = tracing {
        propose_change(&node, command).await?;
    }
    if existed {
        return Ok(StatusCode::NO_CONTENT);
    }
    if access.principal.is_internal() {
        let permission = creator_permission(access.name, name);
        propose_change(&node, Command::SetPermission(permission)).await?;
    }
    Ok(StatusCode::CREATED)
}

/// Returns the full permissions that a user gets in a virtual host by creating it.
pub(crate) fn creator_permission(user: String, vhost: String) -> Permission {
    let all = || ".*".to_owned();
    Permission {
        user,
        vhost,
        configure: all(),
        write: all(),
        read: all(),
    }
}

pub(crate) async fn delete(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, Error> {
    {
        let table = node.metadata().table().read();
        check_exists(&table, &name)?;
        if is_protected(&table, &name) {
            return Err(Error::precondition_failed(format!(
                "Refusing to delete virtual host '{name}' because it is protected from deletion; set its {PROTECTED} to false first"
            )));
        }
    }
    propose_change(&node, Command::DeleteVhost { name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn protect(
    State(node): NodeState,
    PathParams(vhost): PathParams<String>,
) -> Result<StatusCode, Error> {
    update_protection(&node, &vhost, true).await
}

pub(crate) async fn unprotect(
    State(node): NodeState,
    PathParams(vhost): PathParams<String>,
) -> Result<StatusCode, Error> {
    update_protection(&node, &vhost, false).await
}

async fn update_protection(
    node: &Node,
    vhost: &str,
    is_protected: bool,
) -> Result<StatusCode, Error> {
    check_exists(&node.metadata().table().read(), vhost)?;
    propose_change(node, set_protection(vhost, is_protected)).await?;
    Ok(StatusCode::NO_CONTENT)
}
