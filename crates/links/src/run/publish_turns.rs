//! Makes a node's links take turns to publish large messages to their own cluster.
//!
//! The cluster holds several copies of a message until it confirms or refuses it. Without turns,
//! those copies would multiply the memory of every link that retries a large message.
//!
//! A turn expires, so a destination that does not respond delays other links but cannot stop them.

use futures::FutureExt as _;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// Smaller messages need no turn.
pub(super) const TURN_BYTES_MIN: usize = 512 << 10;
/// The total size of the messages that have a turn. A larger message has its turn alone.
pub(super) const TURNS_BYTES_MAX: u32 = 32 << 20;
pub(super) const TURN_MAX: Duration = Duration::from_secs(1);

/// The turns of one node, which are granted in the order of their requests.
#[derive(Clone)]
pub(crate) struct PublishTurns(Arc<Semaphore>);

impl Default for PublishTurns {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(TURNS_BYTES_MAX as usize)))
    }
}

impl PublishTurns {
    pub(super) fn request(&self, bytes: usize) -> Turn {
        let bytes = u32::try_from(bytes).map_or(TURNS_BYTES_MAX, |n| n.min(TURNS_BYTES_MAX));
        let (permit, (start, started)) =
            (self.0.clone().acquire_many_owned(bytes), oneshot::channel());
        let (_end, ended) = oneshot::channel();
        // A task holds the permit, because the turn must also expire while its link is not polled.
        let hold = Box::pin(async move {
            let _permit = permit.await;
            drop(start);
            tokio::time::sleep(TURN_MAX).await;
        });
        tokio::spawn(futures::future::select(ended, hold).map(drop));
        let started = Some(started);
        Turn { started, _end }
    }
}

/// The turn of one message. Dropping it ends the turn, or withdraws its request.
pub(super) struct Turn {
    /// Closes when the turn starts, and is `None` once that has been reported.
    started: Option<oneshot::Receiver<()>>,
    _end: oneshot::Sender<()>,
}

impl Turn {
    pub(super) fn has_started(&self) -> bool {
        self.started.is_none()
    }

    /// Is ready once, when the turn starts.
    pub(super) fn poll_start(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(started) = &mut self.started else {
            return Poll::Pending;
        };
        let _closed = ready!(started.poll_unpin(cx));
        self.started = None;
        Poll::Ready(())
    }
}
