//! Judges a plan that changes the dead-letter exchange or key of existing queues. The recent keys of
//! their dead letters will not occur again, so this routes the new targets instead.
//!
//! Cost: the settings of each queue in both tables, and two routes for each of a few changes.

use super::recent_keys::shown_name;
use crate::api::doctor::text::count;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::topology::TopologyChange;
use warren_routing::plan::{KeyDestinations, RoutingForecast};
use warren_routing::{QueueView, Table};

/// Maximum number of distinct changes that are routed.
const CHANGES_MAX: usize = 20;
/// Maximum number of queues in a list.
const NAMED_MAX: usize = 5;

/// A dead-letter exchange, and the key that replaces those of the messages.
type Target = (String, Option<Vec<u8>>);

/// The dead-letter targets of a virtual host's queues, before and after a plan.
#[derive(Default)]
pub(super) struct DeadLetterChanges {
    /// The targets that some queue has afterwards.
    planned: BTreeSet<Target>,
    /// The targets that some queue had, and then loses or is pruned with.
    ended: BTreeSet<Target>,
    /// The remaining queues that lose a target, by old and new target.
    changed: BTreeMap<Target, BTreeMap<Option<Target>, Vec<String>>>,
}

/// Whether dead letters with one key still reach an exchange after a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyFuture {
    Continues,
    Ends,
    /// Some queues stop sending it, and others dead-letter to the exchange with their messages' own keys.
    Unknown,
}

impl DeadLetterChanges {
    pub(super) fn new(before: &Table, after: &Table, change: &TopologyChange) -> Self {
        let (mut changes, vhost) = (Self::default(), &change.vhost);
        let pruned = BTreeSet::from_iter(&change.pruned_queues);
        for queue in after.queues(vhost) {
            let new = target(after, &queue);
            let old = before
                .queue(vhost, queue.name)
                .and_then(|queue| target(before, &queue));
            if pruned.contains(&queue.id) {
                changes.ended.extend(old);
                continue;
            }
            if let Some(old) = old.filter(|old| Some(old) != new.as_ref()) {
                changes.ended.insert(old.clone());
                let by_new = changes.changed.entry(old).or_default();
                by_new
                    .entry(new.clone())
                    .or_default()
                    .push(queue.name.to_owned());
            }
            changes.planned.extend(new);
        }
        changes
    }

    pub(super) fn future_of(&self, exchange: &str, key: &str) -> KeyFuture {
        let [fixed, own] =
            [Some(key.as_bytes().to_vec()), None].map(|key| (exchange.to_owned(), key));
        let has_ended = self.ended.contains(&fixed) || self.ended.contains(&own);
        if !has_ended || self.planned.contains(&fixed) {
            KeyFuture::Continues
        } else if self.planned.contains(&own) {
            KeyFuture::Unknown
        } else {
            KeyFuture::Ends
        }
    }

    /// Returns warnings of dead letters that would lose a queue, and notes on those that are not judged.
    pub(super) fn judge(
        &self,
        [before, after]: [&RoutingForecast; 2],
        vhost: &str,
    ) -> (Vec<String>, Vec<String>) {
        let (mut warnings, mut not_judged) = (Vec::new(), Vec::new());
        let mut changes = self
            .changed
            .iter()
            .flat_map(|(old, by_new)| by_new.iter().map(move |(new, queues)| (old, new, queues)));
        for (old, new, queues) in changes.by_ref().take(CHANGES_MAX) {
            let noun = if queues.len() == 1 { "queue" } else { "queues" };
            let subject = format!("the dead letters of {noun} {}", names(queues.iter()));
            let reached = match new {
                Some(new) => destinations(after, vhost, new),
                None => Some(BTreeSet::new()),
            };
            match (destinations(before, vhost, old), reached) {
                (Some(old), Some(new)) if old.is_subset(&new) => {}
                (Some(old), Some(new)) if new.is_empty() => warnings.push(format!(
                    "{subject} would reach no queue instead of {}",
                    names(old.iter())
                )),
                (Some(old), Some(new)) => warnings.push(format!(
                    "{subject} would no longer reach {}",
                    names(old.difference(&new))
                )),
                (None, Some(new)) if new.is_empty() => {
                    warnings.push(format!("{subject} would reach no queue"));
                }
                (None, Some(_)) | (_, None) => not_judged.push(format!(
                    "{subject}, whose target changes from exchange '{}' and whose route depends on the message",
                    shown_name(&old.0)
                )),
            }
        }
        let more = changes.map(|(.., queues)| queues.len() as u64).sum();
        not_judged.extend((more > 0).then(|| {
            format!(
                "the changed dead-letter targets of {}",
                count(more, "further queue")
            )
        }));
        (warnings, not_judged)
    }
}

fn target(table: &Table, queue: &QueueView<'_>) -> Option<Target> {
    let target = table.queue_settings(queue).dead_letters?;
    Some((
        String::from_utf8_lossy(&target.exchange).into_owned(),
        target.routing_key,
    ))
}

/// Returns the queues that a target leads to, or `None` if that depends on the message.
fn destinations(
    routing: &RoutingForecast,
    vhost: &str,
    (exchange, key): &Target,
) -> Option<BTreeSet<String>> {
    match routing.destinations(vhost, exchange, key.as_ref()?) {
        KeyDestinations::Queues(queues) => Some(queues),
        KeyDestinations::NoExchange => Some(BTreeSet::new()),
        KeyDestinations::DependsOnMessage => None,
    }
}

fn names<'a>(mut all: impl Iterator<Item = &'a String>) -> String {
    let mut names = Vec::from_iter(all.by_ref().take(NAMED_MAX).map(|name| format!("'{name}'")));
    let more = all.count() as u64;
    names.extend((more > 0).then(|| count(more, "other")));
    names.join(", ")
}
