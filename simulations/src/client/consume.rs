//! The consuming side of the simulated client: `basic.consume`, `basic.get` and settlement. Every
//! delivery and settlement is reported to the oracle.
//!
//! A no-ack delivery counts as settled on arrival. If the connection ends while such deliveries may
//! be in flight, they can legitimately be lost. The client therefore reports to the oracle which
//! messages were at risk and when the connection ended.

use super::{Client, ClientResult, Event, OPERATION_TIMEOUT, WireDelivery, short};
use crate::invariants::{Delivery, IsolatedLeaders, Messages, NoAckRisk};
use crate::message::MessageId;
use crate::options::node_name;
use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::time::Duration;
use tokio::time::Instant;
use warren_amqp091::{
    BasicCancel, BasicConsume, BasicGet, BasicQos, BasicReject, OwnedTable, Table,
};
use warren_amqp091_client::request;

/// Time within which a healthy node notices that a connection has ended.
const DISCONNECT_DELAY: Duration = Duration::from_secs(1);
/// The same limit for a faulted node, whose client links can stall for up to 12 s.
const FAULTED_DISCONNECT_DELAY: Duration = Duration::from_secs(15);
/// The default consumer tag.
const CONSUMER_TAG: &str = "it";

impl Client {
    /// Starts a consumer with this prefetch count; 0 means unlimited.
    pub async fn consume(&mut self, queue: &str, prefetch_count: u16) -> ClientResult<()> {
        self.consume_as(CONSUMER_TAG, queue, prefetch_count, &OwnedTable::new())
            .await
    }

    /// Starts a consumer with a specific tag and arguments.
    pub async fn consume_as(
        &mut self,
        tag: &str,
        queue: &str,
        prefetch_count: u16,
        arguments: &OwnedTable,
    ) -> ClientResult<()> {
        if let Some(links) = &mut self.links {
            links.consume(queue, prefetch_count, false);
            return self.complete("attach").await;
        }
        self.consume_with_qos(tag, queue, request::prefetch(prefetch_count), arguments)
            .await
    }

    /// Like [`Self::consume`], but over AMQP 0-9-1 the prefetch limit is that of the channel.
    pub(crate) async fn consume_shared(
        &mut self,
        queue: &str,
        prefetch_count: u16,
    ) -> ClientResult<()> {
        if self.is_amqp10() {
            return self.consume(queue, prefetch_count).await;
        }
        let qos = BasicQos {
            global: true,
            ..request::prefetch(prefetch_count)
        };
        self.consume_with_qos(CONSUMER_TAG, queue, qos, &OwnedTable::new())
            .await
    }

    /// Starts an AMQP 0-9-1 consumer.
    pub(crate) async fn consume_with_qos(
        &mut self,
        tag: &str,
        queue: &str,
        qos: BasicQos,
        arguments: &OwnedTable,
    ) -> ClientResult<()> {
        self.call(qos).await?;
        let arguments = arguments.to_bytes();
        let consume = BasicConsume {
            arguments: Table::parse(&arguments).unwrap_or_default(),
            ..request::consume(queue, tag, false)
        };
        self.call(consume).await
    }

    /// Sets the prefetch count for the next consumer. A response also shows that the connection is
    /// alive.
    pub async fn prefetch(&mut self, prefetch_count: u16) -> ClientResult<()> {
        self.call(request::prefetch(prefetch_count)).await
    }

    /// Starts a no-ack consumer, which runs until [`Client::cancel`].
    pub async fn consume_no_ack(&mut self, queue: &str) -> ClientResult<()> {
        self.mark_at_risk(queue, NoAckRisk::All);
        if let Some(links) = &mut self.links {
            links.consume(queue, 0, true);
            return self.complete("attach").await;
        }
        self.call(request::consume(queue, CONSUMER_TAG, true)).await
    }

