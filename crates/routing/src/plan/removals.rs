//! Selects the objects that pruning removes.
//!
//! A binding belongs to its destination: it is pruned only if the destination's name matches, and it
//! is spared with a spared destination. Only a `keep` pattern also applies to its source.
//! An object stays for as long as one of its bindings does.

use super::CHUNK_SIZE;
use super::clients::{QueueLifetime, dependent_exchanges};
use super::references::{Reference, References};
use crate::arguments::as_text;
use crate::policy::federates;
use crate::{BindingCopy, Pattern, Table, arguments, check_exchange_deletion};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination, Policy};
use warren_model::queue_settings::RESTORED_COPY;
use warren_model::topology::TopologyChange;
use warren_model::{Definition, QueueId};

/// The scope of pruning.
#[derive(Debug, Default)]
pub struct Prune {
    /// The names that may be removed, or `None` for all.
    pub pattern: Option<Pattern>,
    /// The names that are never removed, and neither are the bindings from or to them.
    pub keep: Vec<Pattern>,
    /// The queues and exchanges that the definitions of shovels name.
    pub link_ends: BTreeSet<Destination>,
}

/// Why pruning keeps an object that the file lacks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeepReason {
    /// It belongs to a client.
    #[error("it is temporary, and belongs to a client")]
    Client,
    /// It is a durable queue with `x-expires`, as frameworks declare for delayed messages.
    #[error("it has x-expires, so it is deleted once it is unused")]
    Expires,
    /// It matches a `keep` pattern.
    #[error("it matches a keep pattern")]
    Pattern,
    /// It is the destination of a binding from this source, which matches a `keep` pattern.
    #[error("it is bound to '{0}', which matches a keep pattern")]
    KeptSource(String),
    /// It is a binding that passes on the messages of a binding from this source, which matches a `keep`
    /// pattern.
    #[error("it continues a binding from '{0}', which matches a keep pattern")]
    Continuation(String),
    /// A feature of the broker has declared it, or uses it.
    #[error("{0}")]
    Purpose(Purpose),
    /// It is an end of one of the file's bindings.
    #[error("a binding in the file needs it")]
    ListedBinding,
    /// It is the source of a binding to this destination, which is spared.
    #[error("'{0}' is bound to it, and is not pruned")]
    SparedBinding(String),
}

/// The feature to which an object belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Purpose {
    /// It is an end of a shovel, or holds a shovel's backlog.
    #[error("a shovel uses it")]
    Shovel,
    /// A federation link has declared it upstream, or it is a policy that federates.
    #[error("federation uses it")]
    Federation,
    /// It is a queue that is being migrated from RabbitMQ.
    #[error("a migration uses it")]
    Migration,
    /// It is a queue that a restore has created under another name.
    #[error("it is a restored copy of a queue")]
    RestoredCopy,
    /// Its argument `x-internal-purpose` has another value.
    #[error("it has the argument x-internal-purpose")]
    Other,
}

impl Purpose {
    /// Returns the purpose with which the arguments of a queue or an exchange mark it.
    pub fn of(definition: &Definition) -> Option<Self> {
        let (Definition::Queue(DeclareQueue { arguments, .. })
        | Definition::Exchange(DeclareExchange { arguments, .. })) = definition
        else {
            return None;
        };
        Self::in_arguments(arguments)
    }

    fn in_arguments(raw: &[u8]) -> Option<Self> {
        let (name, restored_copy) = RESTORED_COPY;
        let value = arguments::parse(raw).ok()?.get(name)?;
        Some(match as_text(&value) {
            Some(b"shovel") => Self::Shovel,
            Some(b"federation") => Self::Federation,
            Some(text) if text == restored_copy.as_bytes() => Self::RestoredCopy,
            Some(_) | None => Self::Other,
        })
    }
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
    /// The queue's `x-expires`.
    Expiry,
    Feature(Purpose),
}

/// The objects that pruning keeps although the file lacks them.
type Kept = Vec<(Definition, KeepReason)>;
type Objects = BTreeMap<Destination, Existing>;

