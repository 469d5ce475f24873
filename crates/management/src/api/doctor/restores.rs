//! Finds restores that have stopped before their end.

use super::finding::{Check, Finding, Findings};
use super::text::{command, count, duration};
use crate::limits::CHUNK_SIZE;
use std::collections::{BTreeMap, BTreeSet};
use warren_backup::QueueKind;
use warren_model::QueueId;
use warren_node::{Node, QueueCounts};
use warren_queue::load::{LoadPhase, LoadProgress};

/// A restore that has changed none of its queues for this long counts as abandoned.
const SILENCE_MAX_MS: u64 = 30_000;

pub(super) async fn check(
    node: &Node,
    counts: &QueueCounts,
    vhosts: &BTreeSet<String>,
    findings: &mut Findings,
) {
    let rows = counts.queues.iter();
    let loading = rows.filter_map(|(id, (_, stats))| Some((*id, stats.details().restore?)));
    for chunk in abandoned(loading.collect(), node.queue_time_ms()).chunks(CHUNK_SIZE) {
        {
            let table = node.metadata().table().read();
            for (id, progress, silent_ms) in chunk {
                if let Some(queue) = table.queue_by_id(*id).filter(|q| vhosts.contains(q.vhost)) {
                    let names = (queue.vhost, queue.name);
                    let kind = match table.is_history(*id) {
                        true if table.store_of(*id).is_some() => QueueKind::Retained,
                        true => QueueKind::History,
                        false => QueueKind::Queue,
                    };
                    findings.add(finding(names, kind, progress, *silent_ms));
                }
            }
        }
        tokio::task::yield_now().await;
    }
}

/// Returns the queues of the abandoned restores, each with the time since its restore's last change.
/// A queue may wait for long while its restore loads others.
fn abandoned(
    queues: Vec<(QueueId, LoadProgress)>,
    now_ms: u64,
) -> Vec<(QueueId, LoadProgress, u64)> {
    let mut updated = BTreeMap::new();
    for (_, progress) in &queues {
        let latest_ms = updated.entry(progress.restore).or_insert(0);
        *latest_ms = progress.updated_ms.max(*latest_ms);
    }
    queues
        .into_iter()
        .map(|(id, progress)| {
            (
                id,
                progress,
                now_ms.saturating_sub(updated[&progress.restore]),
            )
        })
        .filter(|(.., silent_ms)| *silent_ms >= SILENCE_MAX_MS)
        .collect()
}

fn finding(
    (vhost, name): (&str, &str),
    object: QueueKind,
    progress: &LoadProgress,
    silent_ms: u64,
) -> Finding {
    let (kind, abort, names) = match object {
        QueueKind::Queue | QueueKind::Stream(_) => ("queue", "backup abort", &[name][..]),
        QueueKind::History => ("exchange", "backup abort --exchange", &[name][..]),
        QueueKind::Retained => ("store", "backup abort --retained", &[][..]),
    };
    let effect = match progress.phase {
        LoadPhase::Restoring => "refuses publishes and delivers nothing",
        LoadPhase::Appending => "is in service, but may lack messages of the backup",
        LoadPhase::Loaded => {
            "is complete, but the backup's users may be missing, and its restored at-most-once dead letters wait"
        }
    };
    let summary = format!(
        "The restore of {kind} '{name}' in vhost '{vhost}' stopped {} ago, after {}. The {kind} {effect}.",
        duration(silent_ms / 1000),
        count(progress.messages, "message"),
    );
    let remedy = format!(
        "Unless it is waiting for disk space or memory, repeat the same `warrenctl backup restore DIR` command, \
         which continues without duplicates. To keep only what has been loaded, run {}.",
        command(abort, vhost, names)
    );
    let finding = match progress.is_restoring() {
        true => Finding::error(Check::RestoreAbandoned, summary, remedy),
        false => Finding::warning(Check::RestoreAbandoned, summary, remedy),
    };
    match object {
        QueueKind::Queue | QueueKind::Stream(_) => finding.on_queue(vhost, name),
        QueueKind::History => finding.on_exchange(vhost, name),
        QueueKind::Retained => finding.on_vhost(vhost),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_queue_is_abandoned_only_with_its_whole_restore() {
        let queue = |id, restore, updated_ms| {
            let progress = LoadProgress {
                restore: [restore; 16],
                phase: LoadPhase::Restoring,
                next_position: 0,
                messages: 0,
                updated_ms,
            };
            (QueueId(id), progress)
        };
        let queues = vec![queue(1, 1, 0), queue(2, 1, 1), queue(3, 2, 0)];
        let found = abandoned(queues, SILENCE_MAX_MS);
        assert!(matches!(found[..], [(QueueId(3), _, SILENCE_MAX_MS)]));
    }
}
