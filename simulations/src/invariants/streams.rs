//! A stream's offsets have no gaps and never change, confirmed entries survive, and a repeated
//! publishing id is stored once. This holds under all faults.
//!
//! The stream's only publisher numbers its entries from 0, and never skips an unconfirmed one. The
//! entry at each offset must therefore be the one with that number.

use std::collections::BTreeSet;

/// What a stream's only client knows about it.
#[derive(Default)]
pub(crate) struct StreamModel {
    /// All entries below this number are confirmed.
    pub(crate) confirmed: u64,
    /// No entry from this number on has been sent.
    pub(crate) sent: u64,
    /// The highest offset before which a truncation was requested.
    pub(crate) truncated: u64,
    /// The last stored offset that was confirmed.
    pub(crate) stored: Option<u64>,
    /// The stored offsets without a result, which may take effect at any time.
    pub(crate) maybe_stored: BTreeSet<u64>,
}

/// What the client has read from its stream.
#[derive(Clone, Debug)]
pub(crate) struct StreamReading {
    /// The offset at which it asked to start.
    pub(crate) from: u64,
    pub(crate) next_offset: u64,
    pub(crate) sequence: Option<u64>,
    pub(crate) stored: Option<u64>,
    /// The offset of each entry, and its number unless its contents are invalid.
    pub(crate) entries: Vec<(u64, Option<u64>)>,
}

impl StreamModel {
    pub(crate) const NAME: &str = "streams";

    /// Checks a reading that started when `confirmed` entries were confirmed.
    pub(crate) fn check(&self, confirmed: u64, reading: &StreamReading) -> Result<(), String> {
        let published = reading.sequence.map_or(0, |id| id + 1);
        for (what, count) in [
            ("next offset", reading.next_offset),
            ("sequence", published),
        ] {
            if !(confirmed..=self.sent).contains(&count) {
                let sent = self.sent;
                return Err(format!(
                    "the {what} implies {count} entries, but {confirmed} were confirmed and {sent} sent"
                ));
            }
        }
        let is_uncertain = reading
            .stored
            .is_some_and(|at| self.maybe_stored.contains(&at));
        if reading.stored != self.stored && !is_uncertain {
            let (found, stored) = (reading.stored, self.stored);
            return Err(format!(
                "the stored offset is {found:?} instead of {stored:?}"
            ));
        }
        let mut due = reading.from;
        for &(offset, number) in &reading.entries {
            if !self.may_follow(due, offset) {
                return Err(format!("a reader got offset {offset} instead of {due}"));
            }
            if number != Some(offset) {
                return Err(format!("offset {offset} holds entry {number:?}"));
            }
            due = offset + 1;
        }
        Ok(())
    }

    /// Returns whether a reader that is at `due` may receive `offset` next.
    pub(crate) fn may_follow(&self, due: u64, offset: u64) -> bool {
        (due..=due.max(self.truncated)).contains(&offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_duplicate_loss_and_stale_offset_are_violations() {
        let model = StreamModel {
            sent: 5,
            truncated: 2,
            stored: Some(1),
            ..StreamModel::default()
        };
        let check = |change: fn(&mut StreamReading)| {
            let mut reading = StreamReading {
                from: 0,
                next_offset: 4,
                sequence: Some(3),
                stored: Some(1),
                entries: vec![(2, Some(2)), (3, Some(3))],
            };
            change(&mut reading);
            model.check(4, &reading)
        };
        assert_eq!(check(|_| ()), Ok(()));
        assert!(check(|reading| reading.entries[1] = (4, Some(4))).is_err());
        assert!(check(|reading| reading.entries[1].1 = Some(2)).is_err());
        assert!(check(|reading| reading.next_offset = 3).is_err());
        assert!(check(|reading| reading.sequence = None).is_err());
        assert!(check(|reading| reading.stored = None).is_err());
    }
}
