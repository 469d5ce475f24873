//! Broadcasts node state, such as alarms or connection counts, to linked peers. The last update
//! that a peer receives wins.
//!
//! State changes and new links occur on different threads. Both read and send the state under one
//! lock. Otherwise a peer could receive the older value last and keep it until the next change.

use parking_lot::Mutex;

/// Holds the state that was last broadcast. A peer that has received nothing assumes the default
/// value.
#[derive(Debug, Default)]
pub(crate) struct StateBroadcaster<T>(Mutex<T>);

impl<T: Default + PartialEq> StateBroadcaster<T> {
    /// Reads the state with `current` and broadcasts it if it has changed. `to_all` must look up
    /// the linked peers itself, so that this happens under the lock.
    pub(crate) fn update(&self, current: impl FnOnce() -> T, to_all: impl FnOnce(&T)) {
        self.update_from(current, |_, state| to_all(state));
    }

    /// Like [`Self::update`], but `to_all` gets the previous state before the new one.
    pub(crate) fn update_from(&self, current: impl FnOnce() -> T, to_all: impl FnOnce(&T, &T)) {
        let mut last_sent = self.0.lock();
        let state = current();
        if state != *last_sent {
            to_all(&last_sent, &state);
            *last_sent = state;
        }
    }

    /// Sends the last broadcast state to a new peer. The peer must already be registered as linked.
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
