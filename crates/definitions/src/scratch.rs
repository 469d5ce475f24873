//! The cluster of a scratch routing table, in which definitions are tried out.

use warren_model::command::NodeUp;
use warren_model::{Command, Incarnation, NodeId, SessionId};

/// The node that represents the whole cluster in the scratch table.
pub const PLACEHOLDER_NODE: (NodeId, Incarnation) = (NodeId(1), Incarnation(1));
/// The session that owns all exclusive queues in the scratch table.
pub const PLACEHOLDER_SESSION: SessionId = SessionId {
    node: PLACEHOLDER_NODE.0,
    incarnation: PLACEHOLDER_NODE.1,
    number: 1,
};

/// Returns the commands that give an empty table one node and one shard.
pub fn cluster_commands() -> Vec<Command> {
    vec![
        Command::BootstrapCluster {
            cluster: 1,
            shards: 1,
        },
        Command::NodeUp(NodeUp {
            node: PLACEHOLDER_NODE.0,
            name: "stand-in".into(),
            address: String::new(),
            amqp: String::new(),
            http: String::new(),
            incarnation: PLACEHOLDER_NODE.1,
        }),
    ]
}
