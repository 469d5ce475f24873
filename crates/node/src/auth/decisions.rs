//! The answers that a remote authorizer has given about one principal.
//!
//! Permission checks are synchronous. A check that finds no answer here fails, and leaves an *open
//! question*. The caller has the open questions answered and then repeats the check.
//!
//! Invariants:
//! - A granted permission never makes its user wait again. It is confirmed in the background, and
//!   only a denial revokes it, so an outage of the service does not interrupt established work.
//! - A question that the service cannot answer is denied.

use futures::StreamExt as _;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_auth::{Authorizer, BackendError, Question};

/// With this many answers, those that the latest checks did not use are discarded.
const ANSWERS_MAX: usize = 4096;
/// How long a denial is kept. The check that waited for it must still find it.
const DENIAL_LIFETIME: Duration = Duration::from_secs(2);
/// Minimum time between two confirmations of a permission.
const RECHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Maximum number of questions in flight for one check.
const CONCURRENCY: usize = 8;

/// The result of a permission check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Allowed,
    Denied,
    /// The backend with this name could not be asked.
    Unavailable(&'static str),
}

impl From<bool> for Verdict {
    fn from(is_allowed: bool) -> Self {
        if is_allowed {
            Self::Allowed
        } else {
            Self::Denied
        }
    }
}

#[derive(Debug)]
pub(super) struct Decisions {
    backend: &'static str,
    authorizer: Arc<dyn Authorizer>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    answers: BTreeMap<Question, Answer>,
    open: BTreeSet<Question>,
    /// Counts the batches of questions that were answered.
    round: u64,
}

#[derive(Debug)]
struct Answer {
    verdict: Verdict,
    at: Instant,
    used_in_round: u64,
}

impl Decisions {
    pub(super) fn new(backend: &'static str, authorizer: Arc<dyn Authorizer>) -> Self {
        Self {
            backend,
            authorizer,
            state: Mutex::default(),
        }
    }

    pub(super) fn recheck_after(&self) -> Duration {
        self.authorizer.recheck_after().max(RECHECK_INTERVAL_MIN)
    }

    pub(super) fn restricts_topics(&self) -> bool {
        self.authorizer.restricts_topics()
    }

    /// Returns the known answer. Without one, it denies and leaves the question open.
    pub(super) fn verdict(self: &Arc<Self>, question: Question) -> Verdict {
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        if let Some(answer) = state.answers.get_mut(&question) {
            answer.used_in_round = state.round;
            if answer.verdict == Verdict::Allowed {
                if now >= answer.at + self.recheck_after() {
                    answer.at = now;
                    tokio::spawn(self.clone().confirm(question));
                }
                return Verdict::Allowed;
            }
            if now < answer.at + DENIAL_LIFETIME {
                return answer.verdict;
            }
        }
        state.open.insert(question);
        Verdict::Denied
    }

    pub(super) fn has_open_questions(&self) -> bool {
        !self.state.lock().open.is_empty()
    }

    /// Takes the open questions, and returns a future that gets them answered.
    pub(super) fn ask_open_questions(self: &Arc<Self>) -> impl Future<Output = ()> + Send + use<> {
        let (this, open) = (self.clone(), std::mem::take(&mut self.state.lock().open));
        async move {
            let unavailable = Verdict::Unavailable(this.backend);
            let mut verdicts: BTreeMap<_, _> =
                open.iter().map(|q| (q.clone(), unavailable)).collect();
            let ask = |question: Question| {
                let this = this.clone();
                async move { (this.ask(&question).await, question) }
            };
            let questions = futures::stream::iter(open);
            let mut answers = questions.map(ask).buffer_unordered(CONCURRENCY);
            // Stop at the first failure, or every remaining question could add a timeout.
            while let Some((verdict, question)) = answers.next().await
                && verdict != unavailable
            {
                verdicts.insert(question, verdict);
            }
            this.record(verdicts);
        }
    }

    async fn confirm(self: Arc<Self>, question: Question) {
        if self.ask(&question).await == Verdict::Denied {
            self.record(BTreeMap::from([(question, Verdict::Denied)]));
        }
    }

    async fn ask(&self, question: &Question) -> Verdict {
        match self.authorizer.ask(question).await {
            Ok(()) => Verdict::Allowed,
            Err(BackendError::Refused(_)) => Verdict::Denied,
            Err(BackendError::Unavailable(reason)) => {
                let backend = self.backend;
                tracing::warn!(backend, reason, "authorization backend is unavailable");
                Verdict::Unavailable(backend)
            }
        }
    }

    fn record(&self, verdicts: BTreeMap<Question, Verdict>) {
        let (state, at) = (&mut *self.state.lock(), Instant::now());
        if state.answers.len() >= ANSWERS_MAX {
            let round = state.round;
            (state.answers).retain(|_, answer| answer.used_in_round == round);
        }
        state.round += 1;
        for (question, verdict) in verdicts {
            let answer = Answer {
                verdict,
                at,
                used_in_round: state.round,
            };
            state.answers.insert(question, answer);
        }
    }
}
