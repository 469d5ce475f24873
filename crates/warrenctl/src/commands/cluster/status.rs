//! `warrenctl cluster status`: prints the node's verdict on the cluster, then its members.

use std::collections::{BTreeMap, BTreeSet};

use warren_api_types::cluster::Cluster;
use warren_api_types::doctor::Verdict;

use crate::client::Typed;
use crate::commands::{Context, doctor};
use crate::failure::Failure;
use crate::output::{self, cell_of};

const COLUMNS: [&str; 14] = [
    "name",
    "node",
    "up",
    "voter",
    "level",
    "draining",
    "shards_placed",
    "shards_led",
    "incarnation",
    "last_seen_ms",
    "address",
    "amqp",
    "http",
    "serves_clients",
];
const WIDE_ONLY: [&str; 5] = ["node", "level", "incarnation", "last_seen_ms", "amqp"];

/// Runs `cluster status`.
pub fn run(context: &Context) -> Result<(), Failure> {
    let Typed {
        body: cluster,
        mut json,
    } = context.client.get_typed::<Cluster>("/api/cluster", &[])?;
    let mut members = output::to_rows(&cluster.members);
    output::sort(&mut members, "name");
    if let Some(received) = json["members"].as_array_mut() {
        output::sort(received, "name");
    }
    context.print_text(&json, || {
        format!(
            "{}cluster {}, leader {}, term {}, level {}, applied index {}, this node may route: {}\n{}\n{}",
            format_verdict(&cluster.verdict),
            cell_of(&cluster.cluster),
            cell_of(&cluster.leader.as_deref().unwrap_or("none")),
            cluster.term,
            cluster.level,
            cluster.applied_index,
            cell_of(&cluster.lease_held),
            upgrade_line(&cluster).unwrap_or_default(),
            context.table(&COLUMNS, &WIDE_ONLY, &members)
        )
    })
}

/// Returns a line if the members' feature levels differ, or else their versions.
fn upgrade_line(cluster: &Cluster) -> Option<String> {
    let levels = cluster
        .members
        .iter()
        .filter_map(|member| Some((member.level?, member.name.as_str())));
    let versions = cluster
        .members
        .iter()
        .filter_map(|member| Some((member.version.as_deref()?, member.name.as_str())));
    format_differences("level", levels).or_else(|| format_differences("version", versions))
}

/// Groups the nodes' names by value, unless all nodes have the same value.
fn format_differences<'a, V: Ord + std::fmt::Display>(
    label: &str,
    nodes: impl Iterator<Item = (V, &'a str)>,
) -> Option<String> {
    let mut groups: BTreeMap<V, BTreeSet<&str>> = BTreeMap::new();
    for (value, name) in nodes {
        groups.entry(value).or_default().insert(name);
    }
    let parts: Vec<String> = groups
        .into_iter()
        .map(|(value, names)| {
            let names: Vec<&str> = names.into_iter().collect();
            format!("{label} {value} on {}", names.join(", "))
        })
        .collect();
    (parts.len() > 1).then(|| output::wrap("upgrade unfinished: ", &cell_of(&parts.join("; "))))
}

/// Formats what is unavailable, why, and what to do.
fn format_verdict(verdict: &Verdict) -> String {
    let state = cell_of(&verdict.state).to_uppercase();
    let mut text = output::wrap(&format!("{state}: "), &cell_of(&verdict.summary));
    if !verdict.findings.is_empty() {
        text = format!("{text}\n{}", doctor::format_findings(&verdict.findings));
    }
    text + "\n"
}
