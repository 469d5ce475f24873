//! The exact body bytes of a replicated queue's ready messages, where its rules limit them.
//!
//! The index knows the bytes of whole extents; messages of the others have to be read. Meanwhile
//! the queue delivers nothing, so that the count comes to an end, and drops nothing, and
//! publishes that it might refuse wait. Only those in one batch with a settlement that begins the
//! count are judged by the estimate.

use super::reading::Miss;
use super::{Context, Queue};
use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct Counting {
    /// Messages that were counted with an estimate, and that.
    estimated: Vec<(u64, u32)>,
    /// Correcting those is not enough.
    is_of_all: bool,
    /// Body bytes of the messages that were read for it, by position.
    sizes: BTreeMap<u64, u32>,
    /// Runs that are still to be read, the last one first.
    unread: Vec<Range<u64>>,
}

impl Queue {
    /// The bytes of the ready messages may be an estimate from now on.
    pub(super) fn doubt_bytes(&mut self) {
        if self.has_limited_bytes() {
            self.counting.get_or_insert_default().is_of_all = true;
        }
    }

    /// A message has become ready with an estimate of its bytes.
    pub(super) fn doubt_bytes_of(&mut self, position: u64, estimate: u32) {
        if self.has_limited_bytes() {
            let counting = self.counting.get_or_insert_default();
            counting.estimated.push((position, estimate));
        }
    }

    fn has_limited_bytes(&self) -> bool {
        self.replicated.is_some() && self.rules.bytes_max.is_some() && self.ready.len() > 0
    }

    /// Whether it has a limit of bytes, and does not know yet how many it has.
    #[inline]
    pub(crate) fn is_counting(&self) -> bool {
        self.counting.is_some()
    }

    /// Counts, as far as that is possible without the disk.
    pub(super) fn count_bytes(&mut self, context: &mut impl Context) {
        let Some(mut counting) = self.counting.take() else {
            return;
        };
        if self.correct(&mut counting, context) && !counting.is_of_all {
            return;
        }
        while counting.is_of_all && self.read_sizes(&mut counting, context) {
            let bytes = counting.sum(self.ready.runs(), context);
            if counting.unread.is_empty() {
                self.ready.bytes = bytes;
                return;
            }
        }
        self.counting = Some(counting);
    }

    /// Puts sizes in the place of estimates. False if a record is awaited.
    fn correct(&mut self, counting: &mut Counting, context: &mut impl Context) -> bool {
        while !counting.is_of_all
            && let Some(&(position, estimate)) = counting.estimated.last()
        {
            match self.see_ready(position, context) {
                Ok(seen) => {
                    let with_both = self.ready.bytes + u64::from(seen.head.body_bytes);
                    self.ready.bytes = with_both.saturating_sub(estimate.into());
                    counting.estimated.pop();
                }
                Err(Miss::Lost) => counting.is_of_all = true,
                Err(Miss::Awaited) => {
                    let next = counting.estimated.iter().rev().map(|(at, _)| *at);
                    self.want_next(position, |_, count| next.take(count).collect());
                    return false;
                }
            }
        }
        true
    }

    /// False if a record is awaited.
    fn read_sizes(&mut self, counting: &mut Counting, context: &mut impl Context) -> bool {
        while let Some(run) = counting.unread.last_mut() {
            let position = run.start;
            let body_bytes = match self.see(position, context) {
                Ok(seen) => seen.head.body_bytes,
                Err(Miss::Lost) => 0,
                Err(Miss::Awaited) => {
                    let next = counting.unread.iter().rev().cloned().flatten();
                    self.want_next(position, |_, count| next.take(count).collect());
                    return false;
                }
            };
            counting.sizes.insert(position, body_bytes);
            run.start += 1;
            counting.unread.pop_if(|run| run.start == run.end);
        }
        true
    }
}

impl Counting {
    /// The bytes of these messages. It lacks those that are unread afterwards.
    fn sum(&mut self, runs: Vec<Range<u64>>, context: &impl Context) -> u64 {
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
