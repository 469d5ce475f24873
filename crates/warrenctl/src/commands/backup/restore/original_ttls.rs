//! Gives deadlines to the messages of a backup in format 1. It stores no TTLs, because
//! its cluster applied a queue's present TTL to all messages. That TTL follows from its definitions.

use std::collections::BTreeMap;

use warren_api_types::restore::RestoreTarget;
use warren_backup::{List, QueueKind, Scope};

use super::api::RestoreApi;
use super::definitions::{RowsByVhost, Stage, rows_by_vhost};
use super::queue_row::QueueRow;
use super::settings;
use super::source::{Source, invalid_row};
use crate::failure::Failure;
use crate::output;

pub(super) fn add(
    source: &mut Source,
    api: &RestoreApi<'_>,
    restarts_ttl: bool,
) -> Result<(), Failure> {
    // A backup of one queue has no policies. They can only have shortened the TTL of its arguments, so
    // that TTL expires no message early.
    let lacks_policies = source.backup.manifest().scope.queue.is_some();
    let mut queues = source.queues.clone();
    queues.retain(|queue| {
        queue.info.kind == QueueKind::Queue && queue.info.ttls.is_empty() && queue.messages > 0
    });
    if queues.is_empty() || source.is_copy || (lacks_policies && restarts_ttl) {
        return Ok(());
    }
    if let (Some(original), [queue]) = (&source.scope.queue, &mut queues[..]) {
        queue.info.name.clone_from(original);
    }
    let policies = original_settings(source)?;
    let isolated = api.with_flag(source.restore_id(&[]), "isolated");
    let checked = settings::check(&isolated, &queues, &policies, |visit| {
        source
            .backup
            .read_definitions(&source.scope, &mut |list, mut row| {
                if list == List::Queues {
                    let mut queue = QueueRow::parse(&row.json).map_err(invalid_row)?;
                    queue.make_type_explicit().map_err(invalid_row)?;
                    row.json = queue.into_json().map_err(invalid_row)?;
                }
                visit(list, row)
            })
    })?;
    if lacks_policies {
        let present = settings::check(api, &source.queues, &policies, |visit| {
            source.read_definitions(visit)
        })?;
        if present
            .iter()
            .zip(&checked)
            .any(|(now, then)| ttl_of(&now.target) < ttl_of(&then.target))
        {
            output::write_status(
                "warning: the backup does not record its queue's policies, so the present TTL does not apply to its messages; to apply it from now on, use --restart-ttl",
            );
        }
    }
    let ttls = BTreeMap::from_iter(
        checked
            .iter()
            .map(|found| (found.queue.info.number, ttl_of(&found.target))),
    );
    for queue in &mut source.queues {
        if let Some(ttl_ms) = ttls.get(&queue.info.number) {
            queue.info.ttls = vec![(u64::MAX, *ttl_ms)];
        }
    }
    Ok(())
}

fn ttl_of(target: &RestoreTarget) -> u64 {
    target.ttl_ms.unwrap_or(u64::MAX)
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
