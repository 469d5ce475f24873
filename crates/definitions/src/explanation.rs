//! Describes the route of a message, for `routing explain` and for failed routing tests.

use crate::arguments;
use warren_amqp091::{Properties, Table as FieldTable, reply_name};
use warren_api_types::routing::{self, BindingMatch, DestinationType, Step};
use warren_model::Refusal;
use warren_model::command::Destination;
use warren_routing::{BindingExplanation, ReachedVia, RouteStep};

/// Encodes the properties of a message that has only the given headers.
pub fn properties_with(headers: &[u8]) -> Vec<u8> {
    let mut properties = Vec::new();
    if let Ok(headers) = FieldTable::parse(headers)
        && !headers.is_empty()
    {
        Properties {
            headers: Some(headers),
            ..Properties::default()
        }
        .encode(&mut properties);
    }
    properties
}

/// Explains why a permitted message reaches no queue, with one reason for each exchange at which no
/// binding matched.
pub fn unroutable_reason(vhost: &str, key: &str, steps: &[RouteStep]) -> String {
    let is_dead_end = |step: &&RouteStep| !step.bindings.iter().any(|binding| binding.matched);
    let reason = |step: &RouteStep| match (step.exchange.as_str(), step.bindings.is_empty()) {
        ("", _) => format!("there is no queue '{key}' in vhost '{vhost}'"),
        (exchange, true) => format!("exchange '{exchange}' has no bindings"),
        (exchange, false) => format!("no binding of exchange '{exchange}' matches"),
    };
    let reasons: Vec<String> = steps.iter().filter(is_dead_end).map(reason).collect();
    reasons.join("; ")
}

/// Formats a refusal as an AMQP client would show it.
pub fn format_refusal(refusal: &Refusal) -> String {
    format!("{} - {}", reply_name(refusal.code), refusal.text)
}

/// Converts one exchange of a route to its form in the API.
pub fn describe_step(step: RouteStep) -> Step {
    Step {
        exchange: step.exchange,
        kind: step.kind.to_owned(),
        random: step.is_random,
        remembers: step.remembers,
        via: match step.via {
            ReachedVia::Publish => routing::ReachedVia::Publish,
            ReachedVia::Binding { from } => routing::ReachedVia::BindingFrom(from),
            ReachedVia::Alternate { of } => routing::ReachedVia::AlternateOf(of),
        },
        bindings: step.bindings.into_iter().map(describe_binding).collect(),
        alternate: step.alternate,
        alternate_outcome: step.alternate_outcome.map(str::to_owned),
    }
}

fn describe_binding(binding: BindingExplanation) -> BindingMatch {
    let (destination_type, destination) = match binding.destination {
        Destination::Queue(name) => (DestinationType::Queue, name),
        Destination::Exchange(name) => (DestinationType::Exchange, name),
    };
    BindingMatch {
        matched: binding.matched,
        why: binding.why,
        destination_type,
        destination,
        routing_key: String::from_utf8_lossy(&binding.key).into_owned(),
        arguments: arguments::to_json(&binding.arguments),
    }
}
