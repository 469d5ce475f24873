//! Counts the messages that would expire as soon as they are restored, for a dry run.
//!
//! A queue's TTL may come from a policy of the backup or of the cluster, so the node computes it.

use std::collections::{BTreeMap, BTreeSet};

use warren_backup::{
    Frame, List, MessageFrame, Phase, Placement, QueueKind, QueueNumber, Row, StoredQueue,
};
use warren_model::metadata::RecordMetadata;
use warren_model::stream::StreamPayload;

use super::api::{PAGE_QUEUES, RestoreApi, Step};
use super::definitions::{Document, Stage};
use super::source::Source;
use crate::commands::backup::progress::Progress;
use crate::failure::Failure;

pub(super) fn count(
    source: &Source,
    api: &RestoreApi<'_>,
    restarts_ttl: bool,
    quiet: bool,
) -> Result<u64, Failure> {
    let mut rules = fetch_rules(source, api)?;
    let mut progress = Progress::new("checking TTLs", source.backup.manifest().messages, quiet);
    let (mut seen, mut expired) = (0, 0);
    source.backup.read_contents::<Failure>(&mut |frame| {
        if let Frame::Message(message) = frame {
            progress.update(seen);
            seen += message.placements.len() as u64;
            for placement in &message.placements {
                if let Some(rule) = rules.get_mut(&placement.queue) {
                    let messages = rule.visible_messages(&message.record);
                    expired +=
                        messages * u64::from(rule.expires(&message, placement, restarts_ttl));
                }
            }
        }
        Ok(())
    })?;
    Ok(expired)
}

/// How one queue or stream expires its messages.
struct Rule {
    /// The start of a stream advances with each entry.
    kind: QueueKind,
    ttl_ms: Option<u64>,
    now_ms: u64,
}

impl Rule {
    /// Returns the number of messages in the next record. A stream's entry may hold several, and
    /// its first entries may have been trimmed.
    fn visible_messages(&mut self, record: &[u8]) -> u64 {
        let QueueKind::Stream(offsets) = &mut self.kind else {
            return 1;
        };
        let from = offsets.start.max(offsets.first);
        offsets.start = offsets
            .start
            .saturating_add(StreamPayload::of(record).records());
        offsets.start.saturating_sub(from)
    }

    fn expires(&self, message: &MessageFrame, placement: &Placement, restarts_ttl: bool) -> bool {
        let own = match self.kind {
            QueueKind::Stream(_) | QueueKind::History => RecordMetadata::default(),
            QueueKind::Queue => RecordMetadata::of(&message.record),
        };
        let mut since_ms = message.arrived_ms.saturating_add(own.delay_ms);
        if let Some(state) = placement.state {
            match state.phase {
                Phase::Ready => since_ms = since_ms.max(state.at),
                Phase::Delayed if state.at <= self.now_ms => {}
                Phase::Delayed | Phase::DeadLettering(_) | Phase::Parked(_) => return false,
            }
        }
        if restarts_ttl || message.arrived_ms == 0 {
            since_ms = since_ms.max(self.now_ms);
        }
        (own.ttl_ms.into_iter().chain(self.ttl_ms))
            .any(|ttl_ms| since_ms.saturating_add(ttl_ms) <= self.now_ms)
    }
}

fn fetch_rules(
    source: &Source,
    api: &RestoreApi<'_>,
) -> Result<BTreeMap<QueueNumber, Rule>, Failure> {
    let mut fetcher = RuleFetcher::default();
    source.read_definitions(&mut |list, row| {
        if matches!(Stage::of(list, &row), Stage::Vhosts | Stage::Policies) {
            let vhost = if list == List::Vhosts {
                &row.name
            } else {
                &row.vhost
            };
            fetcher
                .settings
                .entry(vhost.clone())
                .or_default()
                .push((list, row));
        }
        Ok(())
    })?;
    let by_name: BTreeMap<_, _> = (source.queues.iter())
        .filter(|queue| queue.messages > 0 && queue.info.kind != QueueKind::History)
        .map(|queue| ((&queue.info.vhost, &queue.info.name), queue))
        .collect();
    source.read_definitions(&mut |list, row| {
        if let (List::Queues, Some(queue)) = (list, by_name.get(&(&row.vhost, &row.name))) {
            fetcher.page.push((*queue).clone());
            fetcher.document.push(list, &row);
        }
        if fetcher.page.len() == PAGE_QUEUES || fetcher.document.is_full() {
            fetcher.flush(api)?;
        }
        Ok(())
    })?;
    fetcher.flush(api)?;
    Ok(fetcher.rules)
}

/// Requests the rules of one page of queues at a time.
#[derive(Default)]
struct RuleFetcher {
    /// The definition and the policies of each virtual host.
    settings: BTreeMap<String, Vec<(List, Row)>>,
    page: Vec<StoredQueue>,
    document: Document,
    rules: BTreeMap<QueueNumber, Rule>,
}

impl RuleFetcher {
    fn flush(&mut self, api: &RestoreApi<'_>) -> Result<(), Failure> {
        if self.page.is_empty() {
            return Ok(());
        }
        let (page, mut document) = (
            std::mem::take(&mut self.page),
            std::mem::take(&mut self.document),
        );
        let vhosts: BTreeSet<_> = page.iter().map(|queue| &queue.info.vhost).collect();
        for (list, row) in vhosts
            .into_iter()
            .filter_map(|vhost| self.settings.get(vhost))
            .flatten()
        {
            document.push(*list, row);
        }
        let targets = api.targets(Step::Check, &page, Some(&document.to_json()))?;
        for (queue, target) in page.iter().zip(targets.queues) {
            let rule = Rule {
                kind: queue.info.kind,
                ttl_ms: target.ttl_ms,
                now_ms: targets.now_ms,
            };
            self.rules.insert(queue.info.number, rule);
        }
        Ok(())
    }
}