/// The fate of the bindings that the file lacks.
#[derive(Default)]
struct UnlistedBindings {
    removed: Vec<Definition>,
    /// Those that only a `keep` pattern saves.
    kept: Kept,
    /// The ends of all that stay.
    needed: BTreeMap<Destination, KeepReason>,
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
    ) -> (Kept, Vec<Reference>) {
        // The patterns may be slow, so they run on copies.
        let mut objects = copy_objects(&lock_table, &change.vhost);
        let mut references = References::default();
        references.add(objects.values().map(|object| &object.definition));
        let listed: BTreeSet<_> = file.iter().filter_map(Definition::as_destination).collect();
        self.assign_owners(&mut objects, &listed, file, &unlisted_bindings);
        let protected = objects.keys().filter(|end| self.keeps(name_of(end)));
        let protected: BTreeSet<_> = protected.cloned().collect();
        objects.retain(|end, _| self.matches(name_of(end)));
        let is_managed = |end: &Destination| {
            objects.get(end).is_some_and(|object| {
                listed.contains(end)
                    || object.owner == Owner::Broker
                    || (object.owner == Owner::Operator && !protected.contains(end))
            })
        };
        let mut bindings =
            UnlistedBindings::split(unlisted_bindings, is_managed, &listed, &protected);
        objects.retain(|end, _| !listed.contains(end));
        let listed_ends = bindings_of(file).flat_map(Binding::ends);
        for end in listed_ends.filter(|end| objects.contains_key(end)) {
            bindings.needed.insert(end, KeepReason::ListedBinding);
        }
        let mut kept = Vec::new();
        for (end, object) in objects {
            let reason = match object.owner {
                Owner::Broker => continue,
                _ if protected.contains(&end) => Some(KeepReason::Pattern),
                Owner::Client => Some(KeepReason::Client),
                Owner::Expiry => Some(KeepReason::Expires),
                Owner::Feature(purpose) => Some(KeepReason::Purpose(purpose)),
                Owner::Operator => bindings.needed.remove(&end),
            };
            match reason {
                Some(reason) => kept.push((object.definition, reason)),
                None => {
                    change.remove.push(object.definition);
                    change.pruned_queues.extend(object.queue_id);
                }
            }
        }
        let policies = Vec::from_iter(lock_table().policies(&change.vhost, false).cloned());
        references.add(&Vec::from_iter(
            policies.iter().cloned().map(Definition::Policy),
        ));
        references.add(file);
        self.plan_policies(policies, file, change, &mut kept);
        let dangling = references.dangling(&change.remove);
        change.remove.append(&mut bindings.removed);
        kept.append(&mut bindings.kept);
        (kept, dangling)
    }

    /// Assigns the owners that depend on other objects: the ends of shovels, and the auto-delete
    /// exchanges in front of temporary queues.
    fn assign_owners(
        &self,
        objects: &mut Objects,
        listed: &BTreeSet<Destination>,
        file: &[Definition],
        unlisted_bindings: &[BindingCopy],
    ) {
        let (mut temporary, mut auto_delete) = (BTreeSet::new(), BTreeSet::new());
        for (end, object) in objects.iter().filter(|(end, _)| !listed.contains(*end)) {
            if matches!(object.owner, Owner::Client | Owner::Expiry) {
                temporary.insert(end.clone());
            } else if matches!(&object.definition, Definition::Exchange(own) if own.auto_delete) {
                auto_delete.insert(name_of(end));
            }
        }
        let unlisted = unlisted_bindings
            .iter()
            .filter(|copy| auto_delete.contains(&*copy.source))
            .map(|copy| Binding::from(copy).ends());
        let in_file = bindings_of(file).filter(|new| auto_delete.contains(new.source.as_str()));
        let dependent = dependent_exchanges(&temporary, unlisted.chain(in_file.map(Binding::ends)));
        for (end, object) in objects {
            if object.owner == Owner::Operator && self.link_ends.contains(end) {
                object.owner = Owner::Feature(Purpose::Shovel);
            } else if object.owner == Owner::Operator && dependent.contains(end) {
                object.owner = Owner::Client;
            }
        }
    }

    fn plan_policies(
        &self,
        mut existing: Vec<Policy>,
        file: &[Definition],
        change: &mut TopologyChange,
        kept: &mut Kept,
    ) {
        let mut listed = BTreeSet::new();
        for definition in file {
            if let Definition::Policy(policy) = definition {
                listed.insert(&policy.name);
            }
        }
        existing.retain(|policy| !listed.contains(&policy.name) && self.matches(&policy.name));
        for policy in existing {
            if self.keeps(&policy.name) {
                kept.push((Definition::Policy(policy), KeepReason::Pattern));
            } else if federates(&policy) {
                kept.push((
                    Definition::Policy(policy),
                    KeepReason::Purpose(Purpose::Federation),
                ));
            } else {
                change.remove.push(Definition::Policy(policy));
            }
        }
    }

    fn matches(&self, name: &str) -> bool {
        self.pattern
            .as_ref()
            .is_none_or(|pattern| pattern.is_match(name))
    }

    fn keeps(&self, name: &str) -> bool {
        self.keep.iter().any(|pattern| pattern.is_match(name))
    }
}

