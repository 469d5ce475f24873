//! One request's pass over a queue's messages.
//!
//! A request works for a limited time. If messages remain, the response has `more` set and a
//! bookmark in `from`, from which the client can resume. Nothing runs between the requests, so a
//! client cancels a scan by not resuming it. A scan holds one batch of messages at a time.

use super::page::MessagePage;
use super::room::{self, Arrival, LossGuard};
use super::selection;
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::server::bounds::reserve;
use crate::server::extract::QueryParams;
use axum::Json;
use axum::http::StatusCode;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use warren_api_types::queues::BulkResult;
use warren_memory::{Charge, Pool, round_down};
use warren_model::QueueRef;
use warren_node::browse::{self, Bookmark, QueueBrowser, QueueOperationError, Selection};
use warren_node::{Node, audit};
use warren_queue::protocol::search::SearchPurpose;
use warren_queue::protocol::{BrowsedMessage, MessageSet};

/// The default and maximum time after which a request starts no further batch.
pub(super) const WORK_MS_MAX: u64 = 8000;
/// How long the change of one batch may take, even without a client.
const BATCH_TIMEOUT: Duration = Duration::from_secs(15);

impl From<QueueOperationError> for Error {
    fn from(error: QueueOperationError) -> Self {
        match error {
            QueueOperationError::Deleted => Self::not_found(error.to_string()),
            QueueOperationError::Reordered => {
                Self::new(StatusCode::CONFLICT, "conflict", error.to_string())
            }
            QueueOperationError::TargetFull => room::target_full(&error.to_string()),
            QueueOperationError::TimedOut
            | QueueOperationError::NeedsUpgrade
            | QueueOperationError::Recovered
            | QueueOperationError::TargetRefused => Self::unavailable(error.to_string()),
        }
    }
}

/// Like [`browse::find`], for an operation that streams do not support.
pub(super) async fn find_queue(
    node: &Node,
    login: &HttpLogin,
    vhost: &str,
    name: &str,
    configures: bool,
) -> Result<QueueRef, Error> {
    let queue = browse::find(node.admin(), &login.principal, vhost, name, configures).await?;
    refuse_stream(node, vhost, name)?;
    Ok(queue)
}

pub(super) fn refuse_stream(node: &Node, vhost: &str, name: &str) -> Result<(), Error> {
    match node.streams().find(vhost, name) {
        Ok(_) => Err(Error::bad_request(format!(
            "'{name}' is a stream, which does not support this operation; to read it, use `warrenctl stream peek NAME` or `warrenctl stream tail NAME`"
        ))),
        Err(_) => Ok(()),
    }
}

pub(super) struct QueueScan {
    node: Arc<Node>,
    login: HttpLogin,
    pub(super) vhost: String,
    name: String,
    pub(super) queue: QueueRef,
    set: MessageSet,
    pub(super) browser: QueueBrowser,
    pub(super) selection: Selection,
    /// The number of messages that the handler has processed, and the most that it may.
    pub(super) messages: u64,
    pub(super) limit: Option<u64>,
    /// The action name for the audit log. Set only for operations that modify the queue.
    pub(super) action: Option<&'static str>,
    pub(super) examined: u64,
    /// The size of the set at the first batch, or 0 if the leader cannot report it.
    pub(super) total: u64,
    pub(super) guard: LossGuard,
    /// The most messages to request at once. It follows the room of a bounded target.
    batch_max: u64,
    /// Whether an earlier request has begun the scan.
    is_resumed: bool,
    is_complete: bool,
    started_at: Instant,
    deadline: Instant,
    batch_memory: Charge,
}

/// Writes the audit record on drop, because a request that failed or was cancelled may still have
/// changed the queue.
impl Drop for QueueScan {
    fn drop(&mut self) {
        let Some(action) = self.action else { return };
        let messages = audit::count(self.messages, "message");
        let detail = match selection::describe(&self.selection).join(", ").as_str() {
            "" => messages,
            conditions => format!("{messages} selected by {conditions}"),
        };
        let actor = self.login.audit_actor();
        audit::queue_changed(&actor, action, &self.vhost, &self.name, &detail);
    }
}

