//! Collects the frequent keys and the recent rates of exchanges.

use super::{Observation, Page, SeenKeys, TrafficRequest, TrafficResponse};
use crate::admin::Admin;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_node_core::stats::traffic::ExchangeAccount;

/// A response ends with the exchange with which it reaches this number of keys and exchanges.
const PAGE_ITEMS: usize = 2000;

/// The recent traffic of one exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExchangeReport {
    /// Its keys. In a sum, the most frequent come first.
    pub seen: SeenKeys,
    /// The messages in and out per second during the last minute, newest first and
    /// [`RATE_STEP`](super::RATE_STEP) apart. Empty in the reports of a whole virtual host.
    pub rates: Vec<[f32; 2]>,
}

impl ExchangeReport {
    fn add(&mut self, more: Self) {
        self.seen.has_more |= more.seen.has_more;
        self.seen.has_cc_keys |= more.seen.has_cc_keys;
        let keys = &mut self.seen.keys;
        keys.extend(more.seen.keys);
        keys.sort_unstable_by(|a, b| (&a.key, a.is_routed).cmp(&(&b.key, b.is_routed)));
        keys.dedup_by(|other, kept| {
            let is_same = other.key == kept.key && other.is_routed == kept.is_routed;
            if is_same {
                kept.count = kept.count.saturating_add(other.count);
                kept.idle_s = kept.idle_s.min(other.idle_s);
                kept.is_first |= other.is_first;
                kept.is_published |= other.is_published;
            }
            is_same
        });
        keys.sort_by_key(|key| Reverse(key.count));
        self.rates
            .resize(self.rates.len().max(more.rates.len()), [0.0; 2]);
        for (sum, more) in self.rates.iter_mut().zip(more.rates) {
            *sum = [sum[0] + more[0], sum[1] + more[1]];
        }
    }
}

impl Admin {
    /// Returns the reports of a virtual host's exchanges that have seen messages, or of `only`, by name.
    pub async fn exchange_traffic(
        &self,
        vhost: &str,
        only: Option<&str>,
        timeout: Duration,
    ) -> (BTreeMap<String, ExchangeReport>, Observation) {
        let (reports, observation) = self
            .gather(|node| self.exchanges_of(node, vhost, only, timeout))
            .await;
        let mut sums = BTreeMap::<String, ExchangeReport>::new();
        for (name, report) in reports.into_iter().flat_map(|(_, rows)| rows) {
            sums.entry(name).or_default().add(report);
            tokio::task::consume_budget().await;
        }
        (sums, observation)
    }

    async fn exchanges_of(
        &self,
        node: NodeId,
        vhost: &str,
        only: Option<&str>,
        timeout: Duration,
    ) -> Option<TrafficResponse<Vec<(String, ExchangeReport)>>> {
        let request = |from| TrafficRequest::Exchanges {
            vhost: vhost.to_owned(),
            from,
            only: only.is_some(),
        };
        let from = only.unwrap_or_default().to_owned();
        self.ask_pages(node, from, request, timeout).await
    }

    pub(super) async fn local_exchanges(
        &self,
        vhost: &str,
        mut from: String,
        only: bool,
    ) -> Page<(String, ExchangeReport), String> {
        if only || from.is_empty() {
            self.counters.routing.credit_hits().await;
        }
        let report = |account: &ExchangeAccount| ExchangeReport {
            seen: account.keys.lock().report(Instant::now()),
            rates: if only {
                account.last_minute().into()
            } else {
                Vec::new()
            },
        };
        let (accounts, mut items) = (&self.counters.traffic, 0);
        let mut page = Page {
            rows: Vec::new(),
            next: None,
        };
        if only {
            page.rows.extend(
                accounts
                    .find(vhost, &from)
                    .map(|account| (from, report(&account))),
            );
            return page;
        }
        while let Some((name, account)) = accounts.first_from(vhost, &from) {
            if items >= PAGE_ITEMS {
                page.next = Some(name);
                break;
            }
            // No string sorts between a name and this one.
            from = format!("{name}\0");
            let report = report(&account);
            items += 1 + report.seen.keys.len();
            page.rows.push((name, report));
        }
        page
    }
}
