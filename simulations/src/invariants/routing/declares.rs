//! The `leases` invariant: the table of a node that may route reflects every acknowledged declare,
//! bind, unbind and delete.
//!
//! A client that is the only one to use a name establishes a fact when it gets the response, and
//! retracts the fact before it requests another change. Each node is checked against the facts
//! established since its last check, and periodically against all of them.
//!
//! Only durable objects are established as existing, because others can disappear with a node.

use std::collections::BTreeMap;
use std::fmt;
use warren_model::command::Destination;
use warren_routing::Table;

const VHOST: &str = "/";

/// A topology object whose existence can be asserted.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fact {
    /// An exchange.
    Exchange(String),
    /// A queue.
    Queue(String),
    /// A binding of a queue.
    Binding {
        /// Source exchange.
        source: String,
        /// Destination queue.
        queue: String,
        /// Binding key.
        key: String,
    },
}

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exchange(name) => write!(f, "exchange '{name}'"),
            Self::Queue(name) => write!(f, "queue '{name}'"),
            Self::Binding { source, queue, key } => {
                write!(f, "binding '{source}' -{key}-> '{queue}'")
            }
        }
    }
}

impl Fact {
    fn exists_in(&self, table: &Table) -> bool {
        match self {
            Self::Exchange(name) => table.exchange(VHOST, name).is_some(),
            Self::Queue(name) => table.queue(VHOST, name).is_some(),
            Self::Binding { source, queue, key } => {
                let destination = Destination::Queue(queue.clone());
                let mut bindings = table.bindings_of_destination(VHOST, &destination);
                bindings.any(|binding| binding.source == source && binding.key == key.as_bytes())
            }
        }
    }
}

/// The facts that the server's responses have established.
#[derive(Debug)]
pub struct Declares {
    established: BTreeMap<Fact, bool>,
    /// Facts in the order in which they were established.
    order: Vec<Fact>,
    /// For each node, the length of the prefix of `order` that has been checked.
    checked: Vec<usize>,
    checks: u64,
}

impl Declares {
    /// The invariant's name.
    pub const NAME: &str = "leases";

    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            established: BTreeMap::new(),
            order: Vec::new(),
            checked: vec![0; nodes],
            checks: 0,
        }
    }

    /// Records that a response has established whether `fact` exists.
    pub fn establish(&mut self, fact: Fact, exists: bool) {
        self.order.push(fact.clone());
        self.established.insert(fact, exists);
    }

    /// Retracts a fact that is about to change or whose state is unknown.
    pub fn retract(&mut self, fact: &Fact) {
        self.established.remove(fact);
    }

    pub(crate) fn node_up(&mut self, node: usize) {
        self.checked[node] = 0;
    }

    /// Returns how many times a fact was checked against a table.
    #[must_use]
    pub fn checks(&self) -> u64 {
        self.checks
    }

    /// Checks the table of a node that may route against the facts established since its last
    /// check, or against all facts if `everything` is set.
    pub(crate) fn check_routing(
        &mut self,
        node: usize,
        table: &Table,
        everything: bool,
    ) -> Result<(), String> {
        let first = if everything { 0 } else { self.checked[node] };
        self.checked[node] = self.order.len();
        let facts: Vec<(&Fact, bool)> = if everything {
            self.established
                .iter()
                .map(|(fact, exists)| (fact, *exists))
                .collect()
        } else {
            self.order[first..]
                .iter()
                .filter_map(|fact| Some((fact, *self.established.get(fact)?)))
                .collect()
        };
        self.checks += facts.len() as u64;
        match facts
            .into_iter()
            .find(|(fact, exists)| fact.exists_in(table) != *exists)
        {
            None => Ok(()),
            Some((fact, exists)) => Err(format!(
                "{} may route, but its table (index {}) {} {fact}, whose {} was acknowledged",
                crate::options::node_name(node),
                table.index(),
                if exists { "lacks" } else { "still has" },
                if exists { "creation" } else { "deletion" }
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_missing_acknowledged_declare_is_detected() {
        let table = Table::new();
        let queue = Fact::Queue("q".into());
        let mut declares = Declares::new(1);
        declares.establish(queue.clone(), false);
        declares.check_routing(0, &table, false).unwrap();
        declares.establish(queue.clone(), true);
        assert!(
            declares
                .check_routing(0, &table, false)
                .unwrap_err()
                .contains("lacks queue 'q'")
        );
        declares.check_routing(0, &table, false).unwrap();
        assert!(
            declares.check_routing(0, &table, true).is_err(),
            "a full check covers all facts"
        );
        declares.retract(&queue);
        declares.check_routing(0, &table, true).unwrap();
    }
}
