//! Admin operations on a queue, whichever node leads it: pausing the queue, and browsing, moving,
//! unparking or deleting its messages.
//!
//! A moved message is first published to its target, and removed only after the target has accepted
//! it. After a failure it may be in both queues, but never in neither.

mod delayed;
mod search;
mod settled;

pub use delayed::{DelayedId, cancel_delayed};
pub use search::{ReadyId, Selection};
pub(super) use settled::held_age_min;
pub use settled::{QueueMark, publish_time_max, unfinished_before};

use crate::admin::Admin;
use bytes::Bytes;
use ring::digest::{Context, SHA256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use warren_admission::Writer;
use warren_model::metadata::{RecordMetadata, forbid_displacement};
use warren_model::queue_settings::Overflow;
use warren_model::{FeatureLevel, QueueRef, Refusal, SessionId};
use warren_node_core::auth::permissions::Access;
use warren_node_core::auth::principal::Principal;
use warren_node_core::cluster::wire::{
    BlockedGroup, BrowseCursor, BrowsedMessage, MessageSet, QueueOperation, QueueRequestKind,
    QueueResponse, UnackedDelivery,
};
use warren_node_core::proposals::COMMAND_TIMEOUT;
use warren_node_core::publish::PublishHandles;
use warren_node_core::publish::internal::{InternalMessage, InternalPublisher, PublishResult};
pub(super) use warren_node_core::publish::request::{recoveries_of, request_once};
use warren_queue::protocol::search::ScanOrder;

/// Delay between attempts to reach a queue's leader.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The reason why a queue operation failed or has an unknown outcome.
#[derive(Debug, thiserror::Error)]
pub enum QueueOperationError {
    /// The queue no longer exists.
    #[error("the queue was deleted during the operation")]
    Deleted,
    /// The queue leader did not respond.
    #[error("timed out waiting for the queue leader; the operation may have been applied")]
    TimedOut,
    /// The queue's shard has lost log entries, so earlier positions may name other messages.
    #[error(
        "the queue was recovered from a single replica during the operation; moved messages may be in both queues"
    )]
    Recovered,
    /// An update has changed the order to which a search's bookmark refers.
    #[error(
        "the queue's priorities or grouping changed during the operation; repeat it from the start for the remaining messages"
    )]
    Reordered,
    /// The queue leader may not know the operation.
    #[error("some nodes run an older release, which lacks this operation; upgrade them all")]
    NeedsUpgrade,
    /// A target queue did not accept a message.
    #[error(
        "a target queue is full or unreachable; the messages that it did not accept remain in the source queue"
    )]
    TargetRefused,
    /// A `drop-head` queue did not accept a message that must displace no other.
    #[error(
        "a target queue has become full or unreachable; the messages that it did not accept stay where they were"
    )]
    TargetFull,
}

/// Whether added messages may make a full queue drop or dead-letter any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Displacement {
    /// The queue treats them like publishes.
    Allowed,
    /// The queue's leader refuses them.
    Forbidden,
}

impl Displacement {
    /// Returns the overflow mode of `target` if its leader must check that each message fits. With
    /// `reject-publish-dlx`, it would otherwise confirm a moved dead letter and dead-letter it again.
    /// A stream, and a queue whose messages expire on arrival, count as `drop-head`.
    pub(super) fn checked_overflow(
        self,
        handles: &PublishHandles,
        target: QueueRef,
    ) -> Option<Overflow> {
        if self == Self::Allowed {
            return None;
        }
        let table = handles.cluster.metadata().table().read();
        let queue = table.queue_by_id(target.id)?;
        let settings = table.queue_settings(&queue);
        if let Some(stream) = settings.stream {
            return stream.bytes_max.map(|_| Overflow::DropHead);
        }
        if settings.message_ttl_ms == Some(0) {
            return Some(Overflow::DropHead);
        }
        let needs_check = settings.overflow != Overflow::RejectPublish
            && settings.length_max.or(settings.bytes_max).is_some();
        needs_check.then_some(settings.overflow)
    }
}

