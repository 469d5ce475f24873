//! Finds the objects that an undo leaves out instead of reporting a conflict, because clients keep
//! working after an accident: they declare their objects again, and subscribers leave. Operators
//! also repair a part of it by hand.

use super::conflicts::current_value;
use super::{restored_definition, to_definition};
use crate::changes::filter::KeyNames;
use crate::changes::format::is_hidden;
use crate::changes::{ChangeError, ChangeReader, ObjectChange};
use crate::plan::QueueLifetime;
use crate::record::{self, kind};
use crate::update::previous::owner_key;
use crate::{ImportEffect, Table};
use std::collections::BTreeSet;
use warren_model::Definition;
use warren_model::author::policy_key;
use warren_model::change::{Cause, UndoRecord};
use warren_model::command::Destination;

/// The causes that delete only temporary objects.
const DEPARTURE_CAUSES: [Cause; 6] = [
    Cause::Expired,
    Cause::LastConsumerGone,
    Cause::ConnectionClosed,
    Cause::NodeDown,
    Cause::Restart,
    Cause::ForcedRecovery,
];

/// Why an undo leaves an object out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// An equal object exists again.
    Exists,
    /// The change created the object, and it has been removed since.
    Removed,
    /// The object, or an end of the binding, was temporary and has gone.
    Gone,
    /// An apply has added the queue, which may have messages by now.
    Added,
    /// An apply has added the exchange, and clients have bound to it since.
    AddedInUse,
}

/// The record keys of the temporary queues and exchanges that have gone since a change.
#[derive(Debug)]
pub struct Departures(BTreeSet<Vec<u8>>);

impl ChangeReader<'_> {
    /// Finds the departures among the queues and exchanges that change `id` refers to. It may read
    /// all later changes.
    pub fn departures_since(&mut self, id: u64) -> Result<Departures, ChangeError> {
        let (later, mut gone) = (id.saturating_add(1), BTreeSet::new());
        let wanted = self.find_map(id..later, |_, change| {
            Some(
                change
                    .objects
                    .iter()
                    .flat_map(|object| ends(&object.key))
                    .collect(),
            )
        })?;
        let mut wanted: BTreeSet<Vec<u8>> = wanted.unwrap_or_default();
        self.find_map(later..u64::MAX, |_, change| {
            // Only the newest change of each object counts.
            for object in &change.objects {
                let key = wanted.take(&*object.key);
                gone.extend(key.filter(|_| is_departure(object, change.header.cause)));
            }
            wanted.is_empty().then_some(())
        })?;
        Ok(Departures(gone))
    }
}

/// Returns the keys of a binding's ends, or the key itself for a queue or an exchange.
fn ends(key: &[u8]) -> Vec<Vec<u8>> {
    if !is_topology(key) {
        return Vec::new();
    }
    let KeyNames {
        vhost,
        exchanges,
        queue,
    } = KeyNames::of(key);
    let vhost = vhost.unwrap_or_default();
    exchanges
        .iter()
        .flatten()
        .map(|name| record::exchange_key(&vhost, name))
        .chain(queue.map(|name| record::queue_key(&vhost, &name)))
        .collect()
}

fn is_topology(key: &[u8]) -> bool {
    matches!(
        key.first(),
        Some(&(kind::EXCHANGE | kind::QUEUE | kind::BINDING))
    )
}

fn is_departure(object: &ObjectChange<'_>, cause: &str) -> bool {
    let (Some(before), None) = (&object.before, &object.after) else {
        return false;
    };
    if object.is_auto_deleted || DEPARTURE_CAUSES.iter().any(|known| known.name() == cause) {
        return true;
    }
    // A subscriber may also delete its queue itself.
    let Some(Definition::Queue(queue)) = to_definition(&object.key, before) else {
        return false;
    };
    let lifetime = QueueLifetime::of(&queue);
    lifetime.belongs_to_client() || lifetime.expires || !lifetime.is_durable
}

