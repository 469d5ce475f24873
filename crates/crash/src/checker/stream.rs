//! Checks one stream against the publishes of its only client. Unlike a queue, a stream has no
//! tolerated findings: its guarantees hold whichever node fails.

use std::collections::BTreeSet;

use super::{FindingClass, Findings};
use crate::history::Micros;

/// The messages that a client has published to its stream and read from it.
#[derive(Debug, Default)]
pub struct StreamLedger {
    /// The sequence number of the message at each offset that has been read.
    offsets: Vec<u64>,
    read: BTreeSet<u64>,
    confirmed: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    /// The violations so far.
    pub findings: Findings,
}

impl StreamLedger {
    /// Returns the first offset that has never been read.
    pub fn unread_offset(&self) -> u64 {
        self.offsets.len() as u64
    }

    /// Whether every confirmed message has been read.
    pub fn is_complete(&self) -> bool {
        self.confirmed.is_subset(&self.read)
    }

    /// Records the confirm or nack of a publish.
    pub fn resolved(&mut self, seq: u64, refused: bool) {
        if refused {
            self.refused.insert(seq);
        } else {
            self.confirmed.insert(seq);
        }
    }

    /// Records a delivery to a reader that was due the offset `expected`.
    pub fn delivered(&mut self, at: Micros, expected: u64, offset: u64, seq: u64) {
        let (class, text) = match self.offsets.get(offset as usize) {
            _ if offset != expected => (FindingClass::Reordered, "out of sequence"),
            Some(before) if *before == seq => return,
            Some(_) => (FindingClass::Phantom, "which held another message before"),
            None => {
                self.offsets.push(seq);
                if self.read.insert(seq) {
                    return;
                }
                (FindingClass::Duplicated, "and at an earlier offset")
            }
        };
        let describe = || format!("a stream delivered message {seq} at offset {offset}, {text}");
        self.findings.add(class, false, at, describe);
    }

    /// Returns all violations, once the stream has been read to its end.
    pub fn finish(mut self, at: Micros) -> Findings {
        for seq in self.confirmed.difference(&self.read) {
            let describe = || format!("a stream lacks the confirmed message {seq}");
            self.findings.add(FindingClass::Lost, false, at, describe);
        }
        for seq in self.refused.intersection(&self.read) {
            let describe = || format!("a stream holds the nacked message {seq}");
            self.findings
                .add(FindingClass::RefusedButApplied, false, at, describe);
        }
        self.findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the violated classes after a correct read of messages 5 and 7, and then `more`.
    fn violations(more: impl FnOnce(&mut StreamLedger)) -> Vec<FindingClass> {
        let mut ledger = StreamLedger::default();
        ledger.resolved(5, false);
        ledger.delivered(0, 0, 0, 5);
        ledger.delivered(0, 1, 1, 7);
        more(&mut ledger);
        let findings = ledger.finish(0);
        let classes = FindingClass::ALL.into_iter();
        classes
            .filter(|class| findings.of(*class).violations > 0)
            .collect()
    }

    #[test]
    fn gap_changed_offset_duplicate_and_loss_are_violations() {
        use FindingClass::{Duplicated, Lost, Phantom, RefusedButApplied, Reordered};
        assert_eq!(violations(|l| l.delivered(0, 0, 0, 5)), []);
        assert_eq!(violations(|l| l.delivered(0, 2, 3, 8)), [Reordered]);
        assert_eq!(violations(|l| l.delivered(0, 0, 0, 8)), [Phantom]);
        assert_eq!(violations(|l| l.delivered(0, 2, 2, 5)), [Duplicated]);
        assert_eq!(violations(|l| l.resolved(8, false)), [Lost]);
        assert_eq!(violations(|l| l.resolved(7, true)), [RefusedButApplied]);
    }
}
