//! `warrenctl routing diff`: lists the objects that are in one node's routing table but not in
//! another's. `routing digest` only detects that tables differ.
//!
//! The selected node fetches and compares all tables. Only tables at the same applied index must be
//! equal. While the indexes differ, a difference may be a change that is still being applied, so
//! the request is retried until `--wait` has passed.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use warren_api_types::routing::{Diff, Difference, NodeDigest};

use super::digest::{self, DigestVerdict, compare_digests, verdict_to_result};
use super::{Context, RETRY_DELAY};
use crate::client::{Method, Request, Typed};
use crate::failure::Failure;
use crate::{output, units};

const PATH: &str = "/api/routing/diff";
/// Response timeout. Comparing large tables that differ takes seconds.
const DIFF_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `routing diff`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Nodes to compare; defaults to all.
    nodes: Vec<String>,
    /// Maximum time to wait for all nodes to reach the same applied index.
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = units::duration)]
    wait: Duration,
}

/// Runs `routing diff`.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    // Send a cheap request first, so that a hung node fails within the short default timeout.
    context.client.get(digest::PATH, &[])?;
    let deadline = Instant::now() + options.wait;
    let (shown, verdict) = loop {
        let mut response = fetch_diff(context)?;
        if !options.nodes.is_empty() {
            response.body = restrict_to_nodes(response.body, &options.nodes)?;
            response.json = json!(response.body);
        }
        let verdict = diff_verdict(&response);
        if verdict != DigestVerdict::IndexesDiffer || Instant::now() >= deadline {
            break (response, verdict);
        }
        std::thread::sleep(RETRY_DELAY);
    };
    let format = |columns: &[&str], rows: &[Value]| context.table(columns, &[], rows);
    context.print_text(&shown.json, || {
        table(format, &shown.nodes, &shown.differences)
    })?;
    if shown.more {
        context.print_status("more differences exist than are shown");
    }
    verdict_to_result(verdict, options.wait)
}

/// Requests the comparison of all routing tables from the selected node.
pub(super) fn fetch_diff(context: &Context) -> Result<Typed<Diff>, Failure> {
    context.client.send_typed(&Request {
        timeout: Some(DIFF_TIMEOUT),
        ..Request::new(Method::Get, PATH)
    })
}

fn table(
    format: impl Fn(&[&str], &[Value]) -> String,
    nodes: &[NodeDigest],
    differences: &[Difference],
) -> String {
    let mut nodes = output::to_rows(nodes);
    output::sort(&mut nodes, "node");
    let nodes = format(&["node", "applied_index", "digest", "error"], &nodes);
    if differences.is_empty() {
        return format!("{nodes}\nno differences found\n");
    }
    let columns = ["kind", "object", "present_on", "absent_on"];
    let joined = |names: &[String]| Vec::from_iter(names.iter().map(output::cell_of)).join(" ");
    let differences: Vec<Value> = differences
        .iter()
        .map(|row| {
            let (on, off) = (joined(&row.present_on), joined(&row.absent_on));
            json!({"kind": row.kind, "object": row.object, "present_on": on, "absent_on": off})
        })
        .collect();
    format!("{nodes}\n{}", format(&columns, &differences))
}

fn diff_verdict(diff: &Diff) -> DigestVerdict {
    let verdict = compare_digests(&diff.nodes);
    // The node compared the objects themselves, so a difference counts even if the digests match.
    if verdict == DigestVerdict::Equal && !diff.differences.is_empty() {
        let message = "nodes at the same applied index differ as shown";
        return DigestVerdict::Differ(message.to_owned());
    }
    verdict
}

/// Restricts a cluster-wide comparison to the differences between the named nodes.
fn restrict_to_nodes(mut diff: Diff, names: &[String]) -> Result<Diff, Failure> {
    let members = Vec::from_iter(diff.nodes.iter().map(|row| output::cell_of(&row.node)));
    if let Some(unknown) = names.iter().find(|name| !members.contains(name)) {
        return Err(Failure::Data(format!(
            "no node '{unknown}' in the cluster; its members are {}",
            members.join(", ")
        )));
    }
    diff.nodes.retain(|row| names.contains(&row.node));
    diff.differences.retain_mut(|row| {
        row.present_on.retain(|name| names.contains(name));
        row.absent_on.retain(|name| names.contains(name));
        !row.present_on.is_empty() && !row.absent_on.is_empty()
    });
    diff.equal = match diff_verdict(&diff) {
        DigestVerdict::Equal => Some(true),
        DigestVerdict::Differ(_) => Some(false),
        DigestVerdict::Unreachable(_) | DigestVerdict::IndexesDiffer => None,
    };
    Ok(diff)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn response() -> Diff {
        let node = |name: &str, digest: &str| json!({"node": name, "applied_index": 7, "digest": digest, "error": null});
        let json = json!({"equal": false, "more": false, "nodes": [node("a", "x"), node("b", "x"), node("c", "y")], "differences": [
            {"kind": "queue", "object": {"vhost": "/", "name": "q"}, "present_on": ["a", "b"], "absent_on": ["c"]},
        ]});
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn named_nodes_are_compared_only_with_each_other() {
        let restrict = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            restrict_to_nodes(response(), &names)
        };
        let same = restrict(&["a", "b"]).unwrap();
        assert_eq!((same.equal, same.differences), (Some(true), vec![]));
        let other = restrict(&["b", "c"]).unwrap();
        assert_eq!(other.equal, Some(false));
        assert_eq!(other.differences[0].present_on, ["b"]);
        let unknown = restrict(&["d"]).unwrap_err();
        assert!(
            unknown.to_string().contains("its members are a, b, c"),
            "{unknown}"
        );
    }

    #[test]
    fn difference_at_same_index_is_reported_despite_equal_digests() {
        assert!(matches!(
            diff_verdict(&response()),
            DigestVerdict::Differ(_)
        ));
        let mut odd = response();
        odd.nodes[2].digest = Some("x".into());
        assert!(matches!(diff_verdict(&odd), DigestVerdict::Differ(_)));
        odd.nodes[2].applied_index = Some(8);
        assert_eq!(diff_verdict(&odd), DigestVerdict::IndexesDiffer);
    }

    #[test]
    fn difference_table_lists_nodes() {
        let response = response();
        let shown = table(
            |columns, rows| output::Table::from_objects(columns, rows).to_string(),
            &response.nodes,
            &response.differences,
        );
        let words: Vec<&str> = shown
            .lines()
            .last()
            .map_or_else(Vec::new, |line| line.split_whitespace().collect());
        assert_eq!(words.len(), 5, "{shown}");
        assert_eq!((words[0], &words[2..]), ("queue", &["a", "b", "c"][..]));
    }
}
