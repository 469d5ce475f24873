//! Passes the spans of marked messages from a worker's queues to the node's exporter.

use super::Worker;
use std::time::Duration;
use warren_node_core::spans::MessageSpan;

impl Worker {
    /// Exports the spans of a leader's last call. A node that exports none drops them.
    pub(super) fn export_spans(&mut self) {
        let cluster = &self.handles.cluster;
        for (definition, finished) in self.out.spans.drain(..) {
            let Some((sink, _)) = cluster.settings().message_spans() else {
                return;
            };
            let now_ms = cluster.clock.queue_time_ms();
            for span in &finished.spans {
                let elapsed_ms = span.since_ms.map_or(0, |ms| now_ms.saturating_sub(ms));
                sink.record(&MessageSpan {
                    message: &span.message,
                    step: span.step,
                    vhost: &definition.vhost,
                    destination: &definition.name,
                    queues: &[],
                    duration: Duration::from_millis(elapsed_ms),
                });
            }
            if finished.dropped > 0 {
                sink.count_dropped(finished.dropped);
            }
        }
    }
}
