//! Sends this node's metadata proposals to the leader, in order, and retries them until they are
//! acknowledged or time out.
//!
//! [`Proposer::propose`] assigns sequence numbers, appends the commands to a queue, and sends them
//! unless too many batches are in flight. The rest is sent as one batch when a response arrives.
//! After any failure (no link, a new leader, or a gap reported by the leader), the queue is resent
//! from its first unacknowledged proposal. Resending is safe because the state machine deduplicates
//! by sequence number. A background task handles timeouts, backoff and leader changes, and is not
//! on a proposal's normal path.
//!
//! # Invariants
//! - Proposals are never applied out of order.
//! - A proposal leaves the queue when it is acknowledged or at its deadline.
//! - A proposal that fails with [`ProposeError::NoQuorum`] never reached a leader and is never
//!   applied.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use warren_model::{Backoff, Command, CommandOutcome, Incarnation, NodeId};

use crate::metadata::config::ProposeError;
use crate::metadata::dedup::WINDOW;
use crate::raft::entry::{Decision, Proposal};

/// Maximum number of proposals per batch. A batch becomes part of one entry, whose commands have
/// 16-bit positions.
const BATCH_MAX: usize = 512;
/// Maximum number of batches in flight.
const IN_FLIGHT_MAX: usize = 16;
/// Initial and maximum backoff before the queue is resent.
const BACKOFF: Backoff = Backoff::from_millis(2, 100);
/// Interval at which deadlines are checked.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// How long a proposal waits for its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProposalTimeout {
    period: Duration,
    /// How often the period may start again.
    extensions: u32,
}

impl ProposalTimeout {
    /// Ends after `period`.
    #[must_use]
    pub fn fixed(period: Duration) -> Self {
        Self {
            period,
            extensions: 0,
        }
    }

    /// Repeats `period` up to twice while the group commits other entries. Such a group is only
    /// overloaded, and a timeout would disconnect a client whose change is about to apply.
    #[must_use]
    pub fn extensible(period: Duration) -> Self {
        Self {
            period,
            extensions: 2,
        }
    }
}

/// The result of a committed proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposed {
    /// The log index at which it was applied.
    pub index: u64,
    /// The result of applying it.
    pub outcome: CommandOutcome,
}

/// Receives the result of one proposal.
pub(crate) type ProposalReceiver = oneshot::Receiver<Result<Proposed, ProposeError>>;

/// The decision on each proposal of a batch, or the reason there is none.
pub(crate) type BatchResult = Result<Vec<Decision>, BatchError>;

/// The reason a batch got no decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchError {
    /// The batch has not reached a leader and never will.
    NotSent,
    /// A leader may have appended the batch to its log.
    Unknown,
}

/// Sends a batch to a leader and calls back once with the result. It must send within the call, so
/// that batches that arrive do so in order.
pub(crate) type SendBatch =
    Box<dyn Fn(NodeId, Vec<Proposal>, Box<dyn FnOnce(BatchResult) + Send>) + Send + Sync>;

/// Queues, sends and retries this node's proposals.
pub(crate) struct Proposer {
    node: NodeId,
    incarnation: Incarnation,
    queue: Mutex<ProposalQueue>,
    /// Held while batches are taken from the queue and sent, to keep them in order.
    sending: Mutex<()>,
    /// Wakes the background task.
    wake: Notify,
}

struct ProposalQueue {
    next: u64,
    pending: VecDeque<PendingProposal>,
    /// All sequence numbers below this have been sent in the current round.
    sent: u64,
    /// Number of times the queue has been resent from the start.
    round: u64,
    /// The node to send to. `None` before the start, after the stop, and while no leader is known.
    leader: Option<NodeId>,
    send: Option<Arc<SendBatch>>,
    /// End of the current backoff. Nothing is sent before it.
    resume: Option<Instant>,
    backoff: Duration,
    in_flight: usize,
    /// See [`Proposer::pause_deadlines`].
    paused_until: Option<Instant>,
    /// This node's applied index when the pause was last extended.
    paused_at_index: u64,
    /// The value of `paused_at_index` when the current backoff ran out.
    postponed_at_index: Option<u64>,
    /// The highest index that was passed to [`Proposer::record_progress`], and when it was new.
    progress: Option<(u64, Instant)>,
    stopped: bool,
}

