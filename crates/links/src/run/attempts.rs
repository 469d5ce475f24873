//! Keeps both ends of a link connected.
//!
//! Closing the source requeues its deliveries, and a source with a delivery limit eventually drops
//! them. Each end is therefore replaced on its own:
//!
//! | Failure | Reaction |
//! |---|---|
//! | Of the destination | The source stays connected. The held messages go to the next connection. |
//! | Of the source | The held messages are forwarded first. Only then does the link consume again, [throttled](super::throttle) if the failure may repeat. If it does, the link halts. |
//! | Caused by one message | The link forwards the earlier ones, requeues the rest once, and halts. |
//!
//! Invariant: a link consumes only after it has checked the destination, and after the destination
//! has accepted every message of the previous source connection.

use super::delivery_limit::{SourceQueue, effective_limit};
use super::failover::Failover;
use super::failure_store::FailureStore;
use super::held_bytes::HeldBytes;
use super::pump::Pump;
use super::subscription::Retention;
use super::throttle::Throttle;
use super::{Flow, Task, Transfer, subscription};
use crate::client::{Connection, short};
use crate::definition::AckMode;
use crate::definition::uri::Uri;
use crate::status::{Backlog, End, Failure, Phase};
use std::future::pending;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep, sleep_until};
use warren_model::command::QueueLocation;
use warren_model::link::RequeueCause;
use warren_model::{NodeId, QueueSettings};

/// Why a link makes no more attempts.
pub(super) enum Outcome {
    Stopped,
    Finished,
    Halted(Failure),
}

/// Why an attempt has ended.
enum Interrupt {
    Stopped,
    Finished,
    /// Nothing has failed, but the link needs new connections.
    Reconnect,
    Failed(Failure),
}

impl From<Failure> for Interrupt {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

pub(super) struct Attempts<'a, T> {
    task: &'a Task,
    transfer: &'a mut T,
    pump: Pump,
    store: FailureStore<'a>,
    tick: Pin<Box<Sleep>>,
    /// The earliest time for a new connection, if the last attempt has failed.
    retry_at: Option<Instant>,
    /// A destination that has failed. It is closed while the source is being served.
    failed_destination: Option<Connection>,
    source_failover: Failover,
    destination_failover: Failover,
}

impl<'a, T: Transfer> Attempts<'a, T> {
    pub(super) fn new(task: &'a Task, transfer: &'a mut T) -> Self {
        let (store, failures) = FailureStore::open(task);
        let mut pump = new_pump(task, &*transfer);
        pump.throttle = Throttle::new(transfer.options().prefetch, failures);
        let (_, [sources, destinations]) = transfer.ends();
        let retries = transfer.options().reconnect_delay.is_some();
        Self {
            source_failover: Failover::new(End::Source, sources, retries),
            destination_failover: Failover::new(End::Destination, destinations, retries),
            task,
            pump,
            store,
            transfer,
            tick: Box::pin(sleep(Duration::ZERO)),
            retry_at: None,
            failed_destination: None,
        }
    }

    pub(super) async fn run(mut self) -> Outcome {
        let outcome = loop {
            let Err(interrupt) = self.attempt().await;
            let mut failure = match interrupt {
                Interrupt::Stopped => break Outcome::Stopped,
                Interrupt::Finished => break Outcome::Finished,
                Interrupt::Reconnect => {
                    self.drain().await;
                    self.close_source(true).await;
                    continue;
                }
                Interrupt::Failed(failure) => failure,
            };
            if failure.end == End::Destination {
                self.pump.diagnose(&mut failure);
            } else if let Some(source) = &self.pump.source
                && self.pump.retention() == Retention::Requeued
                && self.pump.is_subscribed()
                && self.may_have_limit(source)
            {
                self.pump.count_failure(None, &failure);
            }
            if failure.end == End::Source {
                self.store.write(self.pump.throttle.failures).await;
            }
            self.task.fail(failure.clone());
            self.detach(&failure).await;
            match self.transfer.options().reconnect_delay {
                Some(delay) if !failure.is_permanent => {
                    self.retry_at = Some(Instant::now() + delay)
                }
                Some(_) | None => break Outcome::Halted(failure),
            }
        };
        self.drain().await;
        self.warn_of_discarded_messages();
        let failures = self
            .pump
            .failures_after_stop(matches!(outcome, Outcome::Halted(_)));
        self.close_source(true).await;
        self.store.write(failures).await;
        self.close_destination().await;
        self.record();
        let mut status = self.task.status.lock();
        (status.pending, status.is_blocked, status.is_refused) = (0, false, false);
        status.stalled_at = None;
        status.backlog = Backlog::default();
        outcome
    }

