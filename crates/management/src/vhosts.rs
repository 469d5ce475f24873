//! Virtual hosts.

use crate::access::Access;
use crate::error::Error;
use crate::extract::{Body, Names, Parameters};
use crate::growth::{Growth, Object};
use crate::nodes::named;
use crate::{PEERS_DEADLINE, Shared, change, check_name, listing, stats, users};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;
use warren_model::Command;
use warren_model::command::{ParameterKey, Permission, VhostDetails};
use warren_node::{Node, Observed, VhostTotals};
use warren_routing::{Table, queue_types};

/// The type of queues where no other is the default.
const USUAL_TYPE: &str = "classic";
/// The name in RabbitMQ's older releases for a default queue type that is not set.
pub(crate) const UNSET: &str = "undefined";

/// Whether a virtual host is protected from deletion is kept as a parameter of this component,
/// which nodes of older releases can keep, too.
pub(crate) const COMPONENT: &str = "vhost-metadata";
/// That parameter's name, and the field that says it.
const PROTECTED: &str = "protected_from_deletion";

fn protection(vhost: &str) -> ParameterKey {
    ParameterKey {
        vhost: vhost.to_owned(),
        component: COMPONENT.to_owned(),
        name: PROTECTED.to_owned(),
    }
}

/// The command that protects a virtual host from deletion, or lets it be deleted again.
pub(crate) fn set_protection(vhost: &str, is_protected: bool) -> Command {
    Command::PutParameter {
        parameter: protection(vhost),
        value: is_protected.to_string(),
    }
}

fn is_protected(table: &Table, vhost: &str) -> bool {
    table.parameter(&protection(vhost)) == Some("true")
}

/// Whether a body wants a virtual host to be protected from deletion; nothing if it does not speak
/// of it.
pub(crate) fn wanted_protection(body: &Body) -> Result<Option<bool>, Error> {
    match body.0.get(PROTECTED) {
        None | Some(Value::Null) => Ok(None),
        Some(_) => body.flag(PROTECTED).map(Some),
    }
}

fn described(table: &Table, name: &str) -> Value {
    let said = table.vhost_details(name).cloned().unwrap_or_default();
    let default = said.default_queue_type.as_deref().unwrap_or(USUAL_TYPE);
    let is_protected = is_protected(table, name);
    let mut row = json!({
        "name": name,
        "description": said.description,
        "tags": said.tags,
        "default_queue_type": default,
        "metadata": {"description": said.description, "tags": said.tags, "default_queue_type": default},
        "protected_from_deletion": is_protected,
        "tracing": false,
    });
    if is_protected {
        row["metadata"][PROTECTED] = true.into();
    }
    row
}

/// The contents of the virtual hosts, on nodes that answer.
struct Contents {
    totals: BTreeMap<String, VhostTotals>,
    observed: Observed<()>,
    growth: Growth,
}

impl Contents {
    async fn ask(node: &Arc<Node>, growth: Growth) -> Self {
        let (totals, observed) = node.operators().vhost_totals(PEERS_DEADLINE).await;
        Self {
            totals,
            observed,
            growth,
        }
    }

    /// A virtual host with what is in it. Each node that runs has all of them.
    fn described(&self, table: &Table, name: &str) -> Value {
        let mut row = described(table, name);
        let totals = self.totals.get(name).cloned().unwrap_or_default();
        let states = table.nodes().map(|member| {
            let runs = member.up && self.observed.has_answered(member.id);
            let state = if runs { "running" } else { "nodedown" };
            (member.name.clone(), json!(state))
        });
        if let Some(row) = row.as_object_mut() {
            row.insert("cluster_state".into(), Value::Object(states.collect()));
            row.insert("messages".into(), json!(totals.ready + totals.unacked));
            row.insert("messages_ready".into(), json!(totals.ready));
            row.insert("messages_unacknowledged".into(), json!(totals.unacked));
            let (vhost, lengths) = (Object::Vhost(name.into()), [totals.ready, totals.unacked]);
            for (field, details) in self.growth.details(vhost, lengths, Instant::now()) {
                row.insert(field.into(), json!(details));
            }
            row.insert("message_stats".into(), stats::described(&totals.stats));
            stats::put(row, "recv_oct", totals.received);
            stats::put(row, "send_oct", totals.sent);
        }
        row
    }
}

/// The virtual host in an export, with what is said of it, if anything is.
pub(crate) fn exported(table: &Table, name: &str) -> Value {
    let mut row = json!({"name": name});
    let said = table.vhost_details(name).cloned().unwrap_or_default();
    let is_protected = is_protected(table, name);
    if said == VhostDetails::default() && !is_protected {
        return row;
    }
    let mut metadata = json!({"description": said.description, "tags": said.tags});
    if let Some(kind) = &said.default_queue_type {
        metadata["default_queue_type"] = kind.as_str().into();
    }
    if let (Some(row), Some(said)) = (row.as_object_mut(), metadata.as_object()) {
        row.extend(said.clone());
    }
    // RabbitMQ looks for it there alone.
    if is_protected {
        metadata[PROTECTED] = true.into();
    }
    row["metadata"] = metadata;
    row
}

