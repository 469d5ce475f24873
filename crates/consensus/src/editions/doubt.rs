//! What all groups of a node share while its data may be a copy: their floors.

use std::sync::atomic::Ordering;

use warren_model::planted;

use super::Editions;
use super::floors::{Floors, Reach};
use crate::raft::MetricsReceiver;
use crate::wire::{Reply, Request};

impl Editions {
    pub(super) fn set_floors(&self, floors: Option<Floors>) {
        let has_floors = floors.is_some() && !planted!(FloorsIgnored);
        self.inner.has_floors.store(has_floors, Ordering::Release);
        self.inner.floors.send_replace(floors);
    }

    /// The names of the nodes without whose answer this one does not take part.
    pub(crate) fn awaited(&self) -> Vec<String> {
        let floors = self.inner.floors.borrow();
        floors.as_ref().map(Floors::awaited).unwrap_or_default()
    }

    /// Tells the floors something new, and draws the consequences.
    pub(crate) fn tell_floors(&self, tell: impl FnOnce(&mut Floors)) {
        self.inner.floors.send_modify(|floors| {
            if let Some(floors) = floors {
                tell(floors);
            }
        });
        self.judge();
        self.inner.words.notify_one();
    }

    pub(crate) fn floor(&self, group: u64) -> Option<Reach> {
        self.inner.floors.borrow().as_ref()?.of(group)
    }

    /// The answer to a request in a group, another node's or this one's, that is below its floor.
    #[inline]
    pub(crate) fn refusal(&self, group: u64, request: &Request) -> Option<Reply> {
        if !self.inner.has_floors.load(Ordering::Acquire) {
            return None;
        }
        self.floor(group)?.refusal(request)
    }

    /// This node has come as far itself.
    pub(crate) fn drop_floors(&self) {
        self.set_floors(None);
    }

    /// Waits until there are no floors.
    pub(crate) async fn is_whole(&self) {
        // The sender lives as long as `self`.
        let _ = self
            .inner
            .floors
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
