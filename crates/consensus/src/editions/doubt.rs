//! What all groups of a node share while its data may be a copy: their floors.

use std::sync::atomic::Ordering;

use warren_model::planted;

use super::DataGenerations;
use super::floors::{RaftPosition, VoteLowerBounds};
use crate::raft::MetricsReceiver;
use crate::wire::{Reply, Request};

impl DataGenerations {
    pub(super) fn set_lower_bounds(&self, bounds: Option<VoteLowerBounds>) {
        let has_bounds = bounds.is_some() && !planted!(FloorsIgnored);
        self.inner
            .has_lower_bounds
            .store(has_bounds, Ordering::Release);
        self.inner.lower_bounds.send_replace(bounds);
    }

    /// The names of the nodes without whose answer this one does not take part.
    pub(crate) fn awaited_peers(&self) -> Vec<String> {
        let bounds = self.inner.lower_bounds.borrow();
        bounds
            .as_ref()
            .map(VoteLowerBounds::awaited_peers)
            .unwrap_or_default()
    }

    /// Tells the floors something new, and draws the consequences.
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

    /// The answer to a request in a group, another node's or this one's, that is below its floor.
    #[inline]
    pub(crate) fn refusal(&self, group: u64, request: &Request) -> Option<Reply> {
        if !self.inner.has_lower_bounds.load(Ordering::Acquire) {
            return None;
        }
        self.lower_bound(group)?.refusal(request)
    }

    /// This node has come as far itself.
    pub(crate) fn clear_lower_bounds(&self) {
        self.set_lower_bounds(None);
    }

    /// Waits until there are no floors.
    pub(crate) async fn wait_data_complete(&self) {
        // The sender lives as long as `self`.
        let _ = self
            .inner
            .lower_bounds
            .subscribe()
            .wait_for(Option::is_none)
            .await;
    }

    /// A group was opened.
    pub(crate) fn add_group(&self, group: u64, metrics: MetricsReceiver) {
        self.inner.groups.lock().insert(group, metrics);
    }

    pub(crate) fn metrics(&self, group: u64) -> Option<MetricsReceiver> {
        self.inner.groups.lock().get(&group).cloned()
    }
}
