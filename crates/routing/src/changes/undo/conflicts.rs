//! Finds the reasons why an undo must be refused. Both its proposer and `apply` run this check.
//!
//! Objects are compared by value, so a series of changes can be undone from the newest backwards.

use super::skips::is_redeclared;
use super::{refusal, to_definition, to_update};
use crate::changes::describe::describe;
use crate::changes::filter::KeyNames;
use crate::changes::format::is_hidden;
use crate::command::unsupported::delayed_stream_refusal;
use crate::exchange::Exchange;
use crate::policy::queue_arguments::type_name;
use crate::record::{self, kind};
use crate::replay_rules;
use crate::{CheckResult, DELAYED, STREAM, Table, check_exchange_deletion, text};
use std::collections::BTreeMap;
use warren_model::author::policy_key;
use warren_model::change::{Undo, UndoRecord};
use warren_model::command::{
    Binding, DeclareExchange, DeclareQueue, Destination, IMPORTED_QUEUES_MAX, Permission, Policy,
    TopicPermission, VhostLimit,
};
use warren_model::update::ArgumentUpdate;
use warren_model::{Definition, Refusal};

/// The number of conflicts that a refusal names.
const NAMED_MAX: usize = 5;

/// The reason why one object cannot be reverted.
#[derive(Debug, thiserror::Error)]
enum Conflict {
    #[error("is not a binding, exchange, queue, policy or permission")]
    NotCovered,
    #[error("was created by it, and an undo never deletes a queue")]
    DeletesQueue,
    #[error("has been created again since, with other properties")]
    Recreated,
    #[error("has been deleted since")]
    Deleted,
    #[error("has been changed since")]
    Changed,
    #[error("has gained bindings since; remove them first")]
    HasBindings,
    #[error("federates, and its author is not known; set the policy again")]
    UnknownAuthor,
    #[error("exceeds the limit of {0} queues")]
    TooManyQueues(usize),
    #[error("cannot be reverted: {}", .0.text)]
    Refused(Refusal),
}

