//! Operators' work on a queue's messages, wherever the queue is led: looking at them, pausing the
//! queue, and moving, returning or deleting messages.
//!
//! A message that is moved is first given to its target, and removed once that has it: after a
//! failure it may be in both queues, never in none.

use crate::access::audit::Who;
use crate::access::permissions::{Access, Permissions};
use crate::node::COMMAND_DEADLINE;
use crate::node::Node;
use crate::sessions::connection::Inbox;
use crate::sessions::publisher::courier::{Courier, Fate, Parcel};
use crate::wire::{Answer, Ask, Cursor, Found, Operation, Question, Shelf, ToOwner, ToSession};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use warren_model::{Level, QueueRef, Refusal, SessionId};

/// Between tries to find a queue's leader.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Why an operation was not done, or is not known to be.
#[derive(Debug, thiserror::Error)]
pub enum ShelfError {
    /// The cluster is being upgraded.
    #[error("this takes a newer release on all nodes")]
    Level,
    /// The queue is gone.
    #[error("the queue was deleted meanwhile")]
    Deleted,
    /// Its leader has not answered.
    #[error("the queue's owner did not answer in time; look whether it was done")]
    Unanswered,
    /// A target has not taken a message.
    #[error(
        "a target queue is full or out of reach; the messages that it did not take stay where they were"
    )]
    NotTaken,
}

/// The queue of this name, for a user who may read from it, or configure it.
///
/// # Errors
/// 403 without that permission, 404 without the queue, 405 if it belongs to a connection.
pub fn find(
    node: &Node,
    who: &Who,
    vhost: &str,
    name: &str,
    configures: bool,
) -> Result<QueueRef, Refusal> {
    let table = node.metadata().table().read();
    let access = if configures {
        Access::Configure
    } else {
        Access::Read
    };
    Permissions::default().check(&table, &who.user, vhost, access, "queue", name)?;
    let view = table.check_passive_queue(vhost, name, node.own_session())?;
    Ok(QueueRef {
        id: view.id,
        place: view.place,
    })
}

/// Deliveries from a queue wait from now on, or go on.
///
/// # Errors
/// See [`ShelfError`].
pub async fn pause(node: &Arc<Node>, queue: QueueRef, paused: bool) -> Result<(), ShelfError> {
    operate(node, queue, Operation::Pause(paused))
        .await
        .map(drop)
}

/// The place that a [`Walk`] has come to, from which a later request can go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bookmark {
    behind: Option<Cursor>,
    /// Messages from this position on came later.
    end: Option<u64>,
}

impl Bookmark {
    /// Before the first message.
    pub const START: Self = Self {
        behind: None,
        end: None,
    };

    /// Reads the form that [`Bookmark::text`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.splitn(4, '_');
        let behind = Cursor {
            rank: numbers.next()?.parse().ok()?,
            due_ms: numbers.next()?.parse().ok()?,
            position: numbers.next()?.parse().ok()?,
        };
        Some(Self {
            behind: Some(behind),
            end: Some(numbers.next()?.parse().ok()?),
        })
    }

    /// The form for a URL. None at the start.
    pub fn text(&self) -> Option<String> {
        let (at, end) = self.behind.zip(self.end)?;
        Some(format!("{}_{}_{}_{end}", at.rank, at.due_ms, at.position))
    }
}

/// A walk along the messages that were on a shelf as it began, in their order.
pub struct Walk {
    node: Arc<Node>,
    queue: QueueRef,
    shelf: Shelf,
    at: Bookmark,
}

impl Walk {
    /// A walk that goes on from a bookmark.
    pub fn new(node: &Arc<Node>, queue: QueueRef, shelf: Shelf, at: Bookmark) -> Self {
        Self {
            node: node.clone(),
            queue,
            shelf,
            at,
        }
    }

    /// The place behind the messages that it has given so far.
    pub fn bookmark(&self) -> Bookmark {
        self.at
    }

    /// Copies of the next messages, `count` at most. None are left if it is empty.
    ///
    /// # Errors
    /// See [`ShelfError`].
    pub async fn next(&mut self, count: u32) -> Result<Vec<Found>, ShelfError> {
        let Bookmark { behind, end } = self.at;
        let look = Operation::Look {
            shelf: self.shelf,
            behind,
            before: end.unwrap_or(u64::MAX),
            count,
        };
        let Answer::Found { messages, next } = operate(&self.node, self.queue, look).await? else {
            return Err(ShelfError::Unanswered);
        };
        self.at.end.get_or_insert(next);
        self.at.behind = messages.last().map(|found| found.cursor).or(behind);
        Ok(messages)
    }

