//! The bindings that an external user's connection has declared for queues that others may bind too.
//!
//! The routing table records only internal users as declarers. A review of permissions uses this
//! set to tell the client's own bindings from those that a more privileged user has made for it.
//!
//! Cost: 8 bytes per binding, up to [`REMEMBERED_MAX`]. Subscriptions cost nothing.

use parking_lot::Mutex;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use warren_model::command::{Binding, Destination};
use warren_routing::plan::is_subscription_queue;
use warren_routing::{BindingView, QueueView, Table};

/// Once a connection has declared this many bindings, all bindings count as its own.
const REMEMBERED_MAX: usize = 512;

/// The sorted fingerprints of the bindings. A collision only makes a review stricter.
#[derive(Default)]
pub struct OwnBindings(Mutex<Vec<u64>>);

impl OwnBindings {
    /// Remembers a binding that the user has been permitted to declare.
    pub(super) fn record(&self, table: &Table, binding: &Binding) {
        let Destination::Queue(name) = &binding.destination else {
            return;
        };
        let queue = table.queue(&binding.vhost, name);
        if queue.is_some_and(|queue| is_subscription(&queue)) {
            return;
        }
        let new = fingerprint(name, &binding.source, &binding.key);
        let mut all = self.0.lock();
        if all.len() < REMEMBERED_MAX
            && let Err(position) = all.binary_search(&new)
        {
            all.insert(position, new);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Returns whether the connection may have declared this binding of `queue`.
    pub(crate) fn contains(&self, queue: &str, binding: &BindingView<'_>) -> bool {
        let wanted = fingerprint(queue, binding.source, binding.key);
        let all = self.0.lock();
        all.len() == REMEMBERED_MAX || all.binary_search(&wanted).is_ok()
    }
}

/// Returns whether only its subscribers bind `queue`.
pub(crate) fn is_subscription(queue: &QueueView<'_>) -> bool {
    queue.exclusive.is_some() || is_subscription_queue(queue.name)
}

fn fingerprint(queue: &str, source: &str, key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((queue, source, key))
}
