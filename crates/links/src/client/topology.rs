//! Requests about exchanges and queues, which a link makes before it consumes.

use super::Connection;
use crate::status::Failure;
use bytes::Bytes;
use warren_amqp091::{ExchangeDeclare, Method, NOT_FOUND, QueueDeclare, ShortStr, Table};
use warren_amqp091_client::{CHANNEL, QueueCounts};

/// Converts a name whose length has been checked.
pub(crate) fn short(name: &str) -> ShortStr<'_> {
    ShortStr::truncated(name)
}

/// Borrows entries that are known to be well formed.
pub(crate) fn table(entries: &[u8]) -> Table<'_> {
    Table::parse(entries).unwrap_or_default()
}

/// Returns the request for a queue's counts.
pub(crate) fn passive_queue(queue: ShortStr<'_>) -> QueueDeclare<'_> {
    QueueDeclare {
        queue,
        passive: true,
        ..QueueDeclare::default()
    }
}

/// Returns the request that checks whether an exchange exists.
pub(crate) fn passive_exchange(name: &str) -> ExchangeDeclare<'_> {
    ExchangeDeclare {
        exchange: short(name),
        passive: true,
        ..ExchangeDeclare::default()
    }
}

impl Connection {
    /// Like `call` on [`CHANNEL`], but if the broker closes the channel with `code`, reopens it and
    /// returns `None`.
    pub(crate) async fn try_call<'a>(
        &mut self,
        method: impl Into<Method<'a>>,
        code: u16,
    ) -> Result<Option<Bytes>, Failure> {
        match self.call(CHANNEL, method).await {
            Err(failure) if failure.reply_code == Some(code) && self.is_open => {
                self.call(CHANNEL, Method::ChannelOpen).await.map(|_| None)
            }
            reply => reply.map(Some),
        }
    }

    /// Declares a queue, and returns its name and counts.
    pub(crate) async fn declare_queue(
        &mut self,
        declare: QueueDeclare<'_>,
    ) -> Result<(String, QueueCounts), Failure> {
        let reply = self.call(CHANNEL, declare).await?;
        match (Method::decode(&reply), self.read_counts(&reply)) {
            (Ok(Method::QueueDeclareOk(ok)), Some(counts)) => Ok((ok.queue.to_string(), counts)),
            _ => Err(self.failure("expected queue.declare-ok")),
        }
    }

    /// Returns a queue's counts. A missing queue is declared, unless `declare` is passive. An
    /// existing one may have other properties.
    pub(crate) async fn ensure_queue(
        &mut self,
        declare: QueueDeclare<'_>,
    ) -> Result<QueueCounts, Failure> {
        if !declare.passive
            && let Some(counts) = self.queue_counts(declare.queue).await?
        {
            return Ok(counts);
        }
        Ok(self.declare_queue(declare).await?.1)
    }

    /// Returns a queue's counts, or `None` if it does not exist.
    pub(crate) async fn queue_counts(
        &mut self,
        queue: ShortStr<'_>,
    ) -> Result<Option<QueueCounts>, Failure> {
        let reply = self.try_call(passive_queue(queue), NOT_FOUND).await?;
        Ok(reply.and_then(|reply| self.read_counts(&reply)))
    }

    fn read_counts(&mut self, reply: &[u8]) -> Option<QueueCounts> {
        let counts = QueueCounts::from_reply(reply)?;
        if self.describes_queues() {
            self.usage.record_counts(counts);
        }
        Some(counts)
    }

    pub(crate) async fn has_exchange(&mut self, name: &str) -> Result<bool, Failure> {
        Ok(self
            .try_call(passive_exchange(name), NOT_FOUND)
            .await?
            .is_some())
    }
}
