//! Operators' work on a queue's messages, wherever the queue is led: looking at them, pausing the
//! queue, and moving, returning or deleting messages.
//!
//! A message that is moved is first given to its target, and removed once that has it: after a
//! failure it may be in both queues, never in none.

use crate::access::audit::Actor;
use crate::access::permissions::{Access, Permissions};
use crate::node::COMMAND_TIMEOUT;
use crate::node::Node;
use crate::sessions::connection::InboxMessage;
use crate::sessions::publisher::courier::{InternalMessage, InternalPublisher, PublishResult};
use crate::wire::{
    BrowseCursor, BrowsedMessage, MessageSet, QueueOperation, QueueRequest, QueueRequestKind,
    QueueResponse, ToQueueLeader, ToSession,
};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use warren_model::{FeatureLevel, QueueRef, Refusal, SessionId};

/// Between tries to find a queue's leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Why an operation was not done, or is not known to be.
#[derive(Debug, thiserror::Error)]
pub enum QueueOperationError {
    /// The cluster is being upgraded.
    #[error("this takes a newer release on all nodes")]
    Unsupported,
    /// The queue is gone.
    #[error("the queue was deleted meanwhile")]
    Deleted,
    /// Its leader has not answered.
    #[error("the queue's owner did not answer in time; look whether it was done")]
    TimedOut,
    /// A target has not taken a message.
    #[error(
        "a target queue is full or out of reach; the messages that it did not take stay where they were"
    )]
    TargetRefused,
}

/// The queue of this name, for a user who may read from it, or configure it.
///
/// # Errors
/// 403 without that permission, 404 without the queue, 405 if it belongs to a connection.
pub fn find(
    node: &Node,
    actor: &Actor,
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
    Permissions::default().check(&table, &actor.user, vhost, access, "queue", name)?;
    let view = table.check_passive_queue(vhost, name, node.own_session())?;
    Ok(QueueRef {
        id: view.id,
        location: view.place,
    })
}

/// Deliveries from a queue wait from now on, or go on.
///
/// # Errors
/// See [`QueueOperationError`].
pub async fn pause(
    node: &Arc<Node>,
    queue: QueueRef,
    paused: bool,
) -> Result<(), QueueOperationError> {
    execute(node, queue, QueueOperation::Pause(paused))
        .await
        .map(drop)
}

/// The place that a [`QueueBrowser`] has come to, from which a later request can go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bookmark {
    after: Option<BrowseCursor>,
    /// Messages from this position on came later.
    end: Option<u64>,
}

impl Bookmark {
    /// Before the first message.
    pub const START: Self = Self {
        after: None,
        end: None,
    };

    /// Reads the form that [`Bookmark::encode`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.splitn(4, '_');
        let after = BrowseCursor {
            rank: numbers.next()?.parse().ok()?,
            due_ms: numbers.next()?.parse().ok()?,
            position: numbers.next()?.parse().ok()?,
        };
        Some(Self {
            after: Some(after),
            end: Some(numbers.next()?.parse().ok()?),
        })
    }

    /// The form for a URL. None at the start.
    pub fn encode(&self) -> Option<String> {
        let (at, end) = self.after.zip(self.end)?;
        Some(format!("{}_{}_{}_{end}", at.rank, at.due_ms, at.position))
    }
}

/// A walk along the messages that were on a shelf as it began, in their order.
pub struct QueueBrowser {
    node: Arc<Node>,
    queue: QueueRef,
    set: MessageSet,
    at: Bookmark,
}

