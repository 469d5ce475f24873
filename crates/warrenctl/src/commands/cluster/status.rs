//! `warrenctl cluster status`: prints the node's verdict on the cluster, then its members.

use serde_json::Value;

use super::members;
use crate::commands::{Context, doctor};
use crate::failure::Failure;
use crate::output;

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
    let mut response = context.client.get("/api/cluster", &[])?;
    if let Some(members) = response["members"].as_array_mut() {
        output::sort(members, "name");
    }
    let members = members(&response)?;
    let field = |name: &str| output::cell(&response[name]);
    context.print_text(&response, || {
        format!(
            "{}cluster {}, leader {}, term {}, level {}, applied index {}, this node may route: {}\n\n{}",
            format_verdict(&response["verdict"]),
            field("cluster"),
            leader_name(&response, members),
            field("term"),
            field("level"),
            field("applied_index"),
            field("lease_held"),
            context.table(&COLUMNS, &WIDE_ONLY, members)
        )
    })
}

/// Formats what is unavailable, why, and what to do. An older release sends no verdict.
fn format_verdict(verdict: &Value) -> String {
    let Some(findings) = verdict["findings"].as_array() else {
        return String::new();
    };
    let state = output::cell(&verdict["state"]).to_uppercase();
    let mut text = output::wrap(&format!("{state}: "), &output::cell(&verdict["summary"]));
    if !findings.is_empty() {
        text = format!("{text}\n{}", doctor::format_findings(findings));
    }
    text + "\n"
}

/// Returns the leader's name, resolving a node id if the response has one instead.
fn leader_name(response: &Value, members: &[Value]) -> String {
    let leader = response.get("leader").unwrap_or(&Value::Null);
    let named = members
        .iter()
        .find(|member| !leader.is_null() && member.get("node") == Some(leader));
    match named.and_then(|member| member.get("name")) {
        Some(name) => output::cell(name),
        None if leader.is_null() => "none".to_owned(),
        None => output::cell(leader),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn leader_id_resolves_to_name() {
        let members = [
            json!({"node": 1, "name": "node1"}),
            json!({"node": 2, "name": "node2"}),
        ];
        assert_eq!(leader_name(&json!({"leader": 2}), &members), "node2");
        assert_eq!(leader_name(&json!({"leader": "node1"}), &members), "node1");
        assert_eq!(leader_name(&json!({"leader": null}), &members), "none");
    }
}
