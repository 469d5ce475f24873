//! The links that either side has recently refused, for status reports.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The number of refusals that are kept. A new one replaces the oldest.
const ENTRIES_MAX: usize = 64;

/// A running node with which a link was recently refused, by either side.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RefusedPeer {
    /// The node's name.
    pub name: String,
    /// The address that was dialled, or that the node announced. If the node does not run there, its
    /// source address.
    pub address: String,
    /// The cause and the remedy.
    pub reason: String,
    /// Whether this node lacks a link to that name, and looks for it at that address.
    pub is_wanted: bool,
}

/// The last refusal for each name and address.
pub(crate) struct Refusals {
    /// How long a refusal is kept. A node that still runs tries again sooner.
    lifetime: Duration,
    entries: BTreeMap<(String, String), (Instant, String)>,
}

impl Refusals {
    pub(crate) fn new(handshake_timeout: Duration) -> Self {
        Self {
            // Between two attempts, a node may wait for other addresses that do not respond.
            lifetime: handshake_timeout * 4,
            entries: BTreeMap::new(),
        }
    }

    /// Records why an attempt was refused, or with `None` that nothing responded.
    pub(crate) fn set(&mut self, name: &str, address: &str, reason: Option<String>) {
        let key = (name.to_owned(), address.to_owned());
        match reason {
            Some(reason) => self.entries.insert(key, (Instant::now(), reason)),
            None => self.entries.remove(&key),
        };
        if self.entries.len() > ENTRIES_MAX {
            let oldest = self.entries.values().map(|(at, _)| *at).min();
            self.entries.retain(|_, (at, _)| Some(*at) != oldest);
        }
    }

    pub(crate) fn clear(&mut self, linked: &str) {
        self.entries.retain(|(name, _), _| name != linked);
    }

    /// Returns the refusals that have not expired, none of them marked as wanted.
    pub(crate) fn recent(&self) -> Vec<RefusedPeer> {
        let recent = self
            .entries
            .iter()
            .filter(|(_, (at, _))| at.elapsed() < self.lifetime);
        let peers = recent.map(|((name, address), (_, reason))| RefusedPeer {
            name: name.clone(),
            address: address.clone(),
            reason: reason.clone(),
            is_wanted: false,
        });
        peers.collect()
    }
}
