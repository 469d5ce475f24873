//! Formats a response from `/api/routing/explain` as a tree of the exchanges and bindings that the
//! message passes, followed by the result.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::output::{self, cell};

/// Unless the output is wide, each exchange shows this many matching and this many other bindings.
const BINDINGS_MAX: usize = 10;
/// Exchanges nested deeper than this are not expanded.
const DEPTH_MAX: usize = 32;

/// Formats the explanation. `is_wide` shows all bindings, however many there are.
pub fn format(response: &Value, is_wide: bool) -> String {
    let steps = items(&response["steps"]);
    let mut tree = RouteTree {
        unvisited: steps.iter().map(|s| (text(&s["exchange"]), s)).collect(),
        queues: (items(&response["queues"]).iter())
            .map(|queue| (text(&queue["name"]), queue))
            .collect(),
        bindings_max: if is_wide { usize::MAX } else { BINDINGS_MAX },
        out: String::new(),
    };
    if let Some(first) = steps.first() {
        tree.unvisited.remove(text(&first["exchange"]));
        tree.out = format!(
            "routing key {} → {} in vhost {}\n",
            quoted(&response["routing_key"]),
            exchange_label(first),
            quoted(&response["vhost"])
        );
        tree.write_branches(first, "", 0);
        tree.out.push('\n');
    }
    tree.out + &output::wrap("", &result(response))
}

struct RouteTree<'a> {
    /// The steps not yet written, by exchange name. Like routing, the tree visits each once.
    unvisited: BTreeMap<&'a str, &'a Value>,
    queues: BTreeMap<&'a str, &'a Value>,
    bindings_max: usize,
    out: String,
}

/// One line below an exchange, and the step of the exchange that it leads to.
type Branch<'a> = (String, Option<&'a Value>);

impl<'a> RouteTree<'a> {
    fn write_branches(&mut self, step: &'a Value, indent: &str, depth: usize) {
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
    fn branches(&mut self, step: &'a Value) -> Vec<Branch<'a>> {
        let mut branches = Vec::new();
        for (is_matched, verb) in [(true, "match"), (false, "do not match")] {
            let bindings = items(&step["bindings"]).iter();
            let mut bindings = bindings.filter(|binding| binding["matched"] == is_matched);
            for binding in bindings.by_ref().take(self.bindings_max) {
                branches.push(self.binding_branch(binding, is_matched));
            }
            if let more @ 1.. = bindings.count() {
                branches.push((
                    format!("… {more} more that {verb}; -o wide shows them"),
                    None,
                ));
            }
        }
        if branches.is_empty() {
            let reason = match text(&step["exchange"]) {
                "" => "no queue has this name",
                _ => "no bindings",
            };
            branches.push((format!("✗ {reason}"), None));
        }
        if step["remembers"] == true {
            branches.push(("✓ remembered for later bindings".to_owned(), None));
        }
        if let Some(alternate) = step["alternate"].as_str() {
            let outcome = cell(&step["alternate_outcome"]);
            let is_used = outcome.starts_with("used");
            let next = is_used.then(|| self.unvisited.remove(alternate)).flatten();
            let label = next.map_or_else(
                || format!("exchange {}", quoted(&step["alternate"])),
                exchange_label,
            );
            branches.push((
                format!("{} alternate {label}: {outcome}", mark(is_used)),
                next,
            ));
        }
        branches
    }

    fn binding_branch(&mut self, binding: &'a Value, is_matched: bool) -> Branch<'a> {
        let (kind, name) = (cell(&binding["destination_type"]), &binding["destination"]);
        let (mut target, mut next) = (format!("{kind} {}", quoted(name)), None);
        if is_matched && kind == "exchange" {
            next = self.unvisited.remove(text(name));
            target = next.map_or_else(|| format!("{target} (shown elsewhere)"), exchange_label);
        } else if let Some(queue) = self.queues.get(text(name)).filter(|_| is_matched) {
            target += &match (&queue["node"], queue["left_out"] == true) {
                (_, true) => " (skipped: no write permission)".to_owned(),
                (Value::Null, false) => " (no leader)".to_owned(),
                (node, false) => format!(" on {}", cell(node)),
            };
        }
        let mut condition = quoted(&binding["routing_key"]);
        if binding["arguments"]
            .as_object()
            .is_some_and(|all| !all.is_empty())
        {
            condition = format!("{condition} {}", cell(&binding["arguments"]));
        }
        let why = cell(&binding["why"]);
        (
            format!("{} {condition} → {target}: {why}", mark(is_matched)),
            next,
        )
    }
}

fn result(response: &Value) -> String {
    if !response["error"].is_null() {
        return format!("Refused: {}", cell(&response["error"]));
    }
    if !response["unroutable"].is_null() {
        return format!("Unroutable: {}.", cell(&response["unroutable"]));
    }
    let queues = items(&response["queues"]).iter();
    let reached = queues.filter(|queue| queue["left_out"] != true).count();
    let reached = output::count(reached, "queue");
    match items(&response["steps"])
        .iter()
        .any(|step| step["random"] == true)
    {
        true => format!("Can reach {reached}, depending on a random choice."),
        false => format!("Routed to {reached}."),
    }
}

fn exchange_label(step: &Value) -> String {
    match text(&step["exchange"]) {
        "" => "the default exchange".to_owned(),
        _ => format!(
            "exchange {} ({})",
            quoted(&step["exchange"]),
            cell(&step["type"])
        ),
    }
}

fn mark(is_taken: bool) -> char {
    if is_taken { '✓' } else { '✗' }
}

fn quoted(name: &Value) -> String {
    match text(name) {
        "" => "''".to_owned(),
        _ => format!("'{}'", cell(name)),
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn binding(matched: bool, key: &str, kind: &str, destination: &str) -> Value {
        json!({"matched": matched, "why": "why", "routing_key": key, "arguments": {},
            "destination_type": kind, "destination": destination})
    }

    #[test]
    fn tree_follows_bindings_and_alternates_and_stops_at_cycles() {
        let response = json!({
            "vhost": "/", "routing_key": "a.b", "queues": [{"name": "lost", "node": "n1"}],
            "steps": [
                {"exchange": "x", "type": "topic",
                    "bindings": [binding(false, "c.*", "queue", "q\n"), binding(true, "#", "exchange", "y")]},
                {"exchange": "y", "type": "direct", "bindings": [],
                    "alternate": "z", "alternate_outcome": "used: no binding matched"},
                {"exchange": "z", "type": "fanout",
                    "bindings": [binding(true, "", "queue", "lost"), binding(true, "", "exchange", "x")]},
            ],
        });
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
        let response =
            json!({"steps": [{"exchange": "x", "type": "direct", "bindings": bindings}]});
        let short = format(&response, false);
        assert!(short.contains("queue 'last'") && short.contains("490 more that do not match"));
        assert_eq!(short.lines().count(), 15, "{short}");
        assert_eq!(format(&response, true).lines().count(), 504);
    }
}
