//! The publishing side of the simulated client: confirms, transactions and publishes. Every publish
//! is reported to the oracle.

use super::{Client, ClientError, ClientResult, Event, Links, OPERATION_TIMEOUT, short};
use crate::invariants::MessageSpans;
use crate::message::MessageId;
use tokio::time::Instant;
use warren_amqp091::{BasicPublish, CLASS_BASIC, Method, Properties, TableBuilder, write_content};
use warren_amqp091_client::{CHANNEL, FRAME_MAX, request};
use warren_model::FeatureLevel;
use warren_model::spans::TRACE_PARENT;

/// One in this many messages has a `traceparent`.
const SAMPLED_EVERY: u32 = 5;

impl Client {
    /// Enables publisher confirms on the channel. An AMQP 1.0 sender always gets outcomes.
    pub async fn confirm(&mut self) -> ClientResult<()> {
        if self.links.is_none() {
            self.call(request::confirm()).await?;
        }
        self.confirming = true;
        Ok(())
    }

    /// Makes this channel transactional.
    pub(crate) async fn select_tx(&mut self) -> ClientResult<()> {
        self.call(Method::TxSelect).await
    }

    /// Commits or rolls back the current transaction.
    pub(crate) async fn end_transaction(&mut self, commits: bool) -> ClientResult<()> {
        self.call(if commits {
            Method::TxCommit
        } else {
            Method::TxRollback
        })
        .await
    }

    /// Publishes the next message. Some of those for the drained queues are sampled for tracing.
    pub async fn publish(
        &mut self,
        exchange: &str,
        key: &str,
        mandatory: bool,
    ) -> ClientResult<MessageId> {
        let (id, mut headers) = (self.next_id(), TableBuilder::new());
        // Below the newest level, a copy has a `publish` span but no mark.
        if id.number.is_multiple_of(SAMPLED_EVERY)
            && crate::workloads::traffic::is_drained(exchange, key)
            && self.oracle.level() == FeatureLevel::NEWEST
        {
            let parent = MessageSpans::parent(id, self.oracle.now());
            headers.put(TRACE_PARENT, &parent.as_str().into());
        }
        let properties = Properties {
            headers: Some(headers.as_table()).filter(|headers| !headers.is_empty()),
            ..Properties::default()
        };
        self.publish_with(exchange, key, mandatory, properties)
            .await
    }

    /// Returns the id of the next message that this client will publish.
    pub(crate) fn next_id(&self) -> MessageId {
        MessageId {
            publisher: self.publisher,
            number: self.published + 1,
        }
    }

    /// Skips message ids until the next message has a body of at most `bytes`.
    pub(crate) fn skip_bodies_above(&mut self, bytes: usize) {
        while self.next_id().body().len() > bytes {
            self.published += 1;
        }
    }

    /// Skips message ids until the next message has a body of at least `bytes`.
    pub(crate) fn skip_bodies_below(&mut self, bytes: usize) {
        while self.next_id().body().len() < bytes {
            self.published += 1;
        }
    }

    /// Publishes the next message with `properties`. The message is always persistent.
    pub(crate) async fn publish_with(
        &mut self,
        exchange: &str,
        key: &str,
        mandatory: bool,
        mut properties: Properties<'_>,
    ) -> ClientResult<MessageId> {
        let id = self.next_id();
        self.published += 1;
        self.oracle
            .state()
            .messages
            .published(id, exchange, key, self.oracle.now());
        self.oracle.count_operation();
        let body_bytes = id.body().len() as u64;
        self.oracle
            .state()
            .deletions
            .incarnations
            .record_publish(body_bytes);
        if !crate::workloads::traffic::is_drained(exchange, key) {
            self.oracle.state().kept_bytes += body_bytes + 200;
        }
        if let Some(links) = &mut self.links {
            links.publish(id, exchange, key, &properties);
            return self.complete("publish").await.map(|()| id);
        }
        if self.confirming {
            self.last_publish_tag += 1;
            self.unconfirmed.insert(self.last_publish_tag, id);
        }
        let mut bytes = request::frame(BasicPublish {
            exchange: short(exchange),
            routing_key: short(key),
            mandatory,
            immediate: false,
        });
        let mut list = Vec::new();
        properties.delivery_mode = Some(2);
        properties.encode(&mut list);
        write_content(
            &mut bytes,
            CHANNEL,
            FRAME_MAX,
            CLASS_BASIC,
            &list,
            &id.body(),
        );
        let since = self.oracle.now();
        let written = self.write(&bytes, Instant::now() + OPERATION_TIMEOUT).await;
        self.check_result("publish", since, written)?;
        Ok(id)
    }

    /// Returns the number of unconfirmed publishes.
    #[must_use]
    pub fn unconfirmed(&self) -> usize {
        self.links
            .as_deref()
            .map_or(self.unconfirmed.len(), Links::unconfirmed)
    }

    /// Publishes a mandatory message and waits for its confirm. Returns whether it was returned and
    /// whether it was acked.
    pub async fn publish_and_wait(
        &mut self,
        exchange: &str,
        key: &str,
    ) -> ClientResult<(bool, bool)> {
        let since = self.oracle.now();
        let id = self.publish(exchange, key, true).await?;
        let until = Instant::now() + OPERATION_TIMEOUT;
        let mut returned = false;
        loop {
            match self
                .next_event(until.saturating_duration_since(Instant::now()))
                .await?
            {
                Some(Event::Returned(returned_id)) if returned_id == id => returned = true,
                Some(Event::Confirmed(ids, ok)) if ids.contains(&id) => return Ok((returned, ok)),
                Some(_) => {}
                None => return self.check_result("publish", since, Err(ClientError::TimedOut)),
            }
        }
    }
}
