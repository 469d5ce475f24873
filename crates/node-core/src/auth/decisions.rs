//! The answers that a remote authorizer has given about one principal.
//!
//! Permission checks are synchronous. A check that finds no valid answer here fails, and leaves an
//! *open question*. The caller has the open questions answered and then repeats the check.
//!
//! Invariants:
//! - An expired answer is not used again before the service has been asked.
//! - If the service fails, the previous answer stands, so an outage does not interrupt established
//!   work. While the service hangs, such answers are confirmed in the background.
//! - A new question that the service cannot answer is denied.
//! - Answers expire only in [`Decisions::expire`], so consecutive checks agree with each other.

use crate::tasks;
use futures::StreamExt as _;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_auth::{Authorizer, BackendError, Question};

/// With this many answers, those that the latest checks did not use are discarded.
const ANSWERS_MAX: usize = 4096;
/// How long a denial is kept.
const DENIAL_LIFETIME: Duration = Duration::from_secs(2);
/// Minimum lifetime of an answer. The check that waited for it must still find it.
const LIFETIME_MIN: Duration = Duration::from_secs(1);
/// A service that takes this long to fail is considered to hang.
const HANG_THRESHOLD: Duration = Duration::from_secs(1);
/// An answer does not age during this many further rounds. A check may need one round for each of
/// its questions, and would never finish if its first answer expired before its last arrived.
const ROUNDS_PER_CHECK_MAX: u64 = 16;
/// Maximum number of questions in flight for one check.
const CONCURRENCY: usize = 8;

/// The result of a permission check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Allowed,
    Denied,
    /// Denied by a response that may not be the service's decision.
    Rejected,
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

impl Verdict {
    fn is_unavailable(self) -> bool {
        matches!(self, Self::Unavailable(_))
    }
}

#[derive(Debug)]
pub(super) struct Decisions {
    backend: &'static str,
    authorizer: Arc<dyn Authorizer>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    answers: BTreeMap<Question, Answer>,
    open: BTreeSet<Question>,
    /// Counts the batches of questions that were answered.
    round: u64,
    /// The time of the latest call of [`Decisions::expire`].
    now: Instant,
    /// When the first of the verdicts that were returned in this generation expires.
    generation_ends_at: Option<Instant>,
    generation: u64,
    /// Until then, checks do not wait for the confirmation of an expired answer.
    hangs_until: Option<Instant>,
}

#[derive(Debug)]
struct Answer {
    verdict: Verdict,
    expires_at: Instant,
    recorded_in_round: u64,
    used_in_round: u64,
}

/// A verdict from the service, and when it expires.
type Reply = (Verdict, Instant);

impl Decisions {
    pub(super) fn new(backend: &'static str, authorizer: Arc<dyn Authorizer>) -> Self {
        let state = State {
            answers: BTreeMap::new(),
            open: BTreeSet::new(),
            round: 0,
            now: Instant::now(),
            generation_ends_at: None,
            generation: 0,
            hangs_until: None,
        };
        Self {
            backend,
            authorizer,
            state: Mutex::new(state),
        }
    }

    pub(super) fn restricts_topics(&self) -> bool {
        self.authorizer.restricts_topics()
    }

    /// Lets the answers expire that are due at `now`. Returns a number that increases whenever a
    /// verdict that was returned earlier has expired.
    pub(super) fn expire(&self, now: Instant) -> u64 {
        let mut state = self.state.lock();
        state.now = state.now.max(now);
        if state.generation_ends_at.take_if(|at| *at <= now).is_some() {
            state.generation += 1;
        }
        state.generation
    }

    /// Returns the valid answer. Without one, it denies and leaves the question open.
    pub(super) fn verdict(self: &Arc<Self>, question: Question) -> Verdict {
        let state = &mut *self.state.lock();
        let now = state.now;
        if let Some(answer) = state.answers.get_mut(&question) {
            answer.used_in_round = state.round;
            let hangs = state.hangs_until.is_some_and(|until| now < until);
            if hangs && answer.expires_at <= now && !answer.verdict.is_unavailable() {
                answer.expires_at = now + self.lifetime();
                tasks::spawn(self.clone().confirm(question.clone()));
            }
            if now < answer.expires_at {
                let ends_at = match answer.verdict {
                    Verdict::Allowed => answer.expires_at,
                    // A route that skips a queue need not be rebuilt as often as a denial expires.
                    Verdict::Denied | Verdict::Rejected | Verdict::Unavailable(_) => {
                        now + self.lifetime()
                    }
                };
                let earliest = state.generation_ends_at.get_or_insert(ends_at);
                *earliest = ends_at.min(*earliest);
                return answer.verdict;
            }
        }
        state.open.insert(question);
        Verdict::Denied
    }

