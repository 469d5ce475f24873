//! Asks about a queue in use while its leader changes: counts, purges, and deletions of what is unused or empty.
//!
//! Each life has a queue of its own, with a consumer that keeps most of what it gets. Another connection, to another node, publishes and asks; what must hold for the
//! answers is said in [`crate::invariants::QueueModel`]. A life ends with its consumer's connection, with a fault of the consumer's node, and when it is not known whether a
//! purge or deletion was made; its queue is not used again.

use super::WorkloadContext;
use crate::client::{Client, ClientError, Event};
use crate::invariants::{Inspection, InspectionResponse, Inspections, QueueModel};
use crate::message::MessageId;
use crate::oracle::Oracle;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

/// After so long without a disturbance, somebody answers.
const STEADY_AFTER: Duration = Duration::from_secs(22);
/// How long the consumer waits for messages before it looks whether something else is over.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Before it looks for another node than one with a fault.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Publishes are confirmed or refused within this time, or given up.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
/// Messages published at once.
const BURST: usize = 12;

pub(super) async fn run(ctx: &mut WorkloadContext) {
    let mut rounds = 0;
    while let Some(consumer) = ctx.connect().await {
        if ctx.oracle.is_faulted(consumer.node()) {
            // Nothing could be said of what is asked there.
            tokio::time::sleep(RECONNECT_DELAY).await;
            continue;
        }
        rounds += 1;
        let queue = format!("i.{}.{rounds}", ctx.host);
        // Failures are judged where they happen; here they only mean another queue.
        let _ = run_round(ctx, consumer, queue).await;
        ctx.think().await;
    }
}

async fn run_round(
    ctx: &mut WorkloadContext,
    mut consumer: Client,
    queue: String,
) -> Result<(), ClientError> {
    let began = ctx.oracle.now();
    let prefetch = *ctx.pick(&[2, 3, 5, 10]);
    consumer.declare_queue(&queue, true, false).await?;
    consumer.consume(&queue, prefetch).await?;
    let mut round = InspectionRound {
        oracle: ctx.oracle.clone(),
        model: QueueModel::new(&queue, prefetch),
        began,
        consumer,
        queue,
        prefetch,
        unacked: BTreeMap::new(),
        is_state_unknown: false,
        may_have_lost_quorum: false,
    };
    let mut other = None;
    let until = began + Duration::from_millis(ctx.below(20_000) as u64 + 2_000);
    while ctx.oracle.now() < until && !ctx.oracle.is_stopping() && round.is_model_valid() {
        round.step(ctx, &mut other).await?;
        round.while_listening(ctx.think()).await?;
    }
    if round.is_model_valid() && ctx.chance(0.6) {
        round.finish(&mut other).await?;
    }
    Ok(())
}

/// A queue from its declaration until its consumer goes.
struct InspectionRound {
    oracle: Oracle,
    model: QueueModel,
    began: Duration,
    consumer: Client,
    queue: String,
    prefetch: u16,
    /// The deliveries that the consumer holds, by tag.
    unacked: BTreeMap<u64, MessageId>,
    /// A purge or a deletion may be made yet, whenever that is.
    is_state_unknown: bool,
    /// The consumer was cancelled, and most of the queue's replicas may have been down.
    may_have_lost_quorum: bool,
}

impl InspectionRound {
    /// Whether anything can be said of the queue.
    fn is_model_valid(&self) -> bool {
        !self.is_state_unknown && !self.is_consumer_loss_tolerated()
    }

    /// The consumer's node need not have been waited for, or has gone on without it.
    fn is_consumer_loss_tolerated(&self) -> bool {
        let node = self.consumer.node();
        self.may_have_lost_quorum || self.oracle.was_faulted_since(node, self.began)
    }

