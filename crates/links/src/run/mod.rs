//! The task of one link, and its status. [`attempts`] keeps its ends connected, and [`pump`]
//! moves its messages. Each kind of link implements [`Transfer`].

mod attempts;
mod delivery_limit;
mod destination;
mod downstream_name;
mod exchange;
mod exchange_source;
mod exchange_type;
mod failover;
mod failure_store;
mod former_queues;
mod halt;
mod headers;
mod held_bytes;
mod permissions;
mod publish_turns;
mod pump;
mod queue;
mod queue_cleanup;
mod queue_room;
mod shovel;
mod stream_position;
mod subscription;
mod throttle;
mod upstream_queues;
mod upstream_type;

pub(crate) use former_queues::FormerQueues;
pub(crate) use held_bytes::LargeMessageAllowance;
pub(crate) use publish_turns::PublishTurns;
pub(crate) use pump::DRAIN_TIMEOUT;
pub(crate) use queue_cleanup::QueueCleanup;
pub(crate) use queue_room::Batches;

use crate::authority::Authority;
use crate::client::Connection;
use crate::definition::uri::{Uri, Uris};
use crate::definition::{DefinitionError, TransferOptions};
use crate::host::Host;
use crate::plan::{Definition, Federated, LinkId, LinkKind};
use crate::status::{End, Failure, Phase, Status, Totals};
use attempts::{Attempts, Outcome};
use destination::Target;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use pump::{Pump, Unroutable};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use subscription::Subscription;
use tokio::sync::watch;
use warren_amqp091_client::{Delivery, Message};
use warren_model::Refusal;
use warren_model::link::{LinkAction, LinkChange, ProgressChange};
use warren_routing::LinkProgress;

/// Why a link's task must end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stop {
    /// The link still exists, but is paused, has changed or runs elsewhere.
    Suspended,
    /// The link no longer exists.
    Removed,
}

/// What a link's task shares with the supervisor.
pub(crate) struct Task {
    pub(crate) id: LinkId,
    pub(crate) revision: u64,
    pub(crate) authority: Arc<Authority>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) status: Mutex<Status>,
    pub(crate) stop: watch::Sender<Option<Stop>>,
    pub(crate) totals: Arc<Mutex<BTreeMap<LinkKind, Totals>>>,
    pub(crate) turns: PublishTurns,
    pub(crate) batches: Batches,
    pub(crate) former_queues: FormerQueues,
    /// The memory for large messages that the link shares with others.
    pub(crate) allowance: LargeMessageAllowance,
}

/// A URI with the virtual host to open.
type Endpoint<'a> = (&'a Uri, &'a str);

/// Whether a link has more to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Flow {
    Continue,
    /// The link must prepare its source again.
    Reconnect,
    Finished,
}

/// The part of a link that depends on its kind.
trait Transfer: Send + Sync {
    fn options(&self) -> TransferOptions;

    /// Returns the connection name, and the URIs of the source and the destination.
    fn ends(&self) -> (String, [&Uris; 2]);

    /// Returns the queue that the definition names as the source, and the arguments that it gives.
    fn source_queue(&self) -> Option<(&str, &[u8])> {
        None
    }

    /// Returns the object that the link publishes to.
    fn target(&self) -> Target;

    /// Returns the handling of a message that the target cannot route.
    fn unroutable(&self) -> Unroutable;

