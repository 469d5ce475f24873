//! The routing table's digest, and the comparison of all nodes' tables.
//!
//! The tables are replicated through Raft and should never differ. These routes let an operator
//! verify that.

use crate::api::cluster::status::reachable_address;
use crate::auth::access::Access;
use crate::json::arguments;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::NodeState;
use axum::extract::State;
use axum::{Extension, Json};
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use warren_api_types::routing::{self, Diff, Digest, NodeDigest};
use warren_model::NodeId;
use warren_node::{DiffRecord, Difference};
use warren_routing::Table;

/// Kinds of definitions whose contents only administrators may see in a diff.
const ADMINISTRATOR_ONLY_KINDS: [&str; 6] = [
    "user",
    "user_limits",
    "permission",
    "topic_permission",
    "parameter",
    "global_parameter",
];

/// Returns the routing table's digest and applied index. Nodes at equal indexes must have equal
/// digests.
pub(crate) async fn digest(State(node): NodeState) -> Json<Digest> {
    let table = node.metadata().table().read();
    Json(Digest {
        node: node.name().to_owned(),
        applied_index: table.index(),
        digest: HEXLOWER.encode(&table.digest()),
        ring_epoch: table.epoch(),
    })
}

/// Compares the routing tables of all nodes. A definition that differs between two nodes is listed
/// once per version. Its contents are hidden if the user could not see them through other routes.
pub(crate) async fn diff(
    State(node): NodeState,
    Extension(access): Extension<Access>,
) -> Json<Diff> {
    let diff = node.admin().table_diff(PEER_TIMEOUT).await;
    let table = node.metadata().table().read();
    let mut summaries: Vec<_> = diff.nodes.iter().collect();
    summaries.sort_by_key(|(id, _)| table.name_or_id(**id));
    let nodes = summaries.into_iter().map(|(id, summary)| NodeDigest {
        node: table.name_or_id(*id),
        http: table
            .node(*id)
            .map(|member| reachable_address(&member.http, &member.address)),
        ring_epoch: summary.as_ref().map(|summary| summary.ring_epoch),
        applied_index: summary.as_ref().map(|summary| summary.index),
        digest: summary
            .as_ref()
            .map(|summary| HEXLOWER.encode(&summary.digest)),
        error: summary.is_none().then(|| unresponsive_reason(&table, *id)),
    });
    let differences = diff.differences.iter().map(|difference| {
        let mut row = describe(&table, difference);
        if !may_see(&access, &table, &difference.record) {
            row.object = Value::Null;
        }
        row
    });
    Json(Diff {
        nodes: nodes.collect(),
        equal: diff.equal,
        differences: differences.collect(),
        more: diff.more,
    })
}

/// Returns whether the user could see this definition through other routes.
fn may_see(access: &Access, table: &Table, record: &DiffRecord) -> bool {
    let vhost = record.fields.get("vhost");
    access.is_administrator()
        || !ADMINISTRATOR_ONLY_KINDS.contains(&record.kind.as_str())
            && vhost.is_none_or(|vhost| access.can_access_vhost(table, vhost))
}

fn unresponsive_reason(table: &Table, id: NodeId) -> String {
    if table.node(id).is_some_and(|member| member.up) {
        format!(
            "no response within {} s: the node is unreachable, or its version does not support this request",
            PEER_TIMEOUT.as_secs()
        )
    } else {
        "the node is down".to_owned()
    }
}

fn describe(table: &Table, difference: &Difference) -> routing::Difference {
    let names = |ids: &[NodeId]| {
        let mut names: Vec<_> = ids.iter().map(|id| table.name_or_id(*id)).collect();
        names.sort_unstable();
        names
    };
    let record = &difference.record;
    let mut object = json!(record.fields);
    if let Some(encoded) = &record.arguments {
        let field = if record.kind.ends_with("policy") {
            "definition"
        } else {
            "arguments"
        };
        object[field] = arguments::to_json(encoded);
    }
    routing::Difference {
        kind: record.kind.clone(),
        object,
        present_on: names(&difference.present_on),
        absent_on: names(&difference.absent_on),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn difference_lists_nodes_and_arguments() {
        let record = DiffRecord {
            hash: 1,
            kind: "queue".into(),
            fields: BTreeMap::from([("name".to_owned(), "q".to_owned())]),
            arguments: Some(Vec::new()),
        };
        let difference = Difference {
            record,
            present_on: vec![NodeId(1)],
            absent_on: vec![NodeId(2), NodeId(3)],
        };
        let id = |number: u64| NodeId(number).to_string();
        assert_eq!(
            json!(describe(&Table::new(), &difference)),
            json!({"kind": "queue", "object": {"name": "q", "arguments": {}}, "present_on": [id(1)], "absent_on": [id(2), id(3)]})
        );
    }

    #[test]
    fn diff_hides_definitions_that_user_cannot_access() {
        let is_visible = |tag: &str, kind: &str, field: &str| {
            let access = Access {
                name: "w".into(),
                tags: vec![tag.to_owned()],
                principal: warren_node::Principal::internal("w"),
            };
            let record = DiffRecord {
                hash: 1,
                kind: kind.into(),
                fields: BTreeMap::from([(field.to_owned(), "x".to_owned())]),
                arguments: None,
            };
            may_see(&access, &Table::new(), &record)
        };
        assert!(is_visible("monitoring", "node", "name"));
        for (kind, field) in [("queue", "vhost"), ("user", "name")] {
            assert!(!is_visible("monitoring", kind, field), "{kind}");
            assert!(is_visible("administrator", kind, field), "{kind}");
        }
    }
}
