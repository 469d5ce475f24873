//! [`StripeReceiver`], which restores the order of one class's messages.
//!
//! The thread that receives the next message passes it to the handler, followed by those that have
//! waited for it. Other threads meanwhile only add theirs, so none waits for the handler.

use super::rounded;
use crate::Frame;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use tokio::sync::Notify;

/// The most messages that a thread handles in a row. Other threads could otherwise keep it busy for
/// as long as they receive.
const RUN_MAX: usize = 4096;
/// The memory of a waiting message, in addition to its frame.
const ENTRY_BYTES: usize = 128;

/// The kind of link on which a message has arrived, which is also the kind of the current thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Arrival {
    MainConnection,
    ThreadConnection,
}

#[derive(Default)]
pub(crate) struct StripeReceiver {
    state: Mutex<State>,
    /// Wakes the main runtime for leftovers, a new size to report and an overflow, and when the handler
    /// returns after a close.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// The number of the last message that was passed to the handler. Numbers start at 1.
    last_handled: u64,
    waiting: BTreeMap<u64, (Arrival, Frame)>,
    waiting_bytes: usize,
    /// The rounded size for which the main runtime was last woken.
    announced_bytes: usize,
    /// Whether a thread is passing messages to the handler.
    is_handling: bool,
    is_closed: bool,
}

impl StripeReceiver {
    /// Adds a message, and passes those that are now in order to `handle`. Closes the receiver if
    /// more than `waiting_bytes_max` are waiting already.
    pub(crate) fn receive(
        &self,
        number: u64,
        frame: Frame,
        arrival: Arrival,
        waiting_bytes_max: usize,
        handle: impl Fn(Frame),
    ) {
        let mut state = self.state.lock();
        if state.is_closed || number <= state.last_handled || state.waiting.contains_key(&number) {
            return;
        }
        if state.waiting_bytes > waiting_bytes_max && number != state.last_handled + 1 {
            state.is_closed = true;
            drop(state);
            return self.changed.notify_one();
        }
        state.waiting_bytes += frame.wire_len() + ENTRY_BYTES;
        state.waiting.insert(number, (arrival, frame));
        self.handle_run(state, arrival, handle);
    }

    /// Handles the messages that other threads leave to the main runtime, until the receiver is
    /// closed. Passes the size of the waiting messages to `report_size` whenever its rounded value
    /// changes.
    pub(super) async fn handle_leftovers(
        &self,
        handle: impl Fn(Frame),
        mut report_size: impl FnMut(usize),
    ) {
        while !self.state.lock().is_closed {
            self.changed.notified().await;
            self.handle_run(self.state.lock(), Arrival::MainConnection, &handle);
            let announced_bytes = self.state.lock().announced_bytes;
            report_size(announced_bytes);
            tokio::task::yield_now().await;
        }
    }

    /// Returns the number of the next message to handle.
    pub(super) fn next_number(&self) -> u64 {
        self.state.lock().last_handled + 1
    }

    /// Discards the waiting messages and all later ones. Returns once no thread is in the handler.
    pub(super) async fn close(&self) {
        let waiting = {
            let mut state = self.state.lock();
            state.is_closed = true;
            std::mem::take(&mut state.waiting)
        };
        drop(waiting);
        while self.state.lock().is_handling {
            self.changed.notified().await;
        }
    }

    /// Returns whether the receiver is closed, and no thread is in the handler.
    pub(super) fn is_finished(&self) -> bool {
        let state = self.state.lock();
        state.is_closed && !state.is_handling
    }

    fn handle_run(
        &self,
        mut state: MutexGuard<'_, State>,
        thread: Arrival,
        handle: impl Fn(Frame),
    ) {
        let mut needs_main = false;
        if !std::mem::replace(&mut state.is_handling, true) {
            for _ in 0..RUN_MAX {
                let Some(frame) = state.take_next(thread) else {
                    break;
                };
                MutexGuard::unlocked(&mut state, || handle(frame));
            }
            state.is_handling = false;
            needs_main = state.is_closed || state.waiting.contains_key(&(state.last_handled + 1));
        }
        let size = rounded(state.waiting_bytes);
        if std::mem::replace(&mut state.announced_bytes, size) != size || needs_main {
            drop(state);
            self.changed.notify_one();
        }
    }
}

