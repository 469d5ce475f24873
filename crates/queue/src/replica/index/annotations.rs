//! The annotations of an index's live messages.

use super::QueueIndex;
use crate::types::annotations::{AnnotationMap, Annotations};

impl QueueIndex {
    /// Returns the annotations of the message at `position`, if it has any.
    pub fn annotations_of(&self, position: u64) -> Option<&Annotations> {
        self.annotations.get(position)
    }

    pub(crate) fn annotations(&self) -> &AnnotationMap {
        &self.annotations
    }

    /// Replaces a message's annotations. Does nothing if the message is not live.
    pub(crate) fn annotate(&mut self, position: u64, annotations: Annotations) {
        if self.find(position).is_some() {
            self.dirty = true;
            if let Some(journal) = &mut self.journal {
                journal.annotated(position, &annotations);
            }
            self.annotations.insert(position, annotations);
        }
    }
}
