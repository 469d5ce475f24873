//! The keys that were recently published in a virtual host, as far as a user may see them, and notes on
//! the traffic that they do not represent. Plans and recorded tests both start from these.

use crate::api::doctor::text::{count, duration, list};
use crate::auth::access::Access;
use crate::limits::PEER_TIMEOUT;
use std::collections::{BTreeMap, BTreeSet};
use warren_node::Node;
use warren_node::traffic::{KEY_RETENTION, Observation};

/// The number of exchanges that one note names.
const NAMED_MAX: usize = 5;

/// Why some messages of an exchange cannot be judged by their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Gap {
    NotPermitted,
    DependsOnMessage,
    DeadLetterSource,
    MoreKeys,
    CcKeys,
    BinaryKeys,
    Internal,
    Temporary,
}

impl Gap {
    fn describe(self, exchanges: &str) -> String {
        match self {
            Self::NotPermitted => format!("the keys of {exchanges}, which you may not see"),
            Self::DependsOnMessage => {
                format!("messages to {exchanges} that are routed by headers or properties")
            }
            Self::DeadLetterSource => format!(
                "keys of dead letters to {exchanges} that would take another route, if a queue still sends them"
            ),
            Self::MoreKeys => format!("the less frequent keys of {exchanges}"),
            Self::CcKeys => format!("the CC and BCC keys of messages to {exchanges}"),
            Self::BinaryKeys => format!("keys of {exchanges} that are not UTF-8"),
            Self::Internal => {
                format!("messages to the internal {exchanges}, to which a test cannot publish")
            }
            Self::Temporary => format!("messages to the temporary {exchanges}"),
        }
    }
}

/// The exchanges that have each kind of gap.
#[derive(Debug, Default)]
pub(super) struct Gaps(BTreeMap<Gap, BTreeSet<String>>);

impl Gaps {
    pub(super) fn add(&mut self, gap: Gap, exchange: &str) {
        self.0
            .entry(gap)
            .or_default()
            .insert(shown_name(exchange).to_owned());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Describes the gaps, and those of the observation.
    pub(super) fn describe(&self, observation: &Observation) -> Vec<String> {
        let notes = self.0.iter().map(|(gap, exchanges)| {
            let mut names = Vec::from_iter(
                exchanges
                    .iter()
                    .take(NAMED_MAX)
                    .map(|name| format!("'{name}'")),
            );
            let more = exchanges.len() - names.len();
            names.extend((more > 0).then(|| count(more as u64, "other")));
            let noun = if exchanges.len() == 1 {
                "exchange"
            } else {
                "exchanges"
            };
            gap.describe(&format!("{noun} {}", names.join(", ")))
        });
        notes.chain(describe_period(observation)).collect()
    }
}

fn describe_period(observation: &Observation) -> Option<String> {
    match observation.period() {
        None => Some(format!(
            "messages published through {}, which cannot be observed",
            list(&Vec::from_iter(observation.unobserved()))
        )),
        Some(period) if period < KEY_RETENTION => Some(format!(
            "messages from more than {} ago, when a node began to count",
            duration(period.as_secs())
        )),
        Some(_) => None,
    }
}

pub(super) fn shown_name(exchange: &str) -> &str {
    if exchange.is_empty() {
        "amq.default"
    } else {
        exchange
    }
}

/// A virtual host's recent keys.
pub(super) struct RecentKeys {
    /// The number of messages by first exchange and key. A message that passes several exchanges counts
    /// for the first, from which its whole route follows.
    pub(super) counts: BTreeMap<String, BTreeMap<String, u64>>,
    /// The exchanges and keys in `counts` that only dead letters have had.
    pub(super) dead_lettered: BTreeSet<(String, String)>,
    /// The number of messages from clients by first exchange, whether or not the user may see their keys.
    pub(super) published: BTreeMap<String, u64>,
    pub(super) gaps: Gaps,
    pub(super) observation: Observation,
}

impl RecentKeys {
    /// Collects the keys of all exchanges, or of `only`.
    pub(super) async fn collect(
        node: &Node,
        access: &Access,
        vhost: &str,
        only: Option<&str>,
    ) -> Self {
        let (reports, observation) = node
            .admin()
            .exchange_traffic(vhost, only, PEER_TIMEOUT)
            .await;
        let (mut counts, mut gaps) = (BTreeMap::<String, BTreeMap<_, u64>>::new(), Gaps::default());
        let (mut dead_lettered, mut published) = (BTreeSet::new(), BTreeMap::new());
        for (exchange, report) in reports {
            tokio::task::consume_budget().await;
            let mut seen = report.seen;
            seen.keys.retain(|key| key.is_first);
            if seen.keys.is_empty() {
                continue;
            }
            let from_clients = seen.keys.iter().filter(|key| key.is_published);
            for key in from_clients.clone() {
                *published.entry(exchange.clone()).or_default() += key.count;
            }
            if node
                .access()
                .check_observation(&access.principal, vhost, &exchange)
                .await
                .is_err()
            {
                gaps.add(Gap::NotPermitted, &exchange);
                continue;
            }
            for (applies, gap) in [
                (seen.has_more, Gap::MoreKeys),
                (seen.has_cc_keys, Gap::CcKeys),
            ] {
                if applies {
                    gaps.add(gap, &exchange);
                }
            }
            let from_clients = BTreeSet::from_iter(from_clients.map(|key| &key.key));
            let others = seen
                .keys
                .iter()
                .filter(|key| !from_clients.contains(&key.key));
            dead_lettered.extend(others.map(|key| (exchange.clone(), key.key.clone())));
            let of_exchange = counts.entry(exchange.clone()).or_default();
            for key in seen.keys {
                match key.key.contains(char::REPLACEMENT_CHARACTER) {
                    true => gaps.add(Gap::BinaryKeys, &exchange),
                    false => *of_exchange.entry(key.key).or_default() += key.count,
                }
            }
        }
        Self {
            counts,
            dead_lettered,
            published,
            gaps,
            observation,
        }
    }
}
