//! What a client asks about a queue, or of it, whose answer depends on who consumes from it and holds its messages.

use super::{Client, Outcome, short};
use warren_protocol::{Method, OwnedTable, QueueDeclare, QueueDelete, QueuePurge, Table};

impl Client {
    /// Declares a durable queue with arguments.
    pub async fn declare_with(&mut self, queue: &str, arguments: &OwnedTable) -> Outcome<()> {
        let arguments = arguments.to_bytes();
        let declare = QueueDeclare {
            queue: short(queue),
            durable: true,
            arguments: Table::parse(&arguments).unwrap_or_default(),
            ..QueueDeclare::default()
        };
        self.call(declare, "queue.declare-ok").await
    }

    /// How many messages of a queue are ready, and how many consumers it has.
    pub async fn count(&mut self, queue: &str) -> Outcome<(u64, u32)> {
        let declare = QueueDeclare {
            queue: short(queue),
            passive: true,
            ..QueueDeclare::default()
        };
        let payload = self.ask(declare, "queue.declare-ok").await?;
        let Ok(Method::QueueDeclareOk(ok)) = Method::decode(&payload) else {
            return Err(self.garbled("queue.declare-ok without counts"));
        };
        Ok((ok.message_count.into(), ok.consumer_count))
    }

    /// Removes what is ready in a queue. Returns how much that was.
    pub async fn purge(&mut self, queue: &str) -> Outcome<u64> {
        let purge = QueuePurge {
            queue: short(queue),
            ..QueuePurge::default()
        };
        let payload = self.ask(purge, "queue.purge-ok").await?;
        let Ok(Method::QueuePurgeOk(ok)) = Method::decode(&payload) else {
            return Err(self.garbled("queue.purge-ok without counts"));
        };
        Ok(ok.message_count.into())
    }

    /// Deletes a queue, only if nobody consumes from it or only if it is empty where that is asked for.
    pub async fn delete_queue_if(
        &mut self,
        queue: &str,
        if_unused: bool,
        if_empty: bool,
    ) -> Outcome<()> {
        let delete = QueueDelete {
            queue: short(queue),
            if_unused,
            if_empty,
            ..QueueDelete::default()
        };
        self.call(delete, "queue.delete-ok").await
    }
}
