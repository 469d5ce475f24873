//! Describes a stream protocol connection for the admin API.

use super::StreamProtocol;
use futures::future::join_all;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use warren_amqp091::{OwnedValue, TableBuilder};
use warren_node_core::stats::connection::{
    ConnectionStatus, ConsumerInfo, StreamConsumerInfo, StreamPublisherInfo,
};
use warren_node_core::tasks;
use warren_stream_protocol::{Pairs, Subscription};

/// How long a status waits for the ends of the streams. The admin API waits somewhat longer.
const LAG_TIMEOUT: Duration = Duration::from_millis(300);

impl StreamProtocol {
    /// Adds the publishers and subscriptions to `status`, and sends it.
    pub(super) fn describe_clients(
        &mut self,
        mut status: ConnectionStatus,
        reply: oneshot::Sender<ConnectionStatus>,
    ) {
        let publishers = self
            .session
            .publishers()
            .map(|(id, publisher)| StreamPublisherInfo {
                id,
                reference: publisher.reference.clone(),
                stream: publisher.stream_name.clone(),
                published: publisher.published,
                confirmed: publisher.confirmed,
                errored: publisher.errored,
            });
        status.stream_publishers = publishers.collect();
        status.consumers = self.session.subscriptions().map(consumer_info).collect();
        let mut consumers = Vec::new();
        for subscription in self.session.subscriptions() {
            let next_offset = self.host.readers.next_offset(subscription.key);
            let mut info = stream_consumer_info(subscription, next_offset.unwrap_or(0));
            // The leader is asked, because a reader without credit does not see its stream grow.
            let stats = next_offset.map(|_| self.host.streams().stats(subscription.stream));
            consumers.push(async move {
                if let Some(stats) = stats
                    && let Ok(Ok(stats)) = timeout(LAG_TIMEOUT, stats).await
                {
                    let start = info.next_offset.max(stats.first_offset);
                    info.offset_lag = stats.next_offset.saturating_sub(start);
                }
                info
            });
        }
        tasks::spawn(async move {
            status.stream_consumers = join_all(consumers).await;
            drop(reply.send(status));
        });
    }
}

pub(super) fn consumer_info(subscription: &Subscription) -> ConsumerInfo {
    ConsumerInfo {
        tag: format!("stream.subid-{}", subscription.key.id),
        queue: subscription.stream.id.0,
        arguments: field_table(&subscription.properties),
        active: true,
        single_active: subscription
            .is_group_member()
            .then(|| subscription.is_active()),
        ..ConsumerInfo::default()
    }
}

fn stream_consumer_info(subscription: &Subscription, next_offset: u64) -> StreamConsumerInfo {
    StreamConsumerInfo {
        id: subscription.key.id,
        stream: subscription.stream_name.clone(),
        credits: subscription.credit.into(),
        consumed: subscription.consumed,
        offset: next_offset.saturating_sub(1),
        offset_lag: 0,
        next_offset,
        active: subscription.is_active(),
        single_active: subscription.is_group_member(),
        properties: subscription.properties.clone(),
    }
}

/// Converts properties to raw field table entries, without those whose keys a table cannot hold.
pub(super) fn field_table(properties: &Pairs) -> Vec<u8> {
    let mut table = TableBuilder::new();
    for (key, value) in properties.iter().filter(|(key, _)| key.len() <= 255) {
        table.put(key, &OwnedValue::LongStr(value.clone().into_bytes()));
    }
    table.into_bytes()
}