    /// Does one thing, through the other connection if need be.
    async fn step(
        &mut self,
        ctx: &mut WorkloadContext,
        other: &mut Option<Client>,
    ) -> Result<(), ClientError> {
        let request = match ctx.below(20) {
            0..=2 => return self.settle(ctx).await,
            3..=5 => None,
            6..=11 => Some(Inspection::Count),
            12 | 13 => Some(Inspection::Purge),
            14..=17 => Some(Inspection::Delete {
                if_unused: true,
                if_empty: ctx.chance(0.2),
            }),
            _ if self.model.has_ready() => Some(Inspection::Delete {
                if_unused: false,
                if_empty: true,
            }),
            _ => None,
        };
        let Some(mut client) = self.second_connection(ctx, other).await? else {
            return Ok(());
        };
        let is_usable = match request {
            None => self.publish(&mut client, ctx.below(BURST) + 1).await?,
            Some(inspection) => self.inspect(&mut client, inspection).await?,
        };
        if is_usable {
            *other = Some(client);
        }
        Ok(())
    }

    /// A connection to another node than the consumer's. None if there is none to be had now.
    async fn second_connection(
        &mut self,
        ctx: &mut WorkloadContext,
        other: &mut Option<Client>,
    ) -> Result<Option<Client>, ClientError> {
        if let Some(client) = other.take().filter(|_| !ctx.chance(0.02)) {
            return Ok(Some(client));
        }
        let node = ctx.node_other_than(self.consumer.node());
        let connected = self.while_listening(ctx.connect_to(node)).await?;
        Ok(connected.ok())
    }

    /// Acknowledges the oldest message that is held, or puts it back: most are held on to.
    async fn settle(&mut self, ctx: &mut WorkloadContext) -> Result<(), ClientError> {
        let Some((tag, id)) = self.unacked.pop_first() else {
            return Ok(());
        };
        if ctx.chance(0.25) {
            self.model.requeued(id);
            self.consumer.requeue(tag).await
        } else {
            self.model.acknowledged(id);
            self.consumer.ack(tag, false).await
        }
    }

    /// Publishes so many messages. False if the connection is of no more use.
    async fn publish(&mut self, client: &mut Client, count: usize) -> Result<bool, ClientError> {
        let (queue, mut burst) = (self.queue.clone(), Burst::default());
        let published = burst.publish(client, &queue, count);
        let published = self.while_listening(published).await?;
        burst.ids.iter().for_each(|id| self.model.published(*id));
        burst
            .confirmed
            .iter()
            .for_each(|id| self.model.confirmed(*id));
        self.oracle.confirmed(&burst.confirmed);
        if published.is_err() {
            self.model.published_unnamed();
        }
        Ok(published.is_ok())
    }

    /// Asks something, and holds the answer against what must be so. False if the connection is of no more use.
    async fn inspect(
        &mut self,
        client: &mut Client,
        request: Inspection,
    ) -> Result<bool, ClientError> {
        let (queue, before) = (self.queue.clone(), self.model.bounds());
        let response = self
            .while_listening(send_inspection(client, &queue, request))
            .await?;
        let Ok(response) = response else {
            // The consumer keeps the queue from a late deletion only if that is `if_unused`.
            let may_delete = matches!(
                request,
                Inspection::Delete {
                    if_unused: false,
                    ..
                }
            );
            self.is_state_unknown = may_delete || request == Inspection::Purge;
            return Ok(false);
        };
        let is_refused = matches!(response, InspectionResponse::Refused(..));
        self.is_state_unknown = is_refused && request == Inspection::Purge;
        if matches!(response, InspectionResponse::Refused(404, _))
            && self.oracle.is_steady_for(STEADY_AFTER)
        {
            let description = format!(
                "asked to {request:?}, queue '{queue}' answered {response:?}, although nothing has happened since {:?}",
                self.oracle.last_disturbance()
            );
            self.oracle.report_violation("calm", description);
        }
        let verdict = self.model.check_response(before, request, &response);
        self.report_if_connected(verdict).await?;
        Ok(true)
    }

    /// A node may know of the end of the consumer's connection before its client does: nothing is wrong if it has ended.
    async fn report_if_connected(
        &mut self,
        verdict: Result<(), String>,
    ) -> Result<(), ClientError> {
        match verdict {
            Ok(()) => self.oracle.state().inspections.count_check(),
            Err(description) => {
                self.consumer.prefetch(self.prefetch).await?;
                if !self.is_consumer_loss_tolerated() {
                    self.oracle.report_violation(Inspections::NAME, description);
                }
            }
        }
        Ok(())
    }

