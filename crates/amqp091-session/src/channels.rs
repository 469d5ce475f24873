//! The open channels of a connection, keyed by channel number.
//!
//! As in RabbitMQ, the negotiated `channel_max` limits how many channels are open and not their
//! numbers: a client may open channel 65535 first. Every publish looks up its channel, so the low
//! numbers that clients normally use index a vector. Higher numbers go into a map, so that a high
//! number costs no more memory than the channel itself.

use crate::channel::Channel;
use std::collections::BTreeMap;

/// Channel numbers below this limit index the vector.
const INDEXED: u16 = 2048;

#[derive(Debug, Default)]
pub(crate) struct Channels {
    low: Vec<Option<Box<Channel>>>,
    high: BTreeMap<u16, Box<Channel>>,
    open: usize,
}

impl Channels {
    /// Returns the number of open channels.
    pub(crate) fn len(&self) -> usize {
        self.open
    }

    #[inline]
    pub(crate) fn get(&self, number: u16) -> Option<&Channel> {
        if number < INDEXED {
            return self.low.get(usize::from(number))?.as_deref();
        }
        self.high.get(&number).map(|channel| &**channel)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, number: u16) -> Option<&mut Channel> {
        if number < INDEXED {
            return self.low.get_mut(usize::from(number))?.as_deref_mut();
        }
        self.high.get_mut(&number).map(|channel| &mut **channel)
    }

    /// Inserts a channel, replacing any channel with that number.
    pub(crate) fn insert(&mut self, channel: Channel) {
        let number = channel.number;
        let index = usize::from(number);
        let before = if number < INDEXED {
            if self.low.len() <= index {
                self.low.resize_with(index + 1, || None);
            }
            self.low[index].replace(Box::new(channel))
        } else {
            self.high.insert(number, Box::new(channel))
        };
        self.open += usize::from(before.is_none());
    }

    pub(crate) fn remove(&mut self, number: u16) {
        let removed = if number < INDEXED {
            self.low.get_mut(usize::from(number)).and_then(Option::take)
        } else {
            self.high.remove(&number)
        };
        self.open -= usize::from(removed.is_some());
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Iterates over the channels in ascending order of number.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Channel> {
        let low = self.low.iter().flatten();
        low.chain(self.high.values()).map(|channel| &**channel)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Channel> {
        let low = self.low.iter_mut().flatten();
        low.chain(self.high.values_mut())
            .map(|channel| &mut **channel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_channel_numbers_are_found_without_growing_vector() {
        let mut channels = Channels::default();
        let numbers = [1, INDEXED - 1, INDEXED, u16::MAX];
        for number in numbers.into_iter().rev() {
            channels.insert(Channel::new(number));
        }
        channels.insert(Channel::new(1));
        assert_eq!(channels.len(), 4);
        assert!(channels.iter().map(|c| c.number).eq(numbers));
        assert!(channels.iter_mut().map(|c| c.number).eq(numbers));
        assert!(channels.low.len() <= usize::from(INDEXED));
        for number in numbers {
            assert_eq!(channels.get(number).map(|c| c.number), Some(number));
            assert_eq!(channels.get_mut(number).map(|c| c.number), Some(number));
            channels.remove(number);
            channels.remove(number);
            assert!(channels.get(number).is_none() && channels.get_mut(number).is_none());
        }
        assert_eq!((channels.len(), channels.iter().count()), (0, 0));
    }
}