    /// Cancels the consumer. Its remaining deliveries arrive before the response and are queued as
    /// events.
    pub async fn cancel(&mut self) -> ClientResult<()> {
        let cancel = BasicCancel {
            consumer_tag: short(CONSUMER_TAG),
            ..BasicCancel::default()
        };
        if let Some(links) = &mut self.links {
            links.cancel();
            self.complete("cancel").await?;
        } else {
            self.call(cancel).await?;
        }
        self.oracle.state().messages.finish_no_ack(self.publisher);
        Ok(())
    }

    /// Fetches one message with `basic.get`. Returns `None` if the queue is empty.
    pub async fn get(&mut self, queue: &str, no_ack: bool) -> ClientResult<Option<WireDelivery>> {
        if no_ack {
            self.mark_at_risk(queue, NoAckRisk::One);
        }
        let get = BasicGet {
            queue: short(queue),
            no_ack,
        };
        self.oracle.count_operation();
        self.oracle.trace(
            &self.host,
            format_args!("sends to {}: {get:?}", node_name(self.node)),
        );
        let got = if let Some(links) = &mut self.links {
            links.get(queue, no_ack);
            self.complete("drain").await?;
            self.take_delivery()
        } else {
            let sent_at = self.oracle.now();
            let got = self.basic_get(get).await?;
            let verdict = IsolatedLeaders::check_get(&self.oracle, self.node, queue, sent_at);
            self.oracle.report_if_failed(IsolatedLeaders::NAME, verdict);
            got
        };
        self.oracle.state().messages.finish_no_ack(self.publisher);
        let trace = |text: Arguments<'_>| self.oracle.trace(&self.host, text);
        match got
            .as_ref()
            .map(|got| (MessageId::from_body(&got.message.body), got.redelivered))
        {
            None => trace(format_args!("finds '{queue}' empty")),
            Some((Some(id), false)) => trace(format_args!("gets {id}")),
            Some((Some(id), true)) => trace(format_args!("gets {id}, redelivered")),
            Some((None, _)) => {}
        }
        Ok(got)
    }

    async fn basic_get(&mut self, get: BasicGet<'_>) -> ClientResult<Option<WireDelivery>> {
        let (since, until) = (self.oracle.now(), Instant::now() + OPERATION_TIMEOUT);
        let got = match self.send(get, until).await {
            Ok(()) => self.wait_for_get(until).await,
            Err(failure) => Err(failure),
        };
        let got = self.check_result("basic.get", since, got);
        self.reopen_if_closed(got).await
    }

    /// Removes the first delivery from the queued events.
    fn take_delivery(&mut self) -> Option<WireDelivery> {
        let at = self
            .events
            .iter()
            .position(|event| matches!(event, Event::Delivered(_)))?;
        let Event::Delivered(got) = self.events.remove(at)? else {
            return None;
        };
        Some(got)
    }

    /// Waits for the response to `basic.get`.
    async fn wait_for_get(&mut self, until: Instant) -> ClientResult<Option<WireDelivery>> {
        loop {
            if let Some(response) = self.next_method(until).await? {
                if response.name == "basic.get-empty" {
                    return Ok(None);
                }
                self.report_unexpected(&response, "basic.get-ok");
            }
            if let Some(got) = self.get_response.take() {
                return Ok(Some(got));
            }
        }
    }

    fn mark_at_risk(&self, queue: &str, risk: NoAckRisk) {
        self.oracle
            .state()
            .messages
            .begin_no_ack(self.publisher, queue, risk);
    }

    /// Reports to the oracle that this channel has ended, or may have.
    pub(super) fn report_ended(&self) {
        let now = self.oracle.now();
        // A faulted node may notice the disconnect late.
        let until = now
            + if self.oracle.is_faulted(self.node) {
                FAULTED_DISCONNECT_DELAY
            } else {
                DISCONNECT_DELAY
            };
        let mut state = self.oracle.state();
        state.holds.ended(self.publisher, now);
        state.messages.ended(self.publisher, until);
    }

