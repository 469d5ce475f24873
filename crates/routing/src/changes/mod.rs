//! The routing history: who changed which definition, and how to reverse that.
//!
//! After each entry, the metadata state machine passes its [`EntryChanges`] to
//! [`ChangeLog::append`], and stores the log's blocks in the same write as the table. The history
//! is not part of the [`crate::Table`] or of its digest. A [`ChangeReader`] searches it, and
//! [`crate::Table::plan_undo`] turns a change into the command that reverses it.
//!
//! # Invariants
//!
//! - Nodes that have applied the same entries have the same blocks, whenever they wrote or loaded
//!   them.
//! - Nodes compare the id of their newest change, so recording other changes needs a feature level.
//! - An undo carries the expected and the restored records, so applying it reads no history.
//! - No block contains a password hash, a parameter's value, or a hash of such a value.

mod describe;
mod filter;
mod format;
mod log;
mod owner;
pub(crate) mod proposed;
mod reader;
mod recorder;
pub(crate) mod undo;

pub use describe::{ObjectDescription, kind_name};
pub use filter::{ChangeFilter, RangeEnd};
pub use format::{Change, ChangeHeader, ChangeSummary, ObjectChange};
pub use log::{ChangeLog, LogLimits, LogView};
pub use owner::{ChangeOwner, Ownership};
pub use reader::{ChangePage, ChangeReader, NetDifference, ObjectPage, Paging};
pub use recorder::EntryChanges;
pub use undo::{Departures, SkipReason, UNDO_CONFLICT, UndoPlan};

/// The reason why the history could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// A block cannot be decoded.
    #[error("the routing history from change {0} is corrupt, or was written by a newer release")]
    Corrupt(u64),
    /// The store failed.
    #[error("failed to read the routing history: {0}")]
    Store(Box<dyn std::error::Error + Send + Sync>),
    /// A net difference needs too much memory.
    #[error("too many objects changed in this range; choose a shorter range, or add a filter")]
    DifferenceTooLarge,
}
