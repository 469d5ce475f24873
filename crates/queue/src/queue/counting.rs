//! The exact body bytes of a replicated queue's ready messages, where its rules limit them.
//!
//! The index knows the bytes of whole extents; messages of the others have to be read. Meanwhile
//! the queue delivers nothing, so that the count comes to an end, and drops nothing, and
//! publishes that it might refuse wait. Only those in one batch with a settlement that begins the
//! count are judged by the estimate.

use super::reading::LookupMiss;
use super::{Queue, QueueEnv};
use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct ByteRecount {
    /// Messages that were counted with an estimate, and that.
    estimated: Vec<(u64, u32)>,
    /// Correcting those is not enough.
    is_full: bool,
    /// Body bytes of the messages that were read for it, by position.
    sizes: BTreeMap<u64, u32>,
    /// Runs that are still to be read, the last one first.
    unread: Vec<Range<u64>>,
}

impl Queue {
    /// The bytes of the ready messages may be an estimate from now on.
    pub(super) fn schedule_recount(&mut self) {
        if self.needs_exact_bytes() {
            self.recount.get_or_insert_default().is_full = true;
        }
    }

    /// A message has become ready with an estimate of its bytes.
    pub(super) fn schedule_recount_of(&mut self, position: u64, estimate: u32) {
        if self.needs_exact_bytes() {
            let recount = self.recount.get_or_insert_default();
            recount.estimated.push((position, estimate));
        }
    }

    fn needs_exact_bytes(&self) -> bool {
        self.replicated.is_some() && self.settings.bytes_max.is_some() && self.ready.len() > 0
    }

    /// Whether it has a limit of bytes, and does not know yet how many it has.
    #[inline]
    pub(crate) fn is_recounting(&self) -> bool {
        self.recount.is_some()
    }

    /// Counts, as far as that is possible without the disk.
    pub(super) fn advance_recount(&mut self, context: &mut impl QueueEnv) {
        let Some(mut recount) = self.recount.take() else {
            return;
        };
        if self.correct_estimates(&mut recount, context) && !recount.is_full {
            return;
        }
        while recount.is_full && self.read_sizes(&mut recount, context) {
            let bytes = recount.sum(self.ready.runs(), context);
            if recount.unread.is_empty() {
                self.ready.bytes = bytes;
                return;
            }
        }
        self.recount = Some(recount);
    }

    /// Puts sizes in the place of estimates. False if a record is awaited.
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

    /// False if a record is awaited.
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
    /// The bytes of these messages. It lacks those that are unread afterwards.
    fn sum(&mut self, runs: Vec<Range<u64>>, context: &impl QueueEnv) -> u64 {
        let mut bytes = 0;
        for mut run in runs {
            while !run.is_empty() {
                let (known, until) = context.body_bytes(run.clone());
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
