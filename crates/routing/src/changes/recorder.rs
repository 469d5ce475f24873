//! Derives the changes of a log entry from its record changes, without temporary queues and secrets.
//! A large deletion is recorded when it hides its objects, and not when they are swept.
//!
//! Cost: a lookup and a copy per record, and a sort per change. Beyond the size limit of a change,
//! and in the batches that empty a virtual host, records are only counted.

use super::describe::kind_name;
use super::filter::{KeyNames, read_vhost};
use super::format::{Change, ChangeHeader, ChangeSummary, ObjectChange};
use super::log::LogLimits;
use crate::record::{self, QueueValue, Reader, Record, kind};
use crate::sweep::{EndKind, HiddenRecords};
use crate::{ApplyOutput, RecordChange, Table};
use std::borrow::Cow;
use std::collections::BTreeMap;
use warren_model::author::POLICY_COMPONENT;
use warren_model::change::{Attribution, Cause};
use warren_model::command::QueueLocation;
use warren_model::ring::RingCommand;
use warren_model::{Command, QueueId, ShardId};

/// Only the server can give a queue a name with this prefix.
const SERVER_NAMED_PREFIX: &str = "amq.";
/// The number of virtual hosts that a summary can name.
const SUMMARY_VHOSTS_MAX: usize = 100;

/// The encoded changes of one log entry, for [`super::ChangeLog::append`].
#[derive(Debug)]
pub struct EntryChanges(Vec<Vec<u8>>);

impl EntryChanges {
    /// Encodes the commands of one entry that have an attribution. `table` has just applied the
    /// entry, and `applied` holds only its effects.
    pub fn new(
        limits: LogLimits,
        table: &Table,
        commands: &[Command],
        attributions: &[Option<Attribution>],
        applied: &ApplyOutput,
    ) -> Self {
        let mut changes = Vec::new();
        let mut entry = AppliedEntry {
            table,
            records: &applied.changes,
            deleted_queues: None,
        };
        let all = commands.iter().zip(attributions);
        let mut all = all
            .zip(applied.changes_by_command.iter().cloned())
            .enumerate()
            .peekable();
        while let Some((position, ((command, attribution), mut range))) = all.next() {
            range.start += applied.swept_by(position);
            let mut hidden = Vec::from_iter(applied.hidden.get(&position));
            let Some(mut header) = attribution.as_ref().and_then(|by| header(command, by)) else {
                continue;
            };
            let objects = if header.cause == Cause::VhostDeleted.name() {
                // One change per queue would displace the rest of the history.
                while let Some((position, (_, next))) =
                    all.next_if(|(_, ((_, next), _))| *next == attribution)
                {
                    hidden.extend(applied.hidden.get(&position));
                    range.end = next.end;
                }
                header.action = "vhost.delete";
                None
            } else {
                entry.objects(
                    command,
                    range.clone(),
                    hidden.first().copied(),
                    limits.change_bytes,
                )
            };
            let summary = objects
                .is_none()
                .then(|| summarize(&applied.changes[range], &hidden));
            let objects = objects.unwrap_or_default();
            if summary.iter().any(|summary| !summary.counts.is_empty())
                || objects.iter().any(ObjectChange::is_visible)
            {
                let change = Change {
                    header,
                    objects,
                    summary,
                };
                let mut encoded = Vec::with_capacity(256);
                change.append_to(&mut encoded);
                changes.push(encoded);
            }
        }
        Self(changes)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(Vec::as_slice)
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "other commands imply nothing"
)]
fn header<'a>(command: &Command, attribution: &'a Attribution) -> Option<ChangeHeader<'a>> {
    let Attribution { origin, time_ms } = attribution;
    let (implied_cause, undoes) = match command {
        Command::NodeUp(_) => (Some(Cause::Restart), None),
        Command::NodeDown { .. } | Command::NodeForgotten { .. } => (Some(Cause::NodeDown), None),
        Command::SessionClosed { .. } | Command::ChangeMqttClient(_) => {
            (Some(Cause::ConnectionClosed), None)
        }
        Command::ChangeLink(_) => (Some(Cause::ShovelFinished), None),
        Command::Ring(ring) if matches!(**ring, RingCommand::EndGracePeriod { .. }) => {
            (Some(Cause::NodeDown), None)
        }
        Command::Ring(ring) if matches!(**ring, RingCommand::TakeOverQueue { .. }) => {
            (Some(Cause::TakenOver), None)
        }
        Command::Ring(_) => (Some(Cause::ShardRetired), None),
        Command::Undo(undo) => (None, Some(undo.change)),
        _ => (None, None),
    };
    Some(ChangeHeader {
        time_ms: *time_ms,
        undoes,
        user: &origin.user,
        peer: &origin.peer,
        via: &origin.via,
        action: command.recorded_action()?,
        cause: origin.cause.or(implied_cause).map_or("", Cause::name),
    })
}

