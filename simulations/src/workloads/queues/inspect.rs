//! The inspect workload: counts, purges and conditionally deletes a queue that has a consumer,
//! while its leader changes.
//!
//! Each round uses a new queue, whose consumer leaves most deliveries unacked. A second connection,
//! to another node, publishes and sends the requests. [`crate::invariants::QueueModel`] checks the
//! responses.
//!
//! A round ends when the consumer's connection ends, when the consumer's node is faulted, or when
//! the result of a purge or delete is unknown. Its queue is never reused.

use crate::client::{Client, ClientError, Event};
use crate::invariants::{Inspection, InspectionResponse, Inspections, QueueModel};
use crate::message::MessageId;
use crate::oracle::{Oracle, STEADY_AFTER};
use crate::workloads::WorkloadContext;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the consumer waits for deliveries before it checks whether the concurrent operation has
/// finished.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Delay before reconnecting after reaching a faulted node.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Timeout for publisher confirms.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of messages in a burst.
const BURST: usize = 12;

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    let mut rounds = 0;
    while let Some(consumer) = ctx.connect().await {
        if ctx.oracle.is_faulted(consumer.node()) {
            // The invariant does not apply to a consumer on a faulted node.
            tokio::time::sleep(RECONNECT_DELAY).await;
            continue;
        }
        rounds += 1;
        let queue = format!("i.{}.{rounds}", ctx.host);
        // The client has already checked any failure. Here it only starts a new round.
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

/// One queue, from its declaration until its consumer disconnects.
struct InspectionRound {
    oracle: Oracle,
    model: QueueModel,
    began: Duration,
    consumer: Client,
    queue: String,
    prefetch: u16,
    /// The consumer's unacked deliveries, by tag.
    unacked: BTreeMap<u64, MessageId>,
    /// Whether a purge or delete may still take effect at an unknown time.
    is_state_unknown: bool,
    /// Whether the consumer was cancelled while the queue may have lost its quorum.
    may_have_lost_quorum: bool,
}

impl InspectionRound {
    /// Returns whether the model still describes the queue.
    fn is_model_valid(&self) -> bool {
        !self.is_state_unknown && !self.is_consumer_loss_tolerated()
    }

    /// Returns whether a leader may legitimately have continued without the consumer, because of a
    /// fault on its node or a lost quorum.
    fn is_consumer_loss_tolerated(&self) -> bool {
        let node = self.consumer.node();
        self.may_have_lost_quorum || self.oracle.was_faulted_since(node, self.began)
    }

    /// Performs one random operation, using the second connection where needed.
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
            None => {
                let (count, redeclares) = (ctx.below(BURST) + 1, ctx.chance(0.5));
                self.publish(&mut client, count, redeclares).await?
            }
            Some(inspection) => self.inspect(&mut client, inspection).await?,
        };
        if is_usable {
            *other = Some(client);
        }
        Ok(())
    }

    /// Returns a connection to a node other than the consumer's, or `None` if connecting fails.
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

    /// Acks or requeues the oldest unacked message. This is rare, so most messages stay unacked.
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

    /// Publishes `count` messages. Returns false if the connection is no longer usable.
    async fn publish(
        &mut self,
        client: &mut Client,
        count: usize,
        redeclares: bool,
    ) -> Result<bool, ClientError> {
        let (queue, mut burst) = (self.queue.clone(), Burst::default());
        let before = self.model.bounds();
        let published = burst.publish(client, &queue, count, redeclares);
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
        if let Some(counts) = burst.counted {
            let verdict = self.model.check_redeclare(before, count, counts);
            self.report_if_connected(verdict).await?;
        }
        Ok(published.is_ok())
    }

    /// Sends a request and checks the response against the model. Returns false if the connection
    /// is no longer usable.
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
            // The consumer prevents a delayed delete only if the delete has `if_unused`.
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
                "queue '{queue}' responded to {request:?} with {response:?}, with no disturbance since {:?}",
                self.oracle.last_disturbance()
            );
            self.oracle.report_violation("calm", description);
        }
        let verdict = self.model.check_response(before, request, &response);
        self.report_if_connected(verdict).await?;
        Ok(true)
    }

    /// Reports a failed check, but only after verifying that the consumer's connection is still
    /// open. The node may notice a broken connection before the client does.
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

    /// Closes the consumer's connection gracefully and checks that its unacked messages are ready
    /// again.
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

    /// Awaits `other` while the consumer keeps receiving and sending heartbeats. The node would
    /// close an idle connection.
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

    /// Handles the consumer's next event. Returns false if none arrives within `within`.
    async fn listen(&mut self, within: Duration) -> Result<bool, ClientError> {
        match self.consumer.next_event(within).await? {
            Some(Event::Delivered(got)) => {
                self.consumer.check_delivery(&self.queue, &got);
                // `check_delivery` has already reported an unreadable body.
                if let Some(id) = MessageId::from_body(&got.message.body) {
                    self.model.delivered(id);
                    self.unacked.insert(got.tag, id);
                }
                Ok(true)
            }
            Some(Event::Cancelled) => {
                self.may_have_lost_quorum =
                    self.oracle.shard_may_have_lost_quorum_since(self.began);
                let description = format!(
                    "the consumer of queue '{}' was cancelled by the server",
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

/// Sends an inspection request. A channel error counts as a response; only connection errors are
/// returned as errors.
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
    /// The counts of a redeclare that did not wait for the confirms.
    counted: Option<(u64, u32)>,
}

impl Burst {
    /// Publishes `count` messages and waits for their confirms. After an error any of them,
    /// including the one that failed, may still have been published.
    async fn publish(
        &mut self,
        client: &mut Client,
        queue: &str,
        count: usize,
        redeclares: bool,
    ) -> Result<(), ClientError> {
        client.confirm().await?;
        for _ in 0..count {
            self.ids.push(client.publish("", queue, false).await?);
        }
        if redeclares {
            self.counted = Some(client.count_by_redeclare(queue).await?);
        }
        while client.unconfirmed() > 0 {
            match client.next_event(CONFIRM_TIMEOUT).await? {
                Some(Event::Confirmed(ids, true)) => self.confirmed.extend(ids),
                Some(_) => {}
                None => return client.report_timeout("confirms"),
            }
        }
        // Collect the confirms that were queued while the client waited for something else.
        while let Some(event) = client.next_event(Duration::ZERO).await? {
            if let Event::Confirmed(ids, true) = event {
                self.confirmed.extend(ids);
            }
        }
        Ok(())
    }
}
