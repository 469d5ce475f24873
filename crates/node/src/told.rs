//! What a node tells all linked nodes of itself, where the last word that a peer hears counts.
//!
//! A change and a new link come on different threads. Each reads and sends under one lock here: else
//! a peer could hear the older word last, and keep it until the next change.

use parking_lot::Mutex;

/// What was told last. A peer that has heard nothing assumes the default.
#[derive(Debug, Default)]
pub(crate) struct StateBroadcaster<T>(Mutex<T>);

impl<T: Default + PartialEq> StateBroadcaster<T> {
    /// Tells all what is so `now`, if that is news. `to_all` must look up the links itself.
    pub(crate) fn update(&self, current: impl FnOnce() -> T, to_all: impl FnOnce(&T)) {
        let mut last_sent = self.0.lock();
        let state = current();
        if state != *last_sent {
            to_all(&state);
            *last_sent = state;
        }
    }

    /// Tells a peer, which is among the links by now, what the others were told.
    pub(crate) fn resend(&self, to_peer: impl FnOnce(&T)) {
        let last_sent = self.0.lock();
        if *last_sent != T::default() {
            to_peer(&last_sent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_broadcast_and_new_peer_gets_latest() {
        let (broadcaster, mut all, mut new) = (StateBroadcaster::default(), Vec::new(), Vec::new());
        for now in [0, 1, 1, 2, 0] {
            broadcaster.update(|| now, |value| all.push(*value));
            broadcaster.resend(|value| new.push(*value));
        }
        assert_eq!((all, new), (vec![1, 2, 0], vec![1, 1, 2]));
    }

    #[test]
    fn state_is_read_and_sent_under_one_lock() {
        let (broadcaster, mut was_locked) = (StateBroadcaster::default(), Vec::new());
        let now = || u8::from(broadcaster.0.is_locked());
        broadcaster.update(now, |_| was_locked.push(broadcaster.0.is_locked()));
        broadcaster.resend(|_| was_locked.push(broadcaster.0.is_locked()));
        assert_eq!(was_locked, [true, true]);
    }
}
