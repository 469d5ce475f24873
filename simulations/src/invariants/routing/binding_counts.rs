//! The `binding-counts` invariant: a routed message counts for the bindings of its destination, unless
//! the report admits that a node was not observed at that time. A watch shows it, or counts it as skipped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_node::Node;
use warren_node::audit::Actor;
use warren_node::traffic::BindingScope;

const TIMEOUT: Duration = Duration::from_secs(1);

/// The nodes' report on an exchange that sends each message to one destination.
#[derive(Clone, Debug, Default)]
pub(crate) struct BindingCounts {
    /// By destination and binding key.
    matched: BTreeMap<(String, Vec<u8>), u64>,
    observed: Duration,
    /// The messages that the watch has shown or skipped since the previous reading.
    watched: u64,
    cursor: String,
}

impl BindingCounts {
    pub(crate) const NAME: &str = "binding-counts";

    /// Returns `None` unless all nodes are observed.
    pub(crate) async fn read(
        node: Arc<Node>,
        exchange: String,
        previous: Option<Self>,
    ) -> Option<Self> {
        let (admin, actor) = (node.admin(), Actor::default());
        let cursor = previous.as_ref().map(|previous| previous.cursor.as_str());
        let watched = admin
            .watch_exchange(&actor, ("/", &exchange), cursor, TIMEOUT)
            .await
            .ok()?;
        watched
            .observation
            .period()
            .filter(|_| watched.busy_nodes.is_empty())?;
        let scope = BindingScope::From("/".to_owned(), exchange.clone());
        let traffic = admin.binding_traffic(&scope, TIMEOUT).await;
        let table = node.metadata().table().read();
        let bindings = table
            .binding_copies("/")
            .filter(|binding| *binding.source == exchange);
        let matched = bindings.map(|binding| {
            let count = traffic.matches(&binding).map_or(0, |matches| matches.count);
            (
                (binding.destination.to_string(), binding.key.to_vec()),
                count,
            )
        });
        Some(Self {
            matched: matched.collect(),
            observed: traffic.observation.period()?,
            watched: watched.samples.len() as u64 + watched.skipped,
            cursor: watched.cursor,
        })
    }

    /// Checks the readings before and after one confirmed publish, which were taken within `elapsed`. Outside
    /// steady state, publishes and changes of earlier connections may arrive too.
    pub(crate) fn check(
        &self,
        after: &Self,
        elapsed: Duration,
        is_steady: bool,
    ) -> Result<(), String> {
        // The margin covers the drift of clocks.
        if after.observed < 2 * elapsed || !self.matched.keys().eq(after.matched.keys()) {
            return Ok(());
        }
        let pairs = self.matched.iter().zip(after.matched.values());
        let changes = Vec::from_iter(pairs.map(|(((to, _), old), new)| (to, new.abs_diff(*old))));
        let Some((destination, _)) = changes.iter().find(|(_, change)| *change > 0) else {
            return Err(format!(
                "no binding has counted a confirmed message: {:?}",
                after.matched
            ));
        };
        let is_exact = changes
            .iter()
            .all(|(to, change)| *change == u64::from(to == destination));
        if after.watched == 0 || (is_steady && !(is_exact && after.watched == 1)) {
            return Err(format!(
                "one message was counted as {changes:?}, and watched {} times",
                after.watched
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_counts_once_for_all_bindings_of_one_destination() {
        let reading = |counts: [u64; 3], observed_s| BindingCounts {
            matched: [("a", b"1"), ("a", b"2"), ("b", b"1")]
                .map(|(to, key)| (to.to_owned(), key.to_vec()))
                .into_iter()
                .zip(counts)
                .collect(),
            observed: Duration::from_secs(observed_s),
            watched: 1,
            cursor: String::new(),
        };
        let check = |after| reading([5, 0, 7], 60).check(&after, Duration::from_secs(1), true);
        assert_eq!(
            (check(reading([6, 1, 7], 61)), check(reading([0, 0, 0], 1))),
            (Ok(()), Ok(()))
        );
        for wrong in [[5, 0, 7], [6, 0, 7], [5, 0, 9], [6, 1, 8]] {
            assert!(check(reading(wrong, 61)).is_err(), "{wrong:?}");
        }
    }
}
