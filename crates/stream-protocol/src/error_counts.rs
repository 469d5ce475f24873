//! Counts the errors that a session reports to its client, for metrics.

use crate::ResponseCode;
use std::collections::BTreeMap;

/// The number of errors with each response code.
#[derive(Clone, Debug, Default)]
pub struct ErrorCounts(BTreeMap<u16, u64>);

impl ErrorCounts {
    /// Counts a response unless it reports success.
    pub(crate) fn record(&mut self, code: ResponseCode) {
        if code != ResponseCode::Ok {
            *self.0.entry(code as u16).or_default() += 1;
        }
    }

    /// Adds the counts of `more`.
    pub fn merge(&mut self, more: Self) {
        for (code, count) in more.0 {
            *self.0.entry(code).or_default() += count;
        }
    }

    /// Returns the count for a response code's number.
    #[must_use]
    pub fn get(&self, code: u16) -> u64 {
        self.0.get(&code).copied().unwrap_or(0)
    }

    #[inline]
    pub(crate) fn take(&mut self) -> Option<Self> {
        (!self.0.is_empty()).then(|| std::mem::take(self))
    }
}
