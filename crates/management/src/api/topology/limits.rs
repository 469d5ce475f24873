//! Handlers for the limits of virtual hosts and users, and their conversion for exports and
//! imports.
//!
//! A negative value is stored and means unlimited.

use crate::api::topology::vhosts;
use crate::api::{propose_change, users};
use crate::auth::access::Access;
use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Map, Value, json};
use warren_model::command::{UserLimit, VhostLimit};
use warren_model::{Command, FeatureLevel};
use warren_node::Node;
use warren_routing::{Limits, Table, parse_vhost_limit, parse_vhost_limit_name, vhost_limit_name};

/// The parameter component that holds virtual host limits in RabbitMQ's exports.
pub(crate) const COMPONENT: &str = "vhost-limits";
/// The name of the parameter that holds a virtual host's limits.
const PARAMETER: &str = "limits";

const USER_LIMITS: [(&str, UserLimit); 2] = [
    ("max-connections", UserLimit::MaxConnections),
    ("max-channels", UserLimit::MaxChannels),
];

fn limits_json<L: Copy + Ord>(names: &[(&str, L)], limits: &Limits<L>) -> Value {
    let named = names.iter().filter_map(|(name, limit)| {
        let value = limits.get(limit)?;
        Some(((*name).to_owned(), Value::from(*value)))
    });
    Value::Object(named.collect())
}

fn vhost_limits_json(limits: &Limits<VhostLimit>) -> Value {
    let names = VhostLimit::ALL.map(|limit| (vhost_limit_name(limit), limit));
    limits_json(&names, limits)
}

/// Returns a user's limits as a JSON object, which is empty if none are set.
pub(crate) fn user_limits_json(table: &Table, user: &str) -> Value {
    let limits = table.user_limits(user);
    limits.map_or_else(|| json!({}), |limits| limits_json(&USER_LIMITS, limits))
}

/// Returns a virtual host's limits as the parameter that RabbitMQ exports, or `None` if none are
/// set.
pub(crate) fn as_parameter(table: &Table, vhost: &str) -> Option<Value> {
    let limits = table.vhost_limits(vhost)?;
    Some(json!({
        "vhost": vhost,
        "component": COMPONENT,
        "name": PARAMETER,
        "value": vhost_limits_json(limits),
    }))
}

fn parse_limit_name<L: Copy>(names: &[(&str, L)], name: &str) -> Result<L, Error> {
    let found = names.iter().find(|(candidate, _)| *candidate == name);
    found.map(|(_, limit)| *limit).ok_or_else(|| {
        let all: Vec<&str> = names.iter().map(|(name, _)| *name).collect();
        Error::bad_request(format!(
            "'{name}' is not recognised as a limit; valid limits are {}",
            all.join(", ")
        ))
    })
}

fn parse_integer(name: &str, value: &Value) -> Result<i64, Error> {
    value
        .as_i64()
        .ok_or_else(|| Error::bad_request(format!("{name} must be an integer, not {value}")))
}

/// Parses limits given as an object, or as the list of pairs that `rabbitmqctl export_definitions`
/// writes. PHP also encodes an empty object as a list.
fn parse_limits_object(value: &Value) -> Result<Map<String, Value>, Error> {
    let fields = match value {
        Value::Object(fields) => Some(fields.clone()),
        Value::Null => Some(Map::new()),
        Value::Array(pairs) => pairs.iter().map(parse_pair).collect(),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => None,
    };
    fields.ok_or_else(|| Error::bad_request(format!("limits must be an object, not {value}")))
}

/// Parses a key-value pair such as `["max-queues", 10]`.
pub(crate) fn parse_pair(value: &Value) -> Option<(String, Value)> {
    match value.as_array()?.as_slice() {
        [Value::String(name), value] => Some((name.clone(), value.clone())),
        _ => None,
    }
}

fn set_command(vhost: &str, name: &str, value: &Value) -> Result<Command, Error> {
    let (limit, value) = parse_vhost_limit(name, value).map_err(Error::bad_request)?;
    Ok(Command::SetVhostLimit {
        vhost: vhost.to_owned(),
        limit,
        value: Some(value),
    })
}

fn clear_command(vhost: &str, limit: VhostLimit) -> Command {
    Command::SetVhostLimit {
        vhost: vhost.to_owned(),
        limit,
        value: None,
    }
}

/// Drops the commands that clear a limit which cannot exist yet, so that the others work during an upgrade.
pub(crate) fn without_unknown_clears(node: &Node, mut commands: Vec<Command>) -> Vec<Command> {
    if node.metadata().table().level() < FeatureLevel::QUOTAS {
        commands.retain(|command| {
            !matches!(command, Command::SetVhostLimit { limit, value: None, .. } if limit.is_rate())
        });
    }
    commands
}

/// Returns commands that set the virtual host limits listed in `value`.
pub(crate) fn parse_vhost_limits(vhost: &str, value: &Value) -> Result<Vec<Command>, Error> {
    let set = |(name, value): (&String, &Value)| set_command(vhost, name, value);
    parse_limits_object(value)?.iter().map(set).collect()
}

