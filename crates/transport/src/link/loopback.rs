//! Delivers the frames that a node sends to itself.
//!
//! One task per traffic class calls the handler in order. The handler is never called from within
//! the sender's call.

use crate::config::TransportLimits;
use crate::link::frame::{CLASSES, Envelope, FrameKind};
use crate::link::queue::{PushError, SendQueue};
use crate::{Frame, Handler, ReplyTo, RequestError, SendFrameError, TrafficClass};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::{runtime, sync::oneshot};
use warren_model::NodeId;

pub(crate) struct Loopback {
    node_id: NodeId,
    limits: TransportLimits,
    queues: [SendQueue; CLASSES],
    requests: Mutex<PendingRequests>,
}

#[derive(Default)]
struct PendingRequests {
    last_id: u64,
    pending: BTreeMap<u64, oneshot::Sender<Result<Frame, RequestError>>>,
}

impl Loopback {
    pub(crate) fn start(
        node_id: NodeId,
        limits: TransportLimits,
        handler: &Arc<dyn Handler>,
        runtime: &runtime::Handle,
    ) -> Arc<Self> {
        let loopback = Arc::new(Self {
            node_id,
            limits,
            queues: Default::default(),
            requests: Mutex::default(),
        });
        for class in TrafficClass::ALL {
            let (loopback, handler) = (loopback.clone(), handler.clone());
            runtime.spawn(async move { loopback.deliver(class, &*handler).await });
        }
        loopback
    }

    async fn deliver(&self, class: TrafficClass, handler: &dyn Handler) {
        let queue = &self.queues[class.index()];
        while let Some(batch) = queue.take().await {
            for Envelope { kind, id, frame } in batch {
                queue.written(frame.wire_len());
                match kind {
                    FrameKind::Message => handler.message(self.node_id, class, frame),
                    FrameKind::Request => {
                        let requester = self.requests.lock().pending.remove(&id);
                        if let Some(requester) = requester {
                            handler.request(
                                self.node_id,
                                class,
                                frame,
                                ReplyTo::for_loopback(requester),
                            );
                        }
                    }
                    // Replies go straight to the requester.
                    FrameKind::Reply | FrameKind::NoReply => {}
                }
                tokio::task::consume_budget().await;
            }
        }
    }

    pub(crate) fn send(&self, class: TrafficClass, frame: Frame) -> Result<(), SendFrameError> {
        self.push(
            class,
            Envelope {
                kind: FrameKind::Message,
                id: 0,
                frame,
            },
        )
    }

    pub(crate) fn request(
        &self,
        class: TrafficClass,
        frame: Frame,
    ) -> Result<oneshot::Receiver<Result<Frame, RequestError>>, RequestError> {
        let (requester, outcome) = oneshot::channel();
        let id = {
            let mut requests = self.requests.lock();
            requests.last_id += 1;
            let id = requests.last_id;
            requests.pending.insert(id, requester);
            id
        };
        if self
            .push(
                class,
                Envelope {
                    kind: FrameKind::Request,
                    id,
                    frame,
                },
            )
            .is_err()
        {
            self.requests.lock().pending.remove(&id);
            return Err(RequestError::Unreachable);
        }
        Ok(outcome)
    }

    fn push(&self, class: TrafficClass, envelope: Envelope) -> Result<(), SendFrameError> {
        let node = self.node_id;
        let (bytes, limit) = (envelope.frame.wire_len(), self.limits.frame_bytes_max);
        if bytes > limit {
            // Apply the limit as for a remote node, so that behavior does not depend on which node
            // leads a queue.
            return Err(SendFrameError::TooLarge { node, bytes, limit });
        }
        self.queues[class.index()]
            .push(envelope, self.limits.queued_bytes_max)
            .map_err(|error| match error {
                PushError::Closed => SendFrameError::NoLink { node },
                PushError::Full(queued) => SendFrameError::Stalled { node, queued },
            })
    }

    pub(crate) fn queued_bytes(&self, class: TrafficClass) -> usize {
        self.queues[class.index()].bytes()
    }

    pub(crate) fn close(&self) {
        for queue in &self.queues {
            queue.close();
        }
        self.requests.lock().pending.clear();
    }
}
