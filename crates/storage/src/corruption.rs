//! Records the first corruption that cannot be repaired in place, so that the node can query it
//! later.

use std::sync::OnceLock;

use crate::StorageError;

/// The first corruption that only a resync of the whole node can remedy.
#[derive(Debug, Default)]
pub struct FirstCorruption(OnceLock<StorageError>);

impl FirstCorruption {
    /// Records a read error if it is the first [`StorageError::Corrupt`].
    pub fn record(&self, error: &StorageError) {
        if matches!(error, StorageError::Corrupt { .. }) {
            // Only the first is kept.
            let _ = self.0.set(error.clone());
        }
    }

    /// Returns the first corruption, if any.
    #[must_use]
    pub fn first(&self) -> Option<StorageError> {
        self.0.get().cloned()
    }
}
