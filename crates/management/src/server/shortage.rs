//! Lets a new HTTP connection ask an idle one to close.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// How often a waiting connection repeats its request, because another one may have taken the room.
const REPEAT_INTERVAL: Duration = Duration::from_millis(50);

/// The shortage of file descriptors, which all listeners of the process share.
pub(crate) static SOCKETS: Shortage = Shortage::new();

/// The connections that wait for a resource, and those that could release it.
pub(crate) struct Shortage {
    waiting: AtomicUsize,
    requests: Notify,
}

struct Waiter<'a>(&'a Shortage);

impl Shortage {
    pub(crate) const fn new() -> Self {
        Self {
            waiting: AtomicUsize::new(0),
            requests: Notify::const_new(),
        }
    }

    /// Asks one connection after another to close, until `acquire` completes.
    pub(crate) async fn make_room<T>(&self, acquire: impl Future<Output = T>) -> T {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let (_waiter, mut acquire) = (Waiter(self), pin!(acquire));
        loop {
            self.requests.notify_one();
            if let Ok(resource) = timeout(REPEAT_INTERVAL, &mut acquire).await {
                return resource;
            }
        }
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) > 0
    }

    /// Completes when the caller should close. The earliest caller is asked first.
    pub(crate) async fn close_requested(&self) {
        loop {
            self.requests.notified().await;
            // A request that no connection has received outlasts its waiter.
            if self.has_waiters() {
                return;
            }
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}
