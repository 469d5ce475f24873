//! The routing table as shared with the rest of the node. It also tracks which recently changed
//! records other nodes may not have applied yet, so that a redeclare can be served locally when
//! that is safe.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{
    Mutex, RecursiveRwLock, RecursiveRwLockReadGuard, RecursiveRwLockWriteGuard, RwLock,
    RwLockWriteGuard,
};
use warren_model::change::Attribution;
use warren_model::{Command, CommandOutcome, FeatureLevel};
use warren_routing::{ApplyOutput, Table};

/// Maximum number of changed records tracked individually. Beyond it, every record counts as
/// changed.
const RECENT_MAX: usize = 4096;
/// How long a reader lets a waiting writer go first.
const WRITER_PRECEDENCE: Duration = Duration::from_millis(100);

/// The routing table, written only by the metadata group and read by the whole node.
///
/// The version changes under the write lock, so a holder of the read lock sees the version that
/// matches the contents. [`Self::version`] costs one atomic load.
#[derive(Debug)]
pub struct SharedTable {
    /// Prefers readers, so that a thread can lock it twice.
    table: RecursiveRwLock<Table>,
    /// Held exclusively while a writer waits for the table or changes it. Readers give way to that
    /// writer, which they could otherwise starve.
    writer: RwLock<()>,
    version: AtomicU64,
    level: AtomicU8,
    is_applying: AtomicBool,
    has_large_entry: AtomicBool,
    recent: Mutex<RecentChanges>,
}

/// See [`SharedTable::begin_large_entry`].
pub(crate) struct LargeEntryGuard<'a>(&'a SharedTable);

impl Drop for LargeEntryGuard<'_> {
    fn drop(&mut self) {
        self.0.has_large_entry.store(false, Ordering::Relaxed);
    }
}

/// Changes applied on this node that some routing node may not have applied yet.
///
/// The only evidence that all have applied an entry is the acknowledgement of a proposal in it or
/// in a later entry, since the leader withholds it until then.
#[derive(Debug, Default)]
struct RecentChanges {
    /// All routing nodes have applied the log up to this index.
    everywhere: u64,
    /// Up to this index, any record may have changed.
    untracked_through: u64,
    /// The index and key hash of each record changed since then.
    changes: VecDeque<(u64, u64)>,
    /// The number of notices that a change may still commit late.
    pending_notices: u64,
    /// How many of these notices preceded an acknowledged proposal of this node.
    passed_notices: u64,
}

impl RecentChanges {
    fn record_changes(&mut self, index: u64, applied: &ApplyOutput) {
        if self.changes.len() + applied.changes.len() > RECENT_MAX || applied.has_hidden_records() {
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
            || self.pending_notices > self.passed_notices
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
            table: RecursiveRwLock::new(table),
            writer: RwLock::new(()),
            is_applying: AtomicBool::new(false),
            has_large_entry: AtomicBool::new(false),
            version,
            recent: Mutex::new(recent),
        }
    }

