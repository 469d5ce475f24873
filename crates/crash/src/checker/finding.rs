//! The checker's findings: a count for each class, and descriptions of the first few violations.

use crate::history::Micros;

/// Number of violations per class whose descriptions are kept.
const MAX_EXAMPLES: usize = 10;

/// A class of broker misbehaviour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum FindingClass {
    /// A confirmed message was never delivered and acked.
    Lost,
    /// A message was redelivered while it was acked or unacked on a live connection, or was
    /// redelivered without the flag.
    Duplicated,
    /// A publisher's messages to one queue were first delivered out of order.
    Reordered,
    /// A delivered message was never published, was modified, or came from the wrong queue.
    Phantom,
    /// A nacked message was delivered.
    RefusedButApplied,
    /// A message was returned as unroutable although its queue exists.
    Returned,
    /// A connection ended, or a consumer was cancelled, although its node was healthy.
    Dropped,
    /// The broker violated the protocol.
    Broken,
    /// An expected event did not occur within the hang limit.
    Hung,
    /// A node's process exited unexpectedly.
    Died,
}

impl FindingClass {
    /// All classes, in report order.
    pub const ALL: [Self; 10] = [
        Self::Lost,
        Self::Duplicated,
        Self::Reordered,
        Self::Phantom,
        Self::RefusedButApplied,
        Self::Returned,
        Self::Dropped,
        Self::Broken,
        Self::Hung,
        Self::Died,
    ];

    /// Returns the name used in reports and on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Duplicated => "duplicated",
            Self::Reordered => "reordered",
            Self::Phantom => "phantom",
            Self::RefusedButApplied => "refused-but-applied",
            Self::Returned => "returned",
            Self::Dropped => "dropped",
            Self::Broken => "broken",
            Self::Hung => "hung",
            Self::Died => "died",
        }
    }
}

/// The findings of one class.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    /// Number of violations.
    pub violations: u64,
    /// Number of findings that are tolerated because the client's own node was faulted.
    pub tolerated: u64,
    /// The time and description of the first violations.
    pub examples: Vec<(Micros, String)>,
}

/// The findings of all classes.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    tallies: [Tally; FindingClass::ALL.len()],
}

impl Findings {
    /// Counts a finding. `describe` is called only if the description is kept.
    pub fn add(
        &mut self,
        class: FindingClass,
        tolerated: bool,
        at: Micros,
        describe: impl FnOnce() -> String,
    ) {
        let tally = &mut self.tallies[class as usize];
        if tolerated {
            tally.tolerated += 1;
            return;
        }
        tally.violations += 1;
        if tally.examples.len() < MAX_EXAMPLES {
            tally.examples.push((at, describe()));
        }
    }

    /// Returns the findings of one class.
    pub fn of(&self, class: FindingClass) -> &Tally {
        &self.tallies[class as usize]
    }

    /// Returns the total number of violations.
    pub fn violations(&self) -> u64 {
        self.tallies.iter().map(|tally| tally.violations).sum()
    }

    /// Adds the findings of another round.
    pub fn merge(&mut self, other: Self) {
        for (mine, theirs) in self.tallies.iter_mut().zip(other.tallies) {
            mine.violations += theirs.violations;
            mine.tolerated += theirs.tolerated;
            let capacity = MAX_EXAMPLES - mine.examples.len();
            mine.examples
                .extend(theirs.examples.into_iter().take(capacity));
        }
    }
}
