//! Reverses a change atomically.
//!
//! The proposer builds the command from the history, without the objects that it [`skips`]. Applying
//! the command reads no history. It checks for
//! [`conflicts`], restores the earlier objects like an import, which rolls back if one is refused, and
//! then removes the objects that the change created. Those removals cannot fail.

mod conflicts;
mod skips;

pub use skips::{Departures, SkipReason};

use super::format::{Change, ObjectChange};
use crate::policy::queue_arguments::DEFAULT_TYPE;
use crate::record::{self, QueueValue, Record, kind};
use crate::vhost::authors::Authorship;
use crate::vhost::details::with_type;
use crate::{ApplyOutput, Table};
use std::borrow::Cow;
use warren_model::author::ImportedAuthor;
use warren_model::change::{Undo, UndoRecord};
use warren_model::command::{Binding, DeclareQueue, Destination, QueueLocation};
use warren_model::topology::TopologyChange;
use warren_model::update::ArgumentUpdate;
use warren_model::{CommandOutcome, Definition, QueueId, Refusal, SessionId, mutant};

/// The code of the refusal of an undo. No AMQP client receives it.
pub const UNDO_CONFLICT: u16 = 409;

/// Returns the objects that an undo restores, in dependency order.
pub(crate) fn restored_definitions(undo: &Undo) -> Vec<Definition> {
    undo.records
        .iter()
        .filter_map(restored_definition)
        .collect()
}

fn restored_definition(record: &UndoRecord) -> Option<Definition> {
    match to_update(record) {
        Some(update) => Some(Definition::Arguments(update.into())),
        None => to_definition(&record.key, record.restored.as_ref()?),
    }
}

/// Returns the update that reverts a record, if the change has updated a queue or an exchange.
fn to_update(record: &UndoRecord) -> Option<ArgumentUpdate> {
    let values = [record.expected.as_ref()?, record.restored.as_ref()?];
    match values.map(|value| to_definition(&record.key, value)) {
        [Some(Definition::Queue(from)), Some(Definition::Queue(to))] => Some(ArgumentUpdate {
            vhost: to.vhost,
            target: Destination::Queue(to.name),
            expected: from.arguments,
            arguments: to.arguments,
        }),
        [
            Some(Definition::Exchange(from)),
            Some(Definition::Exchange(to)),
        ] => Some(ArgumentUpdate {
            vhost: to.vhost,
            target: Destination::Exchange(to.name),
            expected: from.arguments,
            arguments: to.arguments,
        }),
        [_, _] => None,
    }
}

/// How a change is reversed.
#[derive(Debug)]
pub struct UndoPlan {
    /// The command. It has no records if nothing is left to do.
    pub undo: Undo,
    /// The parts of the change's inverse that the command leaves out.
    pub skipped: Vec<(ObjectChange<'static>, SkipReason)>,
}

impl UndoPlan {
    /// Returns the objects that return or get their earlier value.
    pub fn restored(&self) -> Vec<Definition> {
        restored_definitions(&self.undo)
    }

    /// Makes the policies return with `authors` instead of their earlier ones.
    pub fn replace_authors(&mut self, authors: Vec<ImportedAuthor>) {
        let records = &mut self.undo.records;
        records.retain(|record| record.key.first() != Some(&kind::AUTHOR));
        for ImportedAuthor { key, author } in authors {
            let policy_key = record::policy_key(&key.vhost, false, &key.name);
            let policy = records.iter().find(|record| record.key == policy_key);
            let Some(value) = policy.and_then(|policy| policy.restored.as_ref()) else {
                continue;
            };
            let authorship = Authorship {
                value_hash: blake3::hash(value).into(),
                author,
                is_deleted: false,
            };
            records.push(UndoRecord {
                key: record::author_key(&key),
                expected: None,
                restored: Some(record::author_value(&authorship)),
            });
        }
        records.sort_by(|a, b| a.key.cmp(&b.key));
    }

