//! Selects the objects that pruning removes.
//!
//! A binding belongs to its destination: it is pruned only if the destination's name matches, and it
//! is spared with a spared destination. An object stays for as long as one of its bindings does.

use super::CHUNK_SIZE;
use super::references::{Reference, References};
use crate::policy::federates;
use crate::{BindingCopy, Pattern, Table, arguments, check_exchange_deletion};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination};
use warren_model::topology::TopologyChange;
use warren_model::{Definition, QueueId};

/// The argument that marks the queues and exchanges that a federation link declares upstream.
const LINK_MARKER: &str = "x-internal-purpose";

/// The scope of pruning.
#[derive(Debug, Default)]
pub struct Prune {
    /// The names that may be removed, or `None` for all.
    pub pattern: Option<Pattern>,
    /// The queues and exchanges that the definitions of shovels name.
    pub link_ends: BTreeSet<Destination>,
}

/// Why pruning keeps an object that the file lacks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeepReason {
    /// It belongs to a link.
    #[error("a shovel, a federation link or a migration uses it")]
    Link,
    /// It is an end of one of the file's bindings.
    #[error("a binding in the file needs it")]
    ListedBinding,
    /// It is the source of a binding to this destination, which is spared.
    #[error("'{0}' is bound to it, and is not pruned")]
    SparedBinding(String),
}

/// A queue or an exchange of the virtual host.
struct Existing {
    definition: Definition,
    queue_id: Option<QueueId>,
    owner: Owner,
}

/// Who decides how long an object lasts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Owner {
    Operator,
    Broker,
    Client,
    Link,
}

/// Returns whether the broker deletes a queue by itself, once its clients have gone.
pub(crate) fn is_temporary(queue: &DeclareQueue) -> bool {
    queue.exclusive || queue.auto_delete || has_argument(&queue.arguments, "x-expires")
}

/// Returns whether a federation link has declared this queue or exchange for its own use.
pub fn is_link_internal(definition: &Definition) -> bool {
    matches!(definition,
        Definition::Queue(DeclareQueue { arguments, .. })
        | Definition::Exchange(DeclareExchange { arguments, .. })
            if has_argument(arguments, LINK_MARKER))
}

impl Prune {
    /// Adds the removals to `change`. Returns the objects that are kept although `file` lacks them,
    /// and the references to removed exchanges.
    pub(super) fn plan<T: Deref<Target = Table>>(
        &self,
        lock_table: impl Fn() -> T,
        file: &[Definition],
        unlisted_bindings: Vec<BindingCopy>,
        change: &mut TopologyChange,
    ) -> (Vec<(Definition, KeepReason)>, Vec<Reference>) {
        // The pattern may be slow, so it runs on copies.
        let mut in_scope = copy_objects(&lock_table, &change.vhost);
        let mut references = References::default();
        references.add(in_scope.values().map(|object| &object.definition));
        in_scope.retain(
            |(Destination::Queue(name) | Destination::Exchange(name)), _| self.matches(name),
        );
        let listed: BTreeSet<_> = file.iter().filter_map(Definition::as_destination).collect();
        for (name, object) in &mut in_scope {
            if object.owner == Owner::Operator && self.link_ends.contains(name) {
                object.owner = Owner::Link;
            }
        }
        let is_managed = |name: &Destination| {
            in_scope.get(name).is_some_and(|object| {
                matches!(object.owner, Owner::Operator | Owner::Broker) || listed.contains(name)
            })
        };
        let (bindings, mut needed) = split_bindings(unlisted_bindings, is_managed);
        in_scope.retain(|name, _| !listed.contains(name));
        for definition in file {
            if let Definition::Binding(binding) = definition {
                let unlisted = binding
                    .ends()
                    .into_iter()
                    .filter(|end| in_scope.contains_key(end));
                needed.extend(unlisted.map(|end| (end, KeepReason::ListedBinding)));
            }
        }
        let mut kept = Vec::new();
        for (name, object) in in_scope {
            match (object.owner, needed.remove(&name)) {
                (Owner::Broker | Owner::Client, _) => {}
                (Owner::Link, _) => kept.push((object.definition, KeepReason::Link)),
                (Owner::Operator, Some(reason)) => kept.push((object.definition, reason)),
                (Owner::Operator, None) => {
                    change.remove.push(object.definition);
                    change.pruned_queues.extend(object.queue_id);
                }
            }
        }
        let mut policies: BTreeMap<_, _> = lock_table()
            .policies(&change.vhost, false)
            .map(|policy| (policy.name.clone(), policy.clone()))
            .collect();
        references.add(&Vec::from_iter(
            policies.values().cloned().map(Definition::Policy),
        ));
        references.add(file);
        for definition in file {
            if let Definition::Policy(policy) = definition {
                policies.remove(&policy.name);
            }
        }
        for policy in policies
            .into_values()
            .filter(|policy| self.matches(&policy.name))
        {
            match federates(&policy) {
                true => kept.push((Definition::Policy(policy), KeepReason::Link)),
                false => change.remove.push(Definition::Policy(policy)),
            }
        }
        let dangling = references.dangling(&change.remove);
        change.remove.extend(bindings);
        (kept, dangling)
    }

