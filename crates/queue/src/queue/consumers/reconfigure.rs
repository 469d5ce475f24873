//! Applies a change of a queue's type or of `x-single-active-consumer` to its present consumers.
//! They keep their unacked messages.

use super::Consumers;
use crate::queue::EventSink;
use warren_model::QueueSettings;

impl Consumers {
    /// The caller must dispatch afterwards, which elects the single active consumer.
    pub(in crate::queue) fn reconfigure(
        &mut self,
        before: &QueueSettings,
        after: &QueueSettings,
        sink: &mut impl EventSink,
    ) {
        if !before.single_active_consumer {
            self.active = None;
        }
        self.election_due = true;
        for index in Vec::from_iter(self.by_seniority.values().rev().copied()) {
            let Some(consumer) = self.get_mut(index) else {
                continue;
            };
            consumer.default_prefetch = after.default_prefetch.unwrap_or(0);
            consumer.standby = after.single_active_consumer;
            if !consumer.standby && consumer.reported_active.take() == Some(false) {
                consumer.report_activity(true, before.quorum, sink);
            }
            // The links of a classic queue have not passed their state on to their clients.
            if after.quorum
                && !before.quorum
                && let Some(is_active) = consumer.reported_active
            {
                consumer.report_activity(is_active, true, sink);
            }
            self.contenders.insert(index);
            self.join_rotation(index);
        }
    }
}
