//! What a node tells all linked nodes of itself, where the last word that a peer hears counts.
//!
//! A change and a new link come on different threads. Each reads and sends under one lock here: else
//! a peer could hear the older word last, and keep it until the next change.

use parking_lot::Mutex;

/// What was told last. A peer that has heard nothing assumes the default.
#[derive(Debug, Default)]
pub(crate) struct Told<T>(Mutex<T>);

impl<T: Default + PartialEq> Told<T> {
    /// Tells all what is so `now`, if that is news. `to_all` must look up the links itself.
    pub(crate) fn update(&self, now: impl FnOnce() -> T, to_all: impl FnOnce(&T)) {
        let mut told = self.0.lock();
        let now = now();
        if now != *told {
            to_all(&now);
            *told = now;
        }
    }

    /// Tells a peer, which is among the links by now, what the others were told.
    pub(crate) fn repeat(&self, to_peer: impl FnOnce(&T)) {
        let told = self.0.lock();
        if *told != T::default() {
            to_peer(&told);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_news_is_told_and_a_new_peer_hears_the_last() {
        let (told, mut all, mut new) = (Told::default(), Vec::new(), Vec::new());
        for now in [0, 1, 1, 2, 0] {
            told.update(|| now, |word| all.push(*word));
            told.repeat(|word| new.push(*word));
        }
        assert_eq!((all, new), (vec![1, 2, 0], vec![1, 1, 2]));
    }

    #[test]
    fn nothing_else_is_told_between_reading_a_word_and_sending_it() {
        let (told, mut is_alone) = (Told::default(), Vec::new());
        let now = || u8::from(told.0.is_locked());
        told.update(now, |_| is_alone.push(told.0.is_locked()));
        told.repeat(|_| is_alone.push(told.0.is_locked()));
        assert_eq!(is_alone, [true, true]);
    }
}
