//! The `homes` invariant: at every applied index, an in-memory queue (exclusive or non-durable)
//! exists only while the incarnation of its node is up or silent.

use warren_model::command::QueueLocation;
use warren_routing::Table;

/// The stateless check for this invariant.
#[derive(Debug, Default)]
pub struct Homes;

impl Homes {
    /// The invariant's name.
    pub const NAME: &str = "homes";

    /// Checks all queues in a table.
    pub(crate) fn check(&self, node: &str, table: &Table) -> Result<(), String> {
        for queue in table.queues("/") {
            let homes = match queue.place {
                QueueLocation::Shard(_) => None,
                QueueLocation::Node(home, incarnation) => Some((home, incarnation)),
            };
            let session = queue
                .exclusive
                .map(|session| (session.node, session.incarnation));
            for (home, incarnation) in homes.into_iter().chain(session) {
                if !table
                    .node(home)
                    .is_some_and(|known| known.is_alive() && known.incarnation == incarnation)
                {
                    return Err(format!(
                        "in the table of {node} at index {}, queue '{}' is located on incarnation {} of node {home}, which has ended",
                        table.index(),
                        queue.name,
                        incarnation.0
                    ));
                }
            }
        }
        Ok(())
    }
}
