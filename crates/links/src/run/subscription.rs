//! A link's consumer at its source.

use crate::client::{Connection, short, table};
use crate::definition::AckMode;
use crate::status::Failure;
use std::time::Duration;
use tokio::time::timeout;
use warren_amqp091::{BasicConsume, BasicQos, Method, Properties};
use warren_amqp091_client::CHANNEL;
use warren_model::stream::OFFSET;

/// How long a source that is about to be closed may take to handle its settlements.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How a source treats its unacknowledged messages when the link disconnects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Retention {
    /// They return to their queue.
    #[default]
    Requeued,
    /// They stay in their stream, where the link continues at its own offset.
    Stream,
    /// They are lost, because the queue is exclusive or needs no acknowledgements.
    Lost,
}

/// Describes a prepared source to the pump.
#[derive(Debug, Default)]
pub(super) struct Subscription {
    /// The tag of the consumer, while there is one.
    pub(super) consumer: Option<String>,
    pub(super) retention: Retention,
    /// Whether to read the offsets of deliveries.
    pub(super) may_be_stream: bool,
    /// How many more deliveries to accept.
    pub(super) quota: Option<u64>,
    /// The queue whose counts the link requests while it runs.
    pub(super) watched_queue: Option<String>,
    /// The queue that exists only for this link, and is deleted with it.
    pub(super) own_queue: Option<String>,
    /// Whether that queue already ends with the connection.
    pub(super) is_exclusive: bool,
}

/// The settings of a consumer.
#[derive(Clone, Copy)]
pub(super) struct Consumer<'a> {
    pub(super) queue: &'a str,
    pub(super) tag: &'a str,
    pub(super) arguments: &'a [u8],
    pub(super) prefetch: u16,
    pub(super) ack_mode: AckMode,
}

impl<'a> Consumer<'a> {
    /// Starts consuming, and waits until the source has accepted that.
    pub(super) async fn start(self, source: &mut Connection) -> Result<Subscription, Failure> {
        set_prefetch(source, self.prefetch).await?;
        source.call(CHANNEL, self.request()).await?;
        Ok(self.subscription())
    }

    /// Like [`Self::start`], but returns `None` if the source refuses with `code`.
    pub(super) async fn try_start(
        self,
        source: &mut Connection,
        code: u16,
    ) -> Result<Option<Subscription>, Failure> {
        set_prefetch(source, self.prefetch).await?;
        let reply = source.try_call(self.request(), code).await?;
        Ok(reply.map(|_| self.subscription()))
    }

    pub(super) fn request(self) -> BasicConsume<'a> {
        BasicConsume {
            queue: short(self.queue),
            consumer_tag: short(self.tag),
            no_ack: self.ack_mode == AckMode::NoAck,
            arguments: table(self.arguments),
            ..BasicConsume::default()
        }
    }

    fn subscription(self) -> Subscription {
        Subscription {
            consumer: Some(self.tag.to_owned()),
            ..Subscription::default()
        }
    }
}

#[cfg(test)]
pub(super) const TEST_CONSUMER: Consumer<'static> = Consumer {
    queue: "q",
    tag: "tag",
    arguments: &[],
    prefetch: 1,
    ack_mode: AckMode::OnConfirm,
};

/// Sets the prefetch count of later consumers. Declarations may reopen the channel, so they must
/// come first.
pub(super) async fn set_prefetch(source: &mut Connection, prefetch: u16) -> Result<(), Failure> {
    let qos = BasicQos {
        prefetch_count: if source.is_throttled { 1 } else { prefetch },
        ..BasicQos::default()
    };
    source.call(CHANNEL, qos).await.map(drop)
}

/// Waits until the source has handled everything that was sent on the link's channel. A
/// `connection.close` could overtake settlements that wait behind a cancellation.
pub(super) async fn await_settlements(source: &mut Connection) {
    source.skip_bodies();
    source.send(CHANNEL, BasicQos::default());
    let handled = async {
        while let Ok(reply) = source.reply().await
            && Method::decode(&reply) != Ok(Method::BasicQosOk)
        {}
    };
    // The broker requeues unsettled deliveries however the connection ends.
    let _ = timeout(SETTLE_TIMEOUT, handled).await;
}

/// Closes a source whose preparation was interrupted. It may already be delivering.
pub(super) async fn abandon(mut source: Connection) {
    if source.abandon_consumer() {
        await_settlements(&mut source).await;
    }
    source.close().await;
}

/// Returns the offset in a delivery's headers.
pub(super) fn stream_offset(properties: &[u8]) -> Option<u64> {
    let headers = Properties::parse(properties).ok()?.headers?;
    headers.get(OFFSET)?.as_integer()?.try_into().ok()
}