impl QueueScan {
    /// Checks that the user may read the queue, and selects all messages of `set`.
    pub(super) async fn start(
        node: Arc<Node>,
        login: HttpLogin,
        (vhost, name): (String, String),
        set: MessageSet,
        parameters: &QueryParams,
    ) -> Result<Self, Error> {
        let from = parameters
            .get("from")
            .map_or(Some(Bookmark::START), Bookmark::parse)
            .ok_or_else(|| {
                Error::bad_request("from must be a bookmark returned by an earlier response")
            })?;
        let work_ms = parameters.number::<u64>("work_ms")?.unwrap_or(WORK_MS_MAX);
        if work_ms > WORK_MS_MAX {
            return Err(Error::bad_request(format!(
                "work_ms must be an integer from 0 to {WORK_MS_MAX}"
            )));
        }
        let queue = find_queue(&node, &login, &vhost, &name, false).await?;
        Ok(Self {
            browser: QueueBrowser::new(node.admin(), queue, set, from),
            batch_memory: node.alarms().memory.charge(Pool::HttpBodies),
            node,
            login,
            vhost,
            name,
            queue,
            set,
            selection: Selection::default(),
            messages: 0,
            limit: None,
            action: None,
            examined: 0,
            total: 0,
            guard: LossGuard::Protect,
            batch_max: u64::MAX,
            is_resumed: from != Bookmark::START,
            is_complete: false,
            started_at: Instant::now(),
            deadline: Instant::now() + Duration::from_millis(work_ms),
        })
    }

    /// Returns the next selected messages, or `None` once the limit is reached, none remain, or the
    /// deadline has passed.
    pub(super) async fn next_batch(
        &mut self,
        purpose: SearchPurpose,
    ) -> Result<Option<Vec<BrowsedMessage>>, Error> {
        self.batch_memory.set(0);
        // Every request makes progress, however short its time.
        while !self.is_complete
            && self.remaining() > 0
            && (self.examined == 0 || Instant::now() < self.deadline)
        {
            let count = u32::try_from(self.remaining().min(self.batch_max)).unwrap_or(u32::MAX);
            let selection = self.present_selection();
            let step = self.browser.search(&selection, purpose, count).await?;
            if self.examined == 0 {
                self.total = step.total;
            }
            self.examined += step.examined;
            self.is_complete = step.is_complete;
            if !step.messages.is_empty() {
                let sizes = step
                    .messages
                    .iter()
                    .map(|found| size_of_val(found) + found.record.len());
                let bytes = round_down(sizes.sum::<usize>() as u64);
                reserve(&mut self.batch_memory, bytes, "messages")?;
                return Ok(Some(step.messages));
            }
        }
        Ok(None)
    }

    /// Returns the selection with its ages advanced by the time that the request has taken. Otherwise
    /// a long scan would select messages that were too young when it began.
    fn present_selection(&self) -> Selection {
        let elapsed_ms = u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut selection = self.selection.clone();
        let selector = &mut selection.selector;
        if selector.min_age_ms > 0 {
            selector.min_age_ms = selector.min_age_ms.saturating_add(elapsed_ms);
        }
        selector.max_age_ms = selector.max_age_ms.map(|ms| ms.saturating_add(elapsed_ms));
        selection
    }

    fn remaining(&self) -> u64 {
        self.limit.unwrap_or(u64::MAX).saturating_sub(self.messages)
    }

    /// Shortens a batch to the messages that its targets may get, and makes the next batch start after
    /// them. `target_of` returns `None` for a message that stays where it is.
    pub(super) async fn fit(
        &mut self,
        batch: &mut Vec<BrowsedMessage>,
        target_of: impl Fn(&BrowsedMessage) -> Option<QueueRef>,
    ) -> Result<(), Error> {
        let arrival =
            |found: &BrowsedMessage| Some(Arrival::of_record(target_of(found)?, &found.record));
        let arrivals = Vec::from_iter(batch.iter().map(arrival));
        let admitted = self.guard.admit(&self.node, &arrivals, 1).await;
        let count = admitted.map_err(|error| self.stopped(error))?;
        let is_shortened = count < batch.len();
        // The next batch examines the others again.
        self.examined = self.examined.saturating_sub((batch.len() - count) as u64);
        batch.truncate(count);
        if let Some(last) = batch.last().filter(|_| is_shortened) {
            self.browser.resume_after(last);
            self.is_complete = false;
            self.batch_max = count as u64;
        }
        self.batch_max = self.batch_max.saturating_mul(2);
        Ok(())
    }

    /// Adds the number of messages that this request has processed to an error.
    pub(super) fn stopped(&self, error: Error) -> Error {
        let noun = match self.is_resumed {
            true => "further message",
            false => "message",
        };
        error.with_context(&format!(
            "stopped after {}",
            audit::count(self.messages, noun)
        ))
    }