impl QueueBrowser {
    /// A walk that goes on from a bookmark.
    pub fn new(node: &Arc<Node>, queue: QueueRef, set: MessageSet, at: Bookmark) -> Self {
        Self {
            node: node.clone(),
            queue,
            set,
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
    /// See [`QueueOperationError`].
    pub async fn next(&mut self, count: u32) -> Result<Vec<BrowsedMessage>, QueueOperationError> {
        let Bookmark { after, end } = self.at;
        let operation = QueueOperation::Browse {
            set: self.set,
            after,
            before: end.unwrap_or(u64::MAX),
            count,
        };
        let QueueResponse::Browsed { messages, next } =
            execute(&self.node, self.queue, operation).await?
        else {
            return Err(QueueOperationError::TimedOut);
        };
        self.at.end.get_or_insert(next);
        self.at.after = messages.last().map(|found| found.cursor).or(after);
        Ok(messages)
    }

    /// Deletes messages that are still on the shelf, and says how many that were.
    ///
    /// # Errors
    /// See [`QueueOperationError`].
    pub async fn remove(&self, positions: Vec<u64>) -> Result<u64, QueueOperationError> {
        self.execute_counted(QueueOperation::Remove {
            set: self.set,
            positions,
        })
        .await
    }

    /// Makes parked messages ready, and says how many that were.
    ///
    /// # Errors
    /// See [`QueueOperationError`].
    pub async fn unpark(&self, positions: Vec<u64>) -> Result<u64, QueueOperationError> {
        self.execute_counted(QueueOperation::Unpark { positions })
            .await
    }

    /// Moves messages, each given by position, record and target. Adds those that their targets
    /// have taken to `moved`, also if others are not.
    ///
    /// # Errors
    /// See [`QueueOperationError`].
    pub async fn move_messages(
        &self,
        messages: Vec<(u64, Bytes, QueueRef)>,
        moved: &mut u64,
    ) -> Result<(), QueueOperationError> {
        let (report, mut results) = mpsc::unbounded_channel();
        let publisher =
            InternalPublisher::start(self.node.clone(), move |results| drop(report.send(results)));
        let count = messages.len();
        for (tag, record, target) in messages {
            publisher.send(InternalMessage {
                tag,
                record,
                to: target,
            });
        }
        let mut all = Vec::new();
        while all.len() < count {
            all.extend(results.recv().await.ok_or(QueueOperationError::TimedOut)?);
        }
        let taken = all
            .into_iter()
            .filter(|(_, result)| *result == PublishResult::Accepted);
        let taken: Vec<u64> = taken.map(|(position, _)| position).collect();
        let all_accepted = taken.len() == count;
        *moved += taken.len() as u64;
        self.remove(taken).await?;
        all_accepted
            .then_some(())
            .ok_or(QueueOperationError::TargetRefused)
    }

    async fn execute_counted(&self, operation: QueueOperation) -> Result<u64, QueueOperationError> {
        let QueueResponse::MessageCount(count) = execute(&self.node, self.queue, operation).await?
        else {
            return Err(QueueOperationError::TimedOut);
        };
        Ok(count)
    }
}

/// Every operation may be done twice, so it is asked again whenever its answer may be lost.
async fn execute(
    node: &Arc<Node>,
    queue: QueueRef,
    operation: QueueOperation,
) -> Result<QueueResponse, QueueOperationError> {
    if node.metadata().table().level() < FeatureLevel::QUEUE_SETTINGS {
        return Err(QueueOperationError::Unsupported);
    }
    let attempts = async {
        loop {
            match execute_once(node, queue, &operation).await {
                Some(QueueResponse::Refused { .. }) => return Err(QueueOperationError::Deleted),
                Some(QueueResponse::NotLeader) | None => sleep(RETRY_DELAY).await,
                Some(response) => return Ok(response),
            }
        }
    };
    timeout(COMMAND_TIMEOUT, attempts)
        .await
        .unwrap_or(Err(QueueOperationError::TimedOut))
}

/// A session for one question.
struct RequestSession<'a>(&'a Node, SessionId);

impl Drop for RequestSession<'_> {
    fn drop(&mut self) {
        self.0.unregister_session(self.1);
    }
}

async fn execute_once(
    node: &Node,
    queue: QueueRef,
    operation: &QueueOperation,
) -> Option<QueueResponse> {
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let session = RequestSession(node, node.register_session(sender));
    let leader = node.worker_for_queue(queue)?;
    let kind = QueueRequestKind::Admin(Box::new(operation.clone()));
    let request = QueueRequest {
        session: session.1,
        id: 0,
        queue: queue.id,
        kind,
    };
    node.send_to_worker(leader, ToQueueLeader::Request(request))
        .ok()?;
    loop {
        let message = inbox.recv().await?;
        if let InboxMessage::Queue(ToSession::Response { response, .. }) = message {
            return Some(response);
        }
        let is_queue_shard =
            |shard| queue.location == warren_model::command::QueueLocation::Shard(shard);
        if matches!(&message, InboxMessage::LeaderAnnounced(token) if is_queue_shard(token.shard))
            || matches!(message, InboxMessage::NodeLost(lost) if lost == leader.node)
            || matches!(message, InboxMessage::Close(_))
        {
            return None;
        }
    }
}
