//! Keeps a change of the queue's TTL from shortening the life of a message that has already arrived.
//!
//! A message's queue TTL is the longer of the queue's present TTL and the one at its admission. The
//! leader keeps the latter in a [`TtlHistory`], which it logs in the same entry as the first message under
//! a new TTL. A queue without a history applies its present TTL to all messages, as it did before
//! feature level 10.
//!
//! Cost: one comparison per run of publishes. A change of the TTL logs nothing until the next publish.

use super::{Queue, QueueChange};
use crate::types::ttl_history::{NO_TTL, TtlHistory};

impl Queue {
    /// Returns the queue TTL of a message if the queue's setting is `setting_ms`.
    #[inline]
    pub(super) fn queue_ttl_ms(&self, position: u64, setting_ms: Option<u64>) -> u64 {
        let kept_ms = || self.ttls.as_ref().map_or(0, |ttls| ttls.at(position));
        setting_ms.map_or(NO_TTL, |ttl_ms| ttl_ms.max(kept_ms()))
    }

    /// Records the TTL of the publishes that are admitted next. Stale settings never lengthen it: a new
    /// leader may lack a policy, and one message without a TTL holds back the expiry of all later ones.
    #[inline]
    pub(crate) fn record_publish_ttl(&mut self, settings_are_current: bool) {
        let is_longer = |ttls: &TtlHistory| ttls.at(self.next_admitted()) < self.ttl_setting_ms();
        if settings_are_current || !self.ttls.as_ref().is_some_and(is_longer) {
            self.record_ttl(None);
        }
    }

    /// Records the TTL of the messages that are admitted next. A restored message keeps the TTL that
    /// it had in its `original` queue, if that is longer.
    #[inline]
    pub(crate) fn record_ttl(&mut self, original: Option<u64>) {
        let (first, ttl_ms) = (
            self.next_admitted(),
            self.ttl_setting_ms().max(original.unwrap_or(0)),
        );
        if self
            .ttls
            .as_ref()
            .is_none_or(|ttls| ttls.at(first) != ttl_ms)
        {
            self.begin_ttl_history();
            self.set_ttl_history(match &self.ttls {
                Some(ttls) if self.total_messages() > 0 => ttls.changed_from(first, ttl_ms),
                Some(_) | None => TtlHistory::constant(ttl_ms),
            });
        }
    }

    /// Records the present TTL for the messages that arrived before feature level 10.
    pub(crate) fn begin_ttl_history(&mut self) {
        if self.lacks_ttl_history() {
            self.set_ttl_history(TtlHistory::constant(self.ttl_setting_ms()));
        }
    }

    pub(crate) fn lacks_ttl_history(&self) -> bool {
        self.ttls.is_none() && self.total_messages() > 0
    }

    /// Whether the queue's TTL may be keeping messages beyond the TTL that they arrived with.
    pub(super) fn extends_deadlines(&self) -> bool {
        self.ttls
            .as_ref()
            .is_some_and(|ttls| ttls.has_shorter_than(self.ttl_setting_ms()))
    }

    fn ttl_setting_ms(&self) -> u64 {
        self.settings.message_ttl_ms.unwrap_or(NO_TTL)
    }

    #[cold]
    fn set_ttl_history(&mut self, ttls: TtlHistory) {
        self.ttls = Some(ttls.clone());
        self.log(QueueChange::Ttls(ttls));
    }
}