    /// Adds the selected messages to a page, until it is full.
    pub(super) async fn fill(&mut self, page: &mut MessagePage) -> Result<(), Error> {
        let has_ids = self.set == MessageSet::Ready;
        self.limit = Some(page.count.into());
        while page.has_room()
            && let Some(batch) = self.next_batch(SearchPurpose::Read).await?
        {
            // The page charges the messages from here on.
            self.batch_memory.set(0);
            let batch_end = self.messages + batch.len() as u64;
            for found in batch {
                let fields = [
                    Some(("redelivered", found.redelivered.into())),
                    Some(("age_ms", found.age_ms.into())),
                    found.reason.map(|reason| ("reason", reason.name().into())),
                    has_ids.then(|| ("id", self.browser.id_of(&found).to_string().into())),
                ];
                page.push(&found.record, fields.into_iter().flatten())?;
                self.messages += 1;
                if !page.has_room() && self.messages < batch_end {
                    self.browser.resume_after(&found);
                    self.is_complete = false;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Moves a batch, each message given as position, record and target queue. Also returns how many
    /// messages have stayed for each target that no longer exists.
    pub(super) async fn move_batch(
        mut self,
        batch: Vec<(u64, Bytes, QueueRef)>,
    ) -> Result<(Self, BTreeMap<QueueRef, u64>), Error> {
        complete_despite_disconnect(async move {
            let displacement = self.guard.displacement();
            let moved = self
                .browser
                .move_messages(batch, displacement, &mut self.messages)
                .await;
            let left = moved.map_err(|error| {
                let is_target = matches!(
                    error,
                    QueueOperationError::TargetFull | QueueOperationError::TargetRefused
                );
                if is_target {
                    self.stopped(error.into())
                } else {
                    error.into()
                }
            })?;
            Ok((self, left))
        })
        .await
    }

    /// Deletes the messages at `positions`.
    pub(super) async fn delete_batch(mut self, positions: Vec<u64>) -> Result<Self, Error> {
        complete_despite_disconnect(async move {
            let deleted = self.browser.remove(positions).await?;
            self.messages += deleted;
            Ok(self)
        })
        .await
    }

    /// Resolves a destination queue after checking that the user may publish to it. Returns `None`
    /// if the queue does not exist.
    pub(super) async fn resolve_destination(&self, name: &str) -> Result<Option<QueueRef>, Error> {
        self.login
            .principal
            .decide(|| self.find_destination(name))
            .await
    }

    fn find_destination(&self, name: &str) -> Result<Option<QueueRef>, Error> {
        let (table, user) = (self.node.metadata().table().read(), &self.login.principal);
        self.node
            .access()
            .check_publish(&table, user, &self.vhost, "", name.as_bytes())?;
        if self
            .node
            .access()
            .skips_queue(&table, user, &self.vhost, name)
        {
            return Err(Error::not_authorised(format!(
                "user '{}' may not write to queue '{name}'",
                user.name()
            )));
        }
        let view = table.queue(&self.vhost, name);
        Ok(view.map(|view| QueueRef {
            id: view.id,
            location: view.place,
        }))
    }

    /// Returns the bookmark of the messages that have not been examined, if there are any.
    pub(super) fn rest(&self) -> Option<String> {
        self.browser
            .bookmark()
            .encode()
            .filter(|_| !self.is_complete)
    }

    /// Returns the number of messages that the conditions could not reach, if the scan has examined
    /// all others.
    pub(super) async fn unsearched(&self) -> Option<u64> {
        if !self.is_complete
            || self.set != MessageSet::Ready
            || self.selection == Selection::default()
        {
            return None;
        }
        let (counts, gauges) = room::counts_of(&self.node, self.queue).await?;
        Some(counts.unacked + gauges.delayed + gauges.parked).filter(|count| *count > 0)
    }

    pub(super) async fn finish(self) -> Json<BulkResult> {
        let from = self.rest().filter(|_| self.remaining() > 0);
        let more = from.is_some();
        Json(BulkResult {
            messages: self.messages,
            more,
            from,
            examined: more.then_some(self.examined),
            total: (more && self.total > 0).then_some(self.total),
            bounded_targets: self.guard.forecast(),
            unsearched: self.unsearched().await,
            ..BulkResult::default()
        })
    }
}

/// Runs the change of one batch as a task. A disconnect drops the handler, which would leave moved
/// messages in both queues, and the audit record without them.
async fn complete_despite_disconnect<T: Send + 'static>(
    change: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    match tokio::spawn(timeout(BATCH_TIMEOUT, change)).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(QueueOperationError::TimedOut.into()),
        Err(error) => Err(Error::unavailable(error.to_string())),
    }
}