    fn matches(&self, name: &str) -> bool {
        self.pattern
            .as_ref()
            .is_none_or(|pattern| pattern.is_match(name))
    }
}

/// Returns the bindings to remove, and the sources of the others.
fn split_bindings(
    mut unlisted: Vec<BindingCopy>,
    is_managed: impl Fn(&Destination) -> bool,
) -> (Vec<Definition>, BTreeMap<Destination, KeepReason>) {
    let (mut removed, mut needed) = (Vec::new(), BTreeMap::new());
    unlisted.sort_unstable();
    unlisted.dedup();
    for copy in unlisted {
        let binding = Binding::from(&copy);
        if is_managed(&binding.destination) {
            removed.push(Definition::Binding(binding));
        } else {
            needed
                .entry(Destination::Exchange(binding.source))
                .or_insert_with(|| KeepReason::SparedBinding(copy.destination.to_string()));
        }
    }
    (removed, needed)
}

fn copy_objects<T: Deref<Target = Table>>(
    lock_table: impl Fn() -> T,
    vhost: &str,
) -> BTreeMap<Destination, Existing> {
    let mut objects = BTreeMap::new();
    for copy_chunk in [copy_queues, copy_exchanges] {
        let mut after = String::new();
        loop {
            let chunk = copy_chunk(&lock_table(), vhost, &after);
            let Some((Destination::Queue(last) | Destination::Exchange(last), _)) = chunk.last()
            else {
                break;
            };
            after.clone_from(last);
            objects.extend(chunk);
        }
    }
    objects
}

fn copy_queues(table: &Table, vhost: &str, after: &str) -> Vec<(Destination, Existing)> {
    let copies = table.queues_after(vhost, after).filter_map(|view| {
        let queue = table.queue_declaration(table.find_queue_id(view.id)?, view.arguments);
        let owner = if queue.server_named || is_temporary(&queue) {
            Owner::Client
        } else if has_argument(view.arguments, LINK_MARKER) || table.is_migrating(&view) {
            Owner::Link
        } else {
            Owner::Operator
        };
        let object = Existing {
            definition: Definition::Queue(queue),
            queue_id: Some(view.id),
            owner,
        };
        Some((Destination::Queue(view.name.to_owned()), object))
    });
    copies.take(CHUNK_SIZE).collect()
}

fn copy_exchanges(table: &Table, vhost: &str, after: &str) -> Vec<(Destination, Existing)> {
    let copies = table.exchanges_after(vhost, after).filter_map(|view| {
        let name = Destination::Exchange(view.name.to_owned());
        let owner = if check_exchange_deletion(vhost, view.name).is_err() {
            Owner::Broker
        } else if has_argument(view.arguments, LINK_MARKER) {
            Owner::Link
        } else {
            Owner::Operator
        };
        let object = Existing {
            definition: table.end_definition(vhost, &name)?,
            queue_id: None,
            owner,
        };
        Some((name, object))
    });
    copies.take(CHUNK_SIZE).collect()
}

fn has_argument(raw: &[u8], name: &str) -> bool {
    arguments::parse(raw).is_ok_and(|table| table.get(name).is_some())
}
