//! Definitions that an import passes over, so that files come in as people have them, and again and
//! again.
//!
//! Flow: after the file is read and before anything is refused, objects that exist already with
//! other properties are taken out of the import, and so are those that could not come about and
//! harm nobody: streams, the broker's own exchanges, and bindings of which an end is missing. Each
//! is named, but for the broker's own, which are there as they should be. A definition in a virtual
//! host that does not exist is left in, and so refused.

use super::read::Definitions;
use crate::CHUNK;
use std::collections::{HashMap, HashSet};
use warren_model::Definition;
use warren_model::command::{Binding, DeclareQueue, Destination};
use warren_node::Node;
use warren_protocol::{Table as FieldTable, Value};
use warren_routing::{Table, is_predeclared};

/// The name prefix of the broker's own exchanges.
const OWN: &str = "amq.";

/// Whether a definition stays in the import.
enum Verdict {
    Stays,
    /// It is there without having been declared.
    Own,
    /// Why it is passed over.
    Passed(String),
}

/// Objects that an import brings and later parts of it may need.
#[derive(Default)]
struct Given {
    vhosts: HashSet<String>,
    /// By virtual host.
    exchanges: HashMap<String, HashSet<String>>,
    queues: HashMap<String, HashSet<String>>,
}

/// Takes out of an import what is passed over, and names it.
pub(super) async fn pass_over(node: &Node, definitions: &mut Definitions) {
    let mut given = Given::default();
    // Users come before all that is taken out, so the places of their passwords stay right.
    let mut kept = Vec::with_capacity(definitions.all.len());
    let mut rest = std::mem::take(&mut definitions.all).into_iter().peekable();
    while rest.peek().is_some() {
        {
            let table = node.metadata().table().read();
            for definition in rest.by_ref().take(CHUNK) {
                match given.verdict(&table, &definition) {
                    Verdict::Stays => kept.push(definition),
                    Verdict::Own => {}
                    Verdict::Passed(why) => definitions.dropped.push((definition.to_string(), why)),
                }
            }
        }
        tokio::task::yield_now().await;
    }
    definitions.all = kept;
}

impl Given {
    fn verdict(&mut self, table: &Table, definition: &Definition) -> Verdict {
        let (vhost, name) = if let Definition::Vhost { name } = definition {
            self.vhosts.insert(name.clone());
            return Verdict::Stays;
        } else if let Definition::Exchange(new) = definition {
            (&new.vhost, &new.name)
        } else if let Definition::Queue(new) = definition {
            (&new.vhost, &new.name)
        } else if let Definition::Binding(new) = definition {
            return self.verdict_of_binding(table, new);
        } else {
            return Verdict::Stays;
        };
        if !self.has_vhost(table, vhost) {
            return Verdict::Stays;
        }
        let by_vhost = if let Definition::Queue(queue) = definition {
            if is_stream(queue) {
                return Verdict::Passed("not taken over: there are no streams here".into());
            }
            &mut self.queues
        } else {
            if name.is_empty() || name.starts_with(OWN) {
                return Verdict::Own;
            }
            &mut self.exchanges
        };
        if let Some(why) = table.differs(definition) {
            return Verdict::Passed(format!("stays as it is: {}", why.text));
        }
        let names = by_vhost.entry(vhost.clone()).or_default();
        names.insert(name.clone());
        Verdict::Stays
    }

    fn verdict_of_binding(&self, table: &Table, new: &Binding) -> Verdict {
        let (vhost, source) = (&new.vhost, &new.source);
        if !self.has_vhost(table, vhost) {
            return Verdict::Stays;
        }
        let is_given = |by_vhost: &HashMap<String, HashSet<String>>, name: &String| {
            by_vhost
                .get(vhost)
                .is_some_and(|names| names.contains(name))
        };
        let has_exchange = |name: &String| {
            is_predeclared(name)
                || is_given(&self.exchanges, name)
                || table.exchange(vhost, name).is_some()
        };
        let has_destination = match &new.destination {
            Destination::Exchange(name) => has_exchange(name),
            Destination::Queue(name) if source.is_empty() && name.as_bytes() == new.key => {
                return Verdict::Own;
            }
            Destination::Queue(name) => {
                let known = table.queue(vhost, name);
                is_given(&self.queues, name) || known.is_some_and(|queue| queue.exclusive.is_none())
            }
        };
        if source.is_empty() {
            return Verdict::Passed(
                "not taken over: the default exchange takes no bindings".into(),
            );
        }
        if has_exchange(source) && has_destination {
            return Verdict::Stays;
        }
        Verdict::Passed("not taken over: an end of it is missing, or a connection's own".into())
    }

    fn has_vhost(&self, table: &Table, name: &str) -> bool {
        self.vhosts.contains(name) || table.vhost_exists(name)
    }
}

fn is_stream(queue: &DeclareQueue) -> bool {
    let arguments = FieldTable::parse(&queue.arguments).unwrap_or_default();
    matches!(
        arguments.get("x-queue-type"),
        Some(Value::LongStr(b"stream"))
    )
}