    pub(super) fn has_open_questions(&self) -> bool {
        !self.state.lock().open.is_empty()
    }

    /// Returns whether a question is currently denied only because the service has failed.
    pub(super) fn is_unavailable(&self) -> bool {
        let state = self.state.lock();
        let mut answers = state.answers.values();
        answers.any(|answer| answer.verdict.is_unavailable() && state.now < answer.expires_at)
    }

    /// Takes the open questions, and returns a future that gets them answered.
    pub(super) fn ask_open_questions(self: &Arc<Self>) -> impl Future<Output = ()> + Send + use<> {
        let (this, open) = (self.clone(), std::mem::take(&mut self.state.lock().open));
        let started = Instant::now();
        async move {
            let unanswered = (Verdict::Unavailable(this.backend), started);
            let mut replies: BTreeMap<_, _> =
                open.iter().map(|q| (q.clone(), unanswered)).collect();
            let ask = |question: Question| {
                let this = this.clone();
                async move { (this.ask(&question).await, question) }
            };
            let questions = futures::stream::iter(open);
            let mut answers = questions.map(ask).buffer_unordered(CONCURRENCY);
            // Stop if the service hangs, or every remaining question could add a timeout.
            while let Some((Some(reply), question)) = answers.next().await {
                replies.insert(question, reply);
            }
            this.record(replies, started.elapsed());
        }
    }

    async fn confirm(self: Arc<Self>, question: Question) {
        if let Some(reply) = self.ask(&question).await {
            self.record(BTreeMap::from([(question, reply)]), Duration::ZERO);
        }
    }

    /// Asks the service. Returns `None` if it hangs.
    async fn ask(&self, question: &Question) -> Option<Reply> {
        let started = Instant::now();
        let result = self.authorizer.ask(question).await;
        let (now, took) = (Instant::now(), started.elapsed());
        let (verdict, lifetime) = match result {
            Ok(lifetime) => (Verdict::Allowed, lifetime),
            Err(BackendError::Refused(_)) => (Verdict::Denied, DENIAL_LIFETIME),
            Err(BackendError::Rejected(_)) => (Verdict::Rejected, DENIAL_LIFETIME),
            Err(BackendError::Unavailable(reason)) => {
                let backend = self.backend;
                tracing::warn!(backend, reason, "authorization backend is unavailable");
                (Verdict::Unavailable(backend), Duration::ZERO)
            }
        };
        let hangs = verdict.is_unavailable() && took >= HANG_THRESHOLD;
        // The period lasts until the next confirmation of an answer in use has failed too.
        self.state.lock().hangs_until = hangs.then(|| now + self.lifetime() + 2 * took);
        (!hangs).then_some((verdict, now + lifetime))
    }

    /// Stores the replies of a round, for which a check has `waited`.
    fn record(&self, replies: BTreeMap<Question, Reply>, waited: Duration) {
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        let round = state.round;
        if state.answers.len() >= ANSWERS_MAX {
            state
                .answers
                .retain(|_, answer| answer.used_in_round == round);
        }
        for answer in state.answers.values_mut() {
            if round - answer.recorded_in_round < ROUNDS_PER_CHECK_MAX {
                answer.expires_at += waited;
            }
        }
        state.round += 1;
        for (question, reply) in replies {
            let previous = state.answers.get(&question).map(|answer| answer.verdict);
            let (verdict, expires_at) = match previous.filter(|verdict| !verdict.is_unavailable()) {
                Some(previous) if reply.0.is_unavailable() => (previous, now + self.lifetime()),
                Some(_) | None => reply,
            };
            let answer = Answer {
                verdict,
                expires_at: expires_at.max(now + LIFETIME_MIN),
                recorded_in_round: state.round,
                used_in_round: state.round,
            };
            state.answers.insert(question, answer);
        }
    }