/// Looks up a queue for a user, who needs configure permission if `configures` is set and read
/// permission otherwise.
///
/// # Errors
/// 403 if the permission is missing, 404 if the queue does not exist, 405 if it is exclusive to a
/// connection.
pub async fn find(
    admin: &Admin,
    user: &Principal,
    vhost: &str,
    name: &str,
    configures: bool,
) -> Result<QueueRef, Refusal> {
    let session = admin.publish.cluster.local.own_session();
    find_for_session(admin, user, (vhost, name), configures, session).await
}

/// Like [`find`] with read permission, for an operation that neither reads nor changes a message. The
/// queue may therefore be exclusive.
///
/// # Errors
/// 403 if the permission is missing, 404 if the queue does not exist.
pub async fn find_to_inspect(
    admin: &Admin,
    user: &Principal,
    vhost: &str,
    name: &str,
) -> Result<QueueRef, Refusal> {
    let cluster = &admin.publish.cluster;
    let owner = {
        let table = cluster.metadata().table().read();
        table.queue(vhost, name).and_then(|queue| queue.exclusive)
    };
    let session = owner.unwrap_or_else(|| cluster.local.own_session());
    find_for_session(admin, user, (vhost, name), false, session).await
}

async fn find_for_session(
    admin: &Admin,
    user: &Principal,
    (vhost, name): (&str, &str),
    configures: bool,
    session: SessionId,
) -> Result<QueueRef, Refusal> {
    let handles = &admin.publish;
    let table = || handles.cluster.metadata().table().read();
    let check = || match configures {
        true => user.check(&table(), vhost, Access::Configure, "queue", name),
        false => admin.access.check_receiving(&table(), user, vhost, name),
    };
    user.decide(check).await?;
    let table = table();
    let view = table.check_passive_queue(vhost, name, session)?;
    Ok(QueueRef {
        id: view.id,
        location: view.place,
    })
}

/// Pauses or resumes deliveries from a queue.
///
/// # Errors
/// See [`QueueOperationError`].
pub async fn pause(
    admin: &Admin,
    queue: QueueRef,
    paused: bool,
) -> Result<(), QueueOperationError> {
    let handles = &admin.publish;
    execute(handles, queue, QueueOperation::Pause(paused))
        .await
        .map(drop)
}

/// Returns up to `count` of a queue's blocked groups, those with the most waiting messages first.
///
/// # Errors
/// See [`QueueOperationError`].
pub async fn blocked_groups(
    admin: &Admin,
    queue: QueueRef,
    count: u32,
) -> Result<Vec<BlockedGroup>, QueueOperationError> {
    let QueueResponse::Groups(blocked) =
        execute(&admin.publish, queue, QueueOperation::Groups { count }).await?
    else {
        return Err(QueueOperationError::TimedOut);
    };
    Ok(blocked.groups)
}

/// Returns up to `count` of a queue's unacked messages, the oldest delivery first.
///
/// # Errors
/// See [`QueueOperationError`].
pub async fn unacked(
    admin: &Admin,
    queue: QueueRef,
    count: u32,
) -> Result<Vec<UnackedDelivery>, QueueOperationError> {
    if admin.publish.cluster.level() < FeatureLevel::UNACKED_LIST {
        return Err(QueueOperationError::NeedsUpgrade);
    }
    let QueueResponse::Unacked(messages) =
        execute(&admin.publish, queue, QueueOperation::Unacked { count }).await?
    else {
        return Err(QueueOperationError::TimedOut);
    };
    Ok(messages)
}

/// The position of a [`QueueBrowser`], from which a later request can resume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bookmark {
    after: Option<BrowseCursor>,
    /// Messages at or after this position arrived after browsing began.
    end: Option<u64>,
    /// The order that the leader reported for the first step of a search.
    order: Option<ScanOrder>,
}

impl Bookmark {
    /// The position before the first message.
    pub const START: Self = Self {
        after: None,
        end: None,
        order: None,
    };

