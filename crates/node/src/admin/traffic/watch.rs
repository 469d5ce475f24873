//! Polls the watches of one exchange on all nodes.
//!
//! A viewer's cursor has its position on each node, so its polls may go through any node.

use super::{Observation, Sample, TrafficRequest, TrafficResponse};
use crate::admin::Admin;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_model::NodeId;
use warren_node_core::audit::{self, Actor};
use warren_node_core::stats::routing::watch::{WatchCursor, WatchPage};
use warren_node_core::stats::traffic::ExchangeAccount;
use warren_node_core::tasks;

/// The reason why an exchange cannot be watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The exchange does not exist.
    #[error("the exchange does not exist")]
    NoExchange,
    /// The node or the virtual host has reached its number of watched exchanges.
    #[error(
        "too many exchanges are being watched; stop watching another one, and retry in ten seconds"
    )]
    TooMany,
    /// The cursor does not come from a previous poll.
    #[error("the cursor is invalid; pass that of the previous response, or none")]
    InvalidCursor,
}

/// The messages of an exchange since the previous poll.
#[derive(Clone, Debug)]
pub struct Watched {
    /// The sampled messages with the names of the nodes that routed them, oldest first.
    pub samples: Vec<(String, Sample)>,
    /// The number of further messages.
    pub skipped: u64,
    /// The argument of the next poll.
    pub cursor: String,
    /// The nodes that were watched.
    pub observation: Observation,
    /// The nodes that have responded, but watch too many other exchanges.
    pub busy_nodes: Vec<String>,
}

impl Admin {
    /// Starts or continues to watch an exchange. The first poll has no cursor and returns no messages.
    ///
    /// # Errors
    /// See [`WatchError`].
    pub async fn watch_exchange(
        &self,
        actor: &Actor,
        (vhost, exchange): (&str, &str),
        cursor: Option<&str>,
        timeout: Duration,
    ) -> Result<Watched, WatchError> {
        let mut cursors = cursor
            .map_or(Some(BTreeMap::new()), decode)
            .ok_or(WatchError::InvalidCursor)?;
        // The node itself recognizes new viewers, because a viewer could make up a cursor.
        if self
            .renew_watch(vhost, exchange)?
            .watch
            .add_viewer(&actor.user)
        {
            audit::exchange_watched(actor, vhost, exchange);
        }
        let ask = |node: NodeId| {
            let request = TrafficRequest::Watch {
                vhost: vhost.to_owned(),
                exchange: exchange.to_owned(),
                cursor: cursors.get(&node.0).copied(),
            };
            async move {
                let response = self
                    .ask::<Option<WatchPage>>(node, request, timeout)
                    .await?;
                let (observed_ms, body) = (response.observed_ms, response.body?);
                Some(TrafficResponse { observed_ms, body })
            }
        };
        let (pages, observation) = self.gather(ask).await;
        let (mut samples, mut skipped) = (Vec::new(), 0_u64);
        let table = self.cluster.metadata().table().read();
        cursors.retain(|id, _| table.node(NodeId(*id)).is_some());
        let mut busy_nodes = Vec::new();
        for (node, page) in pages {
            if page.is_refused {
                busy_nodes.push(table.name_or_id(node));
                continue;
            }
            cursors.insert(node.0, page.cursor);
            skipped = skipped.saturating_add(page.skipped);
            samples.extend(
                page.samples
                    .into_iter()
                    .map(|sample| (table.name_or_id(node), sample)),
            );
        }
        drop(table);
        samples.sort_by_key(|(_, sample)| sample.time_ms);
        let cursor = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&cursors).unwrap_or_default());
        Ok(Watched {
            samples,
            skipped,
            cursor,
            observation,
            busy_nodes,
        })
    }

    pub(super) fn poll_local_watch(
        &self,
        vhost: &str,
        exchange: &str,
        cursor: Option<WatchCursor>,
    ) -> Option<WatchPage> {
        match self.renew_watch(vhost, exchange) {
            Ok(account) => account.watch.read(cursor, account.published()),
            Err(error) => (error == WatchError::TooMany).then(|| WatchPage {
                is_refused: true,
                ..WatchPage::default()
            }),
        }
    }

    fn renew_watch(&self, vhost: &str, exchange: &str) -> Result<Arc<ExchangeAccount>, WatchError> {
        let account = {
            let table = self.cluster.metadata().table().read();
            table
                .exchange(vhost, exchange)
                .ok_or(WatchError::NoExchange)?;
            self.counters.traffic.account(vhost, exchange)
        };
        let (slots, now_ms) = (
            &self.counters.routing.watch_slots,
            self.cluster.clock.now_ms(),
        );
        if account
            .watch
            .renew((vhost, exchange), slots, now_ms)
            .ok_or(WatchError::TooMany)?
        {
            let account = account.clone();
            tasks::spawn(async move { account.watch.expire().await });
        }
        Ok(account)
    }
}

fn decode(cursor: &str) -> Option<BTreeMap<u64, WatchCursor>> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(cursor).ok()?).ok()
}
