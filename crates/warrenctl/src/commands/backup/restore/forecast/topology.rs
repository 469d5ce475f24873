//! The exchanges and bindings that a virtual host will have after a restore: its own and the backup's.
//! No node has both yet, so this module finds the queues that a dead letter may reach.
//!
//! Invariant: it finds too many queues rather than too few. Only direct and topic exchanges select
//! among their bindings.

use std::collections::{BTreeMap, BTreeSet};

use regex::Regex;
use serde_json::Value;
use warren_backup::List;

use crate::client::{Method, Request, segment};
use crate::commands::backup::restore::api::RestoreApi;
use crate::commands::backup::restore::source::Source;
use crate::failure::Failure;

#[derive(Default)]
pub(super) struct Topology {
    /// The definitions of the live queues, by name.
    pub(super) live_queues: BTreeMap<String, Value>,
    exchanges: BTreeMap<String, Exchange>,
    /// The pattern of each policy with an alternate exchange, if it can be compiled, and that exchange.
    alternates: Vec<(Option<Regex>, String)>,
}

#[derive(Default)]
struct Exchange {
    kind: Option<String>,
    alternate: Option<String>,
    /// The destinations of each key, each with whether it is a queue.
    bindings: BTreeMap<String, Vec<(String, bool)>>,
}

/// Returns the topology of each of `vhosts`.
pub(super) fn load(
    source: &Source,
    api: &RestoreApi<'_>,
    vhosts: BTreeSet<String>,
) -> Result<BTreeMap<String, Topology>, Failure> {
    let mut all: BTreeMap<String, Topology> = BTreeMap::new();
    for vhost in vhosts {
        let path = format!("/api/definitions/{}", segment(&vhost));
        let live = match api.send(Request::new(Method::Get, &path), None) {
            // The virtual host does not exist yet.
            Err(Failure::Data(_)) => Value::Null,
            response => response?,
        };
        let topology = all.entry(vhost).or_default();
        for (list, name) in [
            (List::Exchanges, "exchanges"),
            (List::Bindings, "bindings"),
            (List::Policies, "policies"),
        ] {
            for row in live[name].as_array().into_iter().flatten() {
                topology.add(list, row);
            }
        }
        for row in live["queues"].as_array().into_iter().flatten() {
            topology.live_queues.insert(text(&row["name"]), row.clone());
        }
    }
    if !all.is_empty() {
        source.read_definitions(&mut |list, row| {
            if let Some(topology) = all.get_mut(&row.vhost)
                && let Ok(fields) = serde_json::from_str::<Value>(row.json.get())
            {
                topology.add(list, &fields);
            }
            Ok(())
        })?;
    }
    Ok(all)
}

impl Topology {
    fn add(&mut self, list: List, row: &Value) {
        if list == List::Exchanges {
            let exchange = self.exchanges.entry(text(&row["name"])).or_default();
            exchange.kind = Some(text(&row["type"]));
            exchange.alternate = row["arguments"]["alternate-exchange"]
                .as_str()
                .map(str::to_owned);
        } else if list == List::Bindings {
            let exchange = self.exchanges.entry(text(&row["source"])).or_default();
            let destinations = exchange
                .bindings
                .entry(text(&row["routing_key"]))
                .or_default();
            destinations.push((
                text(&row["destination"]),
                row["destination_type"] == "queue",
            ));
        } else if list == List::Policies
            && let Some(alternate) = row["definition"]["alternate-exchange"].as_str()
        {
            let pattern = Regex::new(&text(&row["pattern"])).ok();
            self.alternates.push((pattern, alternate.to_owned()));
        }
    }

    /// Returns the queues that a message may reach. Without a `key`, it may have any.
    pub(super) fn route(&self, exchange: &str, key: Option<&str>) -> BTreeSet<String> {
        let (mut queues, mut visited) = (BTreeSet::<String>::new(), BTreeSet::<String>::new());
        let mut pending = vec![exchange.to_owned()];
        while let Some(name) = pending.pop() {
            if name.is_empty() {
                queues.extend(key.map(str::to_owned));
            }
            let Some(exchange) = self.exchanges.get(&name) else {
                continue;
            };
            if !visited.insert(name.clone()) {
                continue;
            }
            let kind = exchange.kind.as_deref().or(name.strip_prefix("amq."));
            let (matched, is_certain) = exchange.select(kind.unwrap_or_default(), key);
            if matched.is_empty() || !is_certain {
                pending.extend(exchange.alternate.clone());
                for (pattern, alternate) in &self.alternates {
                    if pattern
                        .as_ref()
                        .is_none_or(|pattern| pattern.is_match(&name))
                    {
                        pending.push(alternate.clone());
                    }
                }
            }
            for (destination, is_queue) in matched {
                if *is_queue {
                    queues.insert(destination.clone());
                } else {
                    pending.push(destination.clone());
                }
            }
        }
        queues
    }
}

impl Exchange {
    /// Returns the destinations that may get a message, and whether all of them will.
    fn select(&self, kind: &str, key: Option<&str>) -> (Vec<&(String, bool)>, bool) {
        match (kind, key) {
            ("direct", Some(key)) => (self.bindings.get(key).into_iter().flatten().collect(), true),
            ("topic", Some(key)) => {
                let matching = self
                    .bindings
                    .iter()
                    .filter(|(pattern, _)| matches_topic(pattern, key));
                (
                    matching
                        .flat_map(|(_, destinations)| destinations)
                        .collect(),
                    true,
                )
            }
            _ => (self.bindings.values().flatten().collect(), kind == "fanout"),
        }
    }
}

fn matches_topic(pattern: &str, key: &str) -> bool {
    let words: Vec<&str> = key.split('.').collect();
    // The numbers of words that the pattern so far can match, in order.
    let mut lengths: Vec<usize> = vec![0];
    for part in pattern.split('.') {
        if part == "#" && !lengths.is_empty() {
            lengths = (lengths[0]..=words.len()).collect();
        } else {
            lengths.retain(|length| {
                words
                    .get(*length)
                    .is_some_and(|word| part == "*" || part == *word)
            });
            lengths.iter_mut().for_each(|length| *length += 1);
        }
    }
    lengths.contains(&words.len())
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
