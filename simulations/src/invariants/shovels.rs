//! The `shovels` invariant: a shovel runs on at most one node, belongs to a node that is up, and
//! moves every confirmed message to its destination.

use crate::options::node_name;
use std::sync::Arc;
use warren_links::{LinkId, Phase, Status};
use warren_node::Node;

/// The stateless checks for this invariant.
#[derive(Debug)]
pub struct Shovels;

impl Shovels {
    /// The invariant's name.
    pub const NAME: &str = "shovels";

    /// Checks where a shovel runs, and returns that node, if any.
    pub(crate) fn find_runner(
        id: &LinkId,
        nodes: &[(usize, Arc<Node>)],
    ) -> Result<Option<usize>, String> {
        let mut runners = Vec::new();
        for (number, node) in nodes {
            let reports = node.admin().forwarding().reports(None, usize::MAX);
            runners.extend(
                reports
                    .iter()
                    .filter(|report| report.id == *id && !is_over_limit(&report.status))
                    .map(|_| *number),
            );
            let table = node.metadata().table().read();
            if let Some(state) = table.link_state(&id.parameter())
                && table.nodes().any(|member| member.up)
                && !table
                    .nodes()
                    .any(|member| member.up && Some(member.id) == state.owner)
            {
                return Err(format!(
                    "in the table of {}, shovel '{}' belongs to no node that is up",
                    node_name(*number),
                    id.name
                ));
            }
        }
        match runners[..] {
            [first, second, ..] => {
                let (first, second) = (node_name(first), node_name(second));
                Err(format!(
                    "shovel '{}' runs on both {first} and {second}",
                    id.name
                ))
            }
            _ => Ok(runners.pop()),
        }
    }
}

/// Returns whether a node only reports that the link exceeds its virtual host's limit.
fn is_over_limit(status: &Status) -> bool {
    matches!(&status.phase, Phase::Failed(failure) if failure.reason.contains("links.max_per_vhost"))
}
