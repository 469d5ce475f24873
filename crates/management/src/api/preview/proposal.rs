//! Applies a set of changes to copies of a virtual host's policies, queues and exchanges, and compares
//! the effective settings of each object.
//!
//! Objects are matched one chunk at a time and without the table's lock, so that a slow pattern stops
//! using a thread when its request ends.

use super::ChangeSet;
use super::losses::Candidate;
use super::reach::Reached;
use super::settings::{ALTERNATE_EXCHANGE, ObjectComparison, SettingsReport};
use crate::json::arguments;
use crate::limits::CHUNK_SIZE;
use crate::server::listing::run_blocking;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use warren_model::command::{DeclareExchange, DeclareQueue, Destination};
use warren_model::update::ArgumentUpdate;
use warren_model::{Definition, QueueSettings};
use warren_node::Node;
use warren_queue::preview::Restriction;
use warren_routing::{
    Pattern, ProposedPolicies, QueueCopy, SettingChange, Table, changed_arguments,
};

/// The changes that concern the settings of one virtual host's queues and exchanges.
pub(super) struct Proposal {
    pub(super) vhost: String,
    policies: ProposedPolicies,
    changes_policies: bool,
    /// The queues and exchanges that the change declares. They may exist already.
    declared: BTreeSet<Destination>,
    deleted: BTreeSet<Destination>,
    updates: BTreeMap<Destination, ArgumentUpdate>,
    /// The objects that are deleted, or are the destination of a removed binding.
    cut_off: BTreeSet<Destination>,
    /// The sources of the added bindings.
    extended: BTreeSet<String>,
    /// The names that the author of the change is responsible for, or `None` for all.
    scope: Option<Pattern>,
}

/// An existing queue or exchange.
enum Object {
    Queue(QueueCopy),
    Exchange { name: String, arguments: Vec<u8> },
}

/// Groups the policies, arguments and bindings that are set, and the objects that are removed, by virtual host.
pub(super) async fn by_vhost(
    node: &Node,
    settings: &[&Definition],
    changes: ChangeSet<'_>,
    scope: Option<&Pattern>,
) -> Vec<Arc<Proposal>> {
    let mut all = BTreeMap::new();
    for definition in changes.remove {
        if let Definition::Policy(policy) = definition {
            let proposal = Proposal::of(&mut all, node, &policy.vhost, scope);
            proposal.policies.remove(policy);
            proposal.changes_policies = true;
        } else if let Definition::Queue(DeclareQueue { vhost, .. })
        | Definition::Exchange(DeclareExchange { vhost, .. }) = definition
        {
            let proposal = Proposal::of(&mut all, node, vhost, scope);
            proposal.deleted.extend(definition.as_destination());
            proposal.cut_off.extend(definition.as_destination());
        } else if let Definition::Binding(binding) = definition {
            let proposal = Proposal::of(&mut all, node, &binding.vhost, scope);
            proposal.cut_off.insert(binding.destination.clone());
        }
    }
    for definition in settings {
        if let Definition::Policy(policy) = definition {
            let proposal = Proposal::of(&mut all, node, &policy.vhost, scope);
            // The table would refuse an invalid policy too, so it changes no setting.
            proposal.changes_policies |= proposal.policies.put(policy).is_ok();
            tokio::task::yield_now().await;
        } else if let Definition::Arguments(update) = definition {
            let updates = &mut Proposal::of(&mut all, node, &update.vhost, scope).updates;
            updates.insert(update.target.clone(), ArgumentUpdate::clone(update));
        } else if let Definition::Binding(binding) = definition {
            let proposal = Proposal::of(&mut all, node, &binding.vhost, scope);
            proposal.extended.insert(binding.source.clone());
        }
    }
    for definition in changes.put {
        tokio::task::consume_budget().await;
        if let Definition::Queue(DeclareQueue { vhost, .. })
        | Definition::Exchange(DeclareExchange { vhost, .. }) = definition
            && let Some(proposal) = all.get_mut(vhost)
        {
            proposal.declared.extend(definition.as_destination());
        }
    }
    all.into_values().map(Arc::new).collect()
}

