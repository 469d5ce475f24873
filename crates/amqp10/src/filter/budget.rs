//! Measures and limits the work of evaluating a filter for one message.

/// The steps after which an evaluation is abandoned, and the message is delivered. A step is about
/// the work of comparing one byte.
pub const STEPS_MAX: usize = 1 << 24;

/// The steps of one evaluation so far.
#[derive(Default)]
pub(super) struct Budget {
    pub(super) spent: usize,
}

impl Budget {
    /// Counts steps. Returns `None` if they exceed the limit.
    pub(super) fn spend(&mut self, steps: usize) -> Option<()> {
        self.spent = self.spent.saturating_add(steps);
        (!self.is_exhausted()).then_some(())
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.spent > STEPS_MAX
    }
}