impl State {
    /// Takes the next message, if it has arrived and this kind of thread may handle it.
    fn take_next(&mut self, thread: Arrival) -> Option<Frame> {
        let first = self.waiting.first_entry()?;
        let may_handle =
            thread == Arrival::MainConnection || first.get().0 == Arrival::ThreadConnection;
        if self.is_closed || *first.key() != self.last_handled + 1 || !may_handle {
            return None;
        }
        let (_, frame) = first.remove();
        self.last_handled += 1;
        self.waiting_bytes -= frame.wire_len() + ENTRY_BYTES;
        debug_assert_eq!(self.waiting.is_empty(), self.waiting_bytes == 0);
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::Arrival::{MainConnection, ThreadConnection};
    use super::*;
    use futures::FutureExt;
    use std::cell::RefCell;

    #[derive(Default)]
    struct Fixture {
        receiver: StripeReceiver,
        handled: RefCell<Vec<u8>>,
    }

    impl Fixture {
        fn receive(&self, number: u8, arrival: Arrival) {
            let frame = Frame::from_head(vec![number]);
            let handle = |frame| self.record(&frame);
            self.receiver
                .receive(number.into(), frame, arrival, 1_000, handle);
        }

        fn record(&self, frame: &Frame) {
            self.handled.borrow_mut().push(frame.head[0]);
        }

        /// Runs the main runtime's task until it waits. Returns whether it has ended.
        fn run_main(&self) -> bool {
            let task = self
                .receiver
                .handle_leftovers(|frame| self.record(&frame), drop);
            task.now_or_never().is_some()
        }
    }

    #[test]
    fn messages_are_handled_once_and_in_order() {
        let fixture = Fixture::default();
        for number in [3, 1, 3, 1, 5, 2, 2, 4, 3] {
            fixture.receive(number, ThreadConnection);
        }
        assert_eq!(*fixture.handled.borrow(), [1, 2, 3, 4, 5]);
        assert_eq!(fixture.receiver.state.lock().waiting_bytes, 0);
        assert_eq!(fixture.receiver.next_number(), 6);
    }

    #[test]
    fn message_from_main_link_is_left_to_main_runtime() {
        let fixture = Fixture::default();
        fixture.receive(2, MainConnection);
        fixture.receive(3, ThreadConnection);
        fixture.receive(1, ThreadConnection);
        assert_eq!(*fixture.handled.borrow(), [1]);
        assert!(!fixture.run_main());
        assert_eq!(*fixture.handled.borrow(), [1, 2, 3]);
    }

    #[test]
    fn lasting_gap_closes_receiver_at_its_limit() {
        let fixture = Fixture::default();
        (2..100).for_each(|number| fixture.receive(number, MainConnection));
        assert_eq!(fixture.receiver.state.lock().waiting.len(), 7);
        assert!(fixture.run_main());
        fixture.receive(1, MainConnection);
        assert!(fixture.handled.borrow().is_empty());
    }

    #[test]
    fn close_waits_for_handler_and_ends_its_run() {
        let fixture = Fixture::default();
        fixture.receive(2, ThreadConnection);
        let close = RefCell::new(Box::pin(fixture.receiver.close()));
        let is_closed = || close.borrow_mut().as_mut().now_or_never().is_some();
        let handle = |frame| {
            fixture.record(&frame);
            assert!(!is_closed());
        };
        fixture.receiver.receive(
            1,
            Frame::from_head(vec![1]),
            ThreadConnection,
            1_000,
            handle,
        );
        assert!(is_closed());
        assert_eq!(*fixture.handled.borrow(), [1]);
    }
}
