//! Limits the concurrent exchanges with a service, and queues the others in order of arrival.
//!
//! The time in the queue is not limited while the service keeps responding, so a burst of logins is
//! delayed but not refused. The queue is as bounded as the connections of the waiting clients.

use parking_lot::Mutex;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

#[derive(Debug)]
pub(crate) struct Throttle {
    permits: Semaphore,
    timeout: Duration,
    last_response: Mutex<Instant>,
}

impl Throttle {
    pub(crate) fn new(concurrency: usize, timeout: Duration) -> Self {
        Self {
            permits: Semaphore::new(concurrency),
            timeout,
            last_response: Mutex::new(Instant::now()),
        }
    }

    /// Waits for a permit. Returns `None` once the service has not responded for the timeout.
    pub(crate) async fn acquire(&self) -> Option<SemaphorePermit<'_>> {
        let (mut permit, mut since) = (pin!(self.permits.acquire()), Instant::now());
        loop {
            if let Ok(permit) = timeout_at(since + self.timeout, permit.as_mut()).await {
                return permit.ok();
            }
            since = Some(*self.last_response.lock()).filter(|at| *at > since)?;
        }
    }

    /// Records that the service has responded to the holder of a permit.
    pub(crate) fn record_response(&self) {
        *self.last_response.lock() = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn queue_times_out_only_while_service_is_unresponsive() {
        for (responds, expected) in [(true, 20), (false, 2)] {
            let throttle = Throttle::new(1, 3 * SECOND);
            let exchange = async |_| {
                let _permit = throttle.acquire().await?;
                tokio::time::sleep(2 * SECOND).await;
                if responds {
                    throttle.record_response();
                }
                Some(())
            };
            let results = join_all((0..20).map(&exchange)).await;
            assert_eq!(results.iter().flatten().count(), expected);
        }
    }
}
