//! `GET /api/policy-preview/{vhost}`: lists the queues and exchanges that a policy would match, and
//! the existing policies that would take precedence on them.
//!
//! Names are copied out of the routing table and matched on a blocking thread. A partly typed
//! pattern may be slow, and must not hold the table lock.

use crate::api::topology::policies::{self, PolicyKind, PolicySource};
use crate::api::topology::queues;
use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams};
use crate::server::listing::run_blocking;
use axum::Json;
use axum::extract::State;
use serde_json::{Map, json};
use std::cmp::Reverse;
use std::time::{Duration, Instant};
use warren_api_types::topology::{PolicyMatch, PolicyPreview};
use warren_model::command::{ApplyTo, Policy};
use warren_routing::Pattern;

/// Maximum number of matches listed. Further matches are only counted.
const LISTED_MATCHES_MAX: usize = 50;
/// After this time the search stops and reports an incomplete result.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const EXCHANGE: &str = "exchange";

/// An object's name, and either its queue type or [`EXCHANGE`].
type PolicyTarget = (String, &'static str);

pub(crate) async fn get(
    State(node): NodeState,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<PolicyPreview>, Error> {
    let candidate = policy_from_query(&vhost, &parameters)?;
    let (mut objects, mut higher_ranked): (Vec<PolicyTarget>, Vec<Policy>) = {
        let table = node.metadata().table().read();
        let exchanges = table.exchanges_after(&vhost, "");
        let others = table.policies(&vhost, candidate.operator);
        let higher_ranked =
            others.filter(|other| other.name != candidate.name && rank(other) < rank(&candidate));
        (
            exchanges.map(|e| (e.name.to_owned(), EXCHANGE)).collect(),
            higher_ranked.cloned().collect(),
        )
    };
    higher_ranked.sort_by(|a, b| rank(a).cmp(&rank(b)));
    queues::for_each(&node, &vhost, |q| objects.push((q.name.to_owned(), q.kind))).await;
    Ok(Json(
        run_blocking(move || search(&candidate, &higher_ranked, &objects)).await,
    ))
}

/// Builds a policy from the query parameters, validated as if it were being saved.
fn policy_from_query(vhost: &str, parameters: &QueryParams) -> Result<Policy, Error> {
    let text = |name| parameters.get(name).unwrap_or_default();
    let priority = parameters.get("priority").map_or(Ok(0), str::parse::<i64>);
    let priority = priority.map_err(|_| Error::bad_request("priority must be an integer"))?;
    let body = Map::from_iter([
        ("pattern".to_owned(), json!(text("pattern"))),
        ("apply-to".to_owned(), json!(parameters.get("apply-to"))),
        ("priority".to_owned(), json!(priority)),
        // Any valid key works, because the definition does not affect matching.
        ("definition".to_owned(), json!({"max-length": 0})),
    ]);
    let kind = if parameters.is_true("operator") {
        PolicyKind::Operator
    } else {
        PolicyKind::Policy
    };
    let (vhost, name) = (vhost.to_owned(), text("name").to_owned());
    policies::parse_policy(kind, PolicySource::Request, vhost, name, &JsonBody(body))
}

/// Returns a policy's precedence. Among matching policies, the one with the lowest rank applies.
fn rank(policy: &Policy) -> (Reverse<i64>, &str) {
    (Reverse(policy.priority), &policy.name)
}

fn matcher(policy: &Policy) -> impl Fn(&PolicyTarget) -> bool {
    let pattern = Pattern::new(&policy.pattern).ok();
    move |(name, kind)| {
        let applies_to_kind = match policy.apply_to {
            ApplyTo::All => true,
            ApplyTo::Exchanges => *kind == EXCHANGE,
            ApplyTo::Queues => *kind != EXCHANGE,
            ApplyTo::ClassicQueues => *kind == "classic",
            ApplyTo::QuorumQueues => *kind == "quorum",
            ApplyTo::Streams => *kind == "stream",
        };
        applies_to_kind && pattern.as_ref().is_some_and(|p| p.is_match(name))
    }
}

fn search(candidate: &Policy, higher_ranked: &[Policy], objects: &[PolicyTarget]) -> PolicyPreview {
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let matches = matcher(candidate);
    let higher_ranked: Vec<_> = higher_ranked
        .iter()
        .map(|p| (&p.name, matcher(p)))
        .collect();
    let (mut visited, mut matched, mut outranked, mut listed) = (0, 0, 0, Vec::new());
    for object in objects.iter().take_while(|_| Instant::now() < deadline) {
        visited += 1;
        if !matches(object) {
            continue;
        }
        let winner = higher_ranked.iter().find(|(_, matches)| matches(object));
        matched += 1;
        outranked += usize::from(winner.is_some());
        if listed.len() < LISTED_MATCHES_MAX {
            listed.push(PolicyMatch {
                name: object.0.clone(),
                kind: object.1.to_owned(),
                outranked_by: winner.map(|(name, _)| (*name).clone()),
            });
        }
    }
    PolicyPreview {
        matched,
        outranked,
        complete: visited == objects.len(),
        items: listed,
    }
}
