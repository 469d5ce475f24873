//! Holds back peers' Raft requests during the rollback check.
//!
//! `DataGenerations` opens the gate for a peer once this node may participate and that peer has
//! reported. It closes the gate when the link drops, and permanently when a rollback is detected.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, RwLock};
use warren_model::NodeId;

type HeldRequest = Box<dyn FnOnce() + Send>;

/// Serves requests from admitted peers immediately and queues those from others. Each peer's
/// requests are served in arrival order.
#[derive(Default)]
pub(super) struct RequestGate {
    open: RwLock<BTreeSet<NodeId>>,
    waiting: Mutex<HeldRequests>,
}

#[derive(Default)]
struct HeldRequests {
    waiting: BTreeMap<NodeId, Vec<HeldRequest>>,
    /// Whether the gate is permanently closed.
    permanent: bool,
}

impl RequestGate {
    /// Serves a request now, or when the gate opens for its sender. The request is dropped if that
    /// never happens.
    pub(super) fn enter(&self, from: NodeId, serve: impl FnOnce() + Send + 'static) {
        if self.is_open(from) {
            return serve();
        }
        let mut closed = self.waiting.lock();
        if closed.permanent {
            return;
        }
        // The gate may have opened while this call waited for the lock.
        if !self.is_open(from) {
            let waiting = closed.waiting.entry(from).or_default();
            return waiting.push(Box::new(serve));
        }
        drop(closed);
        serve();
    }

    pub(super) fn is_open(&self, from: NodeId) -> bool {
        self.open.read().contains(&from)
    }

    pub(super) fn open(&self, to: NodeId) {
        // New requests block on this lock, so they cannot overtake the queued ones.
        let mut closed = self.waiting.lock();
        if closed.permanent || self.is_open(to) {
            return;
        }
        for serve in closed.waiting.remove(&to).unwrap_or_default() {
            serve();
        }
        self.open.write().insert(to);
    }

    /// Closes the gate for a disconnected peer and drops its queued requests.
    pub(super) fn close(&self, to: NodeId) {
        let mut closed = self.waiting.lock();
        self.open.write().remove(&to);
        drop(closed.waiting.remove(&to));
    }

    /// Closes the gate for all peers permanently.
    pub(super) fn close_permanently(&self) {
        let mut closed = self.waiting.lock();
        closed.permanent = true;
        self.open.write().clear();
        closed.waiting.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    #[derive(Default, Clone)]
    struct Served(Arc<Mutex<Vec<u32>>>);

    impl Served {
        fn enter(&self, gate: &RequestGate, from: NodeId, number: u32) {
            let served = self.clone();
            gate.enter(from, move || served.0.lock().push(number));
        }

        fn take(&self) -> Vec<u32> {
            std::mem::take(&mut *self.0.lock())
        }
    }

    #[test]
    fn requests_wait_until_sender_is_admitted_and_keep_order() {
        let (gate, served) = (RequestGate::default(), Served::default());
        served.enter(&gate, A, 1);
        served.enter(&gate, B, 2);
        served.enter(&gate, A, 3);
        assert_eq!(served.take(), [0; 0]);
        gate.open(A);
        served.enter(&gate, A, 4);
        assert_eq!(served.take(), [1, 3, 4]);
        gate.close(A);
        gate.close(B);
        served.enter(&gate, A, 5);
        gate.open(B);
        assert_eq!(
            served.take(),
            [0; 0],
            "requests from an earlier link are dropped"
        );
        gate.open(A);
        assert_eq!(served.take(), [5]);
    }

    #[test]
    fn permanently_closed_gate_serves_nothing() {
        let (gate, served) = (RequestGate::default(), Served::default());
        gate.open(A);
        served.enter(&gate, B, 1);
        gate.close_permanently();
        for from in [A, B] {
            gate.open(from);
            served.enter(&gate, from, 2);
        }
        assert_eq!(served.take(), [0; 0]);
    }
}
