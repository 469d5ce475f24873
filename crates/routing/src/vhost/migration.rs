//! Queues that are being migrated from another broker.
//!
//! A queue's clients may still use the original, so its copy would look unused and expire with the
//! messages that have been moved. A parameter with the queue's name therefore suspends `expires`.

use crate::command::apply::ApplyOutput;
use crate::table::Table;
use crate::table::view::QueueView;
use warren_model::command::ParameterKey;

/// The component of the parameters that mark migrating queues.
pub const MIGRATING_QUEUE: &str = "migrating-queue";

impl Table {
    pub(crate) fn is_migrating(&self, queue: &QueueView<'_>) -> bool {
        self.parameters.contains_key(&ParameterKey {
            vhost: queue.vhost.to_owned(),
            component: MIGRATING_QUEUE.to_owned(),
            name: queue.name.to_owned(),
        })
    }

    /// Reports changed queue settings if `parameter` suspends a queue's expiry. Call it while the
    /// parameter is absent: before it is set, and after it is deleted.
    pub(crate) fn report_suspended_expiry(
        &self,
        parameter: &ParameterKey,
        applied: &mut ApplyOutput,
    ) {
        if parameter.component == MIGRATING_QUEUE
            && let Some(queue) = self.queue(&parameter.vhost, &parameter.name)
            && self.queue_settings(&queue).expires_ms.is_some()
        {
            self.report_changed_settings(self.find_queue_id(queue.id), applied);
        }
    }
}
