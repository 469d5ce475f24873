//! Starts async calls from synchronous code while preserving call order. Used to pass proposals and
//! appends to openraft.
//!
//! The first poll of such a call sends a message on a channel, if the channel has capacity. tokio's
//! cooperative scheduling makes a task yield after about 128 operations: its channels then return
//! `Pending` even when they have capacity. A caller that mistook this for a full channel would move
//! the call to another task, and the next call could overtake it. First polls are therefore exempt
//! from the task's budget.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;

/// Polls a future once, ignoring the task's cooperative budget. If the result is `Pending`, the
/// future really has to wait, and the caller must have it polled to completion.
pub(crate) fn poll_first<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    let context = &mut Context::from_waker(Waker::noop());
    if warren_model::mutant!(BudgetCounted) {
        return pin!(future).poll(context);
    }
    pin!(unconstrained(future)).poll(context)
}

/// Runs calls strictly one after another. A call completes within [`Self::call`] unless it or an
/// earlier call has to wait.
#[derive(Default)]
pub(crate) struct CallQueue {
    /// Calls queued behind the one that a spawned task is awaiting. `None` if there is no such
    /// task.
    waiting: Mutex<Option<VecDeque<BoxFuture<'static, ()>>>>,
}

impl CallQueue {
    /// Runs `call` immediately and returns its result, if possible. Otherwise returns `Pending`,
    /// and the future passed to `spawn`, now or earlier, completes the call. `call` must not make
    /// another call on this queue.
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

    /// Pops the next queued call. If there is none, later calls run immediately again.
    fn next(&self) -> Option<BoxFuture<'static, ()>> {
        let mut waiting = self.waiting.lock();
        let next = waiting.as_mut()?.pop_front();
        if next.is_none() {
            *waiting = None;
        }
        next
    }
}

/// Exhausts the current task's cooperative budget.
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

    /// A call made after the channel has capacity again must not overtake the queued ones.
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