    fn may_have_limit(&self, source: &Connection) -> bool {
        local_source_settings(self.task, &*self.transfer, &source.consumed_queue)
            .is_none_or(|settings| settings.delivery_limit.is_some())
    }

    /// Connects whichever end is needed next, and forwards messages.
    async fn attempt(&mut self) -> Result<!, Interrupt> {
        if self.pump.source.is_none() && self.pump.pending() == 0 {
            self.close_destination().await;
            self.wait_for_retry().await?;
            self.connect_both().await?;
        } else if self.pump.destination.is_none() {
            if let Some(failed) = self.failed_destination.take() {
                self.serve(failed.close()).await?;
            }
            self.wait_for_retry().await?;
            let connect = self.connect_destination(self.pump.source.as_ref());
            let destination = self.serve(connect).await??;
            self.attach_destination(destination);
        }
        self.serve(pending()).await
    }

    async fn wait_for_retry(&mut self) -> Result<(), Interrupt> {
        if let Some(retry_at) = self.retry_at.take() {
            self.serve(sleep_until(retry_at)).await?;
            self.task.status.lock().attempt += 1;
        }
        Ok(())
    }

    async fn connect_both(&mut self) -> Result<(), Interrupt> {
        let task = self.task;
        {
            let mut status = task.status.lock();
            status.source_attempt = Some(status.attempt);
        }
        let (name, [mut uri, _]) = self.pick_uris();
        if self.pump.throttle.needs_own_connection() {
            // The failure of a shared connection does not show which link's message has caused it.
            uri.options.shared_connection = None;
        }
        // Boxed, because the task would otherwise have room for the future twice.
        let connect = Box::pin(task.connect(End::Source, &uri, &name));
        let source = task.unless_stopped(self.source_failover.connect(&uri, connect));
        let source = source.await.ok_or(Interrupt::Stopped)?;
        let mut source = source.inspect_err(|_| self.pump.throttle.record_outage())?;
        source.is_throttled = self.pump.throttle.is_active();
        let prepared = async {
            let connect = self.connect_destination(Some(&source));
            let destination = connect.await?;
            self.attach_destination(destination);
            self.find_delivery_limit(&mut source, &uri, &name).await?;
            self.check_failures(&source)?;
            self.transfer
                .prepare(&mut source, task.endpoint(&uri))
                .await
        };
        match task.unless_stopped(prepared).await.transpose() {
            Ok(Some(subscription)) => self.pump.attach_source(source, subscription),
            Ok(None) => {
                subscription::abandon(source).await;
                return Err(Interrupt::Stopped);
            }
            Err(failure) => {
                // The source may have begun to deliver without confirming the consumer.
                if !source.is_open() && source.usage.has_consumed() && self.may_have_limit(&source)
                {
                    self.pump.count_failure(Some(&source), &failure);
                }
                source.close().await;
                return Err(failure.into());
            }
        }
        self.tick.as_mut().reset(Instant::now());
        Ok(())
    }

    /// Gives the throttle the source's limit. Only a link that has had failures asks the source.
    async fn find_delivery_limit(
        &mut self,
        source: &mut Connection,
        uri: &Uri,
        connection_name: &str,
    ) -> Result<(), Failure> {
        let Some((name, arguments)) = self.transfer.source_queue() else {
            return Ok(());
        };
        let (task, throttle) = (self.task, &mut self.pump.throttle);
        let queue = SourceQueue {
            task,
            uri,
            name,
            arguments,
        };
        let mut described = None;
        if throttle.failures.count > 0
            && source.queue_counts(short(name)).await?.is_some()
            && queue.is_foreign(source)
        {
            described = match source.is_amqp10() {
                true => source.described_delivery_limit(),
                // Boxed, because every link's task would otherwise have room for another connection.
                false => Box::pin(queue.request_limit(connection_name)).await,
            };
        }
        throttle.limit = effective_limit(described, queue.defined_limit(source));
        Ok(())
    }

    /// Fails permanently if consuming again could use up the source's delivery limit.
    fn check_failures(&mut self, source: &Connection) -> Result<(), Failure> {
        let cause = self.pump.throttle.failures.cause;
        let Some(reason) = self.pump.throttle.take_halt_reason(source.usage.counts) else {
            return Ok(());
        };
        // Only a policy in RabbitMQ can give the queue of a shovel from an exchange a delivery limit.
        if self.task.id.kind == crate::LinkKind::Shovel
            && self.transfer.source_queue().is_none()
            && cause != Some(RequeueCause::InternalError)
        {
            return Ok(());
        }
        let advice = match cause == Some(RequeueCause::InternalError) && !source.is_amqp10() {
            true => {
                "; if a message was published over AMQP 1.0, use the protocol amqp10 or `warrenctl migrate start --amqp10`"
            }
            false => "",
        };
        let status = self.task.status.lock();
        let event = match (cause, &status.phase) {
            (Some(RequeueCause::Stalled), _) => {
                "the link stopped with messages that its destination had not accepted"
            }
            (_, Phase::Failed(last)) if last.end == End::Source => &last.reason,
            _ => "the source's connection failed",
        };
        Err(End::Source.permanent_failure(format_args!("{event}; {reason}{advice}")))
    }

