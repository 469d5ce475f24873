//! How a client takes messages: as a consumer or one by one, with acknowledgements or without.
//!
//! A delivery without acknowledgement is settled when it has come. If the connection ends while
//! something may be on its way so, that may be lost, rightly: the oracle is told what was at stake,
//! and how it ended.

use super::{Client, ClientResult, Incoming, OPERATION_TIMEOUT, short};
use crate::invariants::{Delivery, Messages, NoAckRisk};
use crate::message::MessageId;
use crate::options::node_name;
use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::time::Duration;
use tokio::time::Instant;
use warren_client::{ReplyMethod, request};
use warren_protocol::{BasicCancel, BasicConsume, BasicGet, BasicReject, OwnedTable, Table};

/// A node knows so soon that a connection is over.
const DISCONNECT_DELAY: Duration = Duration::from_secs(1);
/// One with a fault knows it by then: its links to clients stand still for 12 s at most.
const FAULTED_DISCONNECT_DELAY: Duration = Duration::from_secs(15);
/// Tag of a client's only consumer.
const CONSUMER_TAG: &str = "it";

impl Client {
    /// Consumes from a queue with so many messages unacknowledged at most (0: any number).
    pub async fn consume(&mut self, queue: &str, prefetch_count: u16) -> ClientResult<()> {
        self.consume_as(CONSUMER_TAG, queue, prefetch_count, &OwnedTable::new())
            .await
    }

    /// The same under a tag, and with arguments.
    pub async fn consume_as(
        &mut self,
        tag: &str,
        queue: &str,
        prefetch_count: u16,
        arguments: &OwnedTable,
    ) -> ClientResult<()> {
        self.prefetch(prefetch_count).await?;
        let arguments = arguments.to_bytes();
        let consume = BasicConsume {
            arguments: Table::parse(&arguments).unwrap_or_default(),
            ..request::consume(queue, tag, false)
        };
        self.call(consume).await
    }

    /// Sets how many messages its next consumer may have unacknowledged. That this is answered shows that the connection lives.
    pub async fn prefetch(&mut self, prefetch_count: u16) -> ClientResult<()> {
        self.call(request::prefetch(prefetch_count)).await
    }

    /// Consumes from a queue without acknowledgements, until [`Client::cancel`].
    pub async fn consume_no_ack(&mut self, queue: &str) -> ClientResult<()> {
        self.mark_at_risk(queue, NoAckRisk::All);
        self.call(request::consume(queue, CONSUMER_TAG, true)).await
    }

    /// Ends its consumer. Its deliveries come before that is answered, and wait among the events.
    pub async fn cancel(&mut self) -> ClientResult<()> {
        let cancel = BasicCancel {
            consumer_tag: short(CONSUMER_TAG),
            ..BasicCancel::default()
        };
        self.call(cancel).await?;
        self.oracle.state().messages.finish_no_ack(self.publisher);
        Ok(())
    }

    /// Takes the first message of a queue; none if it is empty.
    pub async fn get(&mut self, queue: &str, no_ack: bool) -> ClientResult<Option<Incoming>> {
        if no_ack {
            self.mark_at_risk(queue, NoAckRisk::One);
        }
        let (since, until) = (self.oracle.now(), Instant::now() + OPERATION_TIMEOUT);
        let get = BasicGet {
            queue: short(queue),
            no_ack,
        };
        self.oracle.count_operation();
        self.oracle.trace(
            &self.host,
            format_args!("asks {}: {get:?}", node_name(self.node)),
        );
        let got = match self.send(get, until).await {
            Ok(()) => self.wait_for_get(until).await,
            Err(failure) => Err(failure),
        };
        let got = self.check_result("basic.get", since, got);
        let got = self.reopen_if_closed(got).await?;
        self.oracle.state().messages.finish_no_ack(self.publisher);
        let trace = |text: Arguments<'_>| self.oracle.trace(&self.host, text);
        match got
            .as_ref()
            .map(|got| (MessageId::from_body(&got.body), got.redelivered))
        {
            None => trace(format_args!("finds '{queue}' empty")),
            Some((Some(id), false)) => trace(format_args!("gets {id}")),
            Some((Some(id), true)) => trace(format_args!("gets {id}, redelivered")),
            Some((None, _)) => {}
        }
        Ok(got)
    }

    /// The answer to a get.
    async fn wait_for_get(&mut self, until: Instant) -> ClientResult<Option<Incoming>> {
        loop {
            if let Some(response) = self.next_method(until).await? {
                if response == ReplyMethod::Other("basic.get-empty") {
                    return Ok(None);
                }
                self.report_unexpected(response, "basic.get-ok");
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

    /// This connection or channel is over, or may be.
    pub(super) fn report_ended(&self) {
        let now = self.oracle.now();
        // A node with a fault may hear late that nobody is there any more.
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

    /// Holds a delivery that needs no acknowledgement against what was published.
    pub(crate) fn check_no_ack_delivery(&mut self, queue: &str, got: &Incoming) {
        self.check_delivery(queue, got);
        if let Some((queue, id)) = self.unacked.remove(&got.tag) {
            let mut state = self.oracle.state();
            state.messages.acknowledged(&queue, id, self.publisher);
            state.holds.settled_no_ack(&queue, id, self.publisher);
        }
    }

    /// Holds a delivery against what was published, and remembers that this client has it.
    pub(crate) fn check_delivery(&mut self, queue: &str, got: &Incoming) {
        let durable = queue != crate::workloads::traffic::MEMORY_QUEUE;
        let delivery = Delivery {
            consumer: self.publisher,
            queue,
            durable,
            exchange: &got.exchange,
            key: &got.key,
            redelivered: got.redelivered,
            body: &got.body,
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
            self.unacked.insert(got.tag, (queue.to_owned(), *id));
            if durable {
                let now = self.oracle.now();
                let mut state = self.oracle.state();
                state.holds.delivered(queue, *id, self.publisher, now);
            }
        }
        self.oracle
            .report_if_failed(Messages::NAME, verdict.map(drop));
    }

    /// Takes the deliveries that a tag stands for from those that are held.
    fn record_settlement(&mut self, tag: u64, multiple: bool, requeue: bool) {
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

    /// Acknowledges a delivery, and all before it if asked for.
    pub async fn ack(&mut self, delivery_tag: u64, multiple: bool) -> ClientResult<()> {
        self.record_settlement(delivery_tag, multiple, false);
        self.send_one_way(request::ack(delivery_tag, multiple), "ack")
            .await
    }

    /// Puts a delivery back.
    pub async fn requeue(&mut self, delivery_tag: u64) -> ClientResult<()> {
        self.reject(delivery_tag, true).await
    }

    /// Rejects a delivery.
    pub async fn reject(&mut self, delivery_tag: u64, requeue: bool) -> ClientResult<()> {
        self.record_settlement(delivery_tag, false, requeue);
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
