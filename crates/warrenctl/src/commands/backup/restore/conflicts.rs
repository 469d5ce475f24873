//! Finds the definitions of a backup that contradict the cluster, or would drop its live messages.
//! The node's preview decides both.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use warren_api_types::definitions::ImportReport;
use warren_api_types::preview::QueueLoss;
use warren_backup::{List, Row};

use super::definitions::{Importer, Stage, rows_by_vhost};
use super::object::Object;
use super::source::{Skip, Source};
use crate::failure::Failure;
use crate::output::count;

/// Starts an import's note on an object that exists with other properties.
const DIFFERS: &str = "left unchanged: ";
const NAMED_LOSSES_MAX: usize = 10;

/// Returns the queues and exchanges that the cluster has with other properties.
pub(super) fn differing(source: &Source, dry_run: &ImportReport) -> Result<Vec<Skip>, Failure> {
    let causes: BTreeMap<_, _> = dry_run
        .without_effect
        .iter()
        .filter_map(|note| Some((&note.object, note.what.strip_prefix(DIFFERS)?)))
        .collect();
    let mut conflicts = Vec::new();
    if !causes.is_empty() {
        source.read_definitions(&mut |list, row| {
            if let Some(object) = Object::of_row(list, &row)
                && let Some(cause) = causes.get(&object.to_string())
            {
                let reason = format!("{cause}; its bindings are not restored either");
                conflicts.push(Skip::of_object(object, &reason));
            }
            Ok(())
        })?;
    }
    Ok(conflicts)
}

/// Returns the definitions of a stage that cause the losses in `dry_run`. Together, the others cause
/// none.
pub(super) fn destructive(
    source: &Source,
    importer: &Importer<'_>,
    stage: Stage,
    dry_run: &ImportReport,
) -> Result<Vec<Skip>, Failure> {
    let losses = dry_run.preview.iter().flat_map(|preview| &preview.queues);
    let vhosts: BTreeSet<_> = losses.map(|loss| &loss.vhost).collect();
    let mut conflicts = Vec::new();
    if vhosts.is_empty() {
        return Ok(conflicts);
    }
    for (vhost, mut rows) in rows_by_vhost(source, &[stage])? {
        if vhosts.contains(&vhost) {
            // A policy may be harmless only because one with a higher priority overrides it.
            rows.sort_by_cached_key(|(_, row)| Reverse(priority(row)));
            conflicts.extend(bisect(&rows, |rows| importer.losses_of(stage, rows))?);
        }
    }
    Ok(conflicts)
}

/// Takes O(log rows) previews for each conflict.
fn bisect(
    rows: &[(List, Row)],
    losses_of: impl Fn(&[&(List, Row)]) -> Result<Vec<QueueLoss>, Failure>,
) -> Result<Vec<Skip>, Failure> {
    let (mut harmless, mut untested, mut conflicts) = (Vec::new(), vec![rows], Vec::new());
    while let Some(group) = untested.pop() {
        harmless.extend(group);
        let losses = losses_of(&harmless)?;
        if losses.is_empty() {
            continue;
        }
        harmless.truncate(harmless.len() - group.len());
        if let [(list, row)] = group {
            let object = Object::of_row(*list, row);
            conflicts.extend(object.map(|object| Skip::of_object(object, &describe(&losses))));
        } else {
            let (first, second) = group.split_at(group.len() / 2);
            untested.extend([second, first]);
        }
    }
    Ok(conflicts)
}

fn priority(row: &Row) -> Option<i64> {
    let row: Value = serde_json::from_str(row.json.get()).ok()?;
    row["priority"]
        .as_i64()
        .or(row["value"]["priority"].as_i64())
}

fn describe(losses: &[QueueLoss]) -> String {
    let mut named = Vec::from_iter(
        losses
            .iter()
            .take(NAMED_LOSSES_MAX)
            .map(QueueLoss::to_string),
    );
    if losses.len() > named.len() {
        named.push(format!(
            "and {}",
            count(losses.len() - named.len(), "more queue")
        ));
    }
    format!("with it, {}", named.join("; "))
}

/// Returns the failure of a restore that has conflicts.
pub(super) fn failure(outcome: &str, conflicts: &[Skip]) -> Failure {
    let lines = conflicts
        .iter()
        .map(|skip| format!("  {}: {}\n", skip.object, skip.reason));
    Failure::Data(format!(
        "{outcome}, because of {}:\n{}Use --skip-conflicts to restore the rest, --append to add to a queue that has messages, or --queue with --as to restore under another name.",
        count(conflicts.len(), "conflict"),
        lines.collect::<String>()
    ))
}
