//! The measured traffic of bindings, as fields of their rows.

use crate::json::time;
use crate::limits::PEER_TIMEOUT;
use crate::route::schema::{Schema, count, number, text};
use crate::server::listing::FieldSink;
use std::sync::Arc;
use warren_node::Node;
use warren_node::traffic::{BindingScope, BindingTraffic, UncountedUse};
use warren_routing::BindingCopy;

/// The counts for a listing of bindings.
pub(crate) struct UsageFields {
    node: Arc<Node>,
    traffic: BindingTraffic,
    now_ms: u64,
}

impl UsageFields {
    pub(crate) async fn collect(node: &Arc<Node>, scope: &BindingScope) -> Self {
        let traffic = node.admin().binding_traffic(scope, PEER_TIMEOUT).await;
        Self {
            node: node.clone(),
            traffic,
            now_ms: node.now_ms(),
        }
    }

    /// Writes the fields of [`with_usage`].
    pub(crate) fn put(&self, binding: &BindingCopy, fields: &mut impl FieldSink) {
        let usage = {
            let table = self.node.metadata().table().read();
            self.node
                .admin()
                .binding_usage(&table, &self.traffic, binding)
        };
        let matches = usage.and_then(|usage| usage.matches);
        fields.put("matched", || usage?.count());
        fields.put("uncounted", || {
            Some(match usage?.uncounted? {
                UncountedUse::Partition => "stream",
                UncountedUse::Replay => "replay",
            })
        });
        fields.put("match_rate", || {
            usage.map(|_| matches.map_or(0.0, |matches| matches.rate))
        });
        fields.put("last_matched", || {
            matches.map(|matches| time::format_age(self.now_ms, matches.idle_s))
        });
        fields.put("idle_seconds", || matches.map(|matches| matches.idle_s));
        fields.put("observed_seconds", || Some(usage?.observed?.as_secs()));
        fields.put("unused_seconds", || Some(usage?.unused()?.as_secs()));
    }
}

/// Adds the fields that [`UsageFields`] writes to the schema of a binding.
#[rustfmt::skip]
pub(crate) fn with_usage(binding: Schema) -> Schema {
    binding
        .explained("matched", count().nullable(), "The messages that the binding has matched on the observed nodes; null for the default exchange, and instead of 0 if some use is uncounted")
        .explained("uncounted", text().nullable(), "The use that the count omits: `stream` for the publishes of stream clients, or `replay` for remembered messages")
        .explained("match_rate", number().nullable(), "The messages per second that it matches")
        .explained("last_matched", text().nullable(), "The time of its last match, in RFC 3339 format")
        .explained("idle_seconds", count().nullable(), "The seconds since its last match")
        .explained("observed_seconds", count().nullable(), "The seconds for which it has existed and all nodes have counted; null if a node is not observed")
        .explained("unused_seconds", count().nullable(), "The seconds for which it has certainly been unused; null if that is unknown")
}