/// Whether each deleted queue was exclusive, by virtual host, name and position of the deletion.
type DeletedQueues<'a> = BTreeMap<(Cow<'a, str>, Cow<'a, str>, usize), bool>;

struct AppliedEntry<'a> {
    table: &'a Table,
    records: &'a [RecordChange],
    /// Collected on first use.
    deleted_queues: Option<DeletedQueues<'a>>,
}

impl<'a> AppliedEntry<'a> {
    /// Returns the net effect of a command's records, or `None` if they exceed `bytes_max`.
    fn objects(
        &mut self,
        command: &Command,
        range: std::ops::Range<usize>,
        hidden: Option<&'a HiddenRecords>,
        bytes_max: usize,
    ) -> Option<Vec<ObjectChange<'a>>> {
        let hidden = hidden.map_or(Some(&[][..]), HiddenRecords::deletions)?;
        let (mut objects, mut bytes, records) = (Vec::new(), 0, self.records);
        let changed = records[range.clone()].iter();
        let changed = changed
            .filter(|record| is_recorded_kind(record) && !self.is_temporary(record, range.start));
        for record in changed.chain(hidden) {
            let object = to_object(record, command);
            bytes += object.encoded_len();
            if bytes > bytes_max {
                return None;
            }
            objects.push(object);
        }
        // A restored table deletes bindings in another order than one that was built incrementally.
        objects.sort_by(|a, b| a.key.cmp(&b.key));
        objects.dedup_by(|later, earlier| {
            let is_same = later.key == earlier.key;
            if is_same {
                earlier.after = later.after.take();
                earlier.secret_changed |= later.secret_changed;
            }
            is_same
        });
        let prunes = matches!(command, Command::Apply(_));
        objects.retain(|object| object.has_effect() || (prunes && object.is_pruned()));
        Some(objects)
    }

    /// Whether a record is an exclusive or server-named queue, or a binding to one. Its command's
    /// records start at `start`.
    fn is_temporary(&mut self, record: &'a RecordChange, start: usize) -> bool {
        let KeyNames {
            vhost: Some(vhost),
            queue: Some(queue),
            ..
        } = KeyNames::of(&record.key)
        else {
            return false;
        };
        if queue.starts_with(SERVER_NAMED_PREFIX) {
            return true;
        }
        // If the entry goes on to delete the queue, the table may have another one of that name.
        let (table, wanted) = (self.table, (vhost, queue, start));
        let deleted = self
            .deleted_queues
            .get_or_insert_with(|| deleted_queues(self.records));
        match deleted.range(&wanted..).next() {
            Some(((vhost, queue, _), was_exclusive))
                if (vhost, queue) == (&wanted.0, &wanted.1) =>
            {
                *was_exclusive
            }
            Some(_) | None => table
                .stored_vhost(&wanted.0)
                .and_then(|vhost| table.stored_end(EndKind::Queue, vhost, &wanted.1))
                .is_some_and(|slot| table.queues[slot].exclusive.is_some()),
        }
    }
}

fn deleted_queues(records: &[RecordChange]) -> DeletedQueues<'_> {
    let mut deleted = DeletedQueues::new();
    for (at, RecordChange { key, previous, .. }) in records.iter().enumerate() {
        if let Some(previous) = previous
            && key[0] == kind::QUEUE
            && let Ok(Record::Queue { vhost, name, queue }) = Record::decode(key, previous)
        {
            deleted.insert((vhost, name.into(), at), queue.exclusive.is_some());
        }
    }
    deleted
}