#[derive(Debug)]
struct PendingProposal {
    sequence: u64,
    command: Command,
    /// The user who requested the command.
    author: Option<String>,
    proposed: Instant,
    deadline: Instant,
    /// The period, and the extensions that are left.
    timeout: ProposalTimeout,
    /// Number of batches containing this proposal that a leader may have received.
    possible_deliveries: u32,
    /// `None` once the result has been delivered.
    result_tx: Option<oneshot::Sender<Result<Proposed, ProposeError>>>,
}

impl Proposer {
    pub(crate) fn new(node: NodeId, incarnation: Incarnation) -> Arc<Self> {
        let queue = ProposalQueue {
            next: 1,
            pending: VecDeque::new(),
            sent: 0,
            round: 0,
            leader: None,
            send: None,
            resume: None,
            backoff: BACKOFF.min,
            in_flight: 0,
            paused_until: None,
            paused_at_index: 0,
            postponed_at_index: None,
            progress: None,
            stopped: false,
        };
        Arc::new(Self {
            node,
            incarnation,
            queue: Mutex::new(queue),
            sending: Mutex::default(),
            wake: Notify::new(),
        })
    }

    /// Appends `commands` to the queue with consecutive sequence numbers.
    pub(crate) fn propose(
        self: &Arc<Self>,
        commands: impl IntoIterator<Item = Command>,
        timeout: Duration,
    ) -> Vec<ProposalReceiver> {
        self.propose_as(None, commands, ProposalTimeout::fixed(timeout))
    }

    /// Returns the author of a proposal that still awaits its result.
    pub(crate) fn author(&self, sequence: u64) -> Option<String> {
        self.queue.lock().find(sequence)?.author.clone()
    }

    /// Like [`Self::propose`], and remembers the user who requested the commands.
    pub(crate) fn propose_as(
        self: &Arc<Self>,
        author: Option<&str>,
        commands: impl IntoIterator<Item = Command>,
        timeout: ProposalTimeout,
    ) -> Vec<ProposalReceiver> {
        let now = Instant::now();
        let mut queue = self.queue.lock();
        let (mut receivers, start) = (Vec::new(), queue.end_of_pause(now));
        for command in commands {
            let (result_tx, receiver) = oneshot::channel();
            receivers.push(receiver);
            if queue.stopped {
                // Cannot fail: the receiver has not been handed out yet.
                drop(result_tx.send(Err(ProposeError::Stopped)));
                continue;
            }
            let sequence = queue.next;
            queue.next += 1;
            queue.pending.push_back(PendingProposal {
                sequence,
                command,
                author: author.map(str::to_owned),
                proposed: now,
                deadline: start + timeout.period,
                timeout,
                possible_deliveries: 0,
                result_tx: Some(result_tx),
            });
        }
        let is_first = queue.pending.len() == receivers.len();
        drop(queue);
        self.send_waiting();
        if is_first {
            // The background task sleeps while the queue is empty.
            self.wake.notify_one();
        }
        receivers
    }

    /// Stops the clock of all proposals for `period`, because their results wait for a large entry.
    pub(crate) fn pause_deadlines(&self, period: Duration, applied_index: u64) {
        let (now, mut queue) = (Instant::now(), self.queue.lock());
        queue.paused_at_index = applied_index;
        let extension = (now + period).saturating_duration_since(queue.end_of_pause(now));
        queue.paused_until = queue.paused_until.max(Some(now + period));
        for pending in &mut queue.pending {
            pending.deadline += extension;
        }
    }

    /// Records the index that this node has applied while it holds its lease.
    pub(crate) fn record_progress(&self, applied_index: u64) {
        let progress = &mut self.queue.lock().progress;
        if progress.is_none_or(|(index, _)| index < applied_index) {
            *progress = Some((applied_index, Instant::now()));
        }
    }

    /// Fails all queued and future proposals with [`ProposeError::Stopped`].
    pub(crate) fn stop(&self) {
        let mut queue = self.queue.lock();
        queue.stopped = true;
        for pending in queue.pending.drain(..) {
            if let Some(result_tx) = pending.result_tx {
                drop(result_tx.send(Err(ProposeError::Stopped)));
            }
        }
        drop(queue);
        self.wake.notify_one();
    }

