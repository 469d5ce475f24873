//! This node's proposals on their way to the leader: in order, retried until answered, applied once.
//!
//! Flow: [`Proposer::propose`] numbers a command, puts it at the end of the line, and sends what the line holds to the leader
//! if not too much is under way; what is not sent then goes in one batch when an answer comes. When something goes wrong (no
//! link, another leader, an answer that says an earlier one is missing) the line is sent again from its first unanswered
//! proposal. Numbers let the group apply each once and in order (see `dedup`), so sending again is always harmless.
//! One task looks after deadlines, pauses and changes of the leader; it is no part of the way of a proposal.
//! Invariants: what is proposed later is never applied earlier; a proposal leaves the line when answered or at its deadline; one
//! that leaves it with [`ProposeError::NoQuorum`] has never been with a leader, so that it is never applied.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use warren_model::{Command, CommandOutcome, Incarnation, NodeId};

use crate::config::ProposeError;
use crate::dedup::WINDOW;
use crate::entry::{Decision, Proposal};

/// Proposals in one batch at most: a batch becomes part of one entry, whose commands are numbered with 16 bits.
const BATCH_MAX: usize = 512;
/// Batches under way at once.
const IN_FLIGHT_MAX: usize = 16;
/// Pauses before the line is sent again: first and longest.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(100);
/// How often deadlines are looked at.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A command that was committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposed {
    /// The log index at which it was applied.
    pub index: u64,
    /// The result of applying it.
    pub outcome: CommandOutcome,
}

/// The answer that a proposal's caller waits for.
pub(crate) type ProposalReceiver = oneshot::Receiver<Result<Proposed, ProposeError>>;

/// The outcome of each proposal of a batch, or why there is no answer.
pub(crate) type BatchResult = Result<Vec<Decision>, BatchError>;

/// Why there is no answer to a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchError {
    /// No leader has got it, nor ever will.
    NotSent,
    /// A leader may have it in its log.
    Unknown,
}

/// Sends a batch to a leader within the call, so that batches arrive in order as far as they arrive, and calls back once.
pub(crate) type SendBatch = Box<
    dyn Fn(NodeId, Vec<Proposal>, Box<dyn FnOnce(BatchResult) + std::marker::Send>)
        + std::marker::Send
        + Sync,
>;

/// The line of proposals.
pub(crate) struct Proposer {
    node: NodeId,
    incarnation: Incarnation,
    queue: Mutex<ProposalQueue>,
    /// Held while batches are taken from the line and sent, so that they are sent in order.
    sending: Mutex<()>,
    /// Wakes the task.
    wake: Notify,
}

struct ProposalQueue {
    next: u64,
    pending: VecDeque<PendingProposal>,
    /// All below this have been sent in this round.
    sent: u64,
    /// Counts how often the line was sent from its beginning.
    round: u64,
    /// The node to send to; none before the start, after the end, and while no leader is known.
    leader: Option<NodeId>,
    send: Option<Arc<SendBatch>>,
    /// Nothing is sent before this.
    resume: Option<Instant>,
    backoff: Duration,
    in_flight: usize,
    stopped: bool,
}

#[derive(Debug)]
struct PendingProposal {
    sequence: u64,
    command: Command,
    proposed: Instant,
    deadline: Instant,
    /// In how many batches it went that a leader may have got.
    possible_deliveries: u32,
    /// None once answered.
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
            backoff: BACKOFF_MIN,
            in_flight: 0,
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

    /// Puts commands at the end of the line, next to each other.
    pub(crate) fn propose(
        self: &Arc<Self>,
        commands: impl IntoIterator<Item = Command>,
        timeout: Duration,
    ) -> Vec<ProposalReceiver> {
        let now = Instant::now();
        let mut queue = self.queue.lock();
        let mut receivers = Vec::new();
        for command in commands {
            let (result_tx, receiver) = oneshot::channel();
            receivers.push(receiver);
            if queue.stopped {
                // Nobody can have given up waiting yet.
                drop(result_tx.send(Err(ProposeError::Stopped)));
                continue;
            }
            let sequence = queue.next;
            queue.next += 1;
            queue.pending.push_back(PendingProposal {
                sequence,
                command,
                proposed: now,
                deadline: now + timeout,
                possible_deliveries: 0,
                result_tx: Some(result_tx),
            });
        }
        let is_first = queue.pending.len() == receivers.len();
        drop(queue);
        self.send_waiting();
        if is_first {
            // The task sleeps while the line is empty.
            self.wake.notify_one();
        }
        receivers
    }

    /// Answers everything in line, and everything that comes, with [`ProposeError::Stopped`].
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

    /// Looks after the line until [`Self::stop`].
    pub(crate) async fn run(
        self: Arc<Self>,
        mut leaders: watch::Receiver<Option<NodeId>>,
        send: SendBatch,
    ) {
        self.queue.lock().send = Some(Arc::new(send));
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
                if queue.resume.is_some_and(|at| at <= now) {
                    queue.resume = None;
                }
                let deadlines = now + DEADLINE_CHECK_INTERVAL;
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

    /// Sends what waits, as far as it may be under way.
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

    /// Answers those whose time is over.
    fn expire(&self, now: Instant) {
        let mut queue = self.queue.lock();
        queue.pending.retain_mut(|pending| {
            if pending.deadline > now {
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

impl ProposalQueue {
    /// Everything is to be sent again, after a pause or at once.
    fn start_over(&mut self, resume: Option<Instant>) {
        self.round += 1;
        self.sent = 0;
        self.resume = resume;
    }

    /// The next proposals to send, if any may be.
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

    /// Gives the answers of a batch out; false if the line must be sent again from its first unanswered proposal.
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
            let response = match decided {
                Decision::Done { index, outcome } => Ok(Proposed { index, outcome }),
                Decision::Early => {
                    complete = false;
                    continue;
                }
                Decision::Late => Err(ProposeError::Refused {
                    why: "a later start of this node proposes under its identity".into(),
                }),
            };
            if let Some(waiting) = pending.result_tx.take() {
                // The caller may have gone; what it proposed is done all the same.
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

    /// Forgets answered proposals at the front.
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

/// A batch under way. One that is dropped has failed.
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
            queue.backoff = BACKOFF_MIN;
        } else if must_resend {
            let backoff = queue.backoff;
            queue.backoff = (backoff * 2).min(BACKOFF_MAX);
            queue.start_over(Some(Instant::now() + backoff));
        }
        drop(queue);
        // Sending from here could turn one failure into the next within one call: that is left to the task.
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
