//! Recounts the exact body bytes of a replicated or paged queue's ready messages when the queue has a byte
//! limit and its total has become an estimate, for example after a leader change.
//!
//! The index knows the size of complete extents; messages in other extents must be read. During a
//! recount the queue does not deliver, so that the recount terminates, and does not drop messages.
//! Publishes that it might refuse wait. Only those in the same batch as a settlement that triggers
//! the recount are admitted on the estimate.

use super::lookup::LookupMiss;
use crate::queue::{Queue, QueueEnv};
use std::collections::BTreeMap;
use std::ops::Range;

/// The progress of a recount.
#[derive(Debug, Default)]
pub(in crate::queue) struct ByteRecount {
    /// Position and estimated size of each message that was counted with an estimate.
    estimated: Vec<(u64, u32)>,
    /// Whether all ready messages must be recounted, rather than only those in `estimated`.
    is_full: bool,
    /// Body bytes of the messages read so far, by position.
    sizes: BTreeMap<u64, u32>,
    /// Runs that remain to be read, in reverse order.
    unread: Vec<Range<u64>>,
}

impl Queue {
    /// Schedules a full recount, because the total of ready bytes may have become an estimate.
    pub(in crate::queue) fn schedule_recount(&mut self) {
        if self.needs_exact_bytes() {
            self.recount.get_or_insert_default().is_full = true;
        }
    }

    /// Schedules a correction for one message that became ready with an estimated size.
    pub(in crate::queue) fn schedule_recount_of(&mut self, position: u64, estimate: u32) {
        if self.needs_exact_bytes() {
            let recount = self.recount.get_or_insert_default();
            recount.estimated.push((position, estimate));
        }
    }

    fn needs_exact_bytes(&self) -> bool {
        self.has_records_on_disk() && self.settings.bytes_max.is_some() && self.ready.len() > 0
    }

    /// Whether a recount is in progress.
    #[inline]
    pub(crate) fn is_recounting(&self) -> bool {
        self.recount.is_some()
    }

    /// Advances the recount as far as possible without disk access.
    pub(in crate::queue) fn advance_recount(&mut self, context: &mut impl QueueEnv) {
        let Some(mut recount) = self.recount.take() else {
            return;
        };
        if self.correct_estimates(&mut recount, context) && !recount.is_full {
            return;
        }
        while recount.is_full && self.read_sizes(&mut recount, context) {
            let bytes = recount.sum(self.ready.runs(), |run| match self.replicated {
                Some(_) => match self.lookup_early(run.start) {
                    Some(info) => (Some(info.metadata.body_bytes.into()), run.start + 1),
                    None => context.body_bytes(run),
                },
                None => self.unreplicated_body_bytes(run),
            });
            if recount.unread.is_empty() {
                self.ready.bytes = bytes;
                return;
            }
        }
        self.recount = Some(recount);
    }

    /// Replaces estimates with exact sizes. Returns false if a record must be read first.
    fn correct_estimates(
        &mut self,
        recount: &mut ByteRecount,
        context: &mut impl QueueEnv,
    ) -> bool {
        while !recount.is_full
            && let Some(&(position, estimate)) = recount.estimated.last()
        {
            match self.lookup_ready(position, context) {
                Ok(info) => {
                    let with_both = self.ready.bytes + u64::from(info.metadata.body_bytes);
                    self.ready.bytes = with_both.saturating_sub(estimate.into());
                    recount.estimated.pop();
                }
                Err(LookupMiss::Unavailable) => recount.is_full = true,
                Err(LookupMiss::Awaited) => {
                    let next = recount.estimated.iter().rev().map(|(at, _)| *at);
                    self.hint_next(position, |_, count| next.take(count).collect());
                    return false;
                }
            }
        }
        true
    }

    /// Records the sizes of the unread messages. Returns false if a record must be read first.
    fn read_sizes(&mut self, recount: &mut ByteRecount, context: &mut impl QueueEnv) -> bool {
        while let Some(run) = recount.unread.last_mut() {
            let position = run.start;
            let body_bytes = match self.lookup(position, context) {
                Ok(info) => info.metadata.body_bytes,
                Err(LookupMiss::Unavailable) => 0,
                Err(LookupMiss::Awaited) => {
                    let next = recount.unread.iter().rev().cloned().flatten();
                    self.hint_next(position, |_, count| next.take(count).collect());
                    return false;
                }
            };
            recount.sizes.insert(position, body_bytes);
            run.start += 1;
            recount.unread.pop_if(|run| run.start == run.end);
        }
        true
    }
}

impl ByteRecount {
    /// Sums the body bytes of `runs`. Messages of unknown size are left out and added to `unread`.
    /// `body_bytes` is like [`QueueEnv::body_bytes`].
    fn sum(
        &mut self,
        runs: Vec<Range<u64>>,
        mut body_bytes: impl FnMut(Range<u64>) -> (Option<u64>, u64),
    ) -> u64 {
        let mut bytes = 0;
        for mut run in runs {
            while !run.is_empty() {
                let (known, until) = body_bytes(run.clone());
                let part = std::mem::replace(&mut run.start, until)..until;
                let sizes = self.sizes.range(part.clone());
                match known {
                    Some(known) => bytes += known,
                    None if (sizes.clone().count() as u64) < until - part.start => {
                        self.unread.push(part);
                    }
                    None => bytes += sizes.map(|(_, size)| u64::from(*size)).sum::<u64>(),
                }
            }
        }
        self.unread.reverse();
        bytes
    }
}