/// Removes the records that the undo leaves out, and returns them as the changes they would have been.
pub(super) fn extract(
    table: &Table,
    records: &mut Vec<UndoRecord>,
    departures: &Departures,
    is_apply: bool,
) -> Vec<(ObjectChange<'static>, SkipReason)> {
    // An object that the change itself deleted returns, even if a successor has come and gone.
    let mut gone = departures.0.clone();
    for record in records.iter().filter(|record| record.expected.is_none()) {
        gone.remove(&record.key);
    }
    // If all of a change's objects have been removed, a conflict says that there is nothing to undo.
    let skips_removed = records
        .iter()
        .any(|record| !is_hidden(&record.key) && already_removed(table, record).is_none());
    let (mut skipped, mut kept_authors) = (Vec::new(), BTreeSet::new());
    for record in std::mem::take(records) {
        // Previous arguments sort after their object, and return only with it.
        if owner_key(&record.key).is_some_and(|owner| {
            records
                .binary_search_by(|kept| kept.key.as_slice().cmp(owner))
                .is_err()
        }) {
            continue;
        }
        let reason = if let Some(definition) = already_restored(table, &record) {
            kept_authors.extend(author_key(&definition));
            SkipReason::Exists
        } else if ends(&record.key).iter().any(|end| gone.contains(end)) {
            SkipReason::Gone
        } else if let Some(definition) = already_removed(table, &record).filter(|_| skips_removed) {
            kept_authors.extend(author_key(&definition));
            SkipReason::Removed
        } else if is_apply && record.restored.is_none() && record.key.first() == Some(&kind::QUEUE)
        {
            SkipReason::Added
        } else {
            records.push(record);
            continue;
        };
        skipped.push((to_object(record), reason));
    }
    records.retain(|record| !kept_authors.contains(&record.key));
    if is_apply {
        let removed = super::conflicts::removed_ends(records);
        let in_use = records.extract_if(.., |record| {
            removed_exchange_ends(table, record)
                > Some(removed.get(&record.key).copied().unwrap_or(0))
        });
        skipped.extend(in_use.map(|record| (to_object(record), SkipReason::AddedInUse)));
    }
    skipped
}

/// Returns the key of the record that names a policy's author.
fn author_key(definition: &Definition) -> Option<Vec<u8>> {
    let Definition::Policy(policy) = definition else {
        return None;
    };
    (!policy.operator).then(|| record::author_key(&policy_key(&policy.vhost, &policy.name)))
}

fn to_object(record: UndoRecord) -> ObjectChange<'static> {
    ObjectChange {
        key: record.key.into(),
        before: record.expected.map(Into::into),
        after: record.restored.map(Into::into),
        secret_changed: false,
        is_auto_deleted: false,
    }
}

/// Counts the ends of bindings at the exchange that a record removes, if it removes one.
fn removed_exchange_ends(table: &Table, record: &UndoRecord) -> Option<u32> {
    let value = record
        .expected
        .as_ref()
        .filter(|_| record.restored.is_none())?;
    let Definition::Exchange(exchange) = to_definition(&record.key, value)? else {
        return None;
    };
    table.binding_ends(&exchange.vhost, &Destination::Exchange(exchange.name))
}

/// Whether a client has declared the exchange, queue or binding that a record restores.
pub(super) fn is_redeclared(table: &Table, record: &UndoRecord) -> bool {
    is_topology(&record.key) && already_restored(table, record).is_some()
}

fn already_restored(table: &Table, record: &UndoRecord) -> Option<Definition> {
    restored_definition(record)
        .filter(|definition| table.import_effect(definition) == ImportEffect::Unchanged)
}

/// Returns the object that a record removes, if it no longer exists.
fn already_removed(table: &Table, record: &UndoRecord) -> Option<Definition> {
    let value = record.expected.as_ref();
    to_definition(&record.key, value.filter(|_| record.restored.is_none())?)
        .filter(|definition| current_value(table, definition).is_none())
}
