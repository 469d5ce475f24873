//! [`Chain`], a continuous backup through random nodes. Each instant is folded, and must equal an ordinary
//! read of the same sealed copies. A missing queue must be as it was in the previous instant.

use super::create::{self, SavedBackup, SavedQueue, id_of};
use crate::cluster::node_task::run_on_within;
use crate::invariants::Backups;
use crate::workloads::WorkloadContext;
use crate::workloads::stream::running_node;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_backup::{
    Fold, FoldError, FollowError, FollowRequest, Follower, Frame, Placement, QueueNumber, Scope,
};
use warren_node::Node;
use warren_node::audit::Actor;
use warren_node::backup::{Backup, BackupError};

/// Bounds the cost of extracting each instant.
const INSTANTS_MAX: usize = 40;

#[derive(Default)]
pub(super) struct Chain {
    follower: Follower,
    instants: Vec<Vec<u8>>,
    fold: Fold,
    previous: BTreeMap<QueueNumber, SavedQueue>,
}

/// Why no instant was stored.
#[derive(Debug, PartialEq)]
pub(super) enum Setback {
    LevelTooLow,
    Other(String),
}

impl Chain {
    /// Stores and checks the next instant, and returns it as an ordinary backup.
    pub(super) async fn advance(
        &mut self,
        ctx: &mut WorkloadContext,
    ) -> Result<SavedBackup, Setback> {
        if self.instants.len() == INSTANTS_MAX {
            *self = Self::default();
        }
        let mut response = self.request(ctx).await?;
        if matches!(response, Err(BackupError::NeedsWitnesses)) {
            ctx.oracle
                .record(&ctx.host, "the follower sends its witnesses");
            self.follower.on_conflict();
            response = self.request(ctx).await?;
        }
        let (bytes, whole) = response.map_err(|error| self.on_refusal(&error))?;
        self.store(ctx, &bytes)?;
        let checked = self.extract().map_err(|error| error.to_string());
        let checked = checked.and_then(|frames| self.check(ctx, frames, whole));
        let instant =
            checked.inspect_err(|violation| ctx.oracle.report_violation(Backups::NAME, violation));
        instant.map_err(other)
    }

    /// Returns the response and the ordinary read.
    async fn request(
        &self,
        ctx: &mut WorkloadContext,
    ) -> Result<Result<(Vec<u8>, Bytes), BackupError>, Setback> {
        let request = FollowRequest::parse(&self.follower.request(0)).map_err(other)?;
        let (node, pause) = (
            running_node(ctx),
            Duration::from_millis(*ctx.pick(&[0, 0, 0, 50])),
        );
        let task = move |node: Arc<Node>| {
            let request = request.clone();
            async move {
                let backup =
                    match Backup::follow(node.admin(), request, true, &Actor::default()).await {
                        Ok(backup) => backup,
                        Err(error) => return Some(Err(error)),
                    };
                let whole = backup.whole_read();
                Some(Ok((create::download(backup, pause).await, whole)))
            }
        };
        let response = run_on_within(&ctx.cluster, node, create::TIMEOUT, task).await;
        response.ok_or_else(|| other("the node has stopped or is too slow"))
    }

    fn on_refusal(&mut self, error: &BackupError) -> Setback {
        if matches!(error, BackupError::OtherCluster(_)) {
            *self = Self::default();
        }
        match *error == BackupError::LevelTooLow {
            true => Setback::LevelTooLow,
            false => other(error),
        }
    }

    fn store(&mut self, ctx: &mut WorkloadContext, response: &[u8]) -> Result<(), Setback> {
        let (mut increment, mut stored) = (self.follower.receive(), Vec::new());
        let pushed = increment.push(response, &mut stored);
        let sent = increment.messages();
        let received = pushed.and_then(|()| increment.finish()).map_err(|error| {
            if !matches!(error, FollowError::Failed { .. } | FollowError::Diverged) {
                ctx.oracle.report_violation(Backups::NAME, &error);
            }
            other(error)
        })?;
        if !ctx.oracle.is_stopping() && ctx.chance(0.1) {
            return Err(other("the destination is unavailable"));
        }
        let (number, summary) = (self.instants.len(), received.summary());
        ctx.oracle.record(
            &ctx.host,
            format_args!(
                "stored instant {number}: {sent} of {} messages, {} missing queues",
                summary.messages,
                summary.missing.len()
            ),
        );
        self.follower.commit(received);
        self.instants.push(stored);
        Ok(())
    }