/// A virtual host's details from a body, on top of `before`; nothing if the body has none.
pub(crate) fn details(body: &Body, before: VhostDetails) -> Result<Option<VhostDetails>, Error> {
    let keys = ["description", "tags", "default_queue_type"];
    if !keys.iter().any(|key| body.0.contains_key(*key)) {
        return Ok(None);
    }
    let mut said = before;
    if let Some(description) = body.optional_text("description")? {
        said.description = description.to_owned();
    }
    if body.0.get("tags").is_some_and(|tags| !tags.is_null()) {
        said.tags = users::tags(body)?;
    }
    match body.optional_text("default_queue_type")? {
        None => {}
        Some("" | UNSET) => said.default_queue_type = None,
        Some(kind) if queue_types().any(|known| known == kind) => {
            said.default_queue_type = Some(kind.to_owned());
        }
        Some(other) => {
            let known: Vec<&str> = queue_types().collect();
            return Err(Error::bad_request(format!(
                "unsupported default queue type '{other}'; there are {}",
                known.join(" and ")
            )));
        }
    }
    Ok(Some(said))
}

pub(crate) async fn list(
    State(node): Shared,
    Extension(growth): Extension<Growth>,
    Extension(access): Extension<Access>,
    parameters: Parameters,
) -> Result<Json<Value>, Error> {
    let contents = Contents::ask(&node, growth).await;
    listing::of_table(&node, &parameters, |table| {
        let vhosts = access.known_vhosts(table);
        let rows = vhosts.iter().map(|name| contents.described(table, name));
        Ok(rows.collect())
    })
}

pub(crate) async fn get(
    State(node): Shared,
    Extension(growth): Extension<Growth>,
    Names(name): Names<String>,
) -> Result<Json<Value>, Error> {
    let contents = Contents::ask(&node, growth).await;
    let table = node.metadata().table().read();
    if !table.vhost_exists(&name) {
        return Err(Error::no_vhost(&name));
    }
    Ok(Json(contents.described(&table, &name)))
}

/// A virtual host runs wherever its node does, so there is nothing to start where the node does not run.
pub(crate) async fn start(
    State(node): Shared,
    Names((vhost, name)): Names<(String, String)>,
) -> Result<StatusCode, Error> {
    let observed = node.operators().processes(PEERS_DEADLINE).await;
    let table = node.metadata().table().read();
    if !table.vhost_exists(&vhost) {
        return Err(Error::no_vhost(&vhost));
    }
    let member = named(&table, &name)?;
    if observed.has_answered(member.id) {
        return Ok(StatusCode::NO_CONTENT);
    }
    Err(Error::unavailable(format!(
        "node '{name}' is down: its virtual hosts run as soon as it does"
    )))
}

/// Makes a virtual host, in which whoever makes it may do everything, as in RabbitMQ. Of one that is there, it changes what the body names.
pub(crate) async fn put(
    State(node): Shared,
    Extension(access): Extension<Access>,
    Names(name): Names<String>,
    body: Body,
) -> Result<StatusCode, Error> {
    check_name("name of the virtual host", &name)?;
    let (known, said) = {
        let table = node.metadata().table().read();
        let before = table.vhost_details(&name).cloned();
        (
            before.is_some(),
            details(&body, before.unwrap_or_default())?,
        )
    };
    let protection = wanted_protection(&body)?;
    change(&node, Command::PutVhost { name: name.clone() }).await?;
    if let Some(details) = said {
        let vhost = name.clone();
        change(&node, Command::SetVhostDetails { vhost, details }).await?;
    }
    if let Some(is_protected) = protection {
        change(&node, set_protection(&name, is_protected)).await?;
    }
    if known {
        return Ok(StatusCode::NO_CONTENT);
    }
    let all = || ".*".to_owned();
    let permission = Permission {
        user: access.name,
        vhost: name,
        configure: all(),
        write: all(),
        read: all(),
    };
    change(&node, Command::SetPermission(permission)).await?;
    Ok(StatusCode::CREATED)
}

pub(crate) async fn delete(
    State(node): Shared,
    Names(name): Names<String>,
) -> Result<StatusCode, Error> {
    {
        let table = node.metadata().table().read();
        if !table.vhost_exists(&name) {
            return Err(Error::no_vhost(&name));
        }
        if is_protected(&table, &name) {
            return Err(Error::precondition_failed(format!(
                "Refusing to delete virtual host '{name}' because it is protected from deletion; set its {PROTECTED} to false first"
            )));
        }
    }
    change(&node, Command::DeleteVhost { name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn protect(
    State(node): Shared,
    Names(vhost): Names<String>,
) -> Result<StatusCode, Error> {
    protected(&node, &vhost, true).await
}

pub(crate) async fn unprotect(
    State(node): Shared,
    Names(vhost): Names<String>,
) -> Result<StatusCode, Error> {
    protected(&node, &vhost, false).await
}

async fn protected(node: &Node, vhost: &str, is_protected: bool) -> Result<StatusCode, Error> {
    if !node.metadata().table().read().vhost_exists(vhost) {
        return Err(Error::no_vhost(vhost));
    }
    change(node, set_protection(vhost, is_protected)).await?;
    Ok(StatusCode::NO_CONTENT)
}