fn is_recorded_kind(RecordChange { key, value, .. }: &RecordChange) -> bool {
    if key[0] == kind::PREVIOUS_ARGUMENTS {
        // They return with a deleted object. The undo of an update is an update itself.
        return value.is_none();
    }
    if key[0] != kind::AUTHOR {
        return kind_name(key[0]).is_some();
    }
    // The author of a parameter includes a hash of its value.
    let mut key = Reader(key);
    read_vhost(&mut key).and(key.text()).as_deref() == Some(POLICY_COMPONENT)
}

fn to_object<'a>(record: &'a RecordChange, command: &Command) -> ObjectChange<'a> {
    let [(before, old_secret), (after, new_secret)] =
        [&record.previous, &record.value].map(|value| {
            value
                .as_deref()
                .map(|value| split_value(&record.key, value))
                .unzip()
        });
    ObjectChange {
        key: Cow::Borrowed(&record.key),
        is_auto_deleted: after.is_none() && is_cascade_to_exchange(&record.key, command),
        before,
        after,
        secret_changed: old_secret.unwrap_or_default() != new_secret.unwrap_or_default(),
    }
}

/// Returns the value to store, and the secret that was removed from it.
///
/// A queue loses its id and location, so that it compares equal after it has been declared again.
pub(super) fn split_value<'a>(key: &[u8], value: &'a [u8]) -> (Cow<'a, [u8]>, Vec<u8>) {
    if !matches!(
        key[0],
        kind::USER | kind::QUEUE | kind::PARAMETER | kind::GLOBAL
    ) {
        return (value.into(), Vec::new());
    }
    match Record::decode(key, value) {
        Ok(Record::User(mut user)) => {
            let hash = std::mem::take(&mut user.password_hash);
            (record::user_value(&user).into(), hash)
        }
        Ok(Record::Queue { queue, .. }) => {
            let queue = QueueValue {
                id: QueueId::default(),
                place: QueueLocation::Shard(ShardId(0)),
                ..queue
            };
            (record::queue_value(&queue).into(), Vec::new())
        }
        Ok(_) | Err(_) => (record::global_value("").into(), value.to_vec()),
    }
}

/// Whether `key` is that of an exchange that the command can delete only through its bindings.
fn is_cascade_to_exchange(key: &[u8], command: &Command) -> bool {
    if key[0] != kind::EXCHANGE {
        return false;
    }
    if let Command::DeleteExchange { vhost, name, .. } = command {
        return key != record::exchange_key(vhost, name);
    }
    matches!(
        command,
        Command::Unbind(_)
            | Command::Ring(_)
            | Command::DeleteQueue { .. }
            | Command::SessionClosed { .. }
            | Command::ChangeMqttClient(_)
            | Command::NodeDown { .. }
            | Command::NodeForgotten { .. }
    )
}

fn summarize(records: &[RecordChange], hidden: &[&HiddenRecords]) -> ChangeSummary {
    let (mut summary, mut rest) = (ChangeSummary::default(), records);
    for ChangeSummary { counts, vhosts } in hidden.iter().map(|hidden| hidden.summary()) {
        for (kind, count) in counts {
            *summary.counts.entry(*kind).or_default() += count;
        }
        summary.vhosts.extend(vhosts.iter().cloned());
    }
    while let Some(RecordChange { key, .. }) = rest.first() {
        let mut reader = Reader(key);
        let vhost = read_vhost(&mut reader);
        // Neighbours mostly have the same kind and virtual host, and then need no decoding.
        let prefix = &key[..key.len() - reader.0.len()];
        let run = rest
            .iter()
            .take_while(|next| next.key.starts_with(prefix))
            .count();
        rest = &rest[run..];
        if kind_name(key[0]).is_some() {
            *summary.counts.entry(key[0]).or_default() += run as u64;
            if summary.vhosts.len() <= SUMMARY_VHOSTS_MAX {
                summary.vhosts.extend(vhost.map(Cow::into_owned));
            }
        }
    }
    if summary.vhosts.len() > SUMMARY_VHOSTS_MAX {
        summary.vhosts.clear();
    }
    summary
}
