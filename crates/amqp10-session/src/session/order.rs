//! Keeps a session's frames from overtaking its earlier attaches and management requests.
//!
//! Clients pipeline these, for example a subscription and then a message for it. Attaches and messages
//! therefore get *arrival* numbers. A waiting link keeps its work, so input and other sessions continue.
//! A link waits only for lower numbers, which rules out a cycle.

use std::collections::{BTreeMap, BTreeSet};

/// An unfinished attach or management request, with its arrival number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unfinished {
    /// It may still change exchanges or queues that a later attach names.
    Topology(u64),
    /// It only starts its consumer, or sets up a queue whose name the client does not know yet.
    Consumer(u64),
}

/// Work that is about to take effect, with its arrival number.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// It does not wait for consumers, so an unavailable queue delays no other receiver.
    Attach(u64),
    /// A publish or a management request.
    Message(u64),
}

#[derive(Debug, Default)]
pub(crate) struct FrameOrder {
    last_arrival: u64,
    topology: BTreeSet<u64>,
    consumers: BTreeSet<u64>,
    /// The next work of each waiting link, by handle.
    waiting: BTreeMap<u32, Work>,
    is_abandoned: bool,
}

impl FrameOrder {
    #[inline]
    pub(crate) fn next_arrival(&mut self) -> u64 {
        self.last_arrival += 1;
        self.last_arrival
    }

    /// Returns whether a link must wait. If so, [`Self::pop_ready`] later returns its handle.
    #[inline]
    pub(crate) fn defer(&mut self, handle: u32, work: Work) -> bool {
        let must_wait = self.must_wait(work);
        if must_wait {
            self.waiting.insert(handle, work);
        }
        must_wait
    }

    /// Replaces a link's oldest unfinished work.
    #[inline]
    pub(super) fn update(&mut self, recorded: &mut Option<Unfinished>, now: Option<Unfinished>) {
        if *recorded == now {
            return;
        }
        match std::mem::replace(recorded, now) {
            Some(Unfinished::Topology(arrival)) => _ = self.topology.remove(&arrival),
            Some(Unfinished::Consumer(arrival)) => _ = self.consumers.remove(&arrival),
            None => {}
        }
        match now {
            Some(Unfinished::Topology(arrival)) => _ = self.topology.insert(arrival),
            Some(Unfinished::Consumer(arrival)) => _ = self.consumers.insert(arrival),
            None => {}
        }
    }

    /// Stops waiting for the unfinished work, because the host will send no more replies.
    pub(crate) fn abandon(&mut self) {
        self.is_abandoned = true;
    }

    /// Returns the handle of the link with the oldest work whose wait has ended.
    #[inline]
    pub(super) fn pop_ready(&mut self) -> Option<u32> {
        let ready = self
            .waiting
            .iter()
            .filter(|(_, work)| !self.must_wait(**work));
        let (&handle, _) = ready.min_by_key(|(_, work)| work.arrival())?;
        self.waiting.remove(&handle);
        Some(handle)
    }

    #[inline]
    fn must_wait(&self, work: Work) -> bool {
        let has_earlier = |all: &BTreeSet<u64>| all.first().is_some_and(|&n| n < work.arrival());
        let awaits_consumer = matches!(work, Work::Message(_)) && has_earlier(&self.consumers);
        (awaits_consumer || has_earlier(&self.topology)) && !self.is_abandoned
    }
}

impl Work {
    fn arrival(self) -> u64 {
        let (Self::Attach(arrival) | Self::Message(arrival)) = self;
        arrival
    }
}