    fn lifetime(&self) -> Duration {
        self.authorizer.recheck_after().max(LIFETIME_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::BoxFuture;
    use tokio::time::sleep;

    const SECOND: Duration = Duration::from_secs(1);
    const LIFETIME: Duration = Duration::from_secs(3);
    const DENY: BackendError = BackendError::Refused(String::new());
    const FAIL: BackendError = BackendError::Unavailable(String::new());

    /// A service that gives one answer to every question, after a delay.
    #[derive(Debug)]
    struct Service(Mutex<(Result<Duration, BackendError>, Duration)>);

    impl Authorizer for Service {
        fn ask<'a>(&'a self, _: &'a Question) -> BoxFuture<'a, Result<Duration, BackendError>> {
            let (answer, delay) = self.0.lock().clone();
            Box::pin(async move {
                sleep(delay).await;
                answer
            })
        }

        fn recheck_after(&self) -> Duration {
            LIFETIME
        }

        fn restricts_topics(&self) -> bool {
            false
        }
    }

    fn service(delay: Duration) -> (Arc<Service>, Arc<Decisions>) {
        let service = Arc::new(Service(Mutex::new((Ok(LIFETIME), delay))));
        (service.clone(), Arc::new(Decisions::new("http", service)))
    }

    /// Checks the names one after another, as a connection does. Returns the first refusal.
    async fn check(decisions: &Arc<Decisions>, names: &str) -> Verdict {
        for _ in 0..50 {
            decisions.expire(Instant::now());
            let verdict = |name: char| decisions.verdict(Question::Vhost(name.into()));
            let refusal = names.chars().map(verdict).find(|v| *v != Verdict::Allowed);
            if !decisions.has_open_questions() {
                return refusal.unwrap_or(Verdict::Allowed);
            }
            decisions.ask_open_questions().await;
        }
        panic!("the check does not finish");
    }

    #[tokio::test(start_paused = true)]
    async fn expired_grant_is_not_used_again() {
        let (service, decisions) = service(Duration::ZERO);
        assert_eq!(check(&decisions, "a").await, Verdict::Allowed);
        service.0.lock().0 = Err(DENY);
        sleep(LIFETIME - SECOND).await;
        assert_eq!(check(&decisions, "a").await, Verdict::Allowed);
        assert_eq!(decisions.expire(Instant::now()), 0);
        sleep(SECOND).await;
        assert_eq!(decisions.expire(Instant::now()), 1, "routes are dropped");
        assert_eq!(check(&decisions, "a").await, Verdict::Denied);
    }

    #[tokio::test(start_paused = true)]
    async fn check_finishes_although_service_is_slower_than_lifetime() {
        let (_, decisions) = service(2 * LIFETIME);
        assert_eq!(check(&decisions, "abcd").await, Verdict::Allowed);
    }

    #[tokio::test(start_paused = true)]
    async fn new_questions_do_not_keep_a_grant_alive() {
        let (_, decisions) = service(SECOND);
        check(&decisions, "a").await;
        for name in 'b'..='z' {
            check(&decisions, &name.to_string()).await;
        }
        assert_eq!(
            decisions.verdict(Question::Vhost("a".into())),
            Verdict::Denied
        );
    }

    #[tokio::test(start_paused = true)]
    async fn outage_keeps_grants_and_delays_only_one_check() {
        for delay in [Duration::ZERO, 4 * SECOND] {
            let (service, decisions) = service(Duration::ZERO);
            check(&decisions, "ab").await;
            *service.0.lock() = (Err(FAIL), delay);
            let started = Instant::now();
            for _ in 0..60 {
                sleep(SECOND).await;
                assert_eq!(check(&decisions, "ab").await, Verdict::Allowed);
            }
            assert_eq!(started.elapsed(), 60 * SECOND + delay);
            assert_eq!(check(&decisions, "c").await, Verdict::Unavailable("http"));
            assert!(decisions.is_unavailable());
            *service.0.lock() = (Err(DENY), Duration::ZERO);
            sleep(20 * SECOND).await;
            assert_eq!(check(&decisions, "a").await, Verdict::Denied);
        }
    }
}