    /// Folds the newest instant, and returns its frames.
    fn extract(&mut self) -> Result<Vec<Frame>, FoldError> {
        self.fold.push(&self.instants[self.instants.len() - 1])?;
        let mut extraction = self.fold.clone().select(&Scope::default())?;
        let mut frames = Vec::from_iter(extraction.state_frames());
        for instant in extraction.instants() {
            extraction.begin(instant);
            frames.extend(extraction.push(&self.instants[instant])?);
        }
        extraction.finish().map(|()| frames)
    }

    fn check(
        &mut self,
        ctx: &WorkloadContext,
        frames: Vec<Frame>,
        whole: Bytes,
    ) -> Result<SavedBackup, String> {
        let folded = save(frames)?;
        let mut expected =
            save(Frame::decode_all(whole).map_err(|error| error.to_string())?)?.contents();
        for (number, queue) in &folded.missing {
            let stale = self.previous.remove(number);
            let stale = stale.filter(|stale| stale.info.name == queue.name);
            if stale.is_some() != queue.as_of_ms.is_some() {
                return Err(format!(
                    "an instant has {queue:?}, but the previous one had {stale:?}"
                ));
            }
            expected.extend(stale.map(|stale| (*number, stale)));
        }
        for (number, earlier) in std::mem::replace(&mut self.previous, folded.contents()) {
            if let Some(queue) = self.previous.get(&number) {
                record_reuse(ctx, &earlier, queue);
            }
        }
        let mut numbers = expected.keys().chain(self.previous.keys());
        match numbers.find(|number| expected.get(number) != self.previous.get(number)) {
            Some(number) => Err(difference(self.previous.get(number), expected.get(number))),
            None => Ok(folded),
        }
    }
}

/// Records the cases in which a lost history has left other contents under the same numbers.
fn record_reuse(ctx: &WorkloadContext, earlier: &SavedQueue, queue: &SavedQueue) {
    let records = earlier.messages.iter();
    let records = BTreeMap::from_iter(records.map(|(at, _, record)| (at.position, id_of(record))));
    let is_replaced = |(at, _, record): &(Placement, u64, Bytes)| {
        records
            .get(&at.position)
            .is_some_and(|id| *id != id_of(record))
    };
    if earlier.info.name != queue.info.name {
        ctx.oracle.record(&ctx.host, "an instant reuses a queue id");
    } else if queue.messages.iter().any(is_replaced) {
        ctx.oracle.record(&ctx.host, "an instant reuses a position");
    }
}

fn save(mut frames: Vec<Frame>) -> Result<SavedBackup, String> {
    let count = |frame: &Frame| {
        let Frame::Message(message) = frame else {
            return 0;
        };
        message.placements.len() as u64
    };
    let messages = frames.iter().map(count).sum();
    frames.push(Frame::End { messages });
    SavedBackup::new(frames)?.ok_or_else(|| "an instant was aborted".to_owned())
}

fn difference(folded: Option<&SavedQueue>, read: Option<&SavedQueue>) -> String {
    let pairs = folded
        .zip(read)
        .into_iter()
        .flat_map(|(a, b)| a.messages.iter().zip(&b.messages));
    let equal = pairs.take_while(|(a, b)| a == b).count();
    let [folded, read] = [folded, read]
        .map(|queue| queue.map(|queue| (&queue.info, queue.messages.get(equal), &queue.states)));
    format!("after {equal} equal messages, an instant has {folded:?} instead of {read:?}")
}

fn other(cause: impl ToString) -> Setback {
    Setback::Other(cause.to_string())
}