    /// Deletes messages that are still on the shelf, and says how many that were.
    ///
    /// # Errors
    /// See [`ShelfError`].
    pub async fn remove(&self, positions: Vec<u64>) -> Result<u64, ShelfError> {
        self.counted(Operation::Remove {
            shelf: self.shelf,
            positions,
        })
        .await
    }

    /// Makes parked messages ready, and says how many that were.
    ///
    /// # Errors
    /// See [`ShelfError`].
    pub async fn unpark(&self, positions: Vec<u64>) -> Result<u64, ShelfError> {
        self.counted(Operation::Unpark { positions }).await
    }

    /// Moves messages, each given by position, record and target. Adds those that their targets
    /// have taken to `moved`, also if others are not.
    ///
    /// # Errors
    /// See [`ShelfError`].
    pub async fn carry(
        &self,
        messages: Vec<(u64, Bytes, QueueRef)>,
        moved: &mut u64,
    ) -> Result<(), ShelfError> {
        let (report, mut fates) = mpsc::unbounded_channel();
        let courier = Courier::start(self.node.clone(), move |fates| drop(report.send(fates)));
        let count = messages.len();
        for (tag, record, target) in messages {
            courier.send(Parcel {
                tag,
                record,
                to: target,
            });
        }
        let mut all = Vec::new();
        while all.len() < count {
            all.extend(fates.recv().await.ok_or(ShelfError::Unanswered)?);
        }
        let taken = all.into_iter().filter(|(_, fate)| *fate == Fate::Taken);
        let taken: Vec<u64> = taken.map(|(position, _)| position).collect();
        let is_whole = taken.len() == count;
        *moved += taken.len() as u64;
        self.remove(taken).await?;
        is_whole.then_some(()).ok_or(ShelfError::NotTaken)
    }

    async fn counted(&self, operation: Operation) -> Result<u64, ShelfError> {
        let Answer::Counted(count) = operate(&self.node, self.queue, operation).await? else {
            return Err(ShelfError::Unanswered);
        };
        Ok(count)
    }
}

/// Every operation may be done twice, so it is asked again whenever its answer may be lost.
async fn operate(
    node: &Arc<Node>,
    queue: QueueRef,
    operation: Operation,
) -> Result<Answer, ShelfError> {
    if node.metadata().table().level() < Level::QUEUE_RULES {
        return Err(ShelfError::Level);
    }
    let answered = async {
        loop {
            match ask_once(node, queue, &operation).await {
                Some(Answer::Refused { .. }) => return Err(ShelfError::Deleted),
                Some(Answer::NotHere) | None => sleep(RETRY_PAUSE).await,
                Some(answer) => return Ok(answer),
            }
        }
    };
    timeout(COMMAND_DEADLINE, answered)
        .await
        .unwrap_or(Err(ShelfError::Unanswered))
}

/// A session for one question.
struct Asking<'a>(&'a Node, SessionId);

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        self.0.forget_session(self.1);
    }
}

async fn ask_once(node: &Node, queue: QueueRef, operation: &Operation) -> Option<Answer> {
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let asking = Asking(node, node.register_session(sender));
    let owner = node.owner_of(queue)?;
    let ask = Ask::Operate(Box::new(operation.clone()));
    let question = Question {
        session: asking.1,
        id: 0,
        queue: queue.id,
        ask,
    };
    node.send_to_lane(owner, ToOwner::Ask(question)).ok()?;
    loop {
        let message = inbox.recv().await?;
        if let Inbox::Owner(ToSession::Answer { answer, .. }) = message {
            return Some(answer);
        }
        let is_led_anew = |shard| queue.place == warren_model::command::Place::Shard(shard);
        if matches!(&message, Inbox::Leader(token) if is_led_anew(token.shard))
            || matches!(message, Inbox::NodeLost(lost) if lost == owner.node)
            || matches!(message, Inbox::Close(_))
        {
            return None;
        }
    }
}
