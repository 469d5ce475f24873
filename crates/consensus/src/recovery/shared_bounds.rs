//! Gives all groups of a node access to its vote lower bounds, which exist while its data may be a
//! restored backup that has not caught up.
//!
//! The metadata group collects the bounds from the peers. Every group checks incoming Raft requests
//! and its own candidacies against them.

use std::sync::atomic::Ordering;

use warren_model::planted;

use super::DataGenerations;
use super::vote_bound::{RaftPosition, VoteLowerBounds};
use crate::raft::MetricsReceiver;

impl DataGenerations {
    pub(super) fn set_lower_bounds(&self, bounds: Option<VoteLowerBounds>) {
        let has_bounds = bounds.is_some() && !planted!(FloorsIgnored);
        self.inner
            .has_lower_bounds
            .store(has_bounds, Ordering::Release);
        self.inner.lower_bounds.send_replace(bounds);
    }

    /// Returns the names of the nodes that must report before this node participates.
    pub(crate) fn awaited_peers(&self) -> Vec<String> {
        let bounds = self.inner.lower_bounds.borrow();
        bounds
            .as_ref()
            .map(VoteLowerBounds::awaited_peers)
            .unwrap_or_default()
    }

    /// Modifies the lower bounds, if there are any, and re-evaluates the rollback status.
    pub(crate) fn update_lower_bounds(&self, update: impl FnOnce(&mut VoteLowerBounds)) {
        self.inner.lower_bounds.send_modify(|bounds| {
            if let Some(bounds) = bounds {
                update(bounds);
            }
        });
        self.evaluate();
        self.inner.report_received.notify_one();
    }

    pub(crate) fn lower_bound(&self, group: u64) -> Option<RaftPosition> {
        self.inner.lower_bounds.borrow().as_ref()?.for_group(group)
    }

    /// Returns the lower bound that Raft requests in `group` are checked against.
    #[inline]
    pub(crate) fn enforced_bound(&self, group: u64) -> Option<RaftPosition> {
        if !self.inner.has_lower_bounds.load(Ordering::Acquire) {
            return None;
        }
        self.lower_bound(group)
    }

    /// Removes the lower bounds, once this node has reached them.
    pub(crate) fn clear_lower_bounds(&self) {
        self.set_lower_bounds(None);
    }

    /// Waits until the lower bounds are removed.
    pub(crate) async fn wait_data_complete(&self) {
        // The sender lives as long as `self`.
        let _ = self
            .inner
            .lower_bounds
            .subscribe()
            .wait_for(Option::is_none)
            .await;
    }

    /// Registers an opened group's metrics.
    pub(crate) fn add_group(&self, group: u64, metrics: MetricsReceiver) {
        self.inner.groups.lock().insert(group, metrics);
    }

    pub(crate) fn metrics(&self, group: u64) -> Option<MetricsReceiver> {
        self.inner.groups.lock().get(&group).cloned()
    }
}
