//! `GET /api/policy-preview/{vhost}`: the queues and exchanges that a policy would match, and the
//! policies that would win over it there.
//!
//! Names are copied and matched aside: a half-typed pattern may be slow, and must not hold the
//! table.

use crate::error::Error;
use crate::extract::{Body, Names, Parameters};
use crate::listing::aside;
use crate::policies::{self, Kind, Origin};
use crate::{Shared, queues};
use axum::Json;
use axum::extract::State;
use serde_json::{Map, Value, json};
use std::cmp::Reverse;
use std::time::{Duration, Instant};
use warren_model::command::{ApplyTo, Policy};
use warren_routing::Pattern;

/// Matches that are named; the others are counted.
const NAMED_MAX: usize = 50;
/// The search ends after this time, and says so.
const SEARCH_MAX: Duration = Duration::from_secs(2);
const EXCHANGE: &str = "exchange";

/// A name, with the type of a queue or [`EXCHANGE`].
type Object = (String, &'static str);

pub(crate) async fn get(
    State(node): Shared,
    Names(vhost): Names<String>,
    parameters: Parameters,
) -> Result<Json<Value>, Error> {
    let draft = draft(&vhost, &parameters)?;
    let (mut objects, mut stronger): (Vec<Object>, Vec<Policy>) = {
        let table = node.metadata().table().read();
        let exchanges = table.exchanges_after(&vhost, "");
        let others = table.policies(&vhost, draft.operator);
        let stronger =
            others.filter(|other| other.name != draft.name && rank(other) < rank(&draft));
        (
            exchanges.map(|e| (e.name.to_owned(), EXCHANGE)).collect(),
            stronger.cloned().collect(),
        )
    };
    stronger.sort_by(|a, b| rank(a).cmp(&rank(b)));
    queues::for_each(&node, &vhost, |q| objects.push((q.name.to_owned(), q.kind))).await;
    Ok(Json(
        aside(move || search(&draft, &stronger, &objects)).await,
    ))
}

/// The policy that the parameters describe, read as if it were saved.
fn draft(vhost: &str, parameters: &Parameters) -> Result<Policy, Error> {
    let text = |name| parameters.get(name).unwrap_or_default();
    let priority = parameters.get("priority").map_or(Ok(0), str::parse::<i64>);
    let priority = priority.map_err(|_| Error::bad_request("priority must be a whole number"))?;
    let body = Map::from_iter([
        ("pattern".to_owned(), json!(text("pattern"))),
        ("apply-to".to_owned(), json!(parameters.get("apply-to"))),
        ("priority".to_owned(), json!(priority)),
        // Any key does: the definition has no say in what is matched.
        ("definition".to_owned(), json!({"max-length": 0})),
    ]);
    let kind = if parameters.is_true("operator") {
        Kind::Operator
    } else {
        Kind::Policy
    };
    let (vhost, name) = (vhost.to_owned(), text("name").to_owned());
    policies::read(kind, Origin::Request, vhost, name, &Body(body))
}

/// The least of the matching policies applies.
fn rank(policy: &Policy) -> (Reverse<i64>, &str) {
    (Reverse(policy.priority), &policy.name)
}

fn matcher(policy: &Policy) -> impl Fn(&Object) -> bool {
    let pattern = Pattern::new(&policy.pattern).ok();
    move |(name, kind)| {
        let is_meant = match policy.apply_to {
            ApplyTo::All => true,
            ApplyTo::Exchanges => *kind == EXCHANGE,
            ApplyTo::Queues => *kind != EXCHANGE,
            ApplyTo::ClassicQueues => *kind == "classic",
            ApplyTo::QuorumQueues => *kind == "quorum",
            ApplyTo::Streams => *kind == "stream",
        };
        is_meant && pattern.as_ref().is_some_and(|p| p.is_match(name))
    }
}

fn search(draft: &Policy, stronger: &[Policy], objects: &[Object]) -> Value {
    let until = Instant::now() + SEARCH_MAX;
    let matches = matcher(draft);
    let stronger: Vec<_> = stronger.iter().map(|p| (&p.name, matcher(p))).collect();
    let (mut seen, mut matched, mut outranked, mut named) = (0, 0, 0, Vec::new());
    for object in objects.iter().take_while(|_| Instant::now() < until) {
        seen += 1;
        if !matches(object) {
            continue;
        }
        let winner = stronger.iter().find(|(_, matches)| matches(object));
        matched += 1;
        outranked += usize::from(winner.is_some());
        if named.len() < NAMED_MAX {
            let winner = winner.map(|(name, _)| name);
            named.push(json!({"name": object.0, "kind": object.1, "outranked_by": winner}));
        }
    }
    let complete = seen == objects.len();
    json!({"matched": matched, "outranked": outranked, "complete": complete, "items": named})
}
