//! Divides a connection's delivery buffer among its consumers.
//!
//! A consumer's credit window is the most that its queue sends before the session has written it to
//! the socket. With a full window each, many consumers on a connection that does not read would
//! pull whole backlogs into memory. Instead, the n-th consumer starts with an n-th of
//! [`BUDGET_BYTES`], so the total grows only logarithmically. The same rule divides a part of
//! the watermark among all consumers of the node. Busy consumers then enlarge their windows by at most
//! that part again. While memory is scarce or the node is congested, all windows shrink to the minimum.
//!
//! The session resizes a window by returning more or less credit than was used.
//!
//! A link keeps each delivery in memory until it acknowledges it, and stops reading when it holds
//! too much. Its credit therefore also waits for acknowledgements, so that the next messages stay
//! in their queue instead of in the connection's buffers.
//!
//! Invariant: the leader's window is never smaller than the session's, which exceeds one batch of
//! credit. The session therefore always receives enough deliveries to return credit.

use super::SessionHost;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use warren_model::Credit;
use warren_node_core::cluster::directory::assignment::WorkerAddress;
use warren_node_core::cluster::wire::{ControlAction, QueueRequestKind};

const BUDGET_BYTES: u32 = 4 * Credit::WINDOW.bytes;
const WINDOW_MIN: u32 = 16 << 10;
/// The node's budget is this fraction of the watermark. It leaves each consumer [`NODE_SHARE_MIN`].
const NODE_BUDGET_DIVISOR: u64 = 16;
const NODE_SHARE_MIN: u64 = 128 << 10;
/// Beyond its share, a window grows by this fraction of the delivered bytes. The kernel takes megabytes
/// even for a client that does not read.
const GROWTH_DIVISOR: u32 = 16;
/// The unacknowledged deliveries at which a link's credit waits. With a window on top, that is less
/// than a link reads.
const LINK_UNACKED_BYTES: usize = 8 << 20;
const SCARCE_LINK_UNACKED_BYTES: usize = 1 << 20;

/// The credit window of one consumer.
#[derive(Debug)]
pub(super) struct CreditWindow {
    bytes: u32,
    /// The size up to which the window takes nothing from the node's budget.
    share: u32,
    /// The credit that the session collects before it returns it.
    batch: u32,
    /// The bytes that all windows of the node have beyond their shares, and the limit on them.
    node: Arc<AtomicU64>,
    node_budget: u64,
}

impl CreditWindow {
    /// Creates the window of a connection's `nth` consumer, counting from 1. The clones of
    /// `node` count the node's windows.
    fn new(nth: usize, node: &Arc<AtomicU64>, watermark: u64, is_scarce: bool) -> Self {
        let node_budget = watermark / NODE_BUDGET_DIVISOR;
        let of_node = node_budget / Arc::strong_count(node) as u64;
        let share = (u64::from(BUDGET_BYTES) / nth as u64).min(of_node.max(NODE_SHARE_MIN));
        let share = (share as u32).clamp(WINDOW_MIN, Credit::WINDOW.bytes);
        Self {
            bytes: if is_scarce { WINDOW_MIN } else { share },
            share,
            batch: 0,
            node: node.clone(),
            node_budget,
        }
    }

    /// Returns how much credit the session may collect, from the next delivery on.
    pub(super) fn next_batch(&mut self) -> u32 {
        self.batch = self.bytes / 8;
        self.batch
    }

    /// Returns by how much the window could grow after `used` bytes were delivered.
    fn possible_growth(&self, used: u32) -> u32 {
        let of_node = self.node_budget.saturating_sub(self.node.load(Relaxed));
        let pooled = of_node.min((used / GROWTH_DIVISOR).into()) as u32;
        let available = self.share.saturating_sub(self.bytes) + pooled;
        used.min(available).min(Credit::WINDOW.bytes - self.bytes)
    }

    /// Shrinks the window by up to `used` bytes, and returns the rest of them.
    fn shrink(&mut self, used: u32) -> u32 {
        // The credit that the session is still collecting must not use up the window.
        let kept = used.min(self.bytes - WINDOW_MIN.max(2 * self.batch));
        self.resize(self.bytes - kept);
        used - kept
    }

    fn resize(&mut self, bytes: u32) {
        let [before, after] = [self.bytes, bytes].map(|size| size.saturating_sub(self.share));
        if after != before {
            let change = u64::from(after).wrapping_sub(before.into());
            self.node.fetch_add(change, Relaxed);
        }
        self.bytes = bytes;
        debug_assert!(
            bytes == 0 || (WINDOW_MIN.max(self.batch + 1)..=Credit::WINDOW.bytes).contains(&bytes),
            "a window of {bytes} bytes with batches of {}",
            self.batch
        );
    }
}

