//! Asks queue leaders which messages a change would remove; see [`warren_queue::preview`].

use crate::admin::Admin;
use crate::admin::browse::execute;
use futures::{StreamExt as _, stream};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use warren_model::QueueRef;
use warren_node_core::cluster::wire::{QueueOperation, QueueResponse};
use warren_queue::preview::{Forecast, Loss, Restriction};

/// Maximum queues that one preview examines at a time.
pub(super) const CONCURRENT_SURVEYS_MAX: usize = 8;

impl Admin {
    /// Returns what each queue would lose, or `None` if that is unknown. The leaders get `timeout` for
    /// their counts, and as long again to examine messages.
    pub async fn forecast_losses(
        &self,
        queues: Vec<(QueueRef, Restriction)>,
        timeout: Duration,
    ) -> Vec<Option<Loss>> {
        if queues.is_empty() {
            return Vec::new();
        }
        let ids = queues.iter().map(|(queue, _)| queue.id).collect();
        let reported = &self.queue_counts(Some(ids), timeout).await;
        let leaders = &self
            .cluster
            .queue_leaders(&self.cluster.metadata().table().read());
        let deadline = Instant::now() + timeout;
        let forecasts = stream::iter(queues).map(|(queue, restriction)| async move {
            reported.reporting_node(queue.location, leaders)?;
            let (counts, stats) = reported.queues.get(&queue.id).copied().unwrap_or_default();
            let mut forecast = Forecast::new(restriction, counts, *stats.details());
            while let Some(request) = forecast
                .next_request()
                .filter(|_| Instant::now() < deadline)
            {
                let response =
                    execute(&self.publish, queue, QueueOperation::Survey(request.into()));
                // After a failure, the forecast is an estimate.
                let Ok(Ok(QueueResponse::Survey(survey))) = timeout_at(deadline, response).await
                else {
                    break;
                };
                forecast.handle_survey(*survey);
            }
            forecast.loss()
        });
        forecasts.buffered(CONCURRENT_SURVEYS_MAX).collect().await
    }
}
