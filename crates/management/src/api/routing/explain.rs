//! `GET /api/routing/explain`: shows how this node would route a message, without publishing it.

use crate::auth::access::Access;
use crate::error::Error;
use crate::json::arguments;
use crate::limits::PEER_TIMEOUT;
use crate::names::{check_name, exchange_name};
use crate::server::extract::{NodeState, QueryParams};
use axum::extract::State;
use axum::{Extension, Json};
use warren_api_types::routing::{Explanation, RoutedQueue};
use warren_definitions::explanation::{
    describe_step, format_refusal, properties_with, unroutable_reason,
};
use warren_model::QueueId;
use warren_model::mqtt::topic;
use warren_model::queue_settings::QueueSettings;
use warren_node::{MessageCounts, Node, Principal, QueueStats};
use warren_routing::{Publish, RouteError};

/// Explains to which queues a message would be routed, and why.
pub(crate) async fn explain(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    parameters: QueryParams,
) -> Result<Json<Explanation>, Error> {
    let (mut explanation, bounded) = explain_route(&node, &access, &parameters)?;
    if !bounded.is_empty() {
        let ids = bounded.iter().map(|queue| queue.id).collect();
        let counts = node.admin().queue_counts(Some(ids), PEER_TIMEOUT).await;
        for queue in bounded {
            if let Some((counts, stats)) = counts.queues.get(&queue.id) {
                queue.describe_room(counts, stats, &mut explanation.queues[queue.position]);
            }
        }
    }
    Ok(Json(explanation))
}

/// A destination that rejects publishes when it is full.
struct BoundedQueue {
    /// Its index in the explanation's queues.
    position: usize,
    id: QueueId,
    settings: QueueSettings,
}

impl BoundedQueue {
    fn describe_room(&self, counts: &MessageCounts, stats: &QueueStats, queue: &mut RoutedQueue) {
        let gauges = stats.details();
        // With a limit of zero, a consumer can still take a message at once.
        if counts.ready == 0 && counts.consumers > 0 && !gauges.is_full {
            return;
        }
        let QueueSettings {
            length_max,
            bytes_max,
            ..
        } = self.settings;
        let room = bytes_max.map(|max| max.saturating_sub(gauges.ready_bytes));
        let is_at_length = length_max.is_some_and(|max| counts.ready + gauges.delayed >= max);
        let length = length_max.map(|max| format!("max-length {max}"));
        let size = bytes_max.map(|max| format!("max-length-bytes {max}"));
        // The leader also knows the size of the last refused publish, and its pending dead letters.
        if is_at_length || room == Some(0) || gauges.is_full {
            queue.full = size.filter(|_| !is_at_length).or(length);
        }
        // The size of delayed messages is not reported, so their queue's room is only an upper bound.
        let is_known = !gauges.is_full || gauges.delayed == 0;
        queue.room_bytes = room.filter(|room| *room > 0 && !is_at_length && is_known);
    }
}

fn explain_route(
    node: &Node,
    access: &Access,
    parameters: &QueryParams,
) -> Result<(Explanation, Vec<BoundedQueue>), Error> {
    let text = |name| parameters.get(name).unwrap_or_default();
    let mqtt_topic = parameters.get("mqtt_topic");
    let translated = mqtt_topic.map(key_of_topic).transpose()?;
    let stated = || parameters.get("routing_key").unwrap_or_else(|| text("key"));
    let (vhost, exchange, key) = (
        parameters.get("vhost").unwrap_or("/"),
        exchange_name(text("exchange")),
        translated.as_deref().unwrap_or_else(stated),
    );
    check_name("routing key", key)?;
    let (headers, properties) = encode_headers(parameters)?;
    let keys = [key.as_bytes()];
    let user = parameters.get("user");
    if let Some(user) = user {
        access.require_self_or_administrator(user)?;
    }
    let table = node.metadata().table().read();
    access.require_vhost_access(&table, vhost)?;
    if let Some(user) = user.filter(|user| table.user(user).is_none()) {
        return Err(Error::not_found(format!("no user '{user}'")));
    }
    let user = user.map(Principal::internal);
    let user = user.as_ref();
    let publish = Publish {
        vhost,
        exchange: exchange.as_bytes(),
        routing_keys: &keys,
        mqtt_topic: mqtt_topic.map(str::as_bytes),
        properties: &properties,
    };
    let explanation = table.explain_from(&publish, &node.locality());
    let ownership = node.queue_leaders(&table);
    let refused = user.and_then(|user| {
        node.access()
            .check_publish(&table, user, vhost, exchange, key.as_bytes())
            .and_then(|()| user.check_published_levels(&table, &publish))
            .err()
    });
    let queues = explanation.queues.iter().map(|(target, name)| {
        let owner = ownership
            .leader_of(target.place)
            .and_then(|owner| table.node(owner));
        RoutedQueue {
            name: name.to_string(),
            node: owner.map(|owner| owner.name.clone()),
            left_out: user.map(|user| node.access().skips_queue(&table, user, vhost, name)),
            full: None,
            room_bytes: None,
        }
    });
    let queues: Vec<RoutedQueue> = queues.collect();
    let bounded = explanation
        .queues
        .iter()
        .enumerate()
        .filter_map(|(position, (target, _))| {
            let settings = table.queue_settings(&table.queue_by_id(target.id)?);
            let is_bounded =
                settings.rejects_publishes() && queues[position].left_out != Some(true);
            is_bounded.then_some(BoundedQueue {
                position,
                id: target.id,
                settings,
            })
        });
    let bounded = bounded.collect();
    let unroutable = explanation
        .queues
        .is_empty()
        .then(|| unroutable_reason(vhost, key, &explanation.steps));
    // Permissions are checked before the exchange is looked up.
    let failed = explanation.error.as_ref().map(RouteError::refusal);
    let error = refused.or(failed).map(|refusal| format_refusal(&refusal));
    let unroutable = unroutable.filter(|_| error.is_none());
    let (applied_index, ring_epoch) = (table.index(), ownership.epoch());
    drop(table);
    let explanation = Explanation {
        node: node.name().to_owned(),
        applied_index,
        ring_epoch,
        user: user.map(|user| user.name().to_owned()),
        queue_write_checks: node.settings().queue_write_checks,
        vhost: vhost.to_owned(),
        exchange: exchange.to_owned(),
        routing_key: key.to_owned(),
        headers: arguments::to_json(&headers),
        error,
        unroutable,
        queues,
        steps: explanation.steps.into_iter().map(describe_step).collect(),
    };
    Ok((explanation, bounded))
}

fn key_of_topic(name: &str) -> Result<String, Error> {
    if !topic::is_valid_topic(name) {
        return Err(Error::bad_request(
            "an MQTT topic must have 1 to 255 bytes, and no '+', '#' or NUL",
        ));
    }
    let key = Vec::from_iter(topic::to_key(name.as_bytes()));
    Ok(String::from_utf8_lossy(&key).into_owned())
}

/// Encodes the `header` parameters as a field table, and as the properties of a message.
fn encode_headers(parameters: &QueryParams) -> Result<(Vec<u8>, Vec<u8>), Error> {
    let mut headers = serde_json::Map::new();
    for header in parameters.all("header") {
        let (name, value) = header
            .split_once('=')
            .ok_or_else(|| Error::bad_request(format!("header '{header}' is not NAME=VALUE")))?;
        check_name("header name", name)?;
        headers.insert(name.to_owned(), arguments::from_text(value));
    }
    let headers = arguments::to_table(&headers)?;
    let properties = properties_with(&headers);
    Ok((headers, properties))
}
