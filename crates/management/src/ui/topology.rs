//! `GET /api/topology/{vhost}?name=PART`: exchanges and their binding destinations, for the UI's
//! topology diagram, and the queues that dead-letter to them. Only the busiest are returned, so that
//! the diagram stays readable; the others are counted.

use super::activity::{Activity, ActivityIndex, backlog, rate};
use crate::api::topology::{bindings, queues};
use crate::api::traffic::describe_observation;
use crate::json::arguments;
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use crate::names::NAME_BYTES_MAX;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use crate::server::listing::run_blocking;
use axum::Json;
use axum::extract::State;
use std::collections::{BTreeMap, BTreeSet};
use warren_api_types::topology::{
    DeadLetterSource, Topology, TopologyDestination, TopologyExchange,
};
use warren_model::QueueId;
use warren_model::queue_settings::DeadLetterTarget;
use warren_node::traffic::{BindingScope, BindingTraffic, UncountedUse};
use warren_node::{Node, QueueCounts};
use warren_routing::{BindingCopy, BindingFilter, DELAYED, DELAYED_TYPE, ExchangeView, Table};

const EXCHANGES_MAX: usize = 40;
/// Maximum number of destinations returned per exchange.
const DESTINATIONS_MAX: usize = 40;
/// Maximum number of binding keys returned per destination.
const KEYS_MAX: usize = 3;
/// Maximum number of queues that are returned only because they have a dead-letter exchange.
const STANDALONE_QUEUES_MAX: usize = 12;

/// The request's conditions on what is drawn.
struct Filter {
    /// Part of a name or binding key, in lowercase.
    text: String,
    exchange_type: Option<String>,
    is_active_only: bool,
}

impl Filter {
    fn new(parameters: &QueryParams) -> Self {
        Self {
            text: parameters.get("name").unwrap_or_default().to_lowercase(),
            exchange_type: parameters.get("type").map(str::to_owned),
            is_active_only: parameters.is_true("active"),
        }
    }

    fn matches(&self, text: &str) -> bool {
        self.text.is_empty() || text.to_lowercase().contains(&self.text)
    }

    fn admits(&self, activity: Activity) -> bool {
        !self.is_active_only || activity.is_active()
    }

    fn admits_binding(
        &self,
        binding: &BindingCopy,
        index: &ActivityIndex,
        traffic: &BindingTraffic,
        label: impl Fn(&BindingCopy) -> String,
    ) -> bool {
        // Only a binding's own messages count as its traffic, however busy its destination is.
        let activity = || Activity {
            rate: traffic
                .matches(binding)
                .map_or(0.0, |matches| matches.rate.into()),
            messages: index.of_destination(binding).messages,
        };
        (!self.is_active_only || activity().is_active())
            && (self.matches(&binding.source)
                || self.matches(&binding.destination)
                || self.matches(&label(binding)))
    }

    /// Returns whether a queue is drawn only because it has a dead-letter exchange.
    fn admits_standalone(&self, source: &DeadLetterSource) -> bool {
        let (rate, messages) = (source.rate + source.queue_rate, source.messages);
        self.exchange_type.is_none()
            && self.admits(Activity { rate, messages })
            && (self.matches(&source.queue) || self.matches(&source.exchange))
    }
}

