//! Observes the positions that nodes give to messages.

use super::Oracle;
use crate::invariants::{Positions, UnackedTracker};

impl Oracle {
    /// Checks the positions that nodes have reported since the last call, and tells `holds` of the early
    /// deliveries that were lost.
    pub(crate) fn observe_positions(&self) {
        let assignments = self.inner.timeline.take_assignments();
        // A cluster that has lost committed entries gives their positions to new messages.
        let is_forced = self.state().forced_recovery.has_happened();
        if is_forced || self.state().messages.has_losses() {
            return;
        }
        for assignment in assignments {
            let verdict = self.state().holds.check_assignment(&assignment);
            self.report_if_failed(UnackedTracker::NAME, verdict);
            let verdict = self.state().positions.observe(assignment);
            match verdict {
                Ok(None) => {}
                Ok(Some(early)) => {
                    let id = self.state().holds.early_delivery_lost(&early);
                    if let Some(id) = id {
                        let term = early.term;
                        let event = format_args!("term {term} lost the early delivery of {id}");
                        self.record("run", event);
                    }
                }
                Err(description) => self.report_violation(Positions::NAME, description),
            }
        }
    }
}