    /// Returns a future that connects to the destination and checks it. It does not borrow `self`,
    /// so that the source can be served meanwhile.
    fn connect_destination(
        &self,
        connected_source: Option<&Connection>,
    ) -> impl Future<Output = Result<Connection, Failure>> + Send + use<'a, T> {
        let (task, (name, [source, mut uri])) = (self.task, self.pick_uris());
        let is_own_source = source.address.is_none()
            || connected_source.is_some_and(|end| task.is_own_cluster(end));
        let drained = self.node_with_backlog(&source).filter(|_| is_own_source);
        let (target, ack_mode) = (self.transfer.target(), self.transfer.options().ack_mode);
        let failover = self.destination_failover.clone();
        async move {
            let connect = Box::pin(task.connect(End::Destination, &uri, &name));
            let mut destination = failover.connect(&uri, connect).await?;
            // Another broker must not see the ticket, and other links must not share its effect.
            if let Some(node) = drained.filter(|_| task.is_own_cluster(&destination)) {
                destination.close().await;
                uri.drain_ticket = task.host.issue_drain_ticket(task.id.short(), node);
                uri.options.shared_connection = None;
                let connect = Box::pin(task.connect(End::Destination, &uri, &name));
                destination = failover.connect(&uri, connect).await?;
            }
            match target.prepare(&mut destination, ack_mode).await {
                Ok(()) => Ok(destination),
                Err(failure) => {
                    destination.close().await;
                    Err(failure)
                }
            }
        }
    }

    /// Returns the node that keeps the backlog of a source in this cluster, if that is in memory.
    fn node_with_backlog(&self, source: &Uri) -> Option<NodeId> {
        let ((queue, _), (_, vhost)) = (self.transfer.source_queue()?, self.task.endpoint(source));
        match self.task.host.table().queue(vhost, queue)?.place {
            QueueLocation::Node(node, _) => Some(node),
            QueueLocation::Shard(_) => None,
        }
    }

    fn pick_uris(&self) -> (String, [Uri; 2]) {
        let (name, [sources, destinations]) = self.transfer.ends();
        let uris = self.task.status.lock().uris(sources, destinations);
        (name, uris.map(Uri::clone))
    }

    fn attach_destination(&mut self, destination: Connection) {
        let (task, (_, uris)) = (self.task, self.pick_uris());
        let is_own_cluster = task.is_own_cluster(&destination);
        self.pump.turns = is_own_cluster.then(|| task.turns.clone());
        self.pump.destination = Some(destination);
        self.transfer
            .connected(uris.each_ref().map(|uri| task.endpoint(uri)));
    }

    /// Serves the ends that are connected, until `work` completes.
    async fn serve<O>(&mut self, work: impl Future<Output = O>) -> Result<O, Interrupt> {
        let (mut work, mut stopped) = (pin!(work), pin!(self.task.stopped()));
        loop {
            self.step().await?;
            tokio::select! {
                biased;
                () = &mut stopped => return Err(Interrupt::Stopped),
                output = &mut work => return Ok(output),
                () = &mut self.tick => {
                    let delay = self.transfer.tick(&mut self.pump).await;
                    self.tick.as_mut().reset(Instant::now() + delay);
                }
                waited = self.pump.wait() => waited?,
            }
        }
    }

    /// Handles all input, and reports the result.
    async fn step(&mut self) -> Result<(), Interrupt> {
        let (pump, transfer) = (&mut self.pump, &mut *self.transfer);
        pump.forward(|delivery| transfer.convert(delivery))?;
        pump.select_allowance(|queue| {
            local_source_settings(self.task, &*transfer, queue)
                .is_some_and(|settings| settings.rejects_publishes())
        });
        if pump.has_acknowledgements() {
            if let Some(delay) = transfer.before_acknowledging(pump).await {
                self.tick.as_mut().reset(Instant::now() + delay);
            }
            pump.acknowledge();
        }
        if pump.needs_probe() {
            // Boxed, because few links ever probe.
            Box::pin(pump.probe_exchange()).await?;
        }
        transfer.release(pump).await;
        pump.refresh_backlog();
        self.store.refresh(pump.failures_after_crash()).await;
        self.record();
        match (&self.pump.source, &self.pump.destination) {
            // A consumer keeps its prefetch count, so the throttle ends with a new connection.
            (Some(source), Some(_)) if source.is_throttled && !self.pump.throttle.is_active() => {
                return Err(Interrupt::Reconnect);
            }
            (Some(_), Some(_)) => {}
            (None, Some(_)) if self.pump.pending() == 0 => return Err(Interrupt::Reconnect),
            (None, Some(_)) | (_, None) => return Ok(()),
        }
        if !self.pump.is_recovering {
            self.report_health();
        }
        match self.transfer.flow() {
            Flow::Continue => Ok(()),
            Flow::Reconnect => Err(Interrupt::Reconnect),
            Flow::Finished => Err(Interrupt::Finished),
        }
    }

    /// Reports a link whose ends are both connected and working.
    fn report_health(&self) {
        let Some(failure) = self.pump.lack_of_memory() else {
            return self.task.set_running();
        };
        if !matches!(&self.task.status.lock().phase, Phase::Failed(last) if *last == failure) {
            self.task.fail(failure);
        }
    }

    fn record(&mut self) {
        self.transfer.observe(&self.pump);
        self.task.record(&mut self.pump);
    }

    /// Gives up the end that has failed.
    async fn detach(&mut self, failure: &Failure) {
        self.record();
        match failure.end {
            // The source is intact, and the messages before the faulty one can be acknowledged.
            End::Source if std::mem::take(&mut self.pump.has_left_message) => {}
            End::Source => self.close_source(failure.reply_code.is_none()).await,
            End::Destination => {
                self.failed_destination = self.pump.detach_destination();
                let options = self.transfer.options();
                if warren_model::mutant!(LinkRequeuesOnFailure) {
                    self.close_source(false).await;
                    self.pump = new_pump(self.task, &*self.transfer);
                } else if options.ack_mode == AckMode::NoAck {
                    // Without a prefetch limit, the source would go on discarding each message that it sends.
                    self.close_source(true).await;
                }
            }
        }
    }

    /// Forwards the delivered messages, if it can. A failure is not reported, because the next
    /// attempt will meet it again.
    async fn drain(&mut self) {
        loop {
            let transfer = &*self.transfer;
            match self.pump.drain(|delivery| transfer.convert(delivery)).await {
                Ok(()) => return self.record(),
                Err(failure) => self.detach(&failure).await,
            }
        }
    }

    /// Logs the held messages that an ending link cannot return to its source.
    fn warn_of_discarded_messages(&self) {
        let consequence = match self.pump.retention() {
            Retention::Lost => "its source does not keep them, so they are lost",
            Retention::Requeued if self.pump.source.is_none() => {
                "its source has requeued them, unless they were at its delivery limit or it was deleted"
            }
            Retention::Requeued | Retention::Stream => return,
        };
        let (id, count) = (&self.task.id, self.pump.pending());
        if count > 0 || self.pump.backlog().is_lower_bound {
            tracing::warn!(
                kind = id.kind.name(),
                vhost = id.vhost,
                name = id.name,
                count,
                "link stopped with messages that the destination has not accepted; {consequence}"
            );
        }
    }

    async fn close_source(&mut self, is_channel_open: bool) {
        if let Some(mut source) = self.pump.detach_source(is_channel_open) {
            if is_channel_open {
                subscription::await_settlements(&mut source).await;
            }
            source.close().await;
        }
    }

    async fn close_destination(&mut self) {
        let current = self.pump.detach_destination();
        if let Some(destination) = current.or_else(|| self.failed_destination.take()) {
            destination.close().await;
        }
    }
}

fn new_pump(task: &Task, transfer: &impl Transfer) -> Pump {
    let held_bytes = HeldBytes::new(task.host.memory(), task.allowance.clone());
    Pump::new(
        transfer.options().ack_mode,
        transfer.unroutable(),
        held_bytes,
    )
}

/// Returns the settings of a link's source, if that is a queue of this cluster.
fn local_source_settings(
    task: &Task,
    transfer: &impl Transfer,
    queue: &str,
) -> Option<QueueSettings> {
    let (_, [sources, destinations]) = transfer.ends();
    let [uri, _] = task.status.lock().uris(sources, destinations);
    let ((_, vhost), table) = (task.endpoint(uri), task.host.table());
    let queue = table.queue(vhost, queue).filter(|_| uri.address.is_none());
    queue.map(|queue| table.queue_settings(&queue))
}
