//! Formats a response from `/api/routing/explain` as a tree of the exchanges and bindings that the
//! message passes, followed by the result.

use std::collections::BTreeMap;

use warren_api_types::routing::{BindingMatch, DestinationType, Explanation, RoutedQueue, Step};

use crate::output::{self, cell, cell_of};

/// Unless the output is wide, each exchange shows this many matching and this many other bindings.
const BINDINGS_MAX: usize = 10;
/// Exchanges nested deeper than this are not expanded.
const DEPTH_MAX: usize = 32;

/// Formats the explanation. `is_wide` shows all bindings, however many there are.
pub fn format(response: &Explanation, is_wide: bool) -> String {
    let Explanation {
        vhost,
        routing_key,
        steps,
        queues,
        ..
    } = response;
    format_steps(vhost, routing_key, steps, queues, is_wide) + &output::wrap("", &result(response))
}

/// Formats the tree alone. Those destinations that are in `queues` are shown with their leaders.
pub fn format_steps(
    vhost: &str,
    routing_key: &str,
    steps: &[Step],
    queues: &[RoutedQueue],
    is_wide: bool,
) -> String {
    let mut tree = RouteTree {
        unvisited: steps.iter().map(|s| (&*s.exchange, s)).collect(),
        queues: queues.iter().map(|queue| (&*queue.name, queue)).collect(),
        bindings_max: if is_wide { usize::MAX } else { BINDINGS_MAX },
        out: String::new(),
    };
    if let Some(first) = steps.first() {
        tree.unvisited.remove(&*first.exchange);
        tree.out = format!(
            "routing key {} → {} in vhost {}\n",
            quoted(routing_key),
            exchange_label(first),
            quoted(vhost)
        );
        tree.write_branches(first, "", 0);
        tree.out.push('\n');
    }
    tree.out
}

struct RouteTree<'a> {
    /// The steps not yet written, by exchange name. Like routing, the tree visits each once.
    unvisited: BTreeMap<&'a str, &'a Step>,
    queues: BTreeMap<&'a str, &'a RoutedQueue>,
    bindings_max: usize,
    out: String,
}

/// One line below an exchange, and the step of the exchange that it leads to.
type Branch<'a> = (String, Option<&'a Step>);

impl<'a> RouteTree<'a> {
    fn write_branches(&mut self, step: &'a Step, indent: &str, depth: usize) {
        let branches = match depth {
            DEPTH_MAX => vec![("… continued in -o json".to_owned(), None)],
            _ => self.branches(step),
        };
        for (index, (line, next)) in branches.iter().enumerate() {
            let (fork, stem) = match index + 1 == branches.len() {
                true => ("└─", "   "),
                false => ("├─", "│  "),
            };
            self.out.push_str(&format!("{indent}{fork} {line}\n"));
            if let Some(next) = next {
                self.write_branches(next, &format!("{indent}{stem}"), depth + 1);
            }
        }
    }