/// Returns commands that set the limits listed in a `vhost-limits` parameter and clear all others.
pub(crate) fn parse_limits_parameter(vhost: &str, value: &Value) -> Result<Vec<Command>, Error> {
    let mut all = parse_vhost_limits(vhost, value)?;
    let named = parse_limits_object(value)?;
    let is_omitted = |limit: &VhostLimit| !named.contains_key(vhost_limit_name(*limit));
    let omitted = VhostLimit::ALL.into_iter().filter(is_omitted);
    all.extend(omitted.map(|limit| clear_command(vhost, limit)));
    Ok(all)
}

/// Returns commands that set the user limits listed in `value`.
pub(crate) fn parse_user_limits(user: &str, value: &Value) -> Result<Vec<Command>, Error> {
    let set = |(name, value): (&String, &Value)| {
        Ok(Command::SetUserLimit {
            user: user.to_owned(),
            limit: parse_limit_name(&USER_LIMITS, name)?,
            value: Some(parse_integer(name, value)?),
        })
    };
    parse_limits_object(value)?.iter().map(set).collect()
}

fn vhost_row(node: &Node, vhost: &str, limits: &Limits<VhostLimit>) -> Value {
    let mut row = json!({"vhost": vhost, "value": vhost_limits_json(limits)});
    if limits.contains_key(&VhostLimit::MaxBytes)
        && let Some(usage) = node.alarms().vhost_usage(vhost)
    {
        row["usage"] = json!({"bytes": usage.bytes, "blocked": usage.is_blocked});
    }
    row
}

pub(crate) async fn list_vhost_limits(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    listing.read_table(&node, |table| {
        let visible = access.visible_vhosts(table);
        let all = table.all_vhost_limits();
        let all = all.filter(|(vhost, _)| visible.iter().any(|name| name == vhost));
        Ok(all
            .map(|(vhost, limits)| vhost_row(&node, vhost, limits))
            .collect())
    })
}

pub(crate) async fn get_vhost_limits(
    State(node): NodeState,
    PathParams(vhost): PathParams<String>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    listing.read_table(&node, |table| {
        let limits = table.vhost_limits(&vhost);
        let row = |limits| vhost_row(&node, &vhost, limits);
        Ok(limits.into_iter().map(row).collect())
    })
}

pub(crate) async fn list_user_limits(
    State(node): NodeState,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    listing.read_table(&node, |table| {
        let row =
            |(user, limits)| json!({"user": user, "value": limits_json(&USER_LIMITS, limits)});
        Ok(table.all_user_limits().map(row).collect())
    })
}

pub(crate) async fn get_user_limits(
    State(node): NodeState,
    PathParams(user): PathParams<String>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    listing.read_table(&node, |table| {
        users::find(table, &user)?;
        let limits = table.user_limits(&user);
        let row = |limits| json!({"user": user, "value": limits_json(&USER_LIMITS, limits)});
        Ok(limits.into_iter().map(row).collect())
    })
}

pub(crate) async fn put_vhost(
    State(node): NodeState,
    PathParams((vhost, name)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    vhosts::check_exists(&node.metadata().table().read(), &vhost)?;
    let set = set_command(&vhost, &name, body.required("value")?)?;
    propose_change(&node, set).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn put_user(
    State(node): NodeState,
    PathParams((user, name)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let set = Command::SetUserLimit {
        user,
        limit: parse_limit_name(&USER_LIMITS, &name)?,
        value: Some(parse_integer(&name, body.required("value")?)?),
    };
    propose_change(&node, set).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Clears a virtual host limit. Clearing a limit that is not set succeeds, as in RabbitMQ.
pub(crate) async fn delete_vhost(
    State(node): NodeState,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    vhosts::check_exists(&node.metadata().table().read(), &vhost)?;
    let limit = parse_vhost_limit_name(&name).map_err(Error::bad_request)?;
    for clear in without_unknown_clears(&node, vec![clear_command(&vhost, limit)]) {
        propose_change(&node, clear).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Clears a user limit. Clearing a limit that is not set succeeds.
pub(crate) async fn delete_user(
    State(node): NodeState,
    PathParams((user, name)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    let clear = Command::SetUserLimit {
        user,
        limit: parse_limit_name(&USER_LIMITS, &name)?,
        value: None,
    };
    propose_change(&node, clear).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_parameter_replaces_all_limits_but_vhost_entry_merges() {
        let set = |limit, value| Command::SetVhostLimit {
            vhost: "v".into(),
            limit,
            value,
        };
        let input = json!({"max-queues": 5});
        let max_queues = set(VhostLimit::MaxQueues, Some(5));
        assert_eq!(
            parse_vhost_limits("v", &input).unwrap(),
            std::slice::from_ref(&max_queues)
        );
        assert_eq!(
            parse_limits_parameter("v", &input).unwrap(),
            [
                max_queues,
                set(VhostLimit::MaxConnections, None),
                set(VhostLimit::MaxBytes, None),
                set(VhostLimit::MaxPublishRate, None),
                set(VhostLimit::MaxPublishByteRate, None)
            ]
        );
        assert!(parse_vhost_limits("v", &json!([])).unwrap().is_empty());
        for bad in [
            json!({"max-queues": "5"}),
            json!({"max-queues": 1.5}),
            json!({"max-publish-rate": 0}),
            json!({"max-channels": 5}),
            json!([1]),
            json!(1),
        ] {
            assert!(parse_vhost_limits("v", &bad).is_err(), "{bad}");
        }
        assert!(parse_user_limits("u", &json!({"max-queues": 1})).is_err());
    }
}