    /// Parses the format produced by [`Bookmark::encode`].
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.splitn(5, '_');
        let after = BrowseCursor {
            rank: numbers.next()?.parse().ok()?,
            due_ms: numbers.next()?.parse().ok()?,
            position: numbers.next()?.parse().ok()?,
        };
        Some(Self {
            after: Some(after),
            end: Some(numbers.next()?.parse().ok()?),
            order: numbers
                .next()
                .map(str::parse)
                .transpose()
                .ok()?
                .map(ScanOrder),
        })
    }

    /// Encodes the bookmark for use in a URL. Returns `None` for the start position.
    pub fn encode(&self) -> Option<String> {
        let (at, end) = self.after.zip(self.end)?;
        let order = self
            .order
            .map_or_else(String::new, |order| format!("_{}", order.0));
        Some(format!(
            "{}_{}_{}_{end}{order}",
            at.rank, at.due_ms, at.position
        ))
    }
}

/// Iterates, in queue order, over the ready, parked or delayed messages that a queue held when
/// browsing began.
pub struct QueueBrowser {
    handles: Arc<PublishHandles>,
    queue: QueueRef,
    set: MessageSet,
    at: Bookmark,
    /// The result of [`recoveries_of`] when the browser was created.
    recoveries: u64,
}

impl QueueBrowser {
    /// Creates a browser that resumes at the bookmark `at`.
    pub fn new(admin: &Admin, queue: QueueRef, set: MessageSet, at: Bookmark) -> Self {
        Self {
            handles: admin.publish.clone(),
            queue,
            set,
            at,
            recoveries: recoveries_of(&admin.publish, queue),
        }
    }

    /// Returns the position after the messages returned so far.
    pub fn bookmark(&self) -> Bookmark {
        self.at
    }

    /// Returns copies of the next `count` messages at most. An empty result marks the end.
    ///
    /// # Errors
    /// See [`QueueOperationError`].
    pub async fn next(&mut self, count: u32) -> Result<Vec<BrowsedMessage>, QueueOperationError> {
        let Bookmark { after, end, .. } = self.at;
        let operation = QueueOperation::Browse {
            set: self.set,
            after,
            before: end.unwrap_or(u64::MAX),
            count,
        };
        let QueueResponse::Browsed { messages, next } =
            execute_since(&self.handles, self.queue, operation, self.recoveries).await?
        else {
            return Err(QueueOperationError::TimedOut);
        };
        self.at.end.get_or_insert(next);
        self.at.after = messages.last().map(|found| found.cursor).or(after);
        Ok(messages)
    }

    /// Deletes those of the given messages that are still in the browsed set, and returns their
    /// number.
    ///
    /// # Errors
    /// See [`QueueOperationError`].
    pub async fn remove(&self, positions: Vec<u64>) -> Result<u64, QueueOperationError> {
        let set = self.set;
        self.execute_counted(QueueOperation::Delete { set, positions })
            .await
    }