pub(crate) async fn get(
    State(node): NodeState,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> Json<Topology> {
    let scope = BindingScope::Vhost(vhost.clone());
    let (mut bindings, dead_letter_targets, (index, counts), traffic) = tokio::join!(
        bindings::collect_bindings(&node, &vhost, BindingFilter::All),
        collect_dead_letter_targets(&node, &vhost),
        ActivityIndex::collect(&node, &vhost),
        node.admin().binding_traffic(&scope, PEER_TIMEOUT),
    );
    let filter = Filter::new(&parameters);
    let draw = move || {
        let binding_count = bindings.len();
        let (mut exchanges, by_headers) = collect_exchanges(&node, &vhost);
        if let Some(kind) = &filter.exchange_type {
            exchanges.retain(|exchange| exchange.kind == *kind);
        }
        let label =
            |binding: &BindingCopy| binding_label(binding, by_headers.contains(&*binding.source));
        bindings.retain(|binding| filter.admits_binding(binding, &index, &traffic, label));
        let by_source = bindings.chunk_by(|a, b| a.source == b.source);
        let by_source: BTreeMap<_, _> = by_source.map(|all| (&*all[0].source, all)).collect();
        let bindings_of = |name: &str| by_source.get(name).copied().unwrap_or_default();
        let dead_letter_exchanges: BTreeSet<&[u8]> = dead_letter_targets
            .iter()
            .map(|(_, target)| &*target.exchange)
            .collect();
        exchanges.retain_mut(|exchange| {
            let activity = index.of_exchange(&exchange.name);
            exchange.rate = activity.rate;
            for same in by_destination(bindings_of(&exchange.name)) {
                exchange.destination_count += 1;
                exchange.messages += index.of_destination(&same[0]).messages;
            }
            // Every virtual host has the standard `amq.*` exchanges, and most of them are unused.
            let is_used = exchange.rate > 0.0
                || !exchange.name.starts_with("amq.")
                || dead_letter_exchanges.contains(exchange.name.as_bytes());
            exchange.destination_count > 0
                || (is_used && filter.matches(&exchange.name) && filter.admits(activity))
        });
        let exchange_count = exchanges.len();
        let size = |exchange: &TopologyExchange| (exchange.messages, exchange.destination_count);
        exchanges.sort_by(|a, b| b.rate.total_cmp(&a.rate).then(size(b).cmp(&size(a))));
        exchanges.truncate(EXCHANGES_MAX);
        for exchange in &mut exchanges {
            exchange.destinations =
                busiest_destinations(&node, bindings_of(&exchange.name), &index, &traffic, label);
        }
        let mut dead_letters =
            dead_letter_sources(&node, &dead_letter_targets, &exchanges, &counts);
        dead_letters.retain(|source| !source.standalone || filter.admits_standalone(source));
        let bound = dead_letters.partition_point(|source| !source.standalone);
        let dead_letter_count = dead_letters.len();
        dead_letters.truncate(bound + STANDALONE_QUEUES_MAX);
        Topology {
            binding_count,
            exchange_count,
            exchanges,
            dead_letter_count,
            dead_letters,
            observation: describe_observation(&traffic.observation),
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
            messages: counted.map_or(0, |(counts, stats)| backlog(counts, stats)),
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

/// Returns a binding's label: its routing key, or its arguments if the key is empty or ignored, as on a
/// headers exchange.
fn binding_label(binding: &BindingCopy, ignores_key: bool) -> String {
    if !ignores_key && !binding.key.is_empty() {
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
                messages: 0,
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

/// Groups one exchange's sorted bindings by destination.
fn by_destination(bindings: &[BindingCopy]) -> impl Iterator<Item = &[BindingCopy]> {
    bindings.chunk_by(|a, b| a.to_exchange == b.to_exchange && a.destination == b.destination)
}

/// Returns the bindings to one destination that label its line: those with the most traffic.
fn busiest_bindings<'a>(
    bindings: &'a [BindingCopy],
    traffic: &BindingTraffic,
) -> impl Iterator<Item = &'a BindingCopy> + use<'a> {
    let rated = bindings.iter().map(|binding| {
        let matches = traffic.matches(binding);
        let (rate, count) = matches.map_or((0.0, 0), |matches| (matches.rate, matches.count));
        (rate, count, binding)
    });
    let mut rated = Vec::from_iter(rated);
    rated.sort_by(|a, b| b.0.total_cmp(&a.0).then(b.1.cmp(&a.1)));
    rated
        .into_iter()
        .take(KEYS_MAX)
        .map(|(.., binding)| binding)
}

/// Summarizes the busiest destinations of one exchange: first by the traffic of their bindings, and then
/// by their own. Among idle ones, exchanges come first.
fn busiest_destinations(
    node: &Node,
    bindings: &[BindingCopy],
    index: &ActivityIndex,
    traffic: &BindingTraffic,
    label: impl Fn(&BindingCopy) -> String + Copy,
) -> Vec<TopologyDestination> {
    let rated = by_destination(bindings).map(|same| {
        let all = same.iter().filter_map(|binding| traffic.matches(binding));
        let (matched, rate) = all.fold((0_u64, 0.0), |(matched, rate), more| {
            (
                matched.saturating_add(more.count),
                rate + f64::from(more.rate),
            )
        });
        (rate, matched, index.of_destination(&same[0]), same)
    });
    let mut rated: Vec<_> = rated.collect();
    rated.sort_by(|(rate_a, _, a, of_a), (rate_b, _, b, of_b)| {
        let by_kind = of_b[0].to_exchange.cmp(&of_a[0].to_exchange);
        rate_b
            .total_cmp(rate_a)
            .then(a.busiest_first(*b))
            .then(by_kind)
    });
    let summarize = |(match_rate, matched, activity, same): (_, _, Activity, &[BindingCopy])| {
        let is_counted = UncountedUse::of(&node.metadata().table().read(), &same[0]).is_none();
        TopologyDestination {
            name: same[0].destination.to_string(),
            is_exchange: same[0].to_exchange,
            bindings: same.len(),
            keys: busiest_bindings(same, traffic).map(label).collect(),
            matched: (matched > 0 || is_counted).then_some(matched),
            match_rate,
            rate: activity.rate,
            messages: activity.messages,
        }
    };
    rated
        .into_iter()
        .take(DESTINATIONS_MAX)
        .map(summarize)
        .collect()
}