    /// Allows proposals to be sent. Until then they only wait for their deadlines.
    pub(crate) fn start_sending(&self, send: SendBatch) {
        self.queue.lock().send = Some(Arc::new(send));
        self.wake.notify_one();
    }

    /// Runs the background task until [`Self::stop`].
    pub(crate) async fn run(self: Arc<Self>, mut leaders: watch::Receiver<Option<NodeId>>) {
        loop {
            let now = Instant::now();
            let leader = *leaders.borrow_and_update();
            self.expire(now);
            let next = {
                let mut queue = self.queue.lock();
                if queue.stopped {
                    return;
                }
                if queue.leader != leader {
                    queue.leader = leader;
                    queue.start_over(None);
                }
                let deadlines = now + DEADLINE_CHECK_INTERVAL;
                if queue.resume.is_some_and(|at| at <= now) {
                    queue.resume = queue.postpone_resend(now).then_some(deadlines);
                }
                (!queue.pending.is_empty())
                    .then(|| queue.resume.map_or(deadlines, |at| at.min(deadlines)))
            };
            self.send_waiting();
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                Ok(()) = leaders.changed() => {}
                () = tokio::time::sleep_until(next.unwrap_or(now)), if next.is_some() => {}
            }
        }
    }

    /// Sends queued proposals, up to the in-flight limit.
    fn send_waiting(self: &Arc<Self>) {
        let _in_order = self.sending.lock();
        loop {
            let (send, leader, round, batch) = {
                let mut queue = self.queue.lock();
                let (Some(send), Some(leader), None) =
                    (queue.send.clone(), queue.leader, queue.resume)
                else {
                    return;
                };
                if queue.in_flight >= IN_FLIGHT_MAX {
                    return;
                }
                let Some(batch) = queue.next_batch(self.node, self.incarnation) else {
                    return;
                };
                queue.in_flight += 1;
                (send, leader, queue.round, batch)
            };
            let sequences: Vec<u64> = batch.iter().map(|proposal| proposal.sequence).collect();
            let flight = InFlightBatch {
                proposer: Arc::clone(self),
                round,
                completed: false,
            };
            send(
                leader,
                batch,
                Box::new(move |result| flight.complete(&sequences, result)),
            );
        }
    }

    /// Fails the proposals whose deadline has passed.
    fn expire(&self, now: Instant) {
        let mut queue = self.queue.lock();
        let progressed_at = queue.progress.map(|(_, at)| at);
        queue.pending.retain_mut(|pending| {
            if pending.deadline > now || progressed_at.is_some_and(|at| pending.try_extend(at)) {
                return true;
            }
            let waited = pending.deadline - pending.proposed;
            let error = if pending.possible_deliveries > 0 {
                ProposeError::TimedOut { waited }
            } else {
                ProposeError::NoQuorum { waited }
            };
            if let Some(result_tx) = pending.result_tx.take() {
                drop(result_tx.send(Err(error)));
            }
            false
        });
        queue.trim();
    }
}

impl PendingProposal {
    /// Starts the timeout again if a leader may have the proposal, and the group has committed an entry
    /// during the timeout. Its first tenth does not count, because progress is recorded with a delay.
    fn try_extend(&mut self, progressed_at: Instant) -> bool {
        let may_extend = self.possible_deliveries > 0
            && self.timeout.extensions > 0
            && progressed_at + self.timeout.period * 9 / 10 > self.deadline;
        if may_extend {
            self.timeout.extensions -= 1;
            self.deadline += self.timeout.period;
        }
        may_extend
    }
}

impl ProposalQueue {
    /// Returns when the proposals' clock runs again, which is `now` if it is running.
    fn end_of_pause(&self, now: Instant) -> Instant {
        self.paused_until.map_or(now, |until| until.max(now))
    }

    /// Returns whether the resend waits for a large entry. That entry may be one of the proposals, and
    /// would be logged again. The wait ends with that entry, because further ones may follow forever.
    fn postpone_resend(&mut self, now: Instant) -> bool {
        let awaited = *self.postponed_at_index.get_or_insert(self.paused_at_index);
        let mut pending = self.pending.iter();
        self.end_of_pause(now) > now
            && awaited == self.paused_at_index
            && pending.any(|pending| pending.possible_deliveries > 0)
    }

