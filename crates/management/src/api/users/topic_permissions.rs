//! Handlers for topic permissions, which restrict the routing keys that a user may use with a topic
//! exchange.

use crate::api::users::permissions::check_vhost_and_user_exist;
use crate::api::{propose_change, put_status};
use crate::error::Error;
use crate::names::{check_name, exchange_name, parse_pattern};
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams, Scope};
use crate::server::listing::Listing;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};
use warren_model::Command;
use warren_model::command::TopicPermission;

pub(crate) fn topic_permission_json(permission: &TopicPermission) -> Value {
    let TopicPermission {
        user,
        vhost,
        exchange,
        write,
        read,
    } = permission;
    json!({"user": user, "vhost": vhost, "exchange": exchange, "write": write, "read": read})
}

/// Parses a topic permission from a request body.
pub(crate) fn parse_topic_permission(
    user: String,
    vhost: String,
    body: &JsonBody,
) -> Result<TopicPermission, Error> {
    let exchange = exchange_name(body.required_str("exchange")?);
    check_name("exchange name", exchange)?;
    Ok(TopicPermission {
        user,
        vhost,
        exchange: exchange.to_owned(),
        write: required_pattern(body, "write")?,
        read: required_pattern(body, "read")?,
    })
}

/// Returns a required field after checking that it is a valid regular expression once `{username}`
/// and `{vhost}` are expanded. An empty pattern matches only the empty routing key.
fn required_pattern(body: &JsonBody, key: &str) -> Result<String, Error> {
    let text = body.required_str(key)?;
    let expanded = text.replace("{username}", "u").replace("{vhost}", "v");
    parse_pattern(key, &expanded)?;
    Ok(text.to_owned())
}

/// Lists topic permissions. As in RabbitMQ, the response for one user in one virtual host is 404
/// if there are none: clients read the first entry without checking.
pub(crate) async fn list(
    State(node): NodeState,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    let listed = listing.read_table(&node, |table| {
        check_vhost_and_user_exist(table, scope.vhost.as_deref(), scope.user.as_deref())?;
        let all = table.topic_permissions();
        let matching = all.filter(|permission| scope.includes(&permission.vhost, &permission.user));
        Ok(matching.map(topic_permission_json).collect())
    })?;
    if let (Some(vhost), Some(user)) = (scope.vhost, scope.user)
        && listed.as_array().is_some_and(Vec::is_empty)
    {
        return Err(Error::not_found(format!(
            "user '{user}' has no topic permissions in vhost '{vhost}'"
        )));
    }
    Ok(listed)
}

/// Sets a user's topic permission for the exchange named in the body.
pub(crate) async fn put(
    State(node): NodeState,
    PathParams((vhost, user)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let permission = parse_topic_permission(user, vhost, &body)?;
    let existed = {
        let TopicPermission {
            user,
            vhost,
            exchange,
            ..
        } = &permission;
        let table = node.metadata().table().read();
        check_vhost_and_user_exist(&table, Some(vhost), Some(user))?;
        table.topic_permission(user, vhost, exchange).is_some()
    };
    propose_change(&node, Command::SetTopicPermission(permission)).await?;
    Ok(put_status(existed))
}

/// Clears a user's topic permissions in a virtual host: for the exchange in the `exchange` query
/// parameter, or else for all exchanges.
pub(crate) async fn delete(
    State(node): NodeState,
    PathParams((vhost, user)): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<StatusCode, Error> {
    check_vhost_and_user_exist(&node.metadata().table().read(), Some(&vhost), Some(&user))?;
    let exchange = parameters
        .get("exchange")
        .map(|e| exchange_name(e).to_owned());
    let clear = Command::ClearTopicPermissions {
        user,
        vhost,
        exchange,
    };
    propose_change(&node, clear).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Clears a user's topic permission for the exchange named in the path.
pub(crate) async fn delete_one(
    State(node): NodeState,
    PathParams((vhost, user, exchange)): PathParams<(String, String, String)>,
) -> Result<StatusCode, Error> {
    let exchange = exchange_name(&exchange).to_owned();
    {
        let table = node.metadata().table().read();
        check_vhost_and_user_exist(&table, Some(&vhost), Some(&user))?;
        if table.topic_permission(&user, &vhost, &exchange).is_none() {
            return Err(Error::not_found(format!(
                "user '{user}' has no topic permission for exchange '{exchange}' in vhost '{vhost}'"
            )));
        }
    }
    let clear = Command::ClearTopicPermissions {
        user,
        vhost,
        exchange: Some(exchange),
    };
    propose_change(&node, clear).await?;
    Ok(StatusCode::NO_CONTENT)
}