    /// Returns the queues that would return, but are skipped because they exist.
    pub fn existing_queues(&self) -> Vec<Definition> {
        let existing = self.skipped.iter().filter(|(object, reason)| {
            *reason == SkipReason::Exists && object.key.first() == Some(&kind::QUEUE)
        });
        existing
            .filter_map(|(object, _)| to_definition(&object.key, object.after.as_ref()?))
            .collect()
    }

    /// Returns the refusal of a plan that is empty because change `by` has done its work.
    pub fn refuse_repetition(&self, by: u64) -> Refusal {
        let mut reason = format!("change {by} has already undone it");
        if let Some((object, SkipReason::Exists)) = self.skipped.first()
            && object.before.is_none()
        {
            let object = conflicts::label(&object.key, [None, object.after.as_deref()]);
            reason += &format!(", and {object} has been created again");
        }
        refusal(self.undo.change, &reason)
    }

    /// Returns the objects that are removed.
    pub fn removed(&self) -> Vec<Definition> {
        let records = self
            .undo
            .records
            .iter()
            .filter(|record| record.restored.is_none());
        records
            .filter_map(|record| to_definition(&record.key, record.expected.as_ref()?))
            .collect()
    }
}

impl Table {
    /// Plans the reversal of the change `id`. `locate` places a queue that returns.
    ///
    /// # Errors
    /// [`UNDO_CONFLICT`], with the reasons why the change cannot be undone now.
    pub fn plan_undo(
        &self,
        id: u64,
        change: &Change<'_>,
        departures: &Departures,
        locate: impl Fn(&DeclareQueue) -> Option<QueueLocation>,
    ) -> Result<UndoPlan, Refusal> {
        if change.summary.is_some() {
            return Err(refusal(id, "it was so large that only a summary is kept"));
        }
        let mut records = Vec::with_capacity(change.objects.len());
        for object in &change.objects {
            // A pruned queue returns like a deleted one, or is skipped if it still exists.
            let expected = object.after.clone().filter(|_| !object.is_pruned());
            let mut restored = object.before.clone().map(Cow::into_owned);
            if object.key.first() == Some(&kind::QUEUE)
                && expected.is_none()
                && let Some(value) = &restored
                && let Some(Definition::Queue(queue)) = to_definition(&object.key, value)
            {
                if queue.name.is_empty() {
                    return Err(refusal(id, "a queue without a name cannot return"));
                }
                let placed = self.returning_queue(queue, &locate);
                restored =
                    Some(placed.ok_or_else(|| refusal(id, "no running node can host its queues"))?);
            }
            records.push(UndoRecord {
                key: object.key.to_vec(),
                expected: expected.map(Cow::into_owned),
                restored,
            });
        }
        let is_apply = change.header.action == TopologyChange::ACTION;
        let skipped = skips::extract(self, &mut records, departures, is_apply);
        let undo = Undo {
            change: id,
            records,
        };
        conflicts::check(self, &undo).map(|()| UndoPlan { undo, skipped })
    }

    /// Returns the value of a deleted queue with a new location.
    fn returning_queue(
        &self,
        mut queue: DeclareQueue,
        locate: impl Fn(&DeclareQueue) -> Option<QueueLocation>,
    ) -> Option<Vec<u8>> {
        // The queue keeps its type, although the virtual host now has a default.
        if matches!(self.with_default_type(&queue), Cow::Owned(_)) {
            queue.arguments = with_type(&queue.arguments, DEFAULT_TYPE);
        }
        Some(record::queue_value(&QueueValue {
            id: QueueId::default(),
            place: locate(&queue)?,
            durable: queue.durable,
            auto_delete: queue.auto_delete,
            exclusive: None,
            arguments: &queue.arguments,
        }))
    }

