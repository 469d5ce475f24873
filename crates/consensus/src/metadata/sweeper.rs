//! The metadata leader's task that removes the records of large deletions, one entry at a time. Other
//! proposals enter the log between its steps. All its state is in the table, so a new leader continues.

use std::time::Duration;

use warren_model::Command;
use warren_model::sweep::SweepCommand;

use crate::metadata::{Metadata, MetadataCore, SWEEPER};

impl Metadata {
    /// Waits until `command` would no longer remove a large deleted object whose name it declares, or for
    /// `timeout`. A command that is proposed earlier has the same effect, but delays all other changes.
    pub async fn wait_swept(&self, command: &Command, timeout: Duration) {
        self.wait_until(timeout, |table| !table.awaits_sweep(command))
            .await;
    }
}

impl MetadataCore {
    /// Sweeps whenever [`Self::wake_sweeper`] finds work. Never returns.
    pub(crate) async fn run_sweeper(&self) {
        loop {
            self.wakeups[SWEEPER].notified().await;
            let (table, mut steps) = (self.machine.table(), 0);
            while let Some(step) = self.next_step() {
                let before = table.version();
                self.propose_while_leading(Command::Sweep(Box::new(step)))
                    .await;
                if table.version() == before {
                    // The next pass of the leader's duties retries.
                    break;
                }
                steps += 1;
            }
            if steps > 0 && !table.read().has_hidden_objects() {
                tracing::info!(steps, "finished removing the records of a large deletion");
            }
        }
    }

    /// One of the leader's duties: sets the step size, and starts a sweep if objects are hidden.
    pub(super) async fn wake_sweeper(&self) {
        let (step, has_work) = {
            let table = self.machine.table().read();
            (table.sweep_step(), table.has_hidden_objects())
        };
        if step != Some(self.step_size()) {
            self.propose_while_leading(self.set_sweep_step()).await;
        }
        if has_work {
            self.wakeups[SWEEPER].notify_one();
        }
    }

    /// Returns the command that enables sweeps.
    pub(super) fn set_sweep_step(&self) -> Command {
        Command::Sweep(Box::new(SweepCommand::SetStep(self.step_size())))
    }

    fn step_size(&self) -> u32 {
        u32::try_from(self.config.entry_records_max.max(1)).unwrap_or(u32::MAX)
    }

    fn next_step(&self) -> Option<SweepCommand> {
        self.lease_table.with(|leases| leases.leading())?;
        self.machine.table().read().next_sweep()
    }
}
