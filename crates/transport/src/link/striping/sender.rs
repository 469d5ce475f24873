//! [`StripeSender`], which numbers one class's messages, chooses their links, and retains those that
//! take a thread link.
//!
//! No task is woken while the lock is held. The operating system often suspends a thread at that
//! point, and the main runtime needs the lock too.

use super::Affinity;
use super::turn::{Load, Turn, weight};
use crate::link::PeerConnection;
use crate::{Frame, SendFrameError, TrafficClass};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The limit for retained messages. A message that does not fit takes the main link.
const RETAINED_BYTES_MAX: usize = 32 << 20;

pub(crate) struct StripeSender {
    pub class: TrafficClass,
    state: Mutex<State>,
    /// Wakes the supervisor when traffic is heavy or messages are retained.
    pub(super) has_work: Notify,
}

struct State {
    last_number: u64,
    turn: Turn,
    /// The index of the current turn's carrier, or `None` for the main link.
    current: Option<usize>,
    /// The index of the carrier that had the last turn of any carrier.
    previous: usize,
    carriers: Vec<Carrier>,
    retained_bytes: usize,
    /// Whether a turn was heavy or frequent since the supervisor last asked.
    was_heavy: bool,
    counts: StripeCounts,
}

/// A pair of threads that can carry messages.
#[derive(Default)]
struct Carrier {
    /// The thread link, while it is known to work.
    link: Option<Arc<PeerConnection>>,
    retained: VecDeque<Retained>,
}

struct Retained {
    number: u64,
    frame: Frame,
    sent_at: Instant,
}

/// The messages that were sent on thread links, and those of them that were resent.
#[derive(Clone, Copy, Default)]
pub(crate) struct StripeCounts {
    pub striped: u64,
    pub resent: u64,
}

impl StripeSender {
    pub(super) fn new(class: TrafficClass, carriers: usize, stripe_bytes: usize) -> Self {
        let state = State {
            last_number: 0,
            turn: Turn::new(stripe_bytes, Instant::now()),
            current: None,
            previous: 0,
            carriers: (0..carriers).map(|_| Carrier::default()).collect(),
            retained_bytes: 0,
            was_heavy: false,
            counts: StripeCounts::default(),
        };
        Self {
            class,
            state: Mutex::new(state),
            has_work: Notify::new(),
        }
    }

    /// Sends a message on the main link. Its size must be valid, or its number would leave a gap.
    pub(crate) fn send_on_main(
        &self,
        main: &PeerConnection,
        frame: Frame,
    ) -> Result<(), SendFrameError> {
        let number = self.state.lock().next_number();
        main.send_numbered(self.class, number, frame)
    }

    /// Like [`Self::send_on_main`], but uses a thread link if traffic is heavy or frequent.
    pub(crate) fn send(
        &self,
        main: &PeerConnection,
        frame: Frame,
        affinity: Affinity,
    ) -> Result<(), SendFrameError> {
        let (now, mut state) = (Instant::now(), self.state.lock());
        let was_idle = state.is_idle();
        let number = state.next_number();
        if let Some(carrier) = affinity.carrier(main).filter(|c| *c < state.carriers.len()) {
            state.turn.prefer(carrier);
        }
        state.advance_turn(&frame, now);
        let thread_link = state.retain(number, &frame, now);
        let needs_supervisor = was_idle && !state.is_idle();
        drop(state);
        if needs_supervisor {
            self.has_work.notify_one();
        }
        let Some(link) = thread_link else {
            return main.send_numbered(self.class, number, frame);
        };
        debug_assert!(number > 1, "the first message must take the main link");
        debug_assert_eq!(link.id, main.id, "numbers belong to one main link");
        // If the thread link has just failed, the supervisor resends the message.
        let _ = link.send_numbered(self.class, number, frame);
        Ok(())
    }

    pub(crate) fn counts(&self) -> StripeCounts {
        self.state.lock().counts
    }

