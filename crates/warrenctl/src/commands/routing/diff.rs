//! `warrenctl routing diff`: lists the objects that are in one node's routing table but not in
//! another's. `routing digest` only detects that tables differ.
//!
//! The selected node fetches and compares all tables. Only tables at the same applied index must be
//! equal. While the indexes differ, a difference may be a change that is still being applied, so
//! the request is retried for up to `--wait` seconds.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::super::listing;
use super::digest::{self, DigestVerdict, compare_digests, verdict_to_result};
use super::{Context, RETRY_DELAY};
use crate::client::{Method, Request};
use crate::failure::Failure;
use crate::output;

const PATH: &str = "/api/routing/diff";
/// Response timeout. Comparing large tables that differ takes seconds.
const DIFF_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `routing diff`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Nodes to compare; defaults to all.
    nodes: Vec<String>,
    /// Maximum time to wait for all nodes to reach the same applied index.
    #[arg(long, default_value_t = 5, value_name = "SECONDS")]
    wait: u64,
}

/// Runs `routing diff`.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    // Send a cheap request first, so that a hung node fails within the short default timeout.
    context.client.get(digest::PATH, &[])?;
    let deadline = Instant::now() + Duration::from_secs(options.wait);
    let (shown, verdict) = loop {
        let response = restrict_to_nodes(fetch_diff(context)?, &options.nodes)?;
        let verdict = diff_verdict(&response)?;
        if verdict != DigestVerdict::IndexesDiffer || Instant::now() >= deadline {
            break (response, verdict);
        }
        std::thread::sleep(RETRY_DELAY);
    };
    let (nodes, differences) = (rows(&shown, "nodes")?, rows(&shown, "differences")?);
    let format = |columns: &[&str], rows: &[Value]| context.table(columns, &[], rows);
    context.print_text(&shown, || table(format, nodes, differences))?;
    if shown["more"] == true {
        context.print_status("more differences exist than are shown");
    }
    verdict_to_result(verdict, options.wait)
}

/// Requests the comparison of all routing tables from the selected node.
pub(super) fn fetch_diff(context: &Context) -> Result<Value, Failure> {
    context.client.send_request(&Request {
        timeout: Some(DIFF_TIMEOUT),
        ..Request::new(Method::Get, PATH)
    })
}

fn table(
    format: impl Fn(&[&str], &[Value]) -> String,
    nodes: &[Value],
    differences: &[Value],
) -> String {
    let mut nodes = nodes.to_vec();
    output::sort(&mut nodes, "node");
    let nodes = format(&["node", "applied_index", "digest", "error"], &nodes);
    if differences.is_empty() {
        return format!("{nodes}\nno differences found\n");
    }
    let columns = ["kind", "object", "present_on", "absent_on"];
    let joined = |names: &Value| {
        let names = names.as_array().into_iter().flatten();
        let names: Vec<String> = names.map(output::cell).collect();
        Value::from(names.join(" "))
    };
    let differences: Vec<Value> = differences
        .iter()
        .map(|row| {
            let (on, off) = (joined(&row["present_on"]), joined(&row["absent_on"]));
            json!({"kind": row["kind"], "object": row["object"], "present_on": on, "absent_on": off})
        })
        .collect();
    format!("{nodes}\n{}", format(&columns, &differences))
}

pub(super) fn rows<'a>(response: &'a Value, key: &str) -> Result<&'a [Value], Failure> {
    listing::rows(response.get(key).unwrap_or(&Value::Null), PATH)
}

fn diff_verdict(response: &Value) -> Result<DigestVerdict, Failure> {
    let verdict = compare_digests(rows(response, "nodes")?);
    // The node compared the objects themselves, so a difference counts even if the digests match.
    if verdict == DigestVerdict::Equal && !rows(response, "differences")?.is_empty() {
        let message = "nodes at the same applied index differ as shown";
        return Ok(DigestVerdict::Differ(message.to_owned()));
    }
    Ok(verdict)
}

/// Restricts a cluster-wide comparison to the differences between the named nodes.
fn restrict_to_nodes(mut response: Value, names: &[String]) -> Result<Value, Failure> {
    if names.is_empty() {
        return Ok(response);
    }
    let members: Vec<String> = rows(&response, "nodes")?
        .iter()
        .map(|row| output::cell(&row["node"]))
        .collect();
    if let Some(unknown) = names.iter().find(|name| !members.contains(name)) {
        return Err(Failure::Data(format!(
            "no node '{unknown}' in the cluster; its members are {}",
            members.join(", ")
        )));
    }
    let wanted = |name: &Value| name.as_str().is_some_and(|n| names.iter().any(|w| w == n));
    let retain = |list: &mut Value| {
        if let Some(list) = list.as_array_mut() {
            list.retain(&wanted);
        }
    };
    if let Some(nodes) = response["nodes"].as_array_mut() {
        nodes.retain(|row| wanted(&row["node"]));
    }
    if let Some(differences) = response["differences"].as_array_mut() {
        for row in differences.iter_mut() {
            retain(&mut row["present_on"]);
            retain(&mut row["absent_on"]);
        }
        let is_non_empty = |list: &Value| list.as_array().is_some_and(|list| !list.is_empty());
        differences
            .retain(|row| is_non_empty(&row["present_on"]) && is_non_empty(&row["absent_on"]));
    }
    response["equal"] = match diff_verdict(&response)? {
        DigestVerdict::Equal => json!(true),
        DigestVerdict::Differ(_) => json!(false),
        DigestVerdict::Unreachable(_) | DigestVerdict::IndexesDiffer => Value::Null,
    };
    Ok(response)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn response() -> Value {
        let node = |name: &str, digest: &str| json!({"node": name, "applied_index": 7, "digest": digest, "error": null});
        json!({"equal": false, "nodes": [node("a", "x"), node("b", "x"), node("c", "y")], "differences": [
            {"kind": "queue", "object": {"vhost": "/", "name": "q"}, "present_on": ["a", "b"], "absent_on": ["c"]},
        ]})
    }

    #[test]
    fn named_nodes_are_compared_only_with_each_other() {
        let restrict = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            restrict_to_nodes(response(), &names)
        };
        let same = restrict(&["a", "b"]).unwrap();
        assert_eq!(
            (&same["equal"], &same["differences"]),
            (&json!(true), &json!([]))
        );
        let other = restrict(&["b", "c"]).unwrap();
        assert_eq!(other["equal"], json!(false));
        assert_eq!(other["differences"][0]["present_on"], json!(["b"]));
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
            Ok(DigestVerdict::Differ(_))
        ));
        let mut odd = response();
        odd["nodes"][2]["digest"] = json!("x");
        assert!(matches!(diff_verdict(&odd), Ok(DigestVerdict::Differ(_))));
        odd["nodes"][2]["applied_index"] = json!(8);
        assert_eq!(diff_verdict(&odd), Ok(DigestVerdict::IndexesDiffer));
    }

    #[test]
    fn difference_table_lists_nodes() {
        let response = response();
        let shown = table(
            |columns, rows| output::Table::from_objects(columns, rows).to_string(),
            rows(&response, "nodes").unwrap(),
            rows(&response, "differences").unwrap(),
        );
        let words: Vec<&str> = shown
            .lines()
            .last()
            .map_or_else(Vec::new, |line| line.split_whitespace().collect());
        assert_eq!(words.len(), 5, "{shown}");
        assert_eq!((words[0], &words[2..]), ("queue", &["a", "b", "c"][..]));
    }
}
