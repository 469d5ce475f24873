//! `warrenctl routing digest`: verifies that all nodes have byte-identical routing tables.
//!
//! Digests are comparable only at the same applied index. Under load the nodes are rarely at the
//! same index, so the request is retried until they are or `--wait` expires. Two nodes that differ
//! at the same index are reported immediately, regardless of the other nodes, and so is an
//! unreachable node. As for `routing diff`, the selected node collects the digests over its peer
//! links.

use std::time::{Duration, Instant};

use serde_json::json;
use warren_api_types::routing::NodeDigest;

use super::{Context, RETRY_DELAY, diff};
use crate::failure::Failure;
use crate::{output, units};

/// API path of a node's own digest.
pub const PATH: &str = "/api/routing/digest";

/// Arguments of `routing digest`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Maximum time to wait for all nodes to reach the same applied index.
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = units::duration)]
    wait: Duration,
}

/// Result of one comparison of the nodes' digests.
#[derive(Debug, PartialEq, Eq)]
pub enum DigestVerdict {
    /// All nodes are at the same index and have the same digest.
    Equal,
    /// Two nodes differ at the same index. Holds the description.
    Differ(String),
    /// Some nodes are unreachable. Holds their names.
    Unreachable(String),
    /// Not all nodes are at the same index.
    IndexesDiffer,
}

/// Runs `routing digest`.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    // Send a cheap request first, so that a hung node fails within the short default timeout.
    context.client.get(PATH, &[])?;
    let deadline = Instant::now() + options.wait;
    let (rows, verdict) = loop {
        let mut rows = diff::fetch_diff(context)?.body.nodes;
        rows.sort_by(|a, b| a.node.cmp(&b.node));
        let verdict = compare_digests(&rows);
        if verdict != DigestVerdict::IndexesDiffer || Instant::now() >= deadline {
            break (rows, verdict);
        }
        std::thread::sleep(RETRY_DELAY);
    };
    let shown = json!({"equal": verdict == DigestVerdict::Equal, "nodes": rows});
    context.print_text(&shown, || {
        let columns = [
            "node",
            "http",
            "applied_index",
            "ring_epoch",
            "digest",
            "error",
        ];
        context.table(&columns, &["http"], &output::to_rows(&rows))
    })?;
    verdict_to_result(verdict, options.wait)
}

/// Compares the nodes' digests.
pub fn compare_digests(rows: &[NodeDigest]) -> DigestVerdict {
    for (position, row) in rows.iter().enumerate() {
        let conflicting = rows.iter().skip(position + 1).find(|other| {
            row.digest.is_some()
                && other.digest.is_some()
                && other.applied_index == row.applied_index
                && other.digest != row.digest
        });
        if let Some(conflicting) = conflicting {
            return DigestVerdict::Differ(format!(
                "{} and {} have different routing tables at applied index {}",
                output::cell_of(&row.node),
                output::cell_of(&conflicting.node),
                output::cell_of(&row.applied_index)
            ));
        }
    }
    let unresponsive: Vec<String> = rows
        .iter()
        .filter(|row| row.digest.is_none())
        .map(|row| output::cell_of(&row.node))
        .collect();
    match rows {
        _ if !unresponsive.is_empty() => DigestVerdict::Unreachable(unresponsive.join(", ")),
        [] => DigestVerdict::Unreachable("any node (the cluster has no members)".to_owned()),
        [first, rest @ ..]
            if rest
                .iter()
                .all(|row| row.applied_index == first.applied_index) =>
        {
            DigestVerdict::Equal
        }
        [..] => DigestVerdict::IndexesDiffer,
    }
}

/// Converts a verdict to the command's result. `waited` is used in the timeout message.
pub fn verdict_to_result(verdict: DigestVerdict, waited: Duration) -> Result<(), Failure> {
    match verdict {
        DigestVerdict::Equal => Ok(()),
        DigestVerdict::Differ(message) => Err(Failure::Software(format!(
            "{message}; this violates an invariant; save the logs and data directories of both nodes, then restart the one that differs from the majority with an empty data directory"
        ))),
        DigestVerdict::Unreachable(nodes) => Err(Failure::Unavailable(format!(
            "failed to query {nodes}; no mismatch was found among the nodes that responded"
        ))),
        DigestVerdict::IndexesDiffer => Err(Failure::Unavailable(format!(
            "the nodes did not reach the same applied index within {} s; a node is lagging or the topology is changing too fast; retry, or increase --wait",
            waited.as_secs_f64()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(node: &str, index: u64, digest: Option<&str>) -> NodeDigest {
        NodeDigest {
            node: node.to_owned(),
            applied_index: digest.map(|_| index),
            digest: digest.map(str::to_owned),
            ..NodeDigest::default()
        }
    }

    #[test]
    fn digests_are_equal_only_at_same_index() {
        assert_eq!(
            compare_digests(&[row("a", 5, Some("x")), row("b", 5, Some("x"))]),
            DigestVerdict::Equal
        );
        assert_eq!(
            compare_digests(&[row("a", 5, Some("x")), row("b", 6, Some("x"))]),
            DigestVerdict::IndexesDiffer
        );
        assert_eq!(
            compare_digests(&[row("a", 5, Some("x"))]),
            DigestVerdict::Equal
        );
    }

    #[test]
    fn mismatch_is_reported_regardless_of_other_nodes() {
        let rows = [
            row("a", 5, Some("x")),
            row("b", 5, Some("y")),
            row("c", 6, Some("z")),
            row("d", 0, None),
        ];
        let DigestVerdict::Differ(message) = compare_digests(&rows) else {
            unreachable!("{:?}", compare_digests(&rows))
        };
        assert_eq!(
            message,
            "a and b have different routing tables at applied index 5"
        );
        assert_eq!(
            verdict_to_result(DigestVerdict::Differ(message), Duration::ZERO)
                .map_err(|failure| failure.exit_code()),
            Err(70)
        );
    }

    #[test]
    fn unresponsive_node_or_empty_cluster_is_unreachable() {
        assert_eq!(
            compare_digests(&[row("a", 5, Some("x")), row("b", 0, None)]),
            DigestVerdict::Unreachable("b".to_owned())
        );
        assert!(matches!(
            compare_digests(&[]),
            DigestVerdict::Unreachable(_)
        ));
        assert_eq!(
            verdict_to_result(DigestVerdict::IndexesDiffer, Duration::from_secs(5))
                .map_err(|failure| failure.exit_code()),
            Err(69)
        );
    }
}
