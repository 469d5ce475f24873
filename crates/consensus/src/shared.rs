//! The routing table as the rest of the node reads it, and which of its records other nodes may still lack.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use warren_model::{Command, CommandOutcome, FeatureLevel};
use warren_routing::{ApplyOutput, Table};

/// Changed records that are told apart; with more of them, all count as changed.
const RECENT_MAX: usize = 4096;

/// The routing table: written by the metadata group alone, read by everyone.
///
/// The version moves while the table is locked for writing, so whoever holds the read lock sees the version that belongs to
/// what it reads. Cost of [`Self::version`]: one atomic load.
#[derive(Debug)]
pub struct SharedTable {
    table: RwLock<Table>,
    version: AtomicU64,
    level: AtomicU8,
    recent: Mutex<RecentChanges>,
}

/// Changes applied here that may not be applied yet on every node that routes.
///
/// Only the answer to a proposal says that it has: the leader holds that back until all have applied its entry, and so all before it.
#[derive(Debug, Default)]
struct RecentChanges {
    /// All nodes that route have applied everything up to this entry.
    everywhere: u64,
    /// Any record may have changed up to this entry.
    untracked_through: u64,
    /// Entries since, with the hash of the key of each record that they changed.
    changes: VecDeque<(u64, u64)>,
}

impl RecentChanges {
    fn record_changes(&mut self, index: u64, applied: &ApplyOutput) {
        if self.changes.len() + applied.changes.len() > RECENT_MAX {
            self.mark_all_changed(index);
            return;
        }
        let keys = applied.changes.iter().map(|change| hash(&change.key));
        self.changes.extend(keys.map(|key| (index, key)));
    }

    fn mark_all_changed(&mut self, index: u64) {
        self.untracked_through = index;
        self.changes.clear();
    }

    fn applied_everywhere(&mut self, index: u64) {
        self.everywhere = self.everywhere.max(index);
        let known = |(index, _): &(u64, u64)| *index <= self.everywhere;
        while self.changes.front().is_some_and(known) {
            self.changes.pop_front();
        }
    }

    fn contains(&self, record: &[u8]) -> bool {
        let is_there = |record: u64| self.changes.iter().any(|(_, key)| *key == record);
        self.untracked_through > self.everywhere
            || (!self.changes.is_empty() && is_there(hash(record)))
    }
}

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

impl SharedTable {
    pub(crate) fn new(table: Table) -> Self {
        let version = AtomicU64::new(table.index());
        let mut recent = RecentChanges::default();
        recent.mark_all_changed(table.index());
        Self {
            level: AtomicU8::new(table.level().0),
            table: RwLock::new(table),
            version,
            recent: Mutex::new(recent),
        }
    }

    /// The log index up to which the table is applied. It grows at entries that leave the routing as it was, too.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The cluster's level, without a lock.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        FeatureLevel(self.level.load(Ordering::Acquire))
    }

    /// The table, locked against changes: hold it for as short as can be.
    pub fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read()
    }

    /// Changes the table through `change`, which leaves its index at the new version.
    pub(crate) fn write<R>(&self, change: impl FnOnce(&mut RwLockWriteGuard<'_, Table>) -> R) -> R {
        let mut table = self.table.write();
        let result = change(&mut table);
        self.level.store(table.level().0, Ordering::Release);
        self.version.store(table.index(), Ordering::Release);
        result
    }

    /// Applies an entry's commands.
    pub(crate) fn apply(
        &self,
        index: u64,
        commands: &[Command],
        applied: &mut ApplyOutput,
    ) -> Vec<CommandOutcome> {
        self.write(|table| {
            let outcomes = table.apply(index, commands, applied);
            // While nobody reads: whoever sees the change finds it here.
            self.recent.lock().record_changes(index, applied);
            outcomes
        })
    }

    /// Puts another table in the place of this one.
    pub(crate) fn replace(&self, with: Table) {
        self.write(|table| {
            self.recent.lock().mark_all_changed(with.index());
            **table = with;
        });
    }

    /// Every node that routes has applied this entry: a proposal in it was answered.
    pub(crate) fn applied_everywhere(&self, index: u64) {
        self.recent.lock().applied_everywhere(index);
    }

    /// Whether every node that routes has what this table says of a record, by its key. If not, a client that was told of it could publish at another node that
    /// does not know it yet. To be asked while the table is read.
    #[must_use]
    pub fn is_known_everywhere(&self, record: &[u8]) -> bool {
        !self.recent.lock().contains(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_routing::exchange_record_key;

    fn declare(shared: &SharedTable, index: u64, name: &str) {
        let declare = warren_model::command::DeclareExchange {
            vhost: "/".into(),
            name: name.into(),
            kind: "topic".into(),
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: Vec::new(),
        };
        let commands = [
            Command::PutVhost { name: "/".into() },
            Command::DeclareExchange(declare),
        ];
        shared.apply(index, &commands, &mut ApplyOutput::default());
    }

    #[test]
    fn change_is_known_everywhere_after_ack_of_its_entry_or_later() {
        let (shared, record) = (SharedTable::new(Table::new()), |name| {
            exchange_record_key("/", name)
        });
        declare(&shared, 1, "a");
        declare(&shared, 2, "b");
        assert!(
            !shared.is_known_everywhere(&record("a")) && !shared.is_known_everywhere(&record("b"))
        );
        assert!(shared.is_known_everywhere(&record("never declared")));
        shared.applied_everywhere(1);
        assert!(
            shared.is_known_everywhere(&record("a")) && !shared.is_known_everywhere(&record("b"))
        );
        shared.applied_everywhere(5);
        declare(&shared, 6, "c");
        shared.applied_everywhere(2);
        assert!(
            shared.is_known_everywhere(&record("b")) && !shared.is_known_everywhere(&record("c"))
        );
    }

    #[test]
    fn overflow_or_new_table_marks_all_records_changed() {
        let (shared, record) = (
            SharedTable::new(Table::new()),
            exchange_record_key("/", "a"),
        );
        declare(&shared, 1, "a");
        shared.applied_everywhere(1);
        assert!(shared.is_known_everywhere(&record));
        let last = RECENT_MAX as u64 + 2;
        (2..=last).for_each(|index| declare(&shared, index, &format!("x{index}")));
        assert!(!shared.is_known_everywhere(&record));
        shared.applied_everywhere(last);
        assert!(shared.is_known_everywhere(&record));
        let table = shared.read().clone();
        shared.replace(table);
        assert!(
            shared.is_known_everywhere(&record),
            "no newer than what is known everywhere"
        );
        let restarted = SharedTable::new(shared.read().clone());
        assert!(
            !restarted.is_known_everywhere(&record),
            "a node that has just started knows nothing"
        );
        restarted.applied_everywhere(last);
        assert!(restarted.is_known_everywhere(&record));
    }
}
