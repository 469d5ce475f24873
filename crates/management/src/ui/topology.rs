//! `GET /api/topology/{vhost}?name=PART`: exchanges and their binding destinations, for the UI's
//! topology diagram, and the queues that dead-letter to them. Only the busiest are returned, so that
//! the diagram stays readable; the others are counted.

use crate::api::topology::{bindings, queues};
use crate::json::arguments;
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use crate::names::NAME_BYTES_MAX;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use crate::server::listing::run_blocking;
use axum::Json;
use axum::extract::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_api_types::topology::{
    DeadLetterSource, Topology, TopologyDestination, TopologyExchange,
};
use warren_model::QueueId;
use warren_model::queue_settings::DeadLetterTarget;
use warren_node::{MessageStats, Node, QueueCounts};
use warren_routing::{BindingCopy, BindingFilter, DELAYED, DELAYED_TYPE, ExchangeView, Table};

const EXCHANGES_MAX: usize = 40;
/// Maximum number of destinations returned per exchange.
const DESTINATIONS_MAX: usize = 40;
/// Maximum number of binding keys returned per destination.
const KEYS_MAX: usize = 3;
/// Maximum number of queues that are returned only because they have a dead-letter exchange.
const STANDALONE_QUEUES_MAX: usize = 12;

pub(crate) async fn get(
    State(node): NodeState,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> Json<Topology> {
    let (mut bindings, dead_letter_targets, counts, (published, _)) = tokio::join!(
        bindings::collect_bindings(&node, &vhost, BindingFilter::All),
        collect_dead_letter_targets(&node, &vhost),
        node.admin().queue_counts(None, PEER_TIMEOUT),
        node.admin().exchange_stats(None, PEER_TIMEOUT),
    );
    let search_term = parameters.get("name").unwrap_or_default().to_lowercase();
    let draw = move || {
        let is_match =
            |text: &str| search_term.is_empty() || text.to_lowercase().contains(&search_term);
        let total = bindings.len();
        let (mut exchanges, by_headers) = collect_exchanges(&node, &vhost);
        clear_ignored_keys(&mut bindings, &by_headers);
        bindings.retain(|b| {
            is_match(&b.source) || is_match(&b.destination) || is_match(&binding_label(b))
        });
        let by_source = bindings.chunk_by(|a, b| a.source == b.source);
        let by_source: BTreeMap<_, _> = by_source.map(|all| (&*all[0].source, all)).collect();
        let dead_letter_exchanges: BTreeSet<&[u8]> = dead_letter_targets
            .iter()
            .map(|(_, target)| &*target.exchange)
            .collect();
        exchanges.retain_mut(|exchange| {
            let stats = published.get(&(vhost.clone(), exchange.name.clone()));
            exchange.rate = stats.map_or(0.0, |stats| rate(stats, "publish_in"));
            // Every virtual host has the standard `amq.*` exchanges, and most of them are unused.
            let is_used = exchange.rate > 0.0
                || !exchange.name.starts_with("amq.")
                || dead_letter_exchanges.contains(exchange.name.as_bytes());
            by_source.contains_key(&*exchange.name) || (is_used && is_match(&exchange.name))
        });
        let exchange_count = exchanges.len();
        exchanges.sort_by(|a, b| b.rate.total_cmp(&a.rate));
        exchanges.truncate(EXCHANGES_MAX);
        for exchange in &mut exchanges {
            let bindings = by_source.get(&*exchange.name).copied();
            exchange.destinations =
                group_destinations(&node, bindings.unwrap_or_default(), &counts);
            exchange.destination_count = exchange.destinations.len();
            exchange.destinations.truncate(DESTINATIONS_MAX);
        }
        let mut dead_letters =
            dead_letter_sources(&node, &dead_letter_targets, &exchanges, &counts);
        dead_letters.retain(|s| !s.standalone || is_match(&s.queue) || is_match(&s.exchange));
        let bound = dead_letters.partition_point(|source| !source.standalone);
        let dead_letter_count = dead_letters.len();
        dead_letters.truncate(bound + STANDALONE_QUEUES_MAX);
        Topology {
            binding_count: total,
            exchange_count,
            exchanges,
            dead_letter_count,
            dead_letters,
        }
    };
    Json(run_blocking(draw).await)
}

async fn collect_dead_letter_targets(node: &Node, vhost: &str) -> Vec<(QueueId, DeadLetterTarget)> {
    let mut ids = Vec::new();
    queues::for_each(node, vhost, |queue| ids.push(queue.id)).await;
    let mut targets = Vec::new();
    for chunk in ids.chunks(CHUNK_SIZE) {
        tokio::task::yield_now().await;
        let table = node.metadata().table().read();
        let settings = |id| Some(table.queue_settings(&table.queue_by_id(id)?));
        targets.extend(
            chunk
                .iter()
                .filter_map(|id| Some((*id, settings(*id)?.dead_letters?))),
        );
    }
    targets
}

/// Describes the queues that have a dead-letter exchange. The destinations of `exchanges` come
/// first, followed by the other queues with the most dead letters.
fn dead_letter_sources(
    node: &Node,
    targets: &[(QueueId, DeadLetterTarget)],
    exchanges: &[TopologyExchange],
    counts: &QueueCounts,
) -> Vec<DeadLetterSource> {
    let destinations = exchanges.iter().flat_map(|exchange| &exchange.destinations);
    let drawn: BTreeSet<&str> = destinations
        .filter(|to| !to.is_exchange)
        .map(|to| &*to.name)
        .collect();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let describe = |(id, target): &(QueueId, DeadLetterTarget)| {
        let table = node.metadata().table().read();
        let queue = table.queue_by_id(*id)?;
        let counted = counts.queues.get(id);
        let stats = counted
            .map(|(_, stats)| stats.messages())
            .unwrap_or_default();
        let routing_key = target.routing_key.as_deref().map(text);
        let names_queue = |key: &String| table.queue(queue.vhost, key).is_some();
        Some(DeadLetterSource {
            queue: queue.name.to_owned(),
            exchange: text(&target.exchange),
            is_direct_to_queue: target.exchange.is_empty()
                && routing_key.as_ref().is_some_and(names_queue),
            routing_key,
            standalone: !drawn.contains(queue.name),
            rate: rate(&stats, "dead_letter"),
            queue_rate: rate(&stats, "publish"),
            messages: counted.map_or(0, |(counts, _)| counts.ready + counts.unacked),
        })
    };
    let mut sources: Vec<DeadLetterSource> = targets.iter().filter_map(describe).collect();
    sources.sort_by(|a, b| {
        a.standalone
            .cmp(&b.standalone)
            .then(b.rate.total_cmp(&a.rate))
    });
    sources
}

fn rate(stats: &MessageStats, name: &str) -> f64 {
    stats.get(name).map_or(0.0, |rated| rated.rate)
}

/// Returns a binding's label: its routing key, or its arguments if the key is empty, as on a
/// headers exchange.
fn binding_label(binding: &BindingCopy) -> String {
    if !binding.key.is_empty() {
        return String::from_utf8_lossy(&binding.key).into_owned();
    }
    let arguments = arguments::to_json(&binding.arguments);
    let fields = arguments.as_object().into_iter().flatten();
    let pairs: Vec<_> = fields
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let text = pairs.join(" ");
    text[..text.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}

/// Returns all exchanges except the default one, with rates and destinations left empty, and the
/// names of those that route by headers.
fn collect_exchanges(node: &Node, vhost: &str) -> (Vec<TopologyExchange>, BTreeSet<String>) {
    let (mut all, mut by_headers) = (Vec::<TopologyExchange>::new(), BTreeSet::new());
    loop {
        let table = node.metadata().table().read();
        let before = all.len();
        let remaining = table.exchanges_after(vhost, all.last().map_or("", |last| &last.name));
        for exchange in remaining.take(CHUNK_SIZE) {
            by_headers.extend(routes_by_headers(&exchange).then(|| exchange.name.to_owned()));
            all.push(TopologyExchange {
                name: exchange.name.to_owned(),
                kind: exchange.kind.to_owned(),
                alternate: alternate_exchange(&table, &exchange),
                rate: 0.0,
                destination_count: 0,
                destinations: Vec::new(),
            });
        }
        if all.len() < before + CHUNK_SIZE {
            return (all, by_headers);
        }
    }
}

fn routes_by_headers(exchange: &ExchangeView<'_>) -> bool {
    match exchange.kind {
        DELAYED => arguments::to_json(exchange.arguments)[DELAYED_TYPE] == "headers",
        kind => kind == "headers",
    }
}

/// Clears the routing keys of bindings from headers exchanges, which ignore them, so that the
/// diagram does not show them.
fn clear_ignored_keys(bindings: &mut [BindingCopy], by_headers: &BTreeSet<String>) {
    for binding in bindings
        .iter_mut()
        .filter(|b| by_headers.contains(&*b.source))
    {
        binding.key = Default::default();
    }
}

fn alternate_exchange(table: &Table, exchange: &ExchangeView<'_>) -> Option<String> {
    let policy = table.policy_of_exchange(exchange.vhost, exchange.name);
    let alternate_in = |raw| {
        Some(
            arguments::to_json(raw)["alternate-exchange"]
                .as_str()?
                .to_owned(),
        )
    };
    alternate_in(exchange.arguments).or_else(|| alternate_in(&policy.definition))
}

/// Groups one exchange's sorted bindings by destination. Exchanges come first, followed by the
/// busiest queues.
fn group_destinations(
    node: &Arc<Node>,
    bindings: &[BindingCopy],
    counts: &QueueCounts,
) -> Vec<TopologyDestination> {
    let by_destination =
        bindings.chunk_by(|a, b| a.to_exchange == b.to_exchange && a.destination == b.destination);
    let summarize = |bindings: &[BindingCopy]| {
        let first = &bindings[0];
        let table = node.metadata().table().read();
        let queue = table.queue(&first.vhost, &first.destination);
        let queue = queue.filter(|_| !first.to_exchange);
        let queue_counts = queue.and_then(|queue| counts.queues.get(&queue.id));
        TopologyDestination {
            name: first.destination.to_string(),
            is_exchange: first.to_exchange,
            bindings: bindings.len(),
            keys: bindings.iter().take(KEYS_MAX).map(binding_label).collect(),
            rate: queue_counts.map_or(0.0, |(_, stats)| rate(&stats.messages(), "publish")),
            messages: queue_counts.map_or(0, |(counts, _)| counts.ready + counts.unacked),
        }
    };
    let mut destinations: Vec<TopologyDestination> = by_destination.map(summarize).collect();
    destinations.sort_by(|a, b| {
        let by_kind = b.is_exchange.cmp(&a.is_exchange);
        by_kind
            .then(b.rate.total_cmp(&a.rate))
            .then(b.messages.cmp(&a.messages))
    });
    destinations
}