    /// Checks a no-ack delivery against the published message and records it as settled.
    pub(crate) fn check_no_ack_delivery(&mut self, queue: &str, got: &WireDelivery) {
        self.check_delivery(queue, got);
        if let Some((queue, id)) = self.unacked.remove(&got.tag) {
            let mut state = self.oracle.state();
            state.messages.acknowledged(&queue, id, self.publisher);
            state.holds.settled_no_ack(&queue, id, self.publisher);
        }
    }

    /// Checks a delivery against the published message and records it as unacked.
    pub(crate) fn check_delivery(&mut self, queue: &str, got: &WireDelivery) {
        let durable = queue != crate::workloads::traffic::MEMORY_QUEUE;
        let delivery = Delivery {
            consumer: self.publisher,
            queue,
            durable,
            exchange: &String::from_utf8_lossy(&got.message.exchange),
            key: &String::from_utf8_lossy(&got.message.key),
            redelivered: got.redelivered,
            body: &got.message.body,
        };
        self.oracle.count_operation();
        let disturbed = self.oracle.last_disturbance();
        let now = self.oracle.now();
        let verdict = self
            .oracle
            .state()
            .messages
            .delivered(&delivery, disturbed, now);
        if let Ok(id) = &verdict {
            self.oracle.trace(
                &self.host,
                format_args!(
                    "got {id} from '{queue}' as {}{}",
                    got.tag,
                    if got.redelivered { ", redelivered" } else { "" }
                ),
            );
            self.oracle.observe_positions();
            if self.oracle.state().holds.is_stored_again(*id) {
                // The settlement of a lost early delivery has no effect.
                self.unacked.retain(|_, (_, held)| held != id);
            }
            self.unacked.insert(got.tag, (queue.to_owned(), *id));
            if durable {
                let now = self.oracle.now();
                let mut state = self.oracle.state();
                state
                    .holds
                    .delivered(queue, (*id, got.redelivered), self.publisher, now);
            }
        }
        self.oracle
            .report_if_failed(Messages::NAME, verdict.map(drop));
    }

    /// Removes the deliveries covered by `tag` from the unacked set, and reports their settlement
    /// to the oracle.
    pub(super) fn record_settlement(&mut self, tag: u64, multiple: bool, requeue: bool) {
        let settled: Vec<(String, MessageId)> = if multiple {
            let rest = if tag == 0 {
                BTreeMap::new()
            } else {
                self.unacked.split_off(&(tag + 1))
            };
            std::mem::replace(&mut self.unacked, rest)
                .into_values()
                .collect()
        } else {
            self.unacked.remove(&tag).into_iter().collect()
        };
        let now = self.oracle.now();
        let mut state = self.oracle.state();
        for (queue, id) in settled {
            if requeue {
                state.messages.requeued(&queue, id, now);
            } else {
                state.messages.acknowledged(&queue, id, self.publisher);
            }
            state
                .holds
                .settled(&queue, id, self.publisher, requeue, now);
        }
    }

    /// Acknowledges a delivery and, with `multiple`, all earlier ones.
    pub async fn ack(&mut self, delivery_tag: u64, multiple: bool) -> ClientResult<()> {
        self.record_settlement(delivery_tag, multiple, false);
        if let Some(links) = &mut self.links {
            links.ack(delivery_tag, multiple);
            return self.complete("ack").await;
        }
        self.send_one_way(request::ack(delivery_tag, multiple), "ack")
            .await
    }

    /// Rejects a delivery and requeues it.
    pub async fn requeue(&mut self, delivery_tag: u64) -> ClientResult<()> {
        self.reject(delivery_tag, true).await
    }

    /// Rejects a delivery.
    pub async fn reject(&mut self, delivery_tag: u64, requeue: bool) -> ClientResult<()> {
        self.record_settlement(delivery_tag, false, requeue);
        if let Some(links) = &mut self.links {
            links.reject(delivery_tag, requeue);
            return self.complete("reject").await;
        }
        self.send_one_way(
            BasicReject {
                delivery_tag,
                requeue,
            },
            "reject",
        )
        .await
    }
}
