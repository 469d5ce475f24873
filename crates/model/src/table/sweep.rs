//! The commands with which the metadata leader removes the records of large deletions in steps. They
//! are archived within a [`crate::Command`], so their rkyv layout is a stored format.

use rkyv::{Archive, Deserialize, Serialize};

/// A command of the sweep. Neither changes anything that a client can see.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum SweepCommand {
    /// Sets the number of records per step. From then on, a deletion of more records only hides them.
    SetStep(u32),
    /// Removes the hidden objects with these record keys. A queue or an exchange takes its bindings
    /// with it. A key is skipped if its object is not hidden, or has more records than a step.
    Remove(Vec<Vec<u8>>),
}