    /// Receives the URIs in use whenever an end has connected.
    fn connected(&mut self, _ends: [Endpoint<'_>; 2]) {}

    /// Declares the link's objects at the source, and starts consuming.
    fn prepare(
        &mut self,
        source: &mut Connection,
        endpoint: Endpoint<'_>,
    ) -> impl Future<Output = Result<Subscription, Failure>> + Send;

    /// Returns the message to publish for a delivery, or `None` to drop it.
    fn convert(&self, delivery: Delivery) -> Result<Option<Message>, Failure>;

    /// Publishes the messages of a [gated](Pump::is_gated) pump, as far as the destination has room.
    fn release(&mut self, _pump: &mut Pump) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Runs before each batch of acknowledgements. May return a new time until the next tick.
    fn before_acknowledging(
        &mut self,
        _pump: &mut Pump,
    ) -> impl Future<Output = Option<Duration>> + Send {
        async { None }
    }

    /// Runs whenever messages may have been delivered or forwarded.
    fn observe(&mut self, _pump: &Pump) {}

    /// Does periodic work, and returns the time until it is due again. Either end may be
    /// disconnected.
    fn tick(&mut self, pump: &mut Pump) -> impl Future<Output = Duration> + Send;

    fn flow(&self) -> Flow {
        Flow::Continue
    }
}

impl Task {
    /// Runs the link until it is told to stop.
    fn run(self: Arc<Self>, definition: Definition) -> BoxFuture<'static, ()> {
        match (definition, self.id.kind) {
            (Definition::Shovel(shovel), _) => {
                Box::pin(async move { shovel::run(&self, &shovel).await })
            }
            (Definition::Federated(link), LinkKind::Queue) => {
                Box::pin(async move { queue::run(&self, &link).await })
            }
            (Definition::Federated(link), LinkKind::Exchange | LinkKind::Shovel) => {
                Box::pin(async move { exchange::run(&self, &link).await })
            }
        }
    }

    /// Stands in for a link that cannot run, so that it is logged and counted as failed.
    pub(crate) async fn report_invalid(self: Arc<Self>, error: DefinitionError) {
        self.fail(End::Source.failure(error));
        self.stopped().await;
    }

    /// Tells the task to stop. A removal overrides an earlier reason.
    pub(crate) fn request_stop(&self, reason: Stop) {
        self.stop.send_if_modified(|stop| {
            let new = stop.filter(|old| *old == Stop::Removed).or(Some(reason));
            std::mem::replace(stop, new) != new
        });
    }

    async fn stopped(&self) {
        // The sender lives as long as `self`.
        let _ = self.stop.subscribe().wait_for(Option::is_some).await;
    }

    /// Runs `work`, or abandons it and returns `None` if the task must stop.
    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.stopped() => None,
            output = work => Some(output),
        }
    }

    /// Makes attempts until the task must stop or the link has finished, and returns which.
    async fn retry(&self, transfer: &mut impl Transfer) -> Flow {
        while halt::wait_while_stored(self).await {
            match Attempts::new(self, transfer).run().await {
                Outcome::Stopped => break,
                Outcome::Finished => return Flow::Finished,
                Outcome::Halted(failure) => halt::store(self, &failure).await,
            }
        }
        failure_store::clear_if_removed(self).await;
        Flow::Continue
    }

    fn is_own_cluster(&self, end: &Connection) -> bool {
        end.peer.cluster_id == self.host.announced_identity().1.as_bytes()
    }

    /// Connects to one end.
    async fn connect(&self, end: End, uri: &Uri, name: &str) -> Result<Connection, Failure> {
        Connection::open(&*self.host, &self.authority, end, self.endpoint(uri), name).await
    }

    fn endpoint<'a>(&'a self, uri: &'a Uri) -> Endpoint<'a> {
        let local_default = if self.id.kind == LinkKind::Shovel {
            "/"
        } else {
            &self.id.vhost
        };
        (uri, uri.vhost_or(local_default))
    }

    fn propose(&self, action: LinkAction) -> BoxFuture<'static, Result<(), Refusal>> {
        let parameter = self.id.parameter();
        self.host.propose(LinkChange { parameter, action })
    }

    /// Stores something for the link's successors.
    fn store(&self, change: ProgressChange) -> BoxFuture<'static, Result<(), Refusal>> {
        self.propose(LinkAction::Store {
            revision: self.revision,
            change: change.into(),
        })
    }

    /// Reads from the parameter's stored progress.
    fn stored<T>(&self, read: impl FnOnce(&LinkProgress) -> Option<T>) -> Option<T> {
        let table = self.host.table();
        table.link_progress(&self.id.parameter()).and_then(read)
    }

    /// Moves the pump's counts into the status and the node's totals.
    fn record(&self, pump: &mut Pump) {
        let counts = std::mem::take(&mut pump.counts);
        if counts != pump::Counts::default() {
            let mut totals = self.totals.lock();
            let totals = totals.entry(self.id.kind).or_default();
            totals.forwarded += counts.forwarded;
            totals.unroutable += counts.unroutable;
            totals.failures += counts.dropped;
        }
        if let Some(reason) = pump.drop_reason.take() {
            let (vhost, name, count) = (&self.id.vhost, &self.id.name, counts.dropped);
            tracing::warn!(
                vhost,
                name,
                count,
                reason,
                "link dropped messages that it cannot forward and that its source does not keep"
            );
        }
        let mut status = self.status.lock();
        status.forwarded += counts.forwarded;
        status.unroutable += counts.unroutable;
        status.dropped += counts.dropped;
        status.remaining = status
            .remaining
            .map(|left| left.saturating_sub(counts.moved));
        status.pending = pump.pending() as u64;
        status.backlog = pump.backlog();
        status.is_blocked = pump.is_blocked();
        status.is_refused = pump.has_refusals();
        status.track_stall(counts.forwarded > 0);
    }

    fn set_running(&self) {
        if self.status.lock().phase == Phase::Running {
            return;
        }
        let LinkId {
            vhost,
            kind,
            name,
            upstream,
            ..
        } = &self.id;
        let upstream = Some(upstream.as_str()).filter(|name| !name.is_empty());
        tracing::info!(kind = kind.name(), vhost, name, upstream, "link running");
        let mut status = self.status.lock();
        (status.phase, status.since) = (Phase::Running, self.host.unix_time());
    }

    fn fail(&self, failure: Failure) {
        self.totals.lock().entry(self.id.kind).or_default().failures += 1;
        let mut status = self.status.lock();
        if !matches!(status.phase, Phase::Failed(_)) {
            status.since = self.host.unix_time();
        }
        // A link that keeps failing for the same reason is logged once.
        if !matches!(&status.phase, Phase::Failed(last) if *last == failure) {
            let LinkId {
                vhost,
                kind,
                name,
                upstream,
                ..
            } = &self.id;
            let upstream = Some(upstream.as_str()).filter(|name| !name.is_empty());
            let (end, reason) = (failure.end.name(), failure.reason.as_str());
            tracing::warn!(
                kind = kind.name(),
                vhost,
                name,
                upstream,
                end,
                reason,
                "link failed"
            );
        }
        status.phase = Phase::Failed(failure);
    }

    /// Returns the name of a federation link's connections.
    fn federation_name(&self, link: &Federated) -> String {
        format!(
            "Federation link (upstream: {}, policy: {})",
            self.id.upstream, link.policy
        )
    }
}
