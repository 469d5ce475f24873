//! Handlers for users' configure, write and read permissions in virtual hosts.

use crate::api::topology::vhosts;
use crate::api::{propose_change, put_status};
use crate::error::Error;
use crate::names::parse_pattern;
use crate::server::extract::{JsonBody, NodeState, PathParams, Scope};
use crate::server::listing::Listing;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};
use warren_model::Command;
use warren_model::command::Permission;
use warren_node::Node;
use warren_routing::Table;

pub(crate) fn permission_json(permission: &Permission) -> Value {
    let Permission {
        user,
        vhost,
        configure,
        write,
        read,
    } = permission;
    json!({"user": user, "vhost": vhost, "configure": configure, "write": write, "read": read})
}

pub(crate) async fn list(
    State(node): NodeState,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    listing.read_table(&node, |table| {
        check_vhost_and_user_exist(table, scope.vhost.as_deref(), scope.user.as_deref())?;
        let all = table.permissions();
        let matching = all.filter(|permission| scope.includes(&permission.vhost, &permission.user));
        Ok(matching.map(permission_json).collect())
    })
}

pub(crate) async fn get(
    State(node): NodeState,
    PathParams((vhost, user)): PathParams<(String, String)>,
) -> Result<Json<Value>, Error> {
    let table = node.metadata().table().read();
    check_vhost_and_user_exist(&table, Some(&vhost), Some(&user))?;
    table
        .permission(&user, &vhost)
        .map(|permission| Json(permission_json(permission)))
        .ok_or_else(|| permission_not_found(&vhost, &user))
}

pub(crate) async fn put(
    State(node): NodeState,
    PathParams((vhost, user)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let permission = parse_permission(user, vhost, &body)?;
    let existed = {
        let table = node.metadata().table().read();
        check_vhost_and_user_exist(&table, Some(&permission.vhost), Some(&permission.user))?;
        table
            .permission(&permission.user, &permission.vhost)
            .is_some()
    };
    propose_change(&node, Command::SetPermission(permission)).await?;
    Ok(put_status(existed))
}

pub(crate) async fn delete(
    State(node): NodeState,
    PathParams((vhost, user)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    if node
        .metadata()
        .table()
        .read()
        .permission(&user, &vhost)
        .is_none()
    {
        return Err(permission_not_found(&vhost, &user));
    }
    propose_change(&node, Command::ClearPermission { user, vhost }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Parses a permission from a request body.
pub(crate) fn parse_permission(
    user: String,
    vhost: String,
    body: &JsonBody,
) -> Result<Permission, Error> {
    Ok(Permission {
        user,
        vhost,
        configure: required_pattern(body, "configure")?,
        write: required_pattern(body, "write")?,
        read: required_pattern(body, "read")?,
    })
}

/// Parses the optional `permissions` field of a user's body, which is keyed by virtual host.
pub(crate) fn parse_user_permissions(
    node: &Node,
    user: &str,
    body: &JsonBody,
) -> Result<Vec<Permission>, Error> {
    let by_vhost = match body.0.get("permissions") {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(Value::Object(by_vhost)) => by_vhost,
        Some(other) => {
            return Err(Error::bad_request(format!(
                "permissions must be an object, not {other}"
            )));
        }
    };
    let parse_entry = |(vhost, patterns): (&String, &Value)| {
        check_vhost_and_user_exist(&node.metadata().table().read(), Some(vhost), None)?;
        let patterns = patterns.as_object().cloned().unwrap_or_default();
        parse_permission(user.to_owned(), vhost.clone(), &JsonBody(patterns))
            .map_err(|error| error.with_context(vhost))
    };
    by_vhost.iter().map(parse_entry).collect()
}

fn permission_not_found(vhost: &str, user: &str) -> Error {
    Error::not_found(format!(
        "user '{user}' has no permissions in vhost '{vhost}'"
    ))
}

/// Fails with 404 if the given virtual host or user does not exist.
pub(crate) fn check_vhost_and_user_exist(
    table: &Table,
    vhost: Option<&str>,
    user: Option<&str>,
) -> Result<(), Error> {
    vhost.map_or(Ok(()), |vhost| vhosts::check_exists(table, vhost))?;
    user.map_or(Ok(()), |user| super::find(table, user).map(drop))
}

/// Returns a required field after checking that it is a valid regular expression. An empty pattern
/// matches nothing.
fn required_pattern(body: &JsonBody, key: &str) -> Result<String, Error> {
    let text = body.required_str(key)?;
    parse_pattern(key, text)?;
    Ok(text.to_owned())
}