    /// Schedules the whole queue to be resent, at `resume` or immediately.
    fn start_over(&mut self, resume: Option<Instant>) {
        self.round += 1;
        self.sent = 0;
        self.resume = resume;
        self.postponed_at_index = None;
    }

    /// Returns the next batch to send, if there is one within the window.
    fn next_batch(&mut self, node: NodeId, incarnation: Incarnation) -> Option<Vec<Proposal>> {
        self.trim();
        let completed_below = self.pending.front()?.sequence;
        let from = self
            .pending
            .partition_point(|pending| pending.sequence < self.sent);
        let batch: Vec<Proposal> = self
            .pending
            .iter_mut()
            .skip(from)
            .take_while(|pending| pending.sequence < completed_below + WINDOW)
            .filter(|pending| pending.result_tx.is_some())
            .take(BATCH_MAX)
            .map(|pending| {
                pending.possible_deliveries += 1;
                Proposal {
                    node,
                    incarnation,
                    sequence: pending.sequence,
                    completed_below,
                    command: pending.command.clone(),
                }
            })
            .collect();
        self.sent = batch.last()?.sequence + 1;
        Some(batch)
    }

    /// Delivers a batch's results to the callers. Returns false if the queue must be resent from
    /// its first unacknowledged proposal.
    fn take_decisions(&mut self, sequences: &[u64], result: BatchResult) -> bool {
        let results = match result {
            Ok(results) if results.len() == sequences.len() => results,
            Err(BatchError::NotSent) => {
                for sequence in sequences {
                    if let Some(pending) = self.find(*sequence) {
                        pending.possible_deliveries -= 1;
                    }
                }
                return false;
            }
            Ok(_) | Err(BatchError::Unknown) => return false,
        };
        let mut complete = true;
        for (sequence, decided) in sequences.iter().zip(results) {
            let Some(pending) = self.find(*sequence) else {
                continue;
            };
            debug_assert!(
                pending.possible_deliveries > 0,
                "a proposal that could fail with `NoQuorum` must not have reached a leader"
            );
            let response = match decided {
                Decision::Done { index, outcome } => Ok(Proposed { index, outcome }),
                Decision::Early => {
                    complete = false;
                    continue;
                }
                Decision::Late => Err(ProposeError::Refused {
                    reason: "a newer incarnation of this node is proposing with this node's id"
                        .into(),
                }),
            };
            if let Some(waiting) = pending.result_tx.take() {
                // The caller may have dropped its future; the proposal is applied regardless.
                drop(waiting.send(response));
            }
        }
        self.trim();
        complete
    }

    fn find(&mut self, sequence: u64) -> Option<&mut PendingProposal> {
        let at = self
            .pending
            .partition_point(|pending| pending.sequence < sequence);
        self.pending
            .get_mut(at)
            .filter(|pending| pending.sequence == sequence)
    }

    /// Removes completed proposals from the front of the queue.
    fn trim(&mut self) {
        while self
            .pending
            .front()
            .is_some_and(|pending| pending.result_tx.is_none())
        {
            self.pending.pop_front();
        }
    }
}

/// Guard for an in-flight batch. Dropping it without a result counts as a failure.
struct InFlightBatch {
    proposer: Arc<Proposer>,
    round: u64,
    completed: bool,
}

impl InFlightBatch {
    fn complete(mut self, sequences: &[u64], result: BatchResult) {
        self.completed = true;
        self.end(sequences, result);
    }

    fn end(&self, sequences: &[u64], result: BatchResult) {
        let proposer = &self.proposer;
        let mut queue = proposer.queue.lock();
        queue.in_flight -= 1;
        let decided = queue.take_decisions(sequences, result);
        let (has_unsent, must_resend) = (
            queue
                .pending
                .back()
                .is_some_and(|pending| pending.sequence >= queue.sent),
            !decided && self.round == queue.round,
        );
        if decided {
            queue.backoff = BACKOFF.min;
        } else if must_resend {
            let backoff = queue.backoff;
            queue.backoff = BACKOFF.after(backoff);
            queue.start_over(Some(Instant::now() + backoff));
        }
        drop(queue);
        // Leave sending to the background task. Sending from here could fail immediately and
        // recurse.
        if has_unsent || must_resend {
            proposer.wake.notify_one();
        }
    }
}