impl UnlistedBindings {
    /// Removes the bindings to managed destinations, unless one of their ends is `protected`, or they
    /// continue such a binding to a `listed` object.
    fn split(
        mut unlisted: Vec<BindingCopy>,
        is_managed: impl Fn(&Destination) -> bool,
        listed: &BTreeSet<Destination>,
        protected: &BTreeSet<Destination>,
    ) -> Self {
        let mut split = Self::default();
        unlisted.sort_unstable();
        unlisted.dedup();
        // Celery binds its delay exchange to an application's exchange, and that exchange to the
        // application's queue with the same key. Delayed tasks need both bindings.
        let mut continued = BTreeMap::new();
        for binding in unlisted.iter().map(Binding::from) {
            let [source, destination] = binding.ends();
            if protected.contains(&source) && !binding.key.is_empty() {
                continued.insert((destination, binding.key), binding.source);
            }
        }
        for copy in unlisted {
            let binding = Binding::from(&copy);
            let [source, destination] = binding.ends();
            if is_managed(&destination) {
                let mut reason = KeepReason::Pattern;
                if protected.contains(&source) {
                    let bound = || KeepReason::KeptSource(binding.source.clone());
                    split.needed.entry(destination).or_insert_with(bound);
                } else if listed.contains(&destination)
                    && let Some(start) = continued.get(&(source.clone(), binding.key.clone()))
                {
                    reason = KeepReason::Continuation(start.clone());
                } else if !protected.contains(&destination) {
                    split.removed.push(Definition::Binding(binding));
                    continue;
                }
                split.kept.push((Definition::Binding(binding), reason));
            }
            let reason = || KeepReason::SparedBinding(copy.destination.to_string());
            split.needed.entry(source).or_insert_with(reason);
        }
        split
    }
}

fn name_of(end: &Destination) -> &str {
    let (Destination::Queue(name) | Destination::Exchange(name)) = end;
    name
}

fn bindings_of(file: &[Definition]) -> impl Iterator<Item = &Binding> {
    file.iter().filter_map(|definition| {
        let Definition::Binding(binding) = definition else {
            return None;
        };
        Some(binding)
    })
}

fn copy_objects<T: Deref<Target = Table>>(lock_table: impl Fn() -> T, vhost: &str) -> Objects {
    let mut objects = BTreeMap::new();
    for copy_chunk in [copy_queues, copy_exchanges] {
        let mut after: Option<String> = None;
        loop {
            let chunk = copy_chunk(&lock_table(), vhost, after.as_deref());
            let Some((Destination::Queue(last) | Destination::Exchange(last), _)) = chunk.last()
            else {
                break;
            };
            after = Some(last.clone());
            objects.extend(chunk);
        }
    }
    objects
}

fn copy_queues(table: &Table, vhost: &str, after: Option<&str>) -> Vec<(Destination, Existing)> {
    // Release 1.0.0 accepted a queue without a name, which sorts before the first cursor.
    let views = table.queue(vhost, "").filter(|_| after.is_none());
    let views = views
        .into_iter()
        .chain(table.queues_after(vhost, after.unwrap_or_default()));
    let copies = views.filter_map(|view| {
        let queue = table.queue_declaration(table.find_queue_id(view.id)?, view.arguments);
        let lifetime = QueueLifetime::of(&queue);
        let owner = if lifetime.belongs_to_client() {
            Owner::Client
        } else if let Some(purpose) = Purpose::in_arguments(view.arguments) {
            Owner::Feature(purpose)
        } else if table.is_migrating(&view) {
            Owner::Feature(Purpose::Migration)
        } else if lifetime.expires {
            Owner::Expiry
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

fn copy_exchanges(table: &Table, vhost: &str, after: Option<&str>) -> Vec<(Destination, Existing)> {
    let views = table.exchanges_after(vhost, after.unwrap_or_default());
    let copies = views.filter_map(|view| {
        let name = Destination::Exchange(view.name.to_owned());
        let owner = if check_exchange_deletion(vhost, view.name).is_err() {
            Owner::Broker
        } else {
            Purpose::in_arguments(view.arguments).map_or(Owner::Operator, Owner::Feature)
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
