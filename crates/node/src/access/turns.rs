//! Turns at something that only a few can do at a time: whoever has the lowest rank is next, and of
//! equals who has waited longest. Some turns go by that alone, so that nobody waits for ever.
//!
//! A waiter that gives up leaves the line. A turn ends when it is dropped, wherever that
//! happens.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// One of so many turns is for who has waited longest.
const BY_AGE: u64 = 8;

#[derive(Debug)]
pub(crate) struct Turns(Mutex<State>);

#[derive(Debug)]
struct State {
    free: usize,
    last: u64,
    /// By rank and number.
    waiting: BTreeMap<(u64, u64), oneshot::Sender<Turn>>,
    /// Their ranks, by number.
    ranks: BTreeMap<u64, u64>,
    /// Turns that were passed on.
    passed: u64,
}

impl State {
    fn take(&mut self, number: u64) -> Option<oneshot::Sender<Turn>> {
        let rank = self.ranks.remove(&number)?;
        self.waiting.remove(&(rank, number))
    }

    fn take_next(&mut self) -> Option<oneshot::Sender<Turn>> {
        let (_, lowest) = *self.waiting.keys().next()?;
        let oldest = *self.ranks.keys().next()?;
        self.passed += 1;
        let is_by_age = self.passed.is_multiple_of(BY_AGE);
        self.take(if is_by_age { oldest } else { lowest })
    }
}

/// A place in the line, until it is dropped.
struct Waiter<'a>(&'a Turns, u64);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.0.lock().take(self.1);
    }
}

/// Somebody's turn, until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn(Option<Arc<Turns>>);

impl Turns {
    /// So many at a time.
    pub(crate) fn new(places: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            free: places,
            last: 0,
            waiting: BTreeMap::new(),
            ranks: BTreeMap::new(),
            passed: 0,
        })))
    }

    /// Waits for a turn.
    pub(crate) async fn wait(self: &Arc<Self>, rank: u64) -> Turn {
        let (receiver, _waiter) = {
            let mut state = self.0.lock();
            if state.free > 0 {
                state.free -= 1;
                return Turn(Some(self.clone()));
            }
            let (sender, receiver) = oneshot::channel();
            state.last += 1;
            let number = state.last;
            state.waiting.insert((rank, number), sender);
            state.ranks.insert(number, rank);
            (receiver, Waiter(self, number))
        };
        match receiver.await {
            Ok(turn) => turn,
            // Only the turns themselves could have let go of the other end, and they live as long
            // as this call.
            Err(_) => Turn(None),
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(turns) = self.0.take() else { return };
        loop {
            let next = {
                let mut state = turns.0.lock();
                let next = state.take_next();
                if next.is_none() {
                    state.free += 1;
                }
                next
            };
            let Some(next) = next else { return };
            match next.send(Turn(Some(turns.clone()))) {
                Ok(()) => return,
                // It has left: this turn is not one that ends.
                Err(mut unused) => unused.0 = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    type Waiting<'a> = Pin<Box<dyn Future<Output = Turn> + 'a>>;

    fn wait(turns: &Arc<Turns>, rank: u64) -> Waiting<'_> {
        Box::pin(turns.wait(rank))
    }

    fn poll(waiting: &mut Waiting<'_>) -> Option<Turn> {
        match waiting
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(turn) => Some(turn),
            Poll::Pending => None,
        }
    }

    #[test]
    fn the_lowest_rank_is_next_and_who_has_left_is_passed_over() {
        let turns = Turns::new(1);
        let mut turn = poll(&mut wait(&turns, 9));
        assert!(turn.is_some(), "nobody else is there");
        let mut waiting: Vec<_> = [5, 0, 5, 2, 1].map(|rank| wait(&turns, rank)).into();
        assert!(waiting.iter_mut().all(|w| poll(w).is_none()));
        drop(waiting.remove(1));
        // Ranks 5, 5, 2 and 1 are left.
        for next in [3, 2, 0, 1] {
            drop(turn);
            turn = poll(&mut waiting[next]);
            assert!(turn.is_some(), "{next}");
        }
        assert!(poll(&mut wait(&turns, 0)).is_none());
        drop(turn);
        assert!(poll(&mut wait(&turns, 0)).is_some());
    }

    #[test]
    fn the_highest_rank_has_its_turn_while_lower_ones_keep_coming() {
        let turns = Turns::new(1);
        let mut turn = poll(&mut wait(&turns, 0));
        let mut high = wait(&turns, 9);
        assert!(poll(&mut high).is_none());
        for passed in 1..=BY_AGE {
            let mut low = wait(&turns, 0);
            assert!(poll(&mut low).is_none());
            drop(turn);
            turn = poll(if passed < BY_AGE { &mut low } else { &mut high });
            assert!(turn.is_some(), "{passed}");
        }
        assert!(turns.0.lock().waiting.is_empty(), "the last one has left");
    }

    #[test]
    fn a_turn_that_comes_too_late_is_the_next_ones() {
        let turns = Turns::new(1);
        let turn = poll(&mut wait(&turns, 0));
        let [mut first, mut second] = [0, 0].map(|rank| wait(&turns, rank));
        assert!(poll(&mut first).is_none() && poll(&mut second).is_none());
        drop(turn);
        drop(first);
        assert!(poll(&mut second).is_some());
    }
}
