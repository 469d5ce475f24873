//! The `deletions` invariant: nothing is deleted unless its condition in the manual's table of automatic
//! actions held.
//!
//! The evidence is independent of the deciding node's: the processes and their leases, the requests of
//! clients and of the operator, and the injected damage. The `subscribe` workload adds that a queue
//! keeps its consumer and its messages unless an incarnation ends.

mod incarnations;
mod replicas;
mod stops;
mod table;

use incarnations::Incarnations;
use replicas::Replicas;
use stops::Stops;
use table::TableChanges;

/// The checks for each kind of deletion.
#[derive(Default)]
pub(crate) struct Deletions {
    pub(crate) incarnations: Incarnations,
    pub(crate) replicas: Replicas,
    pub(crate) stops: Stops,
    pub(crate) table: TableChanges,
}

impl Deletions {
    /// The invariant's name.
    pub(crate) const NAME: &str = "deletions";
}