    pub(super) fn retained_bytes(&self) -> usize {
        self.state.lock().retained_bytes
    }

    pub(super) fn carrier_count(&self) -> usize {
        self.state.lock().carriers.len()
    }

    /// Returns whether a turn was heavy since the last call.
    pub(super) fn take_was_heavy(&self) -> bool {
        std::mem::take(&mut self.state.lock().was_heavy)
    }

    /// Lets a carrier take turns.
    pub(super) fn enable(&self, carrier: usize, link: Arc<PeerConnection>) {
        self.state.lock().carriers[carrier].link = Some(link);
    }

    /// Gives a carrier no more messages, and resends its retained ones on the main link.
    pub(super) fn disable(&self, carrier: usize, main: &PeerConnection) {
        let retained = {
            let mut state = self.state.lock();
            let retained = std::mem::take(&mut state.carriers[carrier]).retained;
            state.retained_bytes -= retained.iter().map(Retained::weight).sum::<usize>();
            state.counts.resent += retained.len() as u64;
            retained
        };
        for Retained { number, frame, .. } in retained {
            // This fails only if the main link goes down, which loses the message anyway.
            let _ = main.send_numbered(self.class, number, frame);
        }
    }

    /// Releases the messages before `next_number`. Returns, for each carrier, the number of its
    /// oldest remaining message and when that was sent.
    pub(super) fn release(&self, next_number: u64) -> Vec<Option<(u64, Instant)>> {
        // Declared first, so that the messages are freed after the lock is released.
        let mut released = Vec::new();
        let mut state = self.state.lock();
        for Carrier { retained, .. } in &mut state.carriers {
            let handled = retained.partition_point(|message| message.number < next_number);
            released.extend(retained.drain(..handled));
            if retained.is_empty() {
                retained.shrink_to_fit();
            }
        }
        state.retained_bytes -= released.iter().map(Retained::weight).sum::<usize>();
        let oldest = |carrier: &Carrier| carrier.retained.front().map(|m| (m.number, m.sent_at));
        state.carriers.iter().map(oldest).collect()
    }

    /// Returns whether the supervisor may sleep until [`Self::has_work`] is notified.
    pub(super) fn is_idle(&self) -> bool {
        self.state.lock().is_idle()
    }
}

impl State {
    fn is_idle(&self) -> bool {
        !self.was_heavy && self.retained_bytes == 0
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn advance_turn(&mut self, frame: &Frame, now: Instant) {
        match self.turn.add(weight(frame.wire_len()), now) {
            None => {}
            Some(Load::Light) => self.current = None,
            Some(Load::Frequent(carrier)) => (self.current, self.was_heavy) = (Some(carrier), true),
            Some(Load::Heavy) => {
                let count = self.carriers.len();
                let mut rotation = (1..=count).map(|step| (self.previous + step) % count);
                self.current = rotation.find(|index| self.carriers[*index].link.is_some());
                self.previous = self.current.unwrap_or(self.previous);
                self.was_heavy = true;
            }
        }
    }

    /// Retains a message for the current carrier, and returns its link. Returns `None` if the
    /// message must take the main link.
    fn retain(&mut self, number: u64, frame: &Frame, now: Instant) -> Option<Arc<PeerConnection>> {
        let carrier = &mut self.carriers[self.current?];
        let retained_bytes = self.retained_bytes + weight(frame.wire_len());
        let link = carrier
            .link
            .clone()
            .filter(|_| retained_bytes <= RETAINED_BYTES_MAX)?;
        debug_assert!(
            carrier
                .retained
                .back()
                .is_none_or(|last| last.number < number),
            "retained messages must be in order"
        );
        carrier.retained.push_back(Retained {
            number,
            frame: frame.clone(),
            sent_at: now,
        });
        self.retained_bytes = retained_bytes;
        self.counts.striped += 1;
        Some(link)
    }
}

impl Retained {
    fn weight(&self) -> usize {
        weight(self.frame.wire_len())
    }
}
