//! Per-stream traffic counters of a link, reported in `PeerConnectionInfo`.
//!
//! A stream's reader or writer updates its counter once per batch. Any task may read it.

use crate::TrafficClass;
use crate::link::frame::CLASSES;
use std::sync::atomic::{AtomicU64, Ordering};

/// A count of frames and their size on the wire.
#[derive(Copy, Clone, Eq, PartialEq, Default, Debug)]
pub struct TrafficVolume {
    /// The number of frames.
    pub frames: u64,
    /// The number of bytes.
    pub bytes: u64,
}

/// The traffic on one stream since the link came up.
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
