//! The queue in which an exchange link's messages collect upstream, and its replacement when the
//! upstream's queue arguments change.
//!
//! A queue's arguments are fixed, so a link alternates between two names. It declares the new
//! queue, binds it, and only then unbinds the *retired* one. It consumes the retired queue's
//! backlog first, and deletes that queue once it has stayed empty for [`GRACE`].
//!
//! Invariant: a gate always has a queue, and every step can be repeated after a crash.

use super::exchange::COMMAND_CHANNEL;
use super::pump::Pump;
use crate::client::{Connection, passive_queue, short, table};
use crate::status::Failure;
use std::time::Duration;
use tokio::time::Instant;
use warren_amqp091::{
    PRECONDITION_FAILED, QueueBind, QueueDeclare, QueueDelete, QueueUnbind, ShortStr,
};
use warren_amqp091_client::CHANNEL;

/// The suffix of the second name. A cluster's name can end in a digit, but hardly in this.
const SUFFIX: &str = " *";
/// How long messages that were routed before the unbind may take to reach the retired queue.
const GRACE: Duration = Duration::from_secs(5);

pub(super) struct UpstreamQueues {
    names: [String; 2],
    /// The index of the queue that receives new messages.
    current: usize,
    /// Whether that queue has other arguments than it should, because a second edit came before the
    /// retired queue was deleted.
    is_outdated: bool,
    /// Present while the other queue exists.
    retirement: Option<Retirement>,
}

struct Retirement {
    has_backlog: bool,
    idle_since: Instant,
    /// Whether a request for the retired queue's counts is in flight.
    is_counting: bool,
}

/// A queue that exists.
#[derive(Clone, Copy)]
struct Found {
    has_arguments: bool,
    ready: u32,
}

impl UpstreamQueues {
    pub(super) fn new(base_name: String) -> Self {
        let second = format!("{base_name}{SUFFIX}");
        Self {
            names: [base_name, second],
            current: 0,
            is_outdated: false,
            retirement: None,
        }
    }

    pub(super) fn base_name(&self) -> &str {
        &self.names[0]
    }

    pub(super) fn current(&self) -> &str {
        &self.names[self.current]
    }

    pub(super) fn retired(&self) -> Option<&str> {
        self.retirement
            .as_ref()
            .map(|_| self.names[1 - self.current].as_str())
    }

    /// Returns the queue to consume.
    pub(super) fn consumed(&self) -> &str {
        let has_backlog = self
            .retirement
            .as_ref()
            .is_some_and(|retired| retired.has_backlog);
        &self.names[self.current ^ usize::from(has_backlog)]
    }

    /// Returns whether [`Self::declare`] would now replace the current queue.
    pub(super) fn needs_replacement(&self) -> bool {
        self.is_outdated && self.retirement.is_none()
    }

    /// Finds or declares the current queue.
    pub(super) async fn declare(
        &mut self,
        upstream: &mut Connection,
        arguments: &[u8],
    ) -> Result<(), Failure> {
        let declare = |index: usize| QueueDeclare {
            queue: short(&self.names[index]),
            durable: true,
            arguments: table(arguments),
            ..QueueDeclare::default()
        };
        let mut found = [None; 2];
        for (index, found) in found.iter_mut().enumerate() {
            if let Some(counts) = upstream.queue_counts(declare(index).queue).await? {
                let reply = upstream
                    .try_call(declare(index), PRECONDITION_FAILED)
                    .await?;
                *found = Some(Found {
                    has_arguments: reply.is_some(),
                    ready: counts.ready,
                });
            }
        }
        let current = choose(found);
        if found[current].is_none() {
            upstream.call(CHANNEL, declare(current)).await?;
        }
        let is_outdated = found[current].is_some_and(|queue| !queue.has_arguments);
        (self.current, self.is_outdated) = (current, is_outdated);
        self.retirement = found[1 - current].map(|_| Retirement {
            has_backlog: true,
            idle_since: Instant::now(),
            is_counting: false,
        });
        Ok(())
    }

    /// Makes an existing gate route to the current queue instead of the retired one. A message
    /// between the two requests reaches both.
    pub(super) async fn redirect(
        &self,
        upstream: &mut Connection,
        gate: &str,
    ) -> Result<(), Failure> {
        let Some(retired) = self.retired() else {
            return Ok(());
        };
        let bind = QueueBind {
            queue: short(self.current()),
            exchange: short(gate),
            ..QueueBind::default()
        };
        upstream.call(CHANNEL, bind).await?;
        let unbind = QueueUnbind {
            queue: short(retired),
            exchange: short(gate),
            ..QueueUnbind::default()
        };
        upstream.call(CHANNEL, unbind).await.map(drop)
    }

    /// Takes the next step towards deleting the retired queue. `tag` is the consumer's.
    pub(super) fn retire(&mut self, pump: &mut Pump, tag: &str) {
        let Some(retirement) = &mut self.retirement else {
            return;
        };
        let [current, retired] = [self.current, 1 - self.current].map(|at| short(&self.names[at]));
        let mut is_done = false;
        if let Some(counts) = pump.source_counts.take() {
            retirement.is_counting = false;
            if std::mem::replace(&mut retirement.has_backlog, counts.ready > 0)
                != (counts.ready > 0)
            {
                pump.cancel();
            }
            // A consumer, or one that this link has just cancelled, may hold unacknowledged messages.
            if counts.ready > 0 || counts.consumers > 0 || !pump.is_consuming() {
                retirement.idle_since = Instant::now();
            }
            is_done = retirement.idle_since.elapsed() >= GRACE;
        }
        let Some(upstream) = &mut pump.source else {
            return;
        };
        if is_done {
            upstream.send(COMMAND_CHANNEL, deletion(retired));
            self.retirement = None;
        } else if !std::mem::replace(&mut retirement.is_counting, true) {
            // The request for the current queue keeps it from expiring while it has no consumer.
            for queue in [current, retired] {
                upstream.send(COMMAND_CHANNEL, passive_queue(queue));
            }
        }
        if pump.may_consume() {
            pump.request_consume(self.consumed(), tag, &[]);
        }
    }

    /// Returns one of the two queues that has ready messages.
    pub(super) async fn with_backlog(
        &self,
        upstream: &mut Connection,
    ) -> Result<Option<&str>, Failure> {
        for name in &self.names {
            let counts = upstream.queue_counts(short(name)).await?;
            if counts.is_some_and(|counts| counts.ready > 0) {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Deletes both queues.
    pub(super) async fn delete(&self, upstream: &mut Connection) -> Result<(), Failure> {
        for name in &self.names {
            upstream.call(CHANNEL, deletion(short(name))).await?;
        }
        Ok(())
    }
}

pub(super) fn deletion(queue: ShortStr<'_>) -> QueueDelete<'_> {
    QueueDelete {
        queue,
        ..QueueDelete::default()
    }
}

/// Returns the index of the queue that should receive new messages.
fn choose(found: [Option<Found>; 2]) -> usize {
    let fits = |queue: Option<Found>| queue.is_some_and(|queue| queue.has_arguments);
    match found {
        [first, _] if fits(first) => 0,
        [_, second] if fits(second) => 1,
        [None, _] => 0,
        [Some(_), None] => 1,
        // The shorter queue is retired, so that its name is free sooner.
        [Some(first), Some(second)] => usize::from(second.ready > first.ready),
    }
}
