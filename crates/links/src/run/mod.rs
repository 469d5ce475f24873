//! The task of one link: it connects both ends, moves messages until something fails, waits, and
//! begins again. What differs between the kinds of links is behind [`Transfer`].

mod exchange;
mod headers;
mod permissions;
mod pump;
#[cfg(test)]
mod pump_tests;
mod queue;
mod shovel;

use crate::authority::Authority;
use crate::client::{Connection, Delivery, Message};
use crate::definition::TransferOptions;
use crate::definition::uri::{Uri, Uris};
use crate::host::Host;
use crate::plan::{Definition, Federated, LinkId, LinkKind};
use crate::status::{End, Failure, Phase, Status, Totals};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use pump::Pump;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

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
}

/// A URI with the virtual host to open.
type Endpoint<'a> = (&'a Uri, &'a str);

/// Whether a link has more to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Flow {
    Continue,
    Finished,
}

/// The part of a link that depends on its kind.
trait Transfer: Send + Sync {
    fn options(&self) -> TransferOptions;

    /// Returns the connection name, and the URIs of the source and the destination.
    fn ends(&self) -> (String, [&Uris; 2]);

    /// Declares what the link needs, configures the pump and starts consuming.
    fn prepare(
        &mut self,
        pump: &mut Pump,
        ends: [Endpoint<'_>; 2],
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Returns the message to publish for a delivery, or `None` to drop it.
    fn convert(&self, delivery: Delivery) -> Result<Option<Message>, Failure>;

    /// Runs before each batch of acknowledgements. May return a new time until the next tick.
    fn before_acknowledging(
        &mut self,
        _pump: &mut Pump,
    ) -> impl Future<Output = Option<Duration>> + Send {
        async { None }
    }

    /// Does periodic work, and returns the time until it is due again.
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

    /// Makes attempts until the task must stop or the link has finished.
    async fn retry(&self, transfer: &mut impl Transfer) {
        while let Err(failure) = self.attempt(transfer).await {
            self.fail(failure);
            let delay = transfer.options().reconnect_delay;
            let waited = self.unless_stopped(async {
                match delay {
                    Some(delay) => sleep(delay).await,
                    None => std::future::pending().await,
                }
            });
            if waited.await.is_none() {
                return;
            }
            self.status.lock().attempt += 1;
        }
    }

    async fn attempt(&self, transfer: &mut impl Transfer) -> Result<(), Failure> {
        let (name, [sources, destinations]) = transfer.ends();
        let attempt = self.status.lock().attempt;
        let uris = crate::status::pick_uris(sources, destinations, attempt).map(Uri::clone);
        let [source, destination] = uris.each_ref().map(|uri| self.endpoint(uri));
        let connect = async {
            let (host, authority) = (&*self.host, &*self.authority);
            let source = Connection::open(host, authority, End::Source, source, &name).await?;
            match Connection::open(host, authority, End::Destination, destination, &name).await {
                Ok(destination) => Ok((source, destination)),
                Err(failure) => {
                    source.close().await;
                    Err(failure)
                }
            }
        };
        let Some((from, to)) = self.unless_stopped(connect).await.transpose()? else {
            return Ok(());
        };
        let mut pump = Pump::new(from, to, transfer.options().ack_mode);
        let result = match self
            .unless_stopped(transfer.prepare(&mut pump, [source, destination]))
            .await
        {
            Some(Ok(())) => self.pump(transfer, &mut pump).await,
            Some(Err(failure)) => Err(failure),
            None => Ok(()),
        };
        self.record(&mut pump);
        pump.close().await;
        let mut status = self.status.lock();
        (status.pending, status.is_blocked, status.is_refused) = (0, false, false);
        result
    }

    fn endpoint<'a>(&'a self, uri: &'a Uri) -> Endpoint<'a> {
        let local_default = if self.id.kind == LinkKind::Shovel {
            "/"
        } else {
            &self.id.vhost
        };
        (uri, uri.vhost_or(local_default))
    }

    /// Moves messages until the task must stop or the link has finished.
    async fn pump(&self, transfer: &mut impl Transfer, pump: &mut Pump) -> Result<(), Failure> {
        self.set_running();
        let mut stopped = pin!(self.stopped());
        let mut tick = pin!(sleep(Duration::ZERO));
        loop {
            pump.forward(|delivery| transfer.convert(delivery))?;
            if pump.has_acknowledgements() {
                if let Some(delay) = transfer.before_acknowledging(pump).await {
                    tick.set(sleep(delay));
                }
                pump.acknowledge();
            }
            self.record(pump);
            if transfer.flow() == Flow::Finished {
                break;
            }
            tokio::select! {
                biased;
                () = &mut stopped => break,
                () = &mut tick => tick.set(sleep(transfer.tick(pump).await)),
                waited = pump.wait() => waited?,
            }
        }
        pump.drain(|delivery| transfer.convert(delivery)).await
    }

    /// Moves the pump's counts into the status and the node's totals.
    fn record(&self, pump: &mut Pump) {
        let counts = std::mem::take(&mut pump.counts);
        if counts != pump::Counts::default() {
            let mut totals = self.totals.lock();
            let totals = totals.entry(self.id.kind).or_default();
            totals.forwarded += counts.forwarded;
            totals.unroutable += counts.unroutable;
        }
        let mut status = self.status.lock();
        status.forwarded += counts.forwarded;
        status.unroutable += counts.unroutable;
        status.remaining = status
            .remaining
            .map(|left| left.saturating_sub(counts.forwarded));
        status.pending = pump.pending() as u64;
        status.is_blocked = pump.destination.is_blocked;
        status.is_refused = pump.has_refusals();
    }

    fn set_running(&self) {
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