impl Drop for CreditWindow {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl SessionHost {
    /// Creates the window of a new consumer or getter.
    pub(super) fn open_window(&self) -> CreditWindow {
        let (nth, windows) = (self.attachments.len() + 1, &self.handles.unread.windows);
        let watermark = self.handles.alarms.memory.watermark();
        CreditWindow::new(nth, windows, watermark, self.must_shrink_windows())
    }

    fn must_shrink_windows(&self) -> bool {
        self.handles.alarms.memory.is_scarce() || self.unread.is_congested()
    }

    /// Returns how many deliveries of `bytes` each a link may leave unacknowledged.
    pub(super) fn link_unacked_max(&self, bytes: usize) -> u32 {
        let limit = if self.handles.alarms.memory.is_scarce() {
            SCARCE_LINK_UNACKED_BYTES
        } else {
            LINK_UNACKED_BYTES
        };
        (limit / bytes.max(1)).max(1) as u32
    }

    /// Sends a consumer's window ahead of the request that attaches it. The leader otherwise
    /// starts with a full window.
    pub(super) fn send_initial_credit(&self, address: WorkerAddress, kind: &QueueRequestKind) {
        if let QueueRequestKind::Consume { consumer, .. }
        | QueueRequestKind::Reattach {
            consumer,
            subscription: Some(_),
            ..
        } = *kind
            && let Some(attachment) = self.attachments.get(&consumer)
            && attachment.window.bytes < Credit::WINDOW.bytes
        {
            let bytes = attachment.window.bytes;
            let credit = Credit { bytes };
            let kind = QueueRequestKind::InitialCredit { consumer, credit };
            self.send_supplement(address, attachment.queue.id, kind);
        }
    }

    /// Returns credit for `used` bytes that were written, and adapts the consumer's window.
    pub(super) fn return_credit(&mut self, consumer: u32, used: u32) {
        let must_shrink = self.must_shrink_windows();
        let Some(attachment) = self.attachments.get_mut(&consumer) else {
            return;
        };
        let mut credit = used;
        if must_shrink {
            credit = attachment.window.shrink(used);
        } else if let growth @ 1.. = attachment.window.possible_growth(used)
            // A leader drops credit for a consumer that it has not attached yet.
            && !self.pending.values().any(|request| request.kind.consumer() == Some(consumer))
        {
            attachment.window.resize(attachment.window.bytes + growth);
            credit = credit.saturating_add(growth);
        }
        if credit > 0 {
            self.consumer_call(consumer, ControlAction::Credit(credit));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grow_fully(window: &mut CreditWindow) {
        window.resize(window.bytes + window.possible_growth(u32::MAX));
    }

    #[test]
    fn windows_of_many_busy_consumers_stay_within_a_bound() {
        let node = Arc::default();
        let mut windows: Vec<_> = (1..=200)
            .map(|nth| CreditWindow::new(nth, &node, 256 << 20, false))
            .collect();
        assert_eq!(windows[3].bytes, Credit::WINDOW.bytes);
        windows.iter_mut().rev().for_each(grow_fully);
        assert_eq!(windows[199].bytes, Credit::WINDOW.bytes);
        let total: u32 = windows.iter().map(|window| window.bytes).sum();
        assert!(total < 56 << 20, "{total}");
        // A cancelled consumer leaves its part of the pool to the others.
        assert_eq!(windows[100].possible_growth(GROWTH_DIVISOR), 0);
        windows.pop();
        assert_eq!(windows[100].possible_growth(GROWTH_DIVISOR), 1);
    }

    #[test]
    fn windows_of_many_connections_stay_within_the_watermark() {
        let count = Arc::default();
        let open = |_| CreditWindow::new(1, &count, 64 << 20, false);
        let mut windows: Vec<_> = (0..100).map(open).collect();
        assert!(windows.iter().map(|window| window.bytes).sum::<u32>() < 24 << 20);
        windows.iter_mut().for_each(grow_fully);
        assert!(windows.iter().map(|window| window.bytes).sum::<u32>() < 28 << 20);
        drop(windows);
        assert_eq!(open(0).bytes, Credit::WINDOW.bytes);
    }

    #[test]
    fn window_shrinks_to_minimum_by_keeping_credit() {
        let mut window = CreditWindow::new(1, &Arc::default(), u64::MAX, false);
        assert_eq!(window.shrink(1 << 20), 0);
        for _ in 0..3 {
            let (batch, before) = (window.next_batch(), window.bytes);
            assert_eq!(before - window.shrink(before), before - 2 * batch);
            assert_eq!(window.bytes, 2 * batch);
        }
        assert_eq!((window.shrink(5), window.bytes), (5, WINDOW_MIN));
    }
}
