//! `GET /api/topology/{vhost}?name=PART`: exchanges with the ends that they are bound to, cut to
//! the size of a picture. The busiest are kept, and the others counted.

use crate::extract::{Names, Parameters};
use crate::listing::aside;
use crate::{CHUNK, NAME_BYTES_MAX, PEERS_DEADLINE, Shared, arguments, bindings};
use axum::Json;
use axum::extract::State;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_node::{MessageStats, Node, QueueCounts};
use warren_routing::{BindingCopy, DELAYED, DELAYED_TYPE, ExchangeView, Table, Wanted};

const EXCHANGES_MAX: usize = 40;
/// Ends of one exchange.
const ENDS_MAX: usize = 40;
/// Keys of the bindings to one end.
const KEYS_MAX: usize = 3;

#[derive(Serialize)]
struct Exchange {
    name: String,
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(skip)]
    routes_by_headers: bool,
    alternate: Option<String>,
    /// Messages a second that clients publish to it.
    rate: f64,
    /// Ends that fit the filter, of which `ends` has the first.
    end_count: usize,
    ends: Vec<End>,
}

/// A queue or exchange, with all bindings that lead there from one exchange.
#[derive(Serialize)]
struct End {
    name: String,
    is_exchange: bool,
    bindings: usize,
    keys: Vec<String>,
    /// Messages a second that reach the queue, from anywhere.
    rate: f64,
    messages: u64,
}

pub(crate) async fn get(
    State(node): Shared,
    Names(vhost): Names<String>,
    parameters: Parameters,
) -> Json<Value> {
    let (mut bindings, counts, (published, _)) = tokio::join!(
        bindings::copied(&node, &vhost, Wanted::All),
        node.operators().queue_counts(None, PEERS_DEADLINE),
        node.operators().exchange_stats(None, PEERS_DEADLINE),
    );
    let part = parameters.get("name").unwrap_or_default().to_lowercase();
    let draw = move || {
        let fits = |text: &str| part.is_empty() || text.to_lowercase().contains(&part);
        let total = bindings.len();
        let mut exchanges = exchanges(&node, &vhost);
        clear_ignored_keys(&mut bindings, &exchanges);
        bindings.retain(|b| fits(&b.source) || fits(&b.destination) || fits(&key(b)));
        let of_sources = bindings.chunk_by(|a, b| a.source == b.source);
        let of_sources: BTreeMap<_, _> = of_sources.map(|all| (&*all[0].source, all)).collect();
        exchanges.retain_mut(|exchange| {
            let stats = published.get(&(vhost.clone(), exchange.name.clone()));
            exchange.rate = stats.map_or(0.0, |stats| rate(stats, "publish_in"));
            // Every virtual host has those of the specification, mostly unused.
            let is_used = exchange.rate > 0.0 || !exchange.name.starts_with("amq.");
            of_sources.contains_key(&*exchange.name) || (is_used && fits(&exchange.name))
        });
        let exchange_count = exchanges.len();
        exchanges.sort_by(|a, b| b.rate.total_cmp(&a.rate));
        exchanges.truncate(EXCHANGES_MAX);
        for exchange in &mut exchanges {
            let bindings = of_sources.get(&*exchange.name).copied();
            exchange.ends = ends(&node, bindings.unwrap_or_default(), &counts);
            exchange.end_count = exchange.ends.len();
            exchange.ends.truncate(ENDS_MAX);
        }
        json!({"binding_count": total, "exchange_count": exchange_count, "exchanges": exchanges})
    };
    Json(aside(draw).await)
}

fn rate(stats: &MessageStats, name: &str) -> f64 {
    stats.get(name).map_or(0.0, |rated| rated.rate)
}

/// A binding's key; its arguments if it has none, as at a headers exchange.
fn key(binding: &BindingCopy) -> String {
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

/// All but the default exchange, without traffic and ends.
fn exchanges(node: &Node, vhost: &str) -> Vec<Exchange> {
    let mut all: Vec<Exchange> = Vec::new();
    loop {
        let table = node.metadata().table().read();
        let before = all.len();
        let more = table.exchanges_after(vhost, all.last().map_or("", |last| &last.name));
        all.extend(more.take(CHUNK).map(|exchange| Exchange {
            name: exchange.name.to_owned(),
            kind: exchange.kind,
            routes_by_headers: routes_by_headers(&exchange),
            alternate: alternate(&table, &exchange),
            rate: 0.0,
            end_count: 0,
            ends: Vec::new(),
        }));
        if all.len() < before + CHUNK {
            return all;
        }
    }
}

fn routes_by_headers(exchange: &ExchangeView<'_>) -> bool {
    match exchange.kind {
        DELAYED => arguments::to_json(exchange.arguments)[DELAYED_TYPE] == "headers",
        kind => kind == "headers",
    }
}

/// A headers exchange ignores the keys of its bindings, so the picture must not show them.
fn clear_ignored_keys(bindings: &mut [BindingCopy], exchanges: &[Exchange]) {
    let by_headers = exchanges
        .iter()
        .filter(|exchange| exchange.routes_by_headers);
    let by_headers: BTreeSet<&str> = by_headers.map(|exchange| &*exchange.name).collect();
    for binding in bindings
        .iter_mut()
        .filter(|b| by_headers.contains(&*b.source))
    {
        binding.key = Default::default();
    }
}

fn alternate(table: &Table, exchange: &ExchangeView<'_>) -> Option<String> {
    let policy = table.policy_of_exchange(exchange.vhost, exchange.name);
    let named = |raw| {
        Some(
            arguments::to_json(raw)["alternate-exchange"]
                .as_str()?
                .to_owned(),
        )
    };
    named(exchange.arguments).or_else(|| named(&policy.definition))
}

/// The ends of one exchange's bindings, which are in order: exchanges, then the busiest queues.
fn ends(node: &Arc<Node>, bindings: &[BindingCopy], counts: &QueueCounts) -> Vec<End> {
    let by_end =
        bindings.chunk_by(|a, b| a.to_exchange == b.to_exchange && a.destination == b.destination);
    let end = |bindings: &[BindingCopy]| {
        let first = &bindings[0];
        let table = node.metadata().table().read();
        let queue = table.queue(&first.vhost, &first.destination);
        let queue = queue.filter(|_| !first.to_exchange);
        let counted = queue.and_then(|queue| counts.queues.get(&queue.id));
        End {
            name: first.destination.to_string(),
            is_exchange: first.to_exchange,
            bindings: bindings.len(),
            keys: bindings.iter().take(KEYS_MAX).map(key).collect(),
            rate: counted.map_or(0.0, |(_, stats)| rate(&stats.messages(), "publish")),
            messages: counted.map_or(0, |(counts, _)| counts.ready + counts.unacked),
        }
    };
    let mut ends: Vec<End> = by_end.map(end).collect();
    ends.sort_by(|a, b| {
        let by_kind = b.is_exchange.cmp(&a.is_exchange);
        by_kind
            .then(b.rate.total_cmp(&a.rate))
            .then(b.messages.cmp(&a.messages))
    });
    ends
}
