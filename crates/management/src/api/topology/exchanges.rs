//! Handlers for exchanges. Definitions come from the local routing table, and publish counts from
//! all nodes.

use crate::api::clients::connections;
use crate::api::topology::effects;
use crate::api::{propose_if_permitted, put_status};
use crate::auth::access::Access;
use crate::error::Error;
use crate::json::arguments;
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use crate::names::{check_name, exchange_name};
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams, Scope};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::{Extension, Json};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_model::command::{DeclareExchange, Destination};
use warren_model::{Command, Definition};
use warren_node::{MessageStats, Node};
use warren_routing::{ExchangeView, Table};

/// The default exchange type, as in AMQP.
const DEFAULT_TYPE: &str = "direct";

/// Publish counts of exchanges, by virtual host and name.
type ExchangeStatsMap = BTreeMap<(String, String), MessageStats>;

/// A JSON body, and a header that lists the nodes whose publish counts are missing.
type ExchangeResponse = Result<(HeaderMap, Json<Value>), Error>;

/// Fetches the publish counts of all exchanges, or of the one in `only`.
async fn fetch_stats(
    node: &Arc<Node>,
    only: Option<(&str, &str)>,
) -> (ExchangeStatsMap, HeaderMap) {
    let only = only.map(|(vhost, name)| (vhost.to_owned(), name.to_owned()));
    let (stats, unresponsive) = node.admin().exchange_stats(only, PEER_TIMEOUT).await;
    let table = node.metadata().table().read();
    let names = unresponsive.into_iter().filter_map(|id| table.node(id));
    let headers = connections::unresponsive_nodes_header(names.map(|node| node.name.clone()));
    (stats, headers)
}

fn exchange_json(table: &Table, exchange: &ExchangeView<'_>, stats: &ExchangeStatsMap) -> Value {
    let mut row = json!({
        "name": exchange.name,
        "vhost": exchange.vhost,
        "type": exchange.kind,
        "durable": exchange.durable,
        "auto_delete": exchange.auto_delete,
        "internal": exchange.internal,
        "arguments": arguments::to_json(exchange.arguments),
    });
    let effective = table.policy_of_exchange(exchange.vhost, exchange.name);
    if effective.policy.is_some() || effective.operator_policy.is_some() {
        row["policy"] = json!(effective.policy);
        row["operator_policy"] = json!(effective.operator_policy);
        row["effective_policy_definition"] = arguments::to_json(&effective.definition);
    }
    let key = (exchange.vhost.to_owned(), exchange.name.to_owned());
    if let Some(stats) = stats.get(&key) {
        row["message_stats"] = crate::json::stats::message_stats_json(stats);
    }
    row
}

pub(crate) async fn list(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> ExchangeResponse {
    let vhosts = access.listed_vhosts(&node.metadata().table().read(), scope.vhost.as_deref());
    let (stats, headers) = fetch_stats(&node, None).await;
    let mut rows = Vec::new();
    for vhost in vhosts {
        let names = |table: &Table| -> Vec<String> {
            let of_vhost = table.exchanges(&vhost);
            of_vhost.map(|exchange| exchange.name.to_owned()).collect()
        };
        let names = names(&node.metadata().table().read());
        for names in names.chunks(CHUNK_SIZE) {
            // Lock per chunk, because the lock delays applying log entries.
            let table = node.metadata().table().read();
            let existing = names.iter().filter_map(|name| table.exchange(&vhost, name));
            rows.extend(existing.map(|exchange| exchange_json(&table, &exchange, &stats)));
        }
    }
    Ok((headers, listing.apply(rows).map(Json)?))
}

pub(crate) async fn get(
    State(node): NodeState,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> ExchangeResponse {
    let name = exchange_name(&name);
    let (stats, headers) = fetch_stats(&node, Some((&vhost, name))).await;
    let table = node.metadata().table().read();
    let mut row = exchange_json(&table, &find(&table, &vhost, name)?, &stats);
    if let Some(previous) =
        table.previous_arguments(&vhost, &Destination::Exchange(name.to_owned()))
    {
        row["previous_arguments"] = arguments::to_json(previous);
    }
    // RabbitMQ fills these only in its detailed rates mode.
    row["incoming"] = json!([]);
    row["outgoing"] = json!([]);
    Ok((headers, Json(row)))
}

/// Declares an exchange. Responds with 201 if it is new and 204 if an equivalent one exists.
pub(crate) async fn put(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    mut body: JsonBody,
) -> Result<(StatusCode, HeaderMap), Error> {
    check_name("exchange name", &name)?;
    // LavinMQ's API has a field for this argument.
    if body.0.get("delayed") == Some(&json!(true)) {
        let arguments = body.0.entry("arguments").or_insert_with(|| json!({}));
        if arguments.is_object() || arguments.is_null() {
            arguments[warren_routing::DELAYED_ALIAS] = json!(true);
        }
    }
    let name = exchange_name(&name).to_owned();
    // An omitted `durable` matches an existing exchange of either kind.
    let (existed, is_durable) = {
        let table = node.metadata().table().read();
        let existing = table.exchange(&vhost, &name);
        (
            existing.is_some(),
            existing.is_none_or(|exchange| exchange.durable),
        )
    };
    let mut declare = DeclareExchange {
        vhost,
        name,
        kind: body
            .optional_str("type")?
            .unwrap_or(DEFAULT_TYPE)
            .to_owned(),
        durable: body.flag_or("durable", is_durable)?,
        auto_delete: body.flag("auto_delete")?,
        internal: body.flag("internal")?,
        arguments: body.arguments()?,
    };
    node.metadata()
        .table()
        .read()
        .translate_exchange(&mut declare);
    let level = node.metadata().table().level();
    let headers = effects::without_effect_header(&Definition::Exchange(declare.clone()), level);
    propose_if_permitted(&node, &access, Command::DeclareExchange(declare)).await?;
    Ok((put_status(existed), headers))
}

pub(crate) async fn delete(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<StatusCode, Error> {
    let name = exchange_name(&name).to_owned();
    find(&node.metadata().table().read(), &vhost, &name)?;
    let delete = Command::DeleteExchange {
        vhost,
        name,
        if_unused: parameters.is_true("if-unused"),
    };
    propose_if_permitted(&node, &access, delete).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(in crate::api) fn find<'a>(
    table: &'a Table,
    vhost: &str,
    name: &str,
) -> Result<ExchangeView<'a>, Error> {
    let exchange = table.exchange(vhost, name);
    exchange.ok_or_else(|| Error::not_found(format!("no exchange '{name}' in vhost '{vhost}'")))
}
