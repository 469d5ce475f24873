//! The traffic counts of a link's streams.
//!
//! Each number is written by one task, a stream's reader or writer, once for all that it took at a
//! time; any task may read them.

use crate::{TrafficClass, frame::CLASSES};
use std::sync::atomic::{AtomicU64, Ordering};

/// Frames and their bytes, as they are on the class's stream.
#[derive(Copy, Clone, Eq, PartialEq, Default, Debug)]
pub struct TrafficVolume {
    /// Frames.
    pub frames: u64,
    /// Bytes.
    pub bytes: u64,
}

/// The traffic of one stream since the link is up.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub struct ClassTraffic {
    /// The class.
    pub class: TrafficClass,
    /// Written to the peer.
    pub sent: TrafficVolume,
    /// Read from the peer.
    pub received: TrafficVolume,
}

#[derive(Default)]
pub(crate) struct Counter {
    frames: AtomicU64,
    bytes: AtomicU64,
}

impl Counter {
    pub(crate) fn add(&self, frames: u64, bytes: usize) {
        self.frames.fetch_add(frames, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn read(&self) -> TrafficVolume {
        TrafficVolume {
            frames: self.frames.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
        }
    }
}

/// The counters of a link, by [`TrafficClass::index`].
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) sent: [Counter; CLASSES],
    pub(crate) received: [Counter; CLASSES],
}

impl Counters {
    pub(crate) fn read(&self) -> [ClassTraffic; CLASSES] {
        TrafficClass::ALL.map(|class| ClassTraffic {
            class,
            sent: self.sent[class.index()].read(),
            received: self.received[class.index()].read(),
        })
    }
}