    /// Closes the consumer's connection in good order, and looks at what it leaves.
    async fn finish(mut self, other: &mut Option<Client>) -> Result<(), ClientError> {
        let Some(mut client) = other.take() else {
            return Ok(());
        };
        while self.listen(Duration::ZERO).await? {}
        let node = self.consumer.node();
        self.consumer.close().await?;
        let (ready, consumers) = client.count(&self.queue).await?;
        if !self.oracle.was_faulted_since(node, self.began) {
            let verdict = self.model.check_after_disconnect(ready, consumers);
            self.oracle.report_if_failed(Inspections::NAME, verdict);
        }
        client.delete_queue(&self.queue).await
    }

    /// Waits for something else, while the consumer takes what comes and beats: one that is silent is cut off.
    async fn while_listening<T>(
        &mut self,
        other: impl Future<Output = T>,
    ) -> Result<T, ClientError> {
        let is_over = Cell::new(false);
        let other = async {
            let done = other.await;
            is_over.set(true);
            done
        };
        let listening = async {
            while !is_over.get() {
                self.listen(POLL_INTERVAL).await?;
            }
            Ok::<(), ClientError>(())
        };
        let (done, listened) = futures::future::join(other, listening).await;
        listened.map(|()| done)
    }

    /// Takes what comes within this time. False if nothing does.
    async fn listen(&mut self, within: Duration) -> Result<bool, ClientError> {
        match self.consumer.next_event(within).await? {
            Some(Event::Delivered(got)) => {
                self.consumer.check_delivery(&self.queue, &got);
                // An unreadable body has been judged.
                if let Some(id) = MessageId::from_body(&got.body) {
                    self.model.delivered(id);
                    self.unacked.insert(got.tag, id);
                }
                Ok(true)
            }
            Some(Event::Cancelled) => {
                self.may_have_lost_quorum =
                    self.oracle.shard_may_have_lost_quorum_since(self.began);
                let description = format!(
                    "the consumer of queue '{}' was told that it is no more",
                    self.queue
                );
                self.report_if_connected(Err(description)).await?;
                self.is_state_unknown = true;
                Ok(true)
            }
            Some(Event::Returned(_) | Event::Confirmed(..)) => Ok(true),
            None => Ok(false),
        }
    }
}

/// Puts a question. Only what ends the connection is a failure.
async fn send_inspection(
    client: &mut Client,
    queue: &str,
    request: Inspection,
) -> Result<InspectionResponse, ClientError> {
    let response = match request {
        Inspection::Count => {
            let counts = client.count(queue).await;
            counts.map(|(ready, consumers)| InspectionResponse::Counts(ready, consumers))
        }
        Inspection::Purge => client.purge(queue).await.map(InspectionResponse::Purged),
        Inspection::Delete {
            if_unused,
            if_empty,
        } => {
            let deleted = client.delete_queue_if(queue, if_unused, if_empty).await;
            deleted.map(|()| InspectionResponse::Deleted)
        }
    };
    match response {
        Err(ClientError::ChannelClosed(code, text)) => Ok(InspectionResponse::Refused(code, text)),
        response => response,
    }
}

/// Messages that are published together.
#[derive(Default)]
struct Burst {
    ids: Vec<MessageId>,
    confirmed: Vec<MessageId>,
}

impl Burst {
    /// Publishes so many, and waits for their outcomes. After a failure they may be published all
    /// the same, including the one that failed.
    async fn publish(
        &mut self,
        client: &mut Client,
        queue: &str,
        count: usize,
    ) -> Result<(), ClientError> {
        client.confirm().await?;
        for _ in 0..count {
            self.ids.push(client.publish("", queue, false).await?);
        }
        while client.unconfirmed() > 0 {
            match client.next_event(CONFIRM_TIMEOUT).await? {
                Some(Event::Confirmed(ids, true)) => self.confirmed.extend(ids),
                Some(_) => {}
                None => return client.report_timeout("confirms"),
            }
        }
        // Confirms that came while something else was waited for.
        while let Some(event) = client.next_event(Duration::ZERO).await? {
            if let Event::Confirmed(ids, true) = event {
                self.confirmed.extend(ids);
            }
        }
        Ok(())
    }
}
