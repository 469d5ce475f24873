//! Handlers for global parameters, which are named JSON values. Policymakers may change those
//! that Warren only stores. The others, including the records of imported files, affect all virtual hosts,
//! so only administrators may change them.

use crate::api::definitions::parse::IMPORT_MARKER_PREFIX;
use crate::api::topology::parameters::check_value_depth;
use crate::api::{propose_change, put_status};
use crate::auth::access::Access;
use crate::error::Error;
use crate::names::check_name;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Value, json};
use warren_model::Command;
use warren_model::global_parameter::{DEFAULT_VHOST_LIMITS, EVENT_EXCHANGE_VHOST, WITH_EFFECT};
use warren_node::Node;
use warren_routing::DefaultLimits;

pub(crate) fn global_parameter_json((name, value): (&str, &str)) -> Value {
    // The stored text was serialized from JSON, so it parses.
    let value: Value = serde_json::from_str(value).unwrap_or_default();
    json!({"name": name, "value": value})
}

/// Returns the name and the serialized JSON value of the parameter in `body`.
pub(crate) fn parse_global_parameter(body: &JsonBody) -> Result<(String, String), Error> {
    let name = body.required_str("name")?;
    check_name("parameter name", name)?;
    Ok((name.to_owned(), checked_value(name, body)?))
}

/// Returns the serialized value of the parameter `name`.
fn checked_value(name: &str, body: &JsonBody) -> Result<String, Error> {
    let value = body.required("value")?;
    if name == DEFAULT_VHOST_LIMITS {
        DefaultLimits::parse(value)
            .map_err(|error| Error::bad_request(format!("invalid {name}: {error}")))?;
    }
    Ok(value.to_string())
}

pub(crate) async fn list(State(node): NodeState, listing: Listing) -> Result<Json<Value>, Error> {
    listing.read_table(&node, |table| {
        Ok(table
            .global_parameters()
            .map(global_parameter_json)
            .collect())
    })
}

pub(crate) async fn get(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    let table = node.metadata().table().read();
    let value = table.global_parameter(&name);
    let value = value.ok_or_else(|| global_parameter_not_found(&name))?;
    Ok(Json(global_parameter_json((&name, value))))
}

fn parameter_exists(node: &Node, name: &str) -> bool {
    let table = node.metadata().table().read();
    table.global_parameter(name).is_some()
}

fn authorize_change(access: &Access, name: &str) -> Result<(), Error> {
    match WITH_EFFECT.contains(&name) || name.starts_with(IMPORT_MARKER_PREFIX) {
        true => access.require_administrator(),
        false => Ok(()),
    }
}

pub(crate) async fn put(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(name): PathParams<String>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    authorize_change(&access, &name)?;
    check_name("parameter name", &name)?;
    check_value_depth(&body)?;
    if name == EVENT_EXCHANGE_VHOST {
        check_name("vhost", body.required_str("value")?)?;
    }
    let existed = parameter_exists(&node, &name);
    let value = checked_value(&name, &body)?;
    propose_change(&node, Command::PutGlobalParameter { name, value }).await?;
    Ok(put_status(existed))
}

pub(crate) async fn delete(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, Error> {
    authorize_change(&access, &name)?;
    if !parameter_exists(&node, &name) {
        return Err(global_parameter_not_found(&name));
    }
    propose_change(&node, Command::DeleteGlobalParameter { name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn global_parameter_not_found(name: &str) -> Error {
    Error::not_found(format!("no global parameter '{name}'"))
}