    /// Returns the index of the last applied entry. It also advances for entries that do not affect
    /// routing.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the cluster's feature level without locking.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        FeatureLevel(self.level.load(Ordering::Acquire))
    }

    /// Returns whether the table has a level at which a node may serve. It has none before the node has
    /// caught up with its cluster for the first time, or while it is that of an old release.
    #[must_use]
    pub fn has_served_level(&self) -> bool {
        self.level() >= FeatureLevel::OLDEST_SERVED
    }

    /// Whether an entry or a snapshot is being applied. Takes no lock.
    #[must_use]
    pub fn is_applying(&self) -> bool {
        self.is_applying.load(Ordering::Relaxed) || self.is_applying_large_entry()
    }

    /// Whether a large entry is being applied, which may take seconds. The table can be read meanwhile.
    #[must_use]
    pub fn is_applying_large_entry(&self) -> bool {
        self.has_large_entry.load(Ordering::Relaxed)
    }

    /// Makes [`Self::is_applying_large_entry`] true until the guard is dropped.
    pub(crate) fn begin_large_entry(&self) -> LargeEntryGuard<'_> {
        self.has_large_entry.store(true, Ordering::Relaxed);
        LargeEntryGuard(self)
    }

    /// Runs `work`, during which [`Self::is_applying`] is true.
    pub(crate) fn applying<R>(&self, work: impl FnOnce() -> R) -> R {
        self.is_applying.store(true, Ordering::Relaxed);
        let result = work();
        self.is_applying.store(false, Ordering::Relaxed);
        result
    }

    /// Locks the table for reading. Hold the guard as briefly as possible, and do not lock the
    /// table again meanwhile.
    pub fn read(&self) -> RecursiveRwLockReadGuard<'_, Table> {
        // A waiting writer keeps new readers out. If it waits for a guard of this thread, both would
        // wait forever, so a reader eventually joins the current ones.
        let _turn = self
            .writer
            .is_locked_exclusive()
            .then(|| self.writer.try_read_for(WRITER_PRECEDENCE));
        self.table.read()
    }

    /// Returns a clone of the table for work that takes long. Under [`Self::read`], such work would
    /// hold up the next entry, and with it all heartbeats and all other readers.
    #[must_use]
    pub fn cloned(&self) -> Table {
        self.read().clone()
    }

    /// Like [`Self::read`], but returns `None` instead of waiting. The caller may already hold the
    /// lock.
    pub fn try_read(&self) -> Option<RecursiveRwLockReadGuard<'_, Table>> {
        if self.writer.is_locked_exclusive() {
            return None;
        }
        self.table.try_read()
    }

    /// Modifies the table through `change`, which must set the table's index to the new version.
    pub(crate) fn write<R>(&self, change: impl FnOnce(&mut Table) -> R) -> R {
        let turn = self.writer.write();
        let mut table = self.table.write();
        let result = change(&mut table);
        self.level.store(table.level().0, Ordering::Release);
        self.version.store(table.index(), Ordering::Release);
        // Consecutive entries would otherwise take a lock again before a waiting reader has woken.
        // A reader waits for the table itself once it has stopped giving way.
        RecursiveRwLockWriteGuard::unlock_fair(table);
        RwLockWriteGuard::unlock_fair(turn);
        result
    }

    /// Applies an entry's commands.
    pub(crate) fn apply(
        &self,
        index: u64,
        commands: &[Command],
        attributions: &[Option<Attribution>],
        applied: &mut ApplyOutput,
    ) -> Vec<CommandOutcome> {
        self.write(|table| {
            let outcomes = table.apply_attributed(index, commands, attributions, applied);
            // Record under the write lock, so that a reader who sees the change also sees it listed
            // as recent.
            self.recent.lock().record_changes(index, applied);
            outcomes
        })
    }

    /// Replaces the table by a clone that has applied the next entry, and returns the old one.
    pub(crate) fn advance_to(&self, next: Table, applied: &ApplyOutput) -> Table {
        self.write(|table| {
            self.recent.lock().record_changes(next.index(), applied);
            std::mem::replace(table, next)
        })
    }

    /// Replaces the whole table, and returns the old one.
    pub(crate) fn replace(&self, with: Table) -> Table {
        self.write(|table| {
            self.recent.lock().mark_all_changed(with.index());
            std::mem::replace(table, with)
        })
    }

    /// Records that every routing node has applied `index`, because a proposal in that entry was
    /// acknowledged.
    pub(crate) fn applied_everywhere(&self, index: u64) {
        self.recent.lock().applied_everywhere(index);
    }

    /// Records that a change, which any node may have proposed, can still commit after its client has
    /// given up. No record [is known everywhere](Self::is_known_everywhere) until a later proposal has
    /// [passed](Self::pass_pending_changes) it in the log.
    pub fn note_pending_change(&self) {
        self.recent.lock().pending_notices += 1;
    }

    /// Returns the value to pass to [`Self::pass_pending_changes`] for a proposal that begins now.
    #[must_use]
    pub fn pending_changes(&self) -> u64 {
        self.recent.lock().pending_notices
    }

    /// Records that a proposal was acknowledged, which began at this count of pending changes.
    pub fn pass_pending_changes(&self, count: u64) {
        let mut recent = self.recent.lock();
        recent.passed_notices = recent.passed_notices.max(count);
    }

    /// Whether every routing node has this table's version of the record with the given key. If
    /// not, a client that was shown the record could publish through a node that lacks it. Call
    /// this while holding the read lock.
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
        shared.apply(index, &commands, &[], &mut ApplyOutput::default());
    }

    #[test]
    fn nested_read_does_not_deadlock_with_a_waiting_writer() {
        let shared = std::sync::Arc::new(SharedTable::new(Table::new()));
        let (done, indexes) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            std::thread::scope(|scope| {
                let _outer = shared.read();
                scope.spawn(|| declare(&shared, 1, "a"));
                while shared.try_read().is_some() {
                    std::thread::yield_now();
                }
                done.send(shared.read().index()).unwrap();
            });
            done.send(shared.read().index()).unwrap();
        });
        let next = || indexes.recv_timeout(Duration::from_secs(60));
        assert_eq!([next(), next()], [Ok(0), Ok(1)]);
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
    fn only_a_later_proposal_passes_a_pending_change() {
        let (shared, record) = (
            SharedTable::new(Table::new()),
            exchange_record_key("/", "a"),
        );
        let earlier = shared.pending_changes();
        shared.note_pending_change();
        shared.pass_pending_changes(earlier);
        assert!(!shared.is_known_everywhere(&record));
        shared.pass_pending_changes(shared.pending_changes());
        assert!(shared.is_known_everywhere(&record));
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
            "the replacement is not newer than the acknowledged index"
        );
        let restarted = SharedTable::new(shared.read().clone());
        assert!(
            !restarted.is_known_everywhere(&record),
            "a restarted node has seen no acknowledgement yet"
        );
        restarted.applied_everywhere(last);
        assert!(restarted.is_known_everywhere(&record));
    }
}
