//! Async calls from code that does not wait, done in the order in which they are made.
//!
//! The first poll of such a call puts something into a channel, if there is room. tokio has a task
//! give way after 128 operations or so, and until then its channels answer "not yet", with room or
//! not. A caller that took that for a full channel would leave the call to another task, and the
//! next one, made a moment later, would overtake it. So first polls do not count as operations
//! here.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;

/// Polls a future for the first time, whatever the task has done before. If it is pending, there is
/// something to wait for, and somebody must.
pub(crate) fn poll_first<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    let context = &mut Context::from_waker(Waker::noop());
    if warren_model::planted!(BudgetCounted) {
        return pin!(future).poll(context);
    }
    pin!(unconstrained(future)).poll(context)
}

/// A line of calls, each of which begins when the one before it is done: within [`Self::call`], as
/// long as none has to wait.
#[derive(Default)]
pub(crate) struct CallQueue {
    /// Calls behind the one that a task waits for; none if no task does.
    waiting: Mutex<Option<VecDeque<BoxFuture<'static, ()>>>>,
}

impl CallQueue {
    /// Does a call at once, and says what came of it; or leaves it to what is given to `spawn`, now
    /// or earlier. The call must not make another on this line.
    pub(crate) fn call<T: 'static>(
        self: &Arc<Self>,
        call: impl Future<Output = T> + Send + 'static,
        spawn: impl FnOnce(BoxFuture<'static, ()>),
    ) -> Poll<T> {
        let mut waiting = self.waiting.lock();
        if let Some(waiting) = &mut *waiting {
            waiting.push_back(Box::pin(async move { drop(call.await) }));
            return Poll::Pending;
        }
        let mut call = Box::pin(call);
        let done = poll_first(&mut call);
        if done.is_pending() {
            *waiting = Some(VecDeque::new());
            drop(waiting);
            let queue = Arc::clone(self);
            spawn(Box::pin(async move {
                drop(call.await);
                while let Some(next) = queue.next() {
                    next.await;
                }
            }));
        }
        done
    }

    /// The next call that waits. If there is none, later ones are done at once again.
    fn next(&self) -> Option<BoxFuture<'static, ()>> {
        let mut waiting = self.waiting.lock();
        let next = waiting.as_mut()?.pop_front();
        if next.is_none() {
            *waiting = None;
        }
        next
    }
}

/// Does as many operations as a task may before it gives way.
#[cfg(test)]
pub(crate) async fn use_up_budget() {
    while tokio::task::coop::has_budget_remaining() {
        tokio::task::coop::consume_budget().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn first_poll_ignores_exhausted_budget() {
        let (sender, mut received) = mpsc::channel(1);
        use_up_budget().await;
        assert!(poll_first(&mut Box::pin(sender.send(1))).is_ready());
        assert_eq!(received.try_recv(), Ok(1));
    }

    /// A call that comes when there is room again stays behind those that have waited for it.
    #[tokio::test]
    async fn queued_calls_keep_order() {
        let (sender, mut received) = mpsc::channel(2);
        let queue = Arc::new(CallQueue::default());
        let call = |number: u32| {
            let sender = sender.clone();
            let send = async move { sender.send(number).await.unwrap() };
            queue.call(send, |rest| drop(tokio::spawn(rest)))
        };
        let done = [0, 1, 2].map(|number| call(number).is_ready());
        assert_eq!(done, [true, true, false]);
        assert_eq!(received.try_recv(), Ok(0));
        assert_eq!(received.try_recv(), Ok(1));
        assert!(call(3).is_pending());
        assert_eq!(received.recv().await, Some(2));
        assert_eq!(received.recv().await, Some(3));
        while queue.waiting.lock().is_some() {
            tokio::task::yield_now().await;
        }
        assert!(call(4).is_ready());
        assert_eq!(received.try_recv(), Ok(4));
    }
}
