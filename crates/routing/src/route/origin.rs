//! What a route may depend on besides the table and the message: the publisher's node, and chance.
//!
//! The caller supplies both, which keeps this crate pure.

use crate::table::hash::mix;
use std::sync::Arc;
use warren_model::command::QueueLocation;

/// Tells which queues are served by the node that routes a message. The default value treats every
/// queue as local.
#[derive(Clone, Default)]
pub struct Locality(Option<Arc<dyn Fn(QueueLocation) -> bool + Send + Sync>>);

impl Locality {
    /// Creates a locality from a function that tells whether this node serves a location.
    pub fn new(is_local: impl Fn(QueueLocation) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(is_local)))
    }

    pub(crate) fn contains(&self, location: QueueLocation) -> bool {
        self.0.as_ref().is_none_or(|is_local| is_local(location))
    }
}

impl std::fmt::Debug for Locality {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Locality").finish_non_exhaustive()
    }
}

/// How an exchange chooses among equivalent destinations.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Chooser {
    /// Chooses one, with a splitmix64 generator in this state.
    Random(u64),
    /// Keeps all of them.
    All,
}

impl Default for Chooser {
    fn default() -> Self {
        Self::Random(0)
    }
}

impl Chooser {
    /// Returns the indexes of the chosen ones among `count` candidates.
    pub fn choose(&mut self, count: usize) -> std::ops::Range<usize> {
        match self {
            Self::Random(state) if count > 0 => {
                *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
                let index = (mix(*state) % count as u64) as usize;
                index..index + 1
            }
            Self::Random(_) | Self::All => 0..count,
        }
    }
}