impl Proposal {
    fn of<'a>(
        all: &'a mut BTreeMap<String, Self>,
        node: &Node,
        vhost: &str,
        scope: Option<&Pattern>,
    ) -> &'a mut Self {
        all.entry(vhost.to_owned()).or_insert_with(|| {
            let table = node.metadata().table().read();
            Self {
                vhost: vhost.to_owned(),
                policies: table.propose_policies(vhost),
                changes_policies: false,
                declared: BTreeSet::new(),
                deleted: BTreeSet::new(),
                updates: BTreeMap::new(),
                cut_off: BTreeSet::new(),
                extended: BTreeSet::new(),
                scope: scope.cloned(),
            }
        })
    }

    /// Adds the changed settings to `report`, and returns the queues that may lose messages. Also returns
    /// whether the change may release dead letters that wait for a full queue.
    pub(super) async fn compare(
        self: &Arc<Self>,
        node: &Node,
        report: &mut SettingsReport,
    ) -> (Vec<Candidate>, bool) {
        let (mut candidates, mut after) = (Vec::new(), None);
        let mut may_release = self.cuts_any_route() || !self.extended.is_empty();
        loop {
            let (objects, last) = self.copy_chunk(&node.metadata().table().read(), after.as_ref());
            if last.is_none() {
                return (candidates, may_release);
            }
            after = last;
            let proposal = self.clone();
            let examine =
                move |object| (proposal.unused_policies(&object), proposal.examine(object));
            let compare_all = move || Vec::from_iter(objects.into_iter().map(examine));
            for (unused, (comparison, candidate)) in run_blocking(compare_all).await {
                for (object, effect) in unused {
                    report.warn_of_unused_policy(&self.vhost, &object, effect);
                }
                if let Some(comparison) = comparison {
                    may_release |= comparison.may_release;
                    report.add(&self.vhost, &comparison);
                    self.check_dead_letter_exchange(node, comparison, report);
                }
                candidates.extend(candidate);
            }
        }
    }

    fn check_dead_letter_exchange(
        &self,
        node: &Node,
        comparison: ObjectComparison,
        report: &mut SettingsReport,
    ) {
        if let Destination::Queue(name) = &comparison.object
            && let Some(exchange) = comparison.new_dead_letter_exchange
            && !self.will_have_exchange(node, exchange.clone())
        {
            let effect =
                format!("gets the dead-letter exchange '{exchange}', which does not exist");
            report.warn_of_queue(&self.vhost, name, effect);
        }
    }

    /// Like [`Self::will_have`], for a name that may be that of the default exchange.
    pub(super) fn will_have_exchange(&self, node: &Node, name: String) -> bool {
        name.is_empty() || self.will_have(node, &Destination::Exchange(name))
    }

    /// Whether a queue or an exchange exists after the change.
    pub(super) fn will_have(&self, node: &Node, object: &Destination) -> bool {
        let table = node.metadata().table().read();
        let exists = match object {
            Destination::Queue(name) => table.queue(&self.vhost, name).is_some(),
            Destination::Exchange(name) => table.exchange(&self.vhost, name).is_some(),
        };
        self.declared.contains(object) || (exists && !self.deleted.contains(object))
    }

    /// Whether the change unbinds or deletes any object.
    pub(super) fn cuts_any_route(&self) -> bool {
        !self.cut_off.is_empty()
    }

    /// Returns a queue's settings before and after the change.
    pub(super) fn settings(&self, queue: &QueueCopy) -> [QueueSettings; 2] {
        let update = self.updates.get(&Destination::Queue(queue.name.clone()));
        let arguments = update.map(|update| &update.arguments[..]);
        self.policies.compare_queue(queue, arguments).0
    }

    /// Whether the change unbinds or deletes an object on a route.
    pub(super) fn cuts(&self, route: &Reached) -> bool {
        let queues = route.queues.iter().cloned().map(Destination::Queue);
        let exchanges = route.exchanges.iter().cloned().map(Destination::Exchange);
        queues
            .chain(exchanges)
            .any(|object| self.cut_off.contains(&object))
    }

    /// Whether the change adds a binding to an exchange on a route.
    pub(super) fn extends(&self, route: &Reached) -> bool {
        !route.exchanges.is_disjoint(&self.extended)
    }

    /// Returns the queue if `messages` dead letters with `bytes` body bytes can displace any of its own.
    pub(super) fn receiver(
        &self,
        queue: QueueCopy,
        messages: u64,
        bytes: u64,
    ) -> Option<Candidate> {
        self.examine_queue(queue, Some((messages, bytes))).1
    }

    /// Copies the next objects that the change may affect, and returns the cursor that follows them.
    /// Queues precede exchanges.
    fn copy_chunk(
        &self,
        table: &Table,
        after: Option<&Destination>,
    ) -> (Vec<Object>, Option<Destination>) {
        let vhost = &self.vhost;
        let mut names: Vec<Destination> = if self.changes_policies {
            // Release 1.0.0 accepted a queue without a name, which sorts before the first cursor.
            let nameless = table.queue(vhost, "").filter(|_| after.is_none());
            let (queue, exchange) = match after {
                None => (Some(""), ""),
                Some(Destination::Queue(name)) => (Some(name.as_str()), ""),
                Some(Destination::Exchange(name)) => (None, name.as_str()),
            };
            let named = queue
                .into_iter()
                .flat_map(|after| table.queues_after(vhost, after));
            let queues = nameless
                .into_iter()
                .chain(named)
                .map(|view| Destination::Queue(view.name.to_owned()));
            let exchanges = table
                .exchanges_after(vhost, exchange)
                .map(|view| Destination::Exchange(view.name.to_owned()));
            queues.chain(exchanges).take(CHUNK_SIZE).collect()
        } else {
            let range = (after.map_or(Unbounded, Excluded), Unbounded);
            let updated = self.updates.range::<Destination, _>(range);
            let updated = updated.map(|(name, _)| name).take(CHUNK_SIZE);
            let deleted = self.deleted.range::<Destination, _>(range).take(CHUNK_SIZE);
            let named = BTreeSet::from_iter(updated.chain(deleted));
            named.into_iter().take(CHUNK_SIZE).cloned().collect()
        };
        let objects = names.iter().filter_map(|name| match name {
            Destination::Queue(name) => {
                Some(Object::Queue(table.copy_queue(&table.queue(vhost, name)?)))
            }
            Destination::Exchange(name) => Some(Object::Exchange {
                name: name.clone(),
                arguments: table.exchange(vhost, name)?.arguments.to_vec(),
            }),
        });
        let objects = objects.collect();
        (objects, names.pop())
    }

    /// Describes the policies that seem meant for an object but do not apply, each with the object.
    fn unused_policies(&self, object: &Object) -> Vec<(Destination, String)> {
        let (target, skipped, ties) = match object {
            Object::Queue(queue) => {
                let target = Destination::Queue(queue.name.clone());
                let update = self.updates.get(&target);
                let arguments = update.map(|update| &update.arguments[..]);
                let skipped = self.policies.newly_skipped(queue, arguments);
                (target, skipped, self.policies.lost_ties(queue, arguments))
            }
            Object::Exchange { name, .. } => {
                let ties = self.policies.lost_exchange_ties(name);
                (Destination::Exchange(name.clone()), Vec::new(), ties)
            }
        };
        if self.deleted.contains(&target) {
            return Vec::new();
        }
        let skipped = skipped.into_iter().map(|policy| format!("skips {policy}"));
        let ties = ties.into_iter().map(|[unused, applied]| {
            format!(
                "does not get policy '{}', because '{}' has the same priority and its name sorts first",
                unused.name, applied.name
            )
        });
        let effects = skipped.chain(ties);
        effects.map(|effect| (target.clone(), effect)).collect()
    }

    fn examine(&self, object: Object) -> (Option<ObjectComparison>, Option<Candidate>) {
        match object {
            Object::Queue(queue) => self.examine_queue(queue, None),
            Object::Exchange { name, arguments } => {
                let target = Destination::Exchange(name.clone());
                let update = self.updates.get(&target);
                let new_arguments = update.map_or(&arguments, |update| &update.arguments);
                let changes = self
                    .policies
                    .compare_exchange(&name, [&arguments[..], &new_arguments[..]]);
                let may_release = changes.iter().any(|one| one.key == ALTERNATE_EXCHANGE);
                (self.comparison(target, changes, may_release), None)
            }
        }
    }

    fn examine_queue(
        &self,
        queue: QueueCopy,
        arrivals: Option<(u64, u64)>,
    ) -> (Option<ObjectComparison>, Option<Candidate>) {
        let target = Destination::Queue(queue.name.clone());
        let arguments = self
            .updates
            .get(&target)
            .map(|update| &update.arguments[..]);
        let ([before, mut after], changes) = self.policies.compare_queue(&queue, arguments);
        let is_bounded = before.length_max.or(before.bytes_max).is_some();
        let may_release = before.rejects_publishes()
            || (before.dead_letters.is_some()
                && (is_bounded || before.dead_letters != after.dead_letters));
        let dead_letters = after.dead_letters.clone();
        let [old_exchange, new_exchange] =
            [&before, &after].map(|settings| settings.dead_letters.as_ref().map(|to| &to.exchange));
        let new_dead_letter_exchange = new_exchange
            .filter(|_| new_exchange != old_exchange)
            .map(|name| String::from_utf8_lossy(name).into_owned());
        // Cycle detection drops the messages that expire or overflow into their own queue. Those with
        // another routing key still reach another queue.
        let may_cycle = !returns_dead_letters(&before, &queue.name)
            && returns_dead_letters(&after, &queue.name);
        after.dead_letters.take_if(|_| may_cycle);
        let stays = !self.deleted.contains(&target);
        let own = Restriction::of(&before, stays.then_some(&after));
        let restriction = match arrivals {
            Some((messages, bytes)) => own
                .unwrap_or_default()
                .with_arrivals(&after, messages, bytes),
            None => own,
        };
        let candidate = restriction.map(|restriction| Candidate {
            restriction,
            vhost: self.vhost.clone(),
            name: queue.name,
            queue: queue.reference,
            dead_letters,
            may_cycle,
        });
        let comparison = self.comparison(target, changes, may_release);
        let comparison = comparison.map(|comparison| ObjectComparison {
            new_dead_letter_exchange,
            ..comparison
        });
        (comparison, candidate)
    }

    /// Returns `None` if the object is deleted, or if nothing about it changes.
    fn comparison(
        &self,
        object: Destination,
        changes: Vec<SettingChange>,
        may_release: bool,
    ) -> Option<ObjectComparison> {
        let update = self.updates.get(&object);
        if self.deleted.contains(&object) || (changes.is_empty() && update.is_none()) {
            return None;
        }
        let (Destination::Queue(name) | Destination::Exchange(name)) = &object;
        let is_outside_scope = self
            .scope
            .as_ref()
            .is_some_and(|scope| !scope.is_match(name));
        let removed = update.map(|update| removed_keys(&update.expected, &update.arguments));
        Some(ObjectComparison {
            object,
            changes,
            removed_arguments: removed.unwrap_or_default(),
            is_outside_scope,
            may_release,
            new_dead_letter_exchange: None,
        })
    }
}

/// Whether the default exchange may route the dead letters of the queue `name` back to it.
fn returns_dead_letters(settings: &QueueSettings, name: &str) -> bool {
    settings.dead_letters.as_ref().is_some_and(|target| {
        let key = target.routing_key.as_deref();
        target.exchange.is_empty() && key.is_none_or(|key| key == name.as_bytes())
    })
}

/// Returns the keys that only the first of two raw field tables has.
pub(super) fn removed_keys(before: &[u8], after: &[u8]) -> Vec<String> {
    let remaining = arguments::to_json(after);
    let changed = changed_arguments(before, after).into_iter();
    changed
        .filter(|name| remaining.get(name.as_str()).is_none())
        .collect()
}