impl Drop for InFlightBatch {
    fn drop(&mut self) {
        if !self.completed {
            self.end(&[], Err(BatchError::Unknown));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    const NOTICE_INTERVAL: Duration = Duration::from_millis(250);

    /// Returns how often a proposal was sent, whose first batch failed with `error`, while this node
    /// received a notice of a large entry at each of these applied indexes.
    async fn sends_during_notices(error: BatchError, indexes: [u64; 4]) -> usize {
        let proposer = Proposer::new(NodeId(1), Incarnation(1));
        let sends = Arc::new(AtomicUsize::new(0));
        let (counter, unanswered) = (Arc::clone(&sends), Mutex::new(Vec::new()));
        proposer.start_sending(Box::new(move |_, _, respond| {
            match counter.fetch_add(1, Ordering::Relaxed) {
                0 => respond(Err(error)),
                _ => unanswered.lock().push(respond),
            }
        }));
        let (_leader, leaders) = watch::channel(Some(NodeId(2)));
        let _results = proposer.propose([Command::Barrier], Duration::from_secs(10));
        let notices = async {
            for index in indexes {
                proposer.pause_deadlines(NOTICE_INTERVAL * 3, index);
                tokio::time::sleep(NOTICE_INTERVAL).await;
            }
            proposer.stop();
        };
        tokio::join!(notices, Arc::clone(&proposer).run(leaders));
        sends.load(Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn resend_waits_for_one_large_entry_but_not_for_a_series() {
        let unknown = BatchError::Unknown;
        assert_eq!(sends_during_notices(unknown, [7, 7, 7, 7]).await, 1);
        assert_eq!(sends_during_notices(unknown, [7, 8, 9, 10]).await, 2);
    }

    /// Returns the failure of an unanswered proposal while this node applies an entry every second
    /// for `busy_seconds`, or only the one that precedes the proposal.
    async fn failure_after_progress(
        timeout: ProposalTimeout,
        leader: Option<NodeId>,
        busy_seconds: u64,
    ) -> ProposeError {
        let proposer = Proposer::new(NodeId(1), Incarnation(1));
        let unanswered = Mutex::new(Vec::new());
        proposer.start_sending(Box::new(move |_, _, respond| {
            unanswered.lock().push(respond);
        }));
        let (_leader, leaders) = watch::channel(leader);
        let mut results = proposer.propose_as(None, [Command::Barrier], timeout);
        let progress = async {
            for second in 0..60 {
                tokio::time::sleep(Duration::from_millis(200)).await;
                proposer.record_progress(second.min(busy_seconds));
                tokio::time::sleep(Duration::from_millis(800)).await;
            }
            proposer.stop();
        };
        tokio::join!(progress, Arc::clone(&proposer).run(leaders));
        results.remove(0).await.unwrap().unwrap_err()
    }

    #[tokio::test(start_paused = true)]
    async fn proposal_waits_longer_while_the_group_commits() {
        let period = Duration::from_secs(10);
        let (fixed, extensible) = (
            ProposalTimeout::fixed(period),
            ProposalTimeout::extensible(period),
        );
        for (timeout, busy_seconds, periods) in [
            (fixed, 60, 1),
            (extensible, 0, 1),
            (extensible, 5, 2),
            (extensible, 60, 3),
        ] {
            let failure = failure_after_progress(timeout, Some(NodeId(2)), busy_seconds).await;
            let waited = period * periods;
            assert_eq!(failure, ProposeError::TimedOut { waited });
        }
        let failure = failure_after_progress(extensible, None, 60).await;
        assert_eq!(failure, ProposeError::NoQuorum { waited: period });
    }

    #[tokio::test(start_paused = true)]
    async fn unsent_proposal_does_not_wait_for_a_large_entry() {
        assert_eq!(sends_during_notices(BatchError::NotSent, [7; 4]).await, 2);
    }
}
