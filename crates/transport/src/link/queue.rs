//! The send queue of one stream. Any task may push frames, and only the stream's writer takes them.

use crate::link::frame::Envelope;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::atomic::{AtomicUsize, Ordering},
};
use tokio::sync::Notify;

/// The reason a frame was not queued.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub(crate) enum PushError {
    /// The link is down.
    Closed,
    /// The queue is over its limit, so the peer is considered stalled. Holds the number of queued
    /// bytes.
    Full(usize),
}

#[derive(Default)]
pub(crate) struct SendQueue {
    state: Mutex<QueueState>,
    /// Bytes not yet passed to QUIC, including those that the writer has taken from the queue.
    bytes: AtomicUsize,
    filled: Notify,
}

#[derive(Default)]
struct QueueState {
    envelopes: VecDeque<Envelope>,
    closed: bool,
}

impl SendQueue {
    /// Appends a frame. A frame may exceed `bytes_max` only if the queue is empty.
    pub(crate) fn push(&self, envelope: Envelope, bytes_max: usize) -> Result<(), PushError> {
        let len = envelope.frame.wire_len();
        {
            let mut state = self.state.lock();
            if state.closed {
                return Err(PushError::Closed);
            }
            let queued = self.bytes.load(Ordering::Relaxed);
            if queued > 0 && queued + len > bytes_max {
                return Err(PushError::Full(queued));
            }
            self.bytes.fetch_add(len, Ordering::Relaxed);
            state.envelopes.push_back(envelope);
        }
        self.filled.notify_one();
        Ok(())
    }

    /// Waits for frames and takes all of them. Returns `None` once the queue is closed.
    pub(crate) async fn take(&self) -> Option<VecDeque<Envelope>> {
        loop {
            {
                let mut state = self.state.lock();
                if state.closed {
                    return None;
                }
                if !state.envelopes.is_empty() {
                    return Some(std::mem::take(&mut state.envelopes));
                }
            }
            self.filled.notified().await;
        }
    }

    /// Records that `bytes` have been passed to QUIC.
    pub(crate) fn written(&self, bytes: usize) {
        let queued = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(bytes <= queued, "each queued frame must be written once");
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Discards the queued frames and rejects new ones.
    pub(crate) fn close(&self) {
        let dropped = {
            let mut state = self.state.lock();
            state.closed = true;
            std::mem::take(&mut state.envelopes)
        };
        drop(dropped);
        self.filled.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Frame;
    use crate::link::frame::FrameKind;

    fn envelope(len: usize) -> Envelope {
        Envelope {
            kind: FrameKind::Message,
            id: 0,
            frame: Frame::from_head(vec![0; len]),
        }
    }

    #[tokio::test]
    async fn full_queue_rejects_frames_until_bytes_are_written() {
        let queue = SendQueue::default();
        queue.push(envelope(1_000), 100).unwrap();
        let queued = queue.bytes();
        assert_eq!(queue.push(envelope(1), 100), Err(PushError::Full(queued)));
        assert_eq!(queue.take().await.unwrap().len(), 1);
        assert_eq!(
            queue.push(envelope(1), 100),
            Err(PushError::Full(queued)),
            "bytes taken by the writer still count"
        );
        queue.written(queued);
        queue.push(envelope(1), 100).unwrap();
        queue.close();
        assert_eq!(queue.push(envelope(1), 100), Err(PushError::Closed));
        assert!(queue.take().await.is_none());
    }
}