    /// Makes parked messages ready and returns their number. If the queue limits its size, they need
    /// their records.
    ///
    /// # Errors
    /// See [`QueueOperationError`].
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "every unexpected response is handled as one error"
    )]
    pub async fn unpark(
        &self,
        messages: &[BrowsedMessage],
        displacement: Displacement,
    ) -> Result<u64, QueueOperationError> {
        let positions = messages.iter().map(|found| found.cursor.position).collect();
        let body_bytes = messages
            .iter()
            .map(|found| u64::from(RecordMetadata::of(&found.record).body_bytes))
            .sum();
        let operation = match displacement.checked_overflow(&self.handles, self.queue) {
            Some(_) => QueueOperation::UnparkIfRoom {
                positions,
                body_bytes,
            },
            None => QueueOperation::Unpark { positions },
        };
        match execute_since(&self.handles, self.queue, operation, self.recoveries).await? {
            QueueResponse::MessageCount(count) => Ok(count),
            QueueResponse::Empty => Err(QueueOperationError::TargetFull),
            _ => Err(QueueOperationError::TimedOut),
        }
    }

    /// Moves messages, each given as position, record and target queue. Adds the number that the
    /// targets accepted to `moved`, even if others were refused. Returns the targets that no longer
    /// exist, each with the number of its messages, which stay in this queue.
    ///
    /// # Errors
    /// See [`QueueOperationError`].
    pub async fn move_messages(
        &self,
        messages: Vec<(u64, Bytes, QueueRef)>,
        displacement: Displacement,
        moved: &mut u64,
    ) -> Result<BTreeMap<QueueRef, u64>, QueueOperationError> {
        let mut checked: BTreeMap<QueueRef, Overflow> = BTreeMap::new();
        let targets: BTreeSet<QueueRef> = messages.iter().map(|(.., target)| *target).collect();
        for target in targets {
            let verdict = self
                .handles
                .alarms
                .decide(Writer::FORWARD, || [target.location]);
            verdict.map_err(|_| QueueOperationError::TargetRefused)?;
            if let Some(overflow) = displacement.checked_overflow(&self.handles, target) {
                checked.insert(target, overflow);
            }
        }
        let (report, mut results) = mpsc::unbounded_channel();
        let publisher = InternalPublisher::start(self.handles.clone(), move |results| {
            drop(report.send(results))
        });
        let count = messages.len();
        for (position, mut record, target) in messages {
            if checked.contains_key(&target) {
                let mut marked = Vec::from(record);
                forbid_displacement(&mut marked);
                record = marked.into();
            }
            publisher.send(InternalMessage {
                tag: (position, target),
                record,
                to: target,
            });
        }
        let mut all = Vec::new();
        while all.len() < count {
            all.extend(results.recv().await.ok_or(QueueOperationError::TimedOut)?);
        }
        let (mut taken, mut deleted, mut failure) = (Vec::new(), BTreeMap::new(), None);
        for ((position, target), result) in all {
            match result {
                PublishResult::Accepted => taken.push(position),
                PublishResult::QueueDeleted => *deleted.entry(target).or_default() += 1,
                PublishResult::Refused if checked.get(&target) == Some(&Overflow::DropHead) => {
                    failure = Some(QueueOperationError::TargetFull);
                }
                PublishResult::Refused => failure = Some(QueueOperationError::TargetRefused),
            }
        }
        *moved += taken.len() as u64;
        let (set, positions) = (self.set, taken);
        self.execute_counted(QueueOperation::Remove { set, positions })
            .await?;
        failure.map_or(Ok(deleted), Err)
    }

    async fn execute_counted(&self, operation: QueueOperation) -> Result<u64, QueueOperationError> {
        let QueueResponse::MessageCount(count) =
            execute_since(&self.handles, self.queue, operation, self.recoveries).await?
        else {
            return Err(QueueOperationError::TimedOut);
        };
        Ok(count)
    }
}

/// Returns the part of a message's id that distinguishes it from a later message at the same position.
fn digest_of(queue: QueueRef, message: &BrowsedMessage) -> u64 {
    let mut context = Context::new(&SHA256);
    context.update(&queue.id.0.to_be_bytes());
    context.update(&message.record);
    let digest = context.finish().as_ref().first_chunk().copied();
    u64::from_be_bytes(digest.unwrap_or_default())
}

/// Executes an operation on the queue leader. All operations are idempotent, so they are retried
/// whenever a response may have been lost.
pub(super) async fn execute(
    handles: &Arc<PublishHandles>,
    queue: QueueRef,
    operation: QueueOperation,
) -> Result<QueueResponse, QueueOperationError> {
    execute_since(handles, queue, operation, recoveries_of(handles, queue)).await
}

/// Like [`execute`], but fails once [`recoveries_of`] differs from `recoveries`.
async fn execute_since(
    handles: &Arc<PublishHandles>,
    queue: QueueRef,
    operation: QueueOperation,
    recoveries: u64,
) -> Result<QueueResponse, QueueOperationError> {
    let attempts = async {
        loop {
            let kind = QueueRequestKind::Admin(Box::new(operation.clone()));
            match request_once(handles, queue, kind, recoveries).await {
                None if recoveries_of(handles, queue) != recoveries => {
                    return Err(QueueOperationError::Recovered);
                }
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
