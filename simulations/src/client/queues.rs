//! Queue and exchange methods of the simulated client: declares with arguments, message counts,
//! purges and conditional deletes.

use super::{Client, ClientResult, short};
use crate::message::MessageId;
use std::time::Duration;
use warren_amqp10::Value;
use warren_amqp091::{
    ExchangeDeclare, Method, OwnedTable, QueueDeclare, QueueDelete, QueuePurge, Table,
};
use warren_amqp091_client::{QueueCounts, request};

impl Client {
    /// Declares a durable queue with arguments.
    pub async fn declare_with(&mut self, queue: &str, arguments: &OwnedTable) -> ClientResult<()> {
        self.declare_as(queue, true, arguments).await
    }

    /// Declares a queue with arguments. A non-durable queue is placed by its name instead of on this
    /// client's node, so that it is usually remote and can fail independently of the client.
    pub(crate) async fn declare_as(
        &mut self,
        queue: &str,
        durable: bool,
        arguments: &OwnedTable,
    ) -> ClientResult<()> {
        let mut arguments = arguments.clone();
        if !durable {
            arguments.put("x-queue-leader-locator", "balanced");
        }
        let arguments = arguments.to_bytes();
        let declare = QueueDeclare {
            arguments: Table::parse(&arguments).unwrap_or_default(),
            ..request::declare_queue(queue, durable)
        };
        self.call(declare).await
    }

    /// Declares an auto-delete queue on any node.
    pub(crate) async fn declare_auto_delete(
        &mut self,
        queue: &str,
        durable: bool,
    ) -> ClientResult<()> {
        let arguments = OwnedTable::from_iter([("x-queue-leader-locator", "balanced")]).to_bytes();
        let declare = QueueDeclare {
            arguments: Table::parse(&arguments).unwrap_or_default(),
            auto_delete: true,
            ..request::declare_queue(queue, durable)
        };
        self.call(declare).await
    }

    /// Declares a durable `x-delayed-message` exchange that routes as a fanout.
    pub(crate) async fn declare_delayed_exchange(&mut self, exchange: &str) -> ClientResult<()> {
        let arguments = OwnedTable::from_iter([("x-delayed-type", "fanout")]).to_bytes();
        let declare = ExchangeDeclare {
            arguments: Table::parse(&arguments).unwrap_or_default(),
            ..request::declare_exchange(exchange, "x-delayed-message", true)
        };
        self.call(declare).await
    }

    /// Declares a durable fanout exchange with an alternate exchange.
    pub(crate) async fn declare_with_alternate(
        &mut self,
        exchange: &str,
        alternate: &str,
        internal: bool,
    ) -> ClientResult<()> {
        let arguments = OwnedTable::from_iter([("alternate-exchange", alternate)]).to_bytes();
        let declare = ExchangeDeclare {
            arguments: Table::parse(&arguments).unwrap_or_default(),
            internal,
            ..request::declare_exchange(exchange, "fanout", true)
        };
        self.call(declare).await
    }

    /// Declares a durable `x-recent-history` exchange.
    pub(crate) async fn declare_history_exchange(
        &mut self,
        exchange: &str,
        length: i32,
    ) -> ClientResult<()> {
        let arguments = OwnedTable::from_iter([("x-recent-history-length", length)]).to_bytes();
        let declare = ExchangeDeclare {
            arguments: Table::parse(&arguments).unwrap_or_default(),
            ..request::declare_exchange(exchange, "x-recent-history", true)
        };
        self.call(declare).await
    }

    /// Returns a queue's numbers of ready messages and consumers, using a passive declare.
    pub async fn count(&mut self, queue: &str) -> ClientResult<(u64, u32)> {
        let declare = QueueDeclare {
            passive: true,
            ..request::declare_queue(queue, false)
        };
        self.count_with(declare).await
    }

    /// Like [`Self::count`], but redeclares a durable queue that has no arguments.
    pub(crate) async fn count_by_redeclare(&mut self, queue: &str) -> ClientResult<(u64, u32)> {
        self.count_with(request::declare_queue(queue, true)).await
    }

    async fn count_with(&mut self, declare: QueueDeclare<'_>) -> ClientResult<(u64, u32)> {
        if self.is_amqp10() {
            let fields = self.manage(declare.into()).await?;
            let field = |name: &str| fields.elements().get(name.as_bytes());
            return match (field("message_count"), field("consumer_count")) {
                (Some(Value::Ulong(ready)), Some(Value::Uint(consumers))) => Ok((ready, consumers)),
                _ => Err(self.report_protocol_error("a queue without counts")),
            };
        }
        let reply = self.request_response(declare).await?;
        let Some(QueueCounts { ready, consumers }) = QueueCounts::from_reply(&reply.payload) else {
            return Err(self.report_protocol_error("queue.declare-ok without counts"));
        };
        Ok((ready.into(), consumers))
    }

    /// Gets all messages of a private queue, without acknowledging them, and returns the verdict of
    /// `check` on them.
    pub(crate) async fn check_contents(
        &mut self,
        queue: &str,
        check: impl Fn(&[MessageId]) -> Result<(), String>,
    ) -> ClientResult<Result<(), String>> {
        let mut received = Vec::new();
        // A get that is retried around a leader change can hide a message for a moment.
        for _ in 0..3 {
            while let Some(got) = self.get(queue, false).await? {
                received.extend(MessageId::from_body(&got.message.body));
            }
            if check(&received).is_ok() {
                break;
            }
            self.next_event(Duration::from_secs(1)).await?;
        }
        Ok(check(&received))
    }

    /// Purges a queue and returns the number of messages removed.
    pub async fn purge(&mut self, queue: &str) -> ClientResult<u64> {
        let purge = QueuePurge {
            queue: short(queue),
            ..QueuePurge::default()
        };
        let reply = self.request_response(purge).await?;
        let Ok(Method::QueuePurgeOk(purged)) = Method::decode(&reply.payload) else {
            return Err(self.report_protocol_error("queue.purge-ok without counts"));
        };
        Ok(purged.message_count.into())
    }

    /// Deletes a queue with the `if-unused` and `if-empty` conditions.
    pub async fn delete_queue_if(
        &mut self,
        queue: &str,
        if_unused: bool,
        if_empty: bool,
    ) -> ClientResult<()> {
        let delete = QueueDelete {
            if_unused,
            if_empty,
            ..request::delete_queue(queue)
        };
        self.call(delete).await
    }
}
