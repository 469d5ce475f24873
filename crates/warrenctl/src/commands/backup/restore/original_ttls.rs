//! Gives the messages of a backup in format 1 their deadlines. It stores no TTLs, because its cluster
//! applied a queue's present TTL to all messages. That TTL follows from the backup's definitions.

use std::collections::BTreeMap;

use warren_backup::{QueueKind, QueueNumber, Scope};

use super::api::{RestoreApi, Step};
use super::definitions::{RowsByVhost, Stage, rows_by_vhost};
use super::forecast::{for_each_page, with_settings};
use super::source::Source;
use crate::failure::Failure;

pub(super) fn add(source: &mut Source, api: &RestoreApi<'_>) -> Result<(), Failure> {
    let manifest = source.backup.manifest();
    // A backup of one queue has no policies, and those of others apply to the original name.
    if manifest.format > 1 || manifest.scope.queue.is_some() || source.new_name.is_some() {
        return Ok(());
    }
    let settings = original_settings(source)?;
    let api = api.with_flag(source.restore_id(&[]), "isolated");
    let mut ttls: BTreeMap<QueueNumber, u64> = BTreeMap::new();
    for_each_page(source, &mut |page, document| {
        let text = with_settings(document, page, &settings).to_json();
        let targets = api.targets(Step::Check, page, Some(&text))?.queues;
        for (queue, target) in page.iter().zip(targets) {
            ttls.insert(queue.info.number, target.ttl_ms.unwrap_or(u64::MAX));
        }
        Ok(())
    })?;
    for queue in &mut source.queues {
        if let (QueueKind::Queue, Some(ttl_ms)) = (queue.info.kind, ttls.get(&queue.info.number)) {
            queue.info.ttls = vec![(u64::MAX, *ttl_ms)];
        }
    }
    Ok(())
}

/// Includes the policies that the restore leaves out.
fn original_settings(source: &Source) -> Result<RowsByVhost, Failure> {
    let mut settings = rows_by_vhost(source, &[Stage::Vhosts])?;
    source
        .backup
        .read_definitions::<Failure>(&Scope::default(), &mut |list, row| {
            if Stage::of(list, &row) == Stage::Policies
                && let Some(rows) = settings.get_mut(&row.vhost)
            {
                rows.push((list, row));
            }
            Ok(())
        })?;
    Ok(settings)
}
