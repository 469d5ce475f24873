//! Decides how long a login waits for an external backend before it also tries the next one.
//!
//! A later backend must not overtake one that is merely slow or busy, because it may grant other
//! rights. A backend that hangs must not lock out the users of the others either.

use parking_lot::Mutex;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a backend may answer no login at all before it is considered to hang.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// How long a login waits for a backend that hangs.
const SHORT_WAIT: Duration = Duration::from_secs(1);
/// How long a backend is considered to hang, unless it answers. A backend that has recovered but is
/// slower than [`SHORT_WAIT`] gets no chance to answer before this period ends.
const HANG_PERIOD: Duration = Duration::from_secs(10);

/// The recent behavior of one backend.
#[derive(Default)]
pub(super) struct Responsiveness(Mutex<State>);

#[derive(Default)]
struct State {
    last_answer: Option<Instant>,
    hangs_until: Option<Instant>,
}

impl Responsiveness {
    /// Runs `login` until it ends or the backend hangs.
    pub(super) async fn wait_for(&self, login: impl Future<Output = ()>) {
        let (mut login, mut since) = (pin!(login), Instant::now());
        let hangs = self.0.lock().hangs_until.is_some_and(|until| since < until);
        let mut limit = if hangs { SHORT_WAIT } else { SILENCE_MAX };
        while timeout_at(since + limit, login.as_mut()).await.is_err() {
            let last_answer = self.0.lock().last_answer;
            let Some(answered_at) = last_answer.filter(|at| *at > since) else {
                return self.record_failure(limit);
            };
            (since, limit) = (answered_at, SILENCE_MAX);
        }
    }

    /// Records that the backend has accepted or refused a login.
    pub(super) fn record_answer(&self) {
        *self.0.lock() = State {
            last_answer: Some(Instant::now()),
            hangs_until: None,
        };
    }

    /// Records that the backend has not decided on a login in the time that it `took`.
    pub(super) fn record_failure(&self, took: Duration) {
        let (mut state, now) = (self.0.lock(), Instant::now());
        if took > SHORT_WAIT && state.hangs_until.is_none_or(|until| until <= now) {
            state.hangs_until = Some(now + HANG_PERIOD);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns for how many seconds a login waits that the backend answers after `seconds`.
    async fn wait(backend: &Responsiveness, seconds: u32) -> u64 {
        let started = Instant::now();
        backend.wait_for(sleep(seconds * SECOND)).await;
        started.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn slow_backend_is_awaited_again_after_an_outage() {
        let backend = Responsiveness::default();
        backend.record_failure(Duration::ZERO);
        assert_eq!(wait(&backend, 2).await, 2, "a quick failure is no hang");
        assert_eq!(wait(&backend, 100).await, 4);
        for _ in 0..HANG_PERIOD.as_secs() {
            assert_eq!(wait(&backend, 2).await, 1);
        }
        assert_eq!(wait(&backend, 2).await, 2);
        backend.record_failure(SILENCE_MAX);
        backend.record_answer();
        assert_eq!(wait(&backend, 2).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn busy_backend_is_awaited_while_it_answers_others() {
        let backend = Responsiveness::default();
        let others = async {
            for _ in 0..10 {
                sleep(SECOND).await;
                backend.record_answer();
            }
        };
        assert_eq!(tokio::join!(wait(&backend, 100), others).0, 14);
    }
}