impl From<Refusal> for Conflict {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

pub(super) fn check(table: &Table, undo: &Undo) -> Result<(), Refusal> {
    let mut check = UndoCheck {
        table,
        undo,
        removed_ends: removed_ends(&undo.records),
        restored_types: BTreeMap::new(),
        queues_by_vhost: BTreeMap::new(),
        queue_ids: 0,
    };
    let objects = undo.records.iter().filter(|record| !is_hidden(&record.key));
    // Clients may declare more objects after the undo was planned. If nothing else is left, the
    // proposer must find out whether another undo came first.
    let accepts_equal = replay_rules::undo_accepts_redeclared(table.level())
        && !objects.clone().all(|record| is_redeclared(table, record));
    let objects = objects.filter(|record| !(accepts_equal && is_redeclared(table, record)));
    let mut conflicts = objects.filter_map(|record| Some((record, check.record(record).err()?)));
    let mut reasons: Vec<_> = conflicts
        .by_ref()
        .take(NAMED_MAX)
        .map(|(record, conflict)| {
            let values = [record.expected.as_deref(), record.restored.as_deref()];
            format!("{} {conflict}", label(&record.key, values))
        })
        .collect();
    if reasons.is_empty() {
        return Ok(());
    }
    reasons.extend(conflicts.next().map(|_| "and more".to_owned()));
    Err(refusal(undo.change, &reasons.join("; ")))
}

pub(super) fn label(key: &[u8], values: [Option<&[u8]>; 2]) -> String {
    let Some(object) = describe(key, values, |_| serde_json::Value::Null) else {
        return "an unknown object".to_owned();
    };
    let vhost = object.vhost.filter(|_| !object.kind.starts_with("vhost"));
    let place = vhost.map(|vhost| format!(" in vhost '{vhost}'"));
    format!(
        "{} '{}'{}",
        object.kind,
        object.name,
        place.unwrap_or_default()
    )
}

/// Counts the ends of the bindings that an undo removes, by the record key of their exchange.
pub(super) fn removed_ends(records: &[UndoRecord]) -> BTreeMap<Vec<u8>, u32> {
    let mut counts = BTreeMap::new();
    for record in records {
        if record.restored.is_none() && record.key.first() == Some(&kind::BINDING) {
            let names = KeyNames::of(&record.key);
            let vhost = names.vhost.unwrap_or_default();
            for exchange in names.exchanges.iter().flatten() {
                *counts
                    .entry(record::exchange_key(&vhost, exchange))
                    .or_default() += 1;
            }
        }
    }
    counts
}

struct UndoCheck<'a> {
    table: &'a Table,
    undo: &'a Undo,
    removed_ends: BTreeMap<Vec<u8>, u32>,
    /// The types of the returning exchanges and queues, by record key. They precede their bindings.
    restored_types: BTreeMap<Vec<u8>, String>,
    /// The number of queues that the records so far restore.
    queues_by_vhost: BTreeMap<u32, usize>,
    /// The number of queue ids that they need.
    queue_ids: usize,
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "an undo covers no other definitions"
)]
impl UndoCheck<'_> {
    fn record(&mut self, record: &UndoRecord) -> Result<(), Conflict> {
        if let Some(update) = to_update(record) {
            return self
                .table
                .check_update(&update)
                .map_err(|refusal| match refusal.code {
                    Refusal::NOT_FOUND => Conflict::Deleted,
                    ArgumentUpdate::CONFLICT => Conflict::Changed,
                    _ => refusal.into(),
                });
        }
        let value = record.restored.as_ref().or(record.expected.as_ref());
        let definition = value.and_then(|value| to_definition(&record.key, value));
        let definition = definition.ok_or(Conflict::NotCovered)?;
        if matches!(definition, Definition::Queue(_)) && record.expected.is_some() {
            return Err(Conflict::DeletesQueue);
        }
        match (&current_value(self.table, &definition), &record.expected) {
            (Some(_), None) => return Err(Conflict::Recreated),
            (None, Some(_)) => return Err(Conflict::Deleted),
            (current, expected) if current != expected => return Err(Conflict::Changed),
            _ => {}
        }
        match (&record.restored, &definition) {
            (Some(_), _) => self.restoration(&record.key, &definition),
            (None, Definition::Exchange(exchange)) => self.exchange_removal(&record.key, exchange),
            (None, _) => Ok(()),
        }
    }

    fn restoration(&mut self, key: &[u8], definition: &Definition) -> Result<(), Conflict> {
        let table = self.table;
        self.queue_ids +=
            crate::command::import::queue_count(std::slice::from_ref(definition), table.level());
        if self.queue_ids > IMPORTED_QUEUES_MAX {
            return Err(Conflict::TooManyQueues(IMPORTED_QUEUES_MAX));
        }
        match definition {
            Definition::Exchange(exchange) => {
                self.restored_types
                    .insert(key.into(), exchange.kind.clone());
                accepted(table.check_exchange(exchange))
            }
            Definition::Queue(queue) => {
                self.restored_types
                    .insert(key.into(), type_name(&queue.arguments).into());
                self.queue_restoration(queue)
            }
            Definition::Binding(binding) => self.binding_restoration(binding),
            Definition::Policy(policy) => self.policy_restoration(policy),
            Definition::Permission(Permission { user, vhost, .. })
            | Definition::TopicPermission(TopicPermission { user, vhost, .. }) => {
                table.vhost(vhost)?;
                let missing = || Refusal::not_found(format!("no user '{user}'")).into();
                table.user(user).map(drop).ok_or_else(missing)
            }
            _ => Err(Conflict::NotCovered),
        }
    }

    fn queue_restoration(&mut self, queue: &DeclareQueue) -> Result<(), Conflict> {
        accepted(self.table.check_queue(queue))?;
        let number = self.table.vhost(&queue.vhost)?;
        let (vhost, added) = (
            &self.table.vhosts[number],
            self.queues_by_vhost.entry(number).or_default(),
        );
        *added += 1;
        let limit = vhost.limits.get(&VhostLimit::MaxQueues);
        match limit.and_then(|limit| usize::try_from(*limit).ok()) {
            Some(limit) if vhost.queues.len() + *added > limit => {
                Err(Conflict::TooManyQueues(limit))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Either end may have been declared again with another type.
    fn binding_restoration(&self, binding: &Binding) -> Result<(), Conflict> {
        let (table, vhost) = (self.table, &binding.vhost);
        let ends = table.resolve_ends(binding)?;
        let restored = |key: Vec<u8>| self.restored_types.get(&*key).map(String::as_str);
        let restored_exchange = |name: &str| {
            restored(record::exchange_key(vhost, name))
                .ok_or_else(|| text::no_exchange(vhost, name))
        };
        let source_type = match ends.source {
            Some(source) => {
                let matcher = &table.exchanges[source].matcher;
                matcher
                    .check_binding(&binding.key, crate::arguments::parse(&binding.arguments)?)?;
                matcher.name()
            }
            None => restored_exchange(&binding.source)?,
        };
        match &binding.destination {
            Destination::Queue(name) => {
                let queue_type = table
                    .queue(vhost, name)
                    .map(|queue| queue.kind)
                    .or_else(|| restored(record::queue_key(vhost, name)))
                    .ok_or_else(|| text::no_queue(vhost, name))?;
                if (source_type, queue_type) == (DELAYED, STREAM) {
                    return Err(delayed_stream_refusal(vhost, &binding.source, name).into());
                }
            }
            Destination::Exchange(name) if ends.destination.is_none() => {
                restored_exchange(name)?;
            }
            Destination::Exchange(_) => {}
        }
        Ok(())
    }

    /// A federation policy without an author has all rights, so it must not lose its author. An
    /// update may leave the author's record untouched, and a later change may then replace it.
    fn policy_restoration(&self, policy: &Policy) -> Result<(), Conflict> {
        self.table.vhost(&policy.vhost)?;
        let key = policy_key(&policy.vhost, &policy.name);
        let federates = crate::policy::federates(policy);
        let is_update = self
            .table
            .policy(&policy.vhost, false, &policy.name)
            .is_some();
        let hash = blake3::hash(&record::policy_value(policy));
        let has_author = self
            .table
            .links
            .author(&key)
            .is_some_and(|author| hash == author.value_hash);
        if federates && is_update && !has_author && !self.reverts(&record::author_key(&key)) {
            return Err(Conflict::UnknownAuthor);
        }
        Ok(())
    }

    fn exchange_removal(&self, key: &[u8], declare: &DeclareExchange) -> Result<(), Conflict> {
        check_exchange_deletion(&declare.vhost, &declare.name)?;
        let exchange = find_exchange(self.table, declare).ok_or(Conflict::Deleted)?;
        let removed = self.removed_ends.get(key).copied().unwrap_or(0);
        if exchange.outgoing.len + exchange.incoming.len > removed {
            return Err(Conflict::HasBindings);
        }
        Ok(())
    }

    fn reverts(&self, key: &[u8]) -> bool {
        self.undo
            .records
            .binary_search_by(|record| record.key.as_slice().cmp(key))
            .is_ok()
    }
}

/// Returns the value of an object's record, or `None` if the object does not exist.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "an undo covers no other definitions"
)]
pub(super) fn current_value(table: &Table, definition: &Definition) -> Option<Vec<u8>> {
    match definition {
        Definition::Exchange(exchange) => find_exchange(table, exchange).map(Exchange::to_value),
        Definition::Queue(queue) => {
            let slot = table.find_queue(table.find_vhost(&queue.vhost)?, queue.name.as_bytes())?;
            Some(record::queue_value(&table.queues[slot].as_record()))
        }
        Definition::Binding(binding) => table
            .find_binding(binding)
            .ok()?
            .map(|_| record::empty_value()),
        Definition::Policy(policy) => table
            .policy(&policy.vhost, policy.operator, &policy.name)
            .map(record::policy_value),
        Definition::Permission(granted) => table
            .permission(&granted.user, &granted.vhost)
            .map(record::permission_value),
        Definition::TopicPermission(granted) => table
            .topic_permission(&granted.user, &granted.vhost, &granted.exchange)
            .map(record::topic_permission_value),
        _ => None,
    }
}

fn find_exchange<'a>(table: &'a Table, declare: &DeclareExchange) -> Option<&'a Exchange> {
    let vhost = table.find_vhost(&declare.vhost)?;
    Some(&table.exchanges[table.find_exchange(vhost, declare.name.as_bytes())?])
}

fn accepted(result: CheckResult) -> Result<(), Conflict> {
    match result {
        CheckResult::Refused(refusal) => Err(refusal.into()),
        CheckResult::New | CheckResult::Equivalent(_) => Ok(()),
    }
}
