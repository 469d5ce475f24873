//! `warrenctl backup verify`. A create ends with the same check, and a restore begins with it.

use std::path::Path;

use serde_json::json;
use warren_backup::{Backup, Manifest, StoredQueue, describe_missing};

use super::input;
use super::progress::Progress;
use crate::cli::Format;
use crate::failure::Failure;
use crate::output::{self, count};

/// Verifies a backup and describes it.
pub fn run(directory: &Path, format: Format, quiet: bool) -> Result<(), Failure> {
    let (backup, _) = open_verified(directory, quiet)?;
    describe("verified", directory, backup.manifest(), format)
}

pub(super) fn open_verified(
    directory: &Path,
    quiet: bool,
) -> Result<(Backup, Vec<StoredQueue>), Failure> {
    let backup = input::open(directory)?;
    let mut progress = Progress::new("verifying", backup.manifest().messages, quiet);
    progress.update(0);
    let queues = backup.verify(&mut |messages| progress.update(messages))?;
    warn_of_losses(backup.manifest(), &queues);
    Ok((backup, queues))
}

/// Reports the confirmed messages that a backup is known to lack.
pub(super) fn warn_of_losses(manifest: &Manifest, queues: &[StoredQueue]) {
    warn_of_missing_queues(manifest);
    if manifest.restoring_queues > 0 {
        let example = queues
            .iter()
            .map(|queue| &queue.info)
            .find(|info| info.is_restoring)
            .map(|info| format!(", such as '{}' in vhost '{}'", info.name, info.vhost));
        output::write_status(&format!(
            "warning: the backup may hold only part of {} that a restore was loading{}; keep that restore's backup",
            count(manifest.restoring_queues as usize, "queue"),
            example.unwrap_or_default()
        ));
    }
    if manifest.deleted_queues > 0 {
        output::write_status(&format!(
            "warning: the backup omits the dead letters of {} that had not reached their targets",
            count(manifest.deleted_queues as usize, "deleted queue")
        ));
    }
    if manifest.unreadable_messages > 0 || manifest.lost_queues > 0 {
        output::write_status(&format!(
            "warning: the backup is an incomplete export: it lacks {}, and the messages of {} in lost shards",
            count(manifest.unreadable_messages as usize, "damaged message"),
            count(manifest.lost_queues as usize, "queue")
        ));
    }
}

fn warn_of_missing_queues(manifest: &Manifest) {
    let missing = manifest.missing_queues.iter().cloned();
    let (stale, absent): (Vec<_>, Vec<_>) = missing.partition(|queue| queue.as_of_ms.is_some());
    if !absent.is_empty() {
        output::write_status(&format!(
            "warning: the backup is incomplete: it lacks some or all messages of {} with no quorum or with damaged data: {}",
            count(absent.len(), "queue"),
            describe_missing(&absent)
        ));
    }
    if let Some(oldest_ms) = stale.iter().filter_map(|queue| queue.as_of_ms).min() {
        output::write_status(&format!(
            "warning: the backup is incomplete: it has stale contents, up to {} older than the rest, for {} with no quorum or with damaged data: {}",
            output::format_duration(manifest.created_ms.saturating_sub(oldest_ms)),
            count(stale.len(), "queue"),
            describe_missing(&stale)
        ));
    }
}

/// Prints what a backup holds and what it omits.
pub(super) fn describe(
    action: &str,
    directory: &Path,
    manifest: &Manifest,
    format: Format,
) -> Result<(), Failure> {
    output::print(format, &json!(manifest), || {
        summary(&format!("{action} {}", directory.display()), manifest)
    })
}

pub(super) fn summary(subject: &str, manifest: &Manifest) -> String {
    format!(
        "{subject}: definitions and {} in {}, {}\nomitted: the messages of {} and {}\n",
        count(manifest.messages as usize, "message"),
        count(manifest.queues as usize, "queue"),
        output::format_size(manifest.bytes()),
        count(manifest.non_durable_queues as usize, "non-durable queue"),
        count(manifest.exclusive_queues as usize, "exclusive queue"),
    )
}
