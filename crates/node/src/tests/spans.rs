//! Tests of the mark for spans against an in-process node.

use crate::testing::{TEST_TIMEOUT, TestClient, config, start_with};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use warren_amqp091::{Properties, TableBuilder};
use warren_model::FeatureLevel;
use warren_model::message::Native;
use warren_model::metadata::has_spans;
use warren_node_core::publish::{OutgoingMessage, Publisher};
use warren_node_core::spans::{MessageSpan, SpanExport, SpanSink, TraceParent};

#[derive(Debug, Default)]
struct SpanCount(AtomicU32);

impl SpanSink for SpanCount {
    fn record(&self, _: &MessageSpan<'_>) {
        self.0.fetch_add(1, Relaxed);
    }

    fn count_dropped(&self, _: u64) {}

    fn set_parent(&self, _: &tracing::Span, _: TraceParent, _: &str) {}
}

/// Routes a sampled message. Returns the number of its spans, and whether its record is marked.
async fn route_at(level: FeatureLevel) -> (u32, bool) {
    let (mut config, count) = (config(), Arc::<SpanCount>::default());
    config.max_feature_level = level;
    config.settings.span_export = Some(SpanExport {
        sink: count.clone(),
        messages_per_second: NonZeroU32::new(100),
    });
    let node = start_with(config).await;
    let reached = async {
        while node.cluster.level() < level {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, reached).await.unwrap();
    let mut client = TestClient::open(&node).await;
    client.declare("q").await;
    let (mut headers, mut properties) = (TableBuilder::new(), Vec::new());
    let parent = format!("00-{:032x}-{:016x}-01", 1, 2);
    headers.put("traceparent", &parent.as_str().into());
    Properties {
        headers: Some(headers.as_table()),
        ..Properties::default()
    }
    .encode(&mut properties);
    let message = OutgoingMessage {
        exchange: b"",
        routing_key: b"q",
        properties: &properties,
        body: b"",
        native: Native::NONE,
    };
    let mut publisher = Publisher::new(node.publish.clone(), node.cluster.local.own_session());
    publisher.route_ordered("/", &message, None, None).unwrap();
    let is_marked = has_spans(&publisher.outgoing[0].block);
    (count.0.load(Relaxed), is_marked)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_is_marked_only_once_all_nodes_know_the_mark() {
    assert_eq!(route_at(FeatureLevel::OLDEST_SERVED).await, (1, false));
    assert_eq!(route_at(FeatureLevel::MESSAGE_SPANS).await, (1, true));
}
