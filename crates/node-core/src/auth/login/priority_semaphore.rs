//! A semaphore with priorities, used to limit concurrent password hashing.
//!
//! The waiter with the lowest rank gets the next permit, and equal ranks are served in arrival
//! order. A fixed share of permits goes to the oldest waiter regardless of rank, which prevents
//! starvation.
//!
//! A cancelled waiter leaves the queue. A permit is released when dropped, on any thread.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// One in this many permits goes to the oldest waiter.
const OLDEST_FIRST_PERIOD: u64 = 8;

/// A semaphore that serves waiters by rank.
#[derive(Debug)]
pub(crate) struct PrioritySemaphore(Mutex<SemaphoreState>);

#[derive(Debug)]
struct SemaphoreState {
    free: usize,
    last_number: u64,
    /// Waiters, keyed by rank and arrival number.
    waiting: BTreeMap<(u64, u64), oneshot::Sender<Permit>>,
    /// The rank of each waiter, keyed by arrival number.
    ranks: BTreeMap<u64, u64>,
    /// Number of permits handed to waiters so far.
    handed_over: u64,
}

impl SemaphoreState {
    fn take(&mut self, number: u64) -> Option<oneshot::Sender<Permit>> {
        let rank = self.ranks.remove(&number)?;
        self.waiting.remove(&(rank, number))
    }

    fn take_next(&mut self) -> Option<oneshot::Sender<Permit>> {
        let (_, lowest) = *self.waiting.keys().next()?;
        let oldest = *self.ranks.keys().next()?;
        self.handed_over += 1;
        let is_by_age = self.handed_over.is_multiple_of(OLDEST_FIRST_PERIOD);
        self.take(if is_by_age { oldest } else { lowest })
    }
}

/// Removes a waiter from the queue when dropped.
struct Waiter<'a>(&'a PrioritySemaphore, u64);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.0.lock().take(self.1);
    }
}

/// A permit, which is released when dropped.
#[derive(Debug)]
pub(crate) struct Permit(Option<Arc<PrioritySemaphore>>);

impl PrioritySemaphore {
    /// Creates a semaphore with `permits` permits.
    pub(crate) fn new(permits: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(SemaphoreState {
            free: permits,
            last_number: 0,
            waiting: BTreeMap::new(),
            ranks: BTreeMap::new(),
            handed_over: 0,
        })))
    }

    /// Waits for a permit. Lower ranks are served first.
    pub(crate) async fn acquire(self: &Arc<Self>, rank: u64) -> Permit {
        let (receiver, _waiter) = {
            let mut state = self.0.lock();
            if state.free > 0 {
                state.free -= 1;
                return Permit(Some(self.clone()));
            }
            let (sender, receiver) = oneshot::channel();
            state.last_number += 1;
            let number = state.last_number;
            state.waiting.insert((rank, number), sender);
            state.ranks.insert(number, rank);
            (receiver, Waiter(self, number))
        };
        match receiver.await {
            Ok(permit) => permit,
            // Not expected: only the semaphore could drop the sender, and it outlives this call.
            Err(_) => Permit(None),
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some(semaphore) = self.0.take() else {
            return;
        };
        loop {
            let next = {
                let mut state = semaphore.0.lock();
                let next = state.take_next();
                if next.is_none() {
                    state.free += 1;
                }
                next
            };
            let Some(next) = next else { return };
            match next.send(Permit(Some(semaphore.clone()))) {
                Ok(()) => return,
                // The waiter was cancelled. Disarm its permit so that dropping it releases nothing.
                Err(mut unused) => unused.0 = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    type Waiting<'a> = Pin<Box<dyn Future<Output = Permit> + 'a>>;

    fn wait(semaphore: &Arc<PrioritySemaphore>, rank: u64) -> Waiting<'_> {
        Box::pin(semaphore.acquire(rank))
    }

    fn poll(waiting: &mut Waiting<'_>) -> Option<Permit> {
        match waiting
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(permit) => Some(permit),
            Poll::Pending => None,
        }
    }

    #[test]
    fn lowest_rank_goes_first_and_cancelled_waiter_is_skipped() {
        let semaphore = PrioritySemaphore::new(1);
        let mut permit = poll(&mut wait(&semaphore, 9));
        assert!(permit.is_some(), "the semaphore is uncontended");
        let mut waiting: Vec<_> = [5, 0, 5, 2, 1].map(|rank| wait(&semaphore, rank)).into();
        assert!(waiting.iter_mut().all(|w| poll(w).is_none()));
        drop(waiting.remove(1));
        // Ranks 5, 5, 2 and 1 are left.
        for next in [3, 2, 0, 1] {
            drop(permit);
            permit = poll(&mut waiting[next]);
            assert!(permit.is_some(), "{next}");
        }
        assert!(poll(&mut wait(&semaphore, 0)).is_none());
        drop(permit);
        assert!(poll(&mut wait(&semaphore, 0)).is_some());
    }

    #[test]
    fn high_rank_is_not_starved_by_low_ranks() {
        let semaphore = PrioritySemaphore::new(1);
        let mut permit = poll(&mut wait(&semaphore, 0));
        let mut high = wait(&semaphore, 9);
        assert!(poll(&mut high).is_none());
        for passed in 1..=OLDEST_FIRST_PERIOD {
            let mut low = wait(&semaphore, 0);
            assert!(poll(&mut low).is_none());
            drop(permit);
            permit = poll(if passed < OLDEST_FIRST_PERIOD {
                &mut low
            } else {
                &mut high
            });
            assert!(permit.is_some(), "{passed}");
        }
        assert!(
            semaphore.0.lock().waiting.is_empty(),
            "the last waiter was cancelled"
        );
    }

    #[test]
    fn permit_of_cancelled_waiter_passes_to_next() {
        let semaphore = PrioritySemaphore::new(1);
        let permit = poll(&mut wait(&semaphore, 0));
        let [mut first, mut second] = [0, 0].map(|rank| wait(&semaphore, rank));
        assert!(poll(&mut first).is_none() && poll(&mut second).is_none());
        drop(permit);
        drop(first);
        assert!(poll(&mut second).is_some());
    }
}