    /// Applies an undo, whose [`restored_definitions`] get queue ids from position `first`.
    pub(crate) fn undo(
        &mut self,
        undo: &Undo,
        first: u16,
        restored: &[Definition],
        applied: &mut ApplyOutput,
    ) -> CommandOutcome {
        if let Err(conflict) = conflicts::check(self, undo) {
            return CommandOutcome::Refused(conflict);
        }
        let outcome = self.import(self.index, first, restored, applied);
        if let CommandOutcome::Refused(error) = &outcome {
            return CommandOutcome::Refused(refusal(undo.change, &error.text));
        }
        if mutant!(UndoRemovesNothing) {
            return outcome;
        }
        if outcome == CommandOutcome::Done {
            // Bindings sort after their exchanges, and must go first.
            for record in undo.records.iter().rev() {
                self.finish_reverting(record, applied);
            }
            self.hold_until_replayed(restored, applied);
        }
        outcome
    }

    /// Does the part of an undo that an import cannot: removes an object, or resets a hidden record.
    fn finish_reverting(&mut self, record: &UndoRecord, applied: &mut ApplyOutput) {
        let Some(value) = record.restored.as_ref().or(record.expected.as_ref()) else {
            return;
        };
        if let Ok(Record::Author(key, author)) = Record::decode(&record.key, value) {
            let exists = record.restored.is_some() && self.authored_value_hash(&key).is_some();
            self.set_author(&key, exists.then_some(author), applied);
        } else if let Ok(Record::PreviousArguments(vhost, target, arguments)) =
            Record::decode(&record.key, value)
        {
            self.revive_previous_arguments(&vhost, &target, arguments, applied);
        } else if record.restored.is_none()
            && let Some(definition) = to_definition(&record.key, value)
        {
            let removed = self.remove_definition(&definition, applied);
            debug_assert_eq!(removed, Ok(()), "the check for conflicts found the object");
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "an undo or an apply removes nothing else"
    )]
    pub(crate) fn remove_definition(
        &mut self,
        definition: &Definition,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        match definition {
            Definition::Binding(binding) => {
                if let Some(number) = self.find_binding(binding)? {
                    // Unlike an unbind, this keeps an auto-delete exchange.
                    self.drop_binding(number, &mut Vec::new(), applied);
                }
                Ok(())
            }
            Definition::Exchange(exchange) => {
                self.delete_exchange_command(&exchange.vhost, &exchange.name, true, applied)
            }
            Definition::Policy(policy) => {
                self.delete_policy(&policy.vhost, policy.operator, &policy.name, applied)
            }
            Definition::Permission(granted) => {
                self.clear_permission(&granted.user, &granted.vhost, applied)
            }
            Definition::TopicPermission(granted) => {
                let exchange = Some(granted.exchange.as_str());
                self.clear_topic_permissions(&granted.user, &granted.vhost, exchange, applied)
            }
            _ => Ok(()),
        }
    }
}

fn refusal(change: u64, reason: &str) -> Refusal {
    Refusal::new(
        UNDO_CONFLICT,
        format!("cannot undo change {change}: {reason}"),
    )
}

/// Decodes a record of a kind that an undo covers.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "an undo covers nothing else"
)]
fn to_definition(key: &[u8], value: &[u8]) -> Option<Definition> {
    Some(match Record::decode(key, value).ok()? {
        Record::Exchange(exchange) => Definition::Exchange(exchange),
        Record::Queue { vhost, name, queue } => Definition::Queue(DeclareQueue {
            vhost: vhost.into_owned(),
            name,
            durable: queue.durable,
            exclusive: false,
            auto_delete: queue.auto_delete,
            server_named: false,
            arguments: queue.arguments.to_vec(),
            session: SessionId::default(),
            location: queue.place,
        }),
        Record::Binding(binding) => Definition::Binding(Binding {
            vhost: binding.vhost.into_owned(),
            source: binding.source.into_owned(),
            destination: match binding.to_exchange {
                true => Destination::Exchange(binding.destination.into_owned()),
                false => Destination::Queue(binding.destination.into_owned()),
            },
            key: binding.key.into_owned(),
            arguments: binding.arguments.into_owned(),
            session: SessionId::default(),
        }),
        Record::Policy(policy) => Definition::Policy(policy),
        Record::Permission(permission) => Definition::Permission(permission),
        Record::TopicPermission(permission) => Definition::TopicPermission(permission),
        _ => return None,
    })
}