    /// Returns the matching bindings, then the others, then the alternate exchange.
    fn branches(&mut self, step: &'a Step) -> Vec<Branch<'a>> {
        let mut branches = Vec::new();
        for (is_matched, verb) in [(true, "match"), (false, "do not match")] {
            let bindings = step.bindings.iter();
            let mut bindings = bindings.filter(|binding| binding.matched == is_matched);
            for binding in bindings.by_ref().take(self.bindings_max) {
                branches.push(self.binding_branch(binding));
            }
            if let more @ 1.. = bindings.count() {
                branches.push((
                    format!("… {more} more that {verb}; -o wide shows them"),
                    None,
                ));
            }
        }
        if branches.is_empty() {
            let reason = match step.exchange.as_str() {
                "" => "no queue has this name",
                _ => "no bindings",
            };
            branches.push((format!("✗ {reason}"), None));
        }
        if step.remembers {
            branches.push(("✓ remembered for later bindings".to_owned(), None));
        }
        if let Some(alternate) = step.alternate.as_deref() {
            let outcome = cell_of(&step.alternate_outcome);
            let is_used = outcome.starts_with("used");
            let next = is_used.then(|| self.unvisited.remove(alternate)).flatten();
            let label =
                next.map_or_else(|| format!("exchange {}", quoted(alternate)), exchange_label);
            branches.push((
                format!("{} alternate {label}: {outcome}", mark(is_used)),
                next,
            ));
        }
        branches
    }

    fn binding_branch(&mut self, binding: &'a BindingMatch) -> Branch<'a> {
        let (kind, name) = (binding.destination_type, binding.destination.as_str());
        let (mut target, mut next) = (format!("{} {}", cell_of(&kind), quoted(name)), None);
        if binding.matched && kind == DestinationType::Exchange {
            next = self.unvisited.remove(name);
            target = next.map_or_else(|| format!("{target} (shown elsewhere)"), exchange_label);
        } else if let Some(queue) = self.queues.get(name).filter(|_| binding.matched) {
            target += &match (&queue.node, queue.left_out == Some(true)) {
                (_, true) => " (skipped: no write permission)".to_owned(),
                (None, false) => " (no leader)".to_owned(),
                (Some(node), false) => format!(" on {}", cell_of(node)),
            };
            target.extend(queue.full.as_ref().map(|_| " (full)"));
        }
        let mut condition = quoted(&binding.routing_key);
        if binding
            .arguments
            .as_object()
            .is_some_and(|all| !all.is_empty())
        {
            condition = format!("{condition} {}", cell(&binding.arguments));
        }
        let (mark, why) = (mark(binding.matched), cell_of(&binding.why));
        (format!("{mark} {condition} → {target}: {why}"), next)
    }
}

fn result(response: &Explanation) -> String {
    if let Some(error) = &response.error {
        return format!("Refused: {}", cell_of(error));
    }
    if let Some(reason) = &response.unroutable {
        return format!("Unroutable: {}.", cell_of(reason));
    }
    let reached = response
        .queues
        .iter()
        .filter(|queue| queue.left_out != Some(true));
    let reached = output::count(reached.count(), "queue");
    let routed = match response.steps.iter().any(|step| step.random) {
        true => format!("Can reach {reached}, depending on a random choice."),
        false => format!("Routed to {reached}."),
    };
    let full = response.queues.iter().filter_map(|queue| {
        let name = quoted(&queue.name);
        if let Some(room) = queue.room_bytes {
            let room = output::count(room as usize, "byte");
            let state = queue.full.as_ref().map_or("", |_| "is full: it ");
            return Some(format!(
                " Queue {name} {state}has room for {room}, and rejects a larger message."
            ));
        }
        let limit = cell_of(queue.full.as_ref()?);
        Some(format!(
            " Queue {name} is full ({limit}) and rejects the message, so the publisher gets a nack."
        ))
    });
    routed + &full.take(BINDINGS_MAX).collect::<String>()
}

fn exchange_label(step: &Step) -> String {
    match step.exchange.as_str() {
        "" => "the default exchange".to_owned(),
        _ => format!(
            "exchange {} ({})",
            quoted(&step.exchange),
            cell_of(&step.kind)
        ),
    }
}

fn mark(is_taken: bool) -> char {
    if is_taken { '✓' } else { '✗' }
}

fn quoted(name: &str) -> String {
    match name {
        "" => "''".to_owned(),
        _ => format!("'{}'", cell_of(&name)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::{Value, json};

    use super::*;

    fn binding(matched: bool, key: &str, kind: &str, destination: &str) -> Value {
        json!({"matched": matched, "why": "why", "routing_key": key, "arguments": {},
            "destination_type": kind, "destination": destination})
    }

    fn explanation(mut steps: Value, queues: Value) -> Explanation {
        for step in steps.as_array_mut().unwrap() {
            step["via"] = json!("publish");
        }
        Explanation {
            vhost: "/".to_owned(),
            routing_key: "a.b".to_owned(),
            queues: serde_json::from_value(queues).unwrap(),
            steps: serde_json::from_value(steps).unwrap(),
            ..Explanation::default()
        }
    }

    #[test]
    fn tree_follows_bindings_and_alternates_and_stops_at_cycles() {
        let steps = json!([
            {"exchange": "x", "type": "topic",
                "bindings": [binding(false, "c.*", "queue", "q\n"), binding(true, "#", "exchange", "y")]},
            {"exchange": "y", "type": "direct", "bindings": [],
                "alternate": "z", "alternate_outcome": "used: no binding matched"},
            {"exchange": "z", "type": "fanout",
                "bindings": [binding(true, "", "queue", "lost"), binding(true, "", "exchange", "x")]},
        ]);
        let response = explanation(steps, json!([{"name": "lost", "node": "n1"}]));
        let expected = "\
routing key 'a.b' → exchange 'x' (topic) in vhost '/'
├─ ✓ '#' → exchange 'y' (direct): why
│  ├─ ✗ no bindings
│  └─ ✓ alternate exchange 'z' (fanout): used: no binding matched
│     ├─ ✓ '' → queue 'lost' on n1: why
│     └─ ✓ '' → exchange 'x' (shown elsewhere): why
└─ ✗ 'c.*' → queue 'q\\n': why

Routed to 1 queue.
";
        assert_eq!(format(&response, false), expected);
    }

    #[test]
    fn many_bindings_are_counted_unless_output_is_wide() {
        let mut bindings = vec![binding(false, "k", "queue", "other"); 500];
        bindings.push(binding(true, "k", "queue", "last"));
        let steps = json!([{"exchange": "x", "type": "direct", "bindings": bindings}]);
        let response = explanation(steps, json!([]));
        let short = format(&response, false);
        assert!(short.contains("queue 'last'") && short.contains("490 more that do not match"));
        assert_eq!(short.lines().count(), 15, "{short}");
        assert_eq!(format(&response, true).lines().count(), 504);
    }
}
