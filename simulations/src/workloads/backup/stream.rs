//! Backs up a stream while its publisher appends. The restored stream must continue the original: it has
//! the same entries at the same offsets, the stored offset, and the publisher's sequence.

use super::{create, declare, restore};
use crate::cluster::node_task::run_on;
use crate::invariants::{Backups, StreamModel};
use crate::workloads::WorkloadContext;
use crate::workloads::stream::{
    append, append_and_read, open, running_node, store_offset, truncate,
};
use std::sync::Arc;
use warren_amqp091::OwnedTable;
use warren_backup::QueueKind;

/// The number of entries that are appended during the backup.
const CONCURRENT_ENTRIES: u64 = 12;

/// `names` are those of the original and of the target.
pub(super) async fn run(ctx: &mut WorkloadContext, names: &[String; 2]) -> Option<()> {
    let arguments = OwnedTable::from_iter([("x-queue-type", "stream")]);
    declare(ctx, names, &arguments).await?.close().await.ok()?;
    let [original, target] = names.clone().map(Arc::<str>::from);
    let mut model = StreamModel::default();
    for _ in 0..ctx.below(6) {
        append_and_read(ctx, &original, &mut model, None, 0).await;
    }
    store_offset(ctx, &original, &mut model).await;
    truncate(ctx, &original, &mut model).await;
    let backup = append_and_back_up(ctx, &original, &mut model).await?;
    let saved = match backup.queue(&original).map(|stream| stream.kind) {
        Some(QueueKind::Stream(at)) if (model.confirmed..=model.sent).contains(&at.next) => at,
        found => {
            let confirmed = model.confirmed;
            let description =
                format_args!("'{original}' has {confirmed} entries, but its backup is {found:?}");
            ctx.oracle.report_violation(Backups::NAME, description);
            return None;
        }
    };
    restore::run(ctx, &backup, &names[..1], &names[1..]).await?;
    check_offsets(ctx, &target, [saved.first, saved.next]).await;
    (model.confirmed, model.sent) = (saved.next, saved.next);
    model.truncated = model.truncated.min(saved.first);
    append_and_read(ctx, &target, &mut model, None, 0)
        .await
        .then_some(())
}

async fn append_and_back_up(
    ctx: &mut WorkloadContext,
    name: &Arc<str>,
    model: &mut StreamModel,
) -> Option<create::SavedBackup> {
    let (cluster, node, name) = (ctx.cluster.clone(), running_node(ctx), name.clone());
    let (first, end) = (model.confirmed, model.confirmed + CONCURRENT_ENTRIES);
    model.sent = model.sent.max(end);
    let appends = run_on(&cluster, node, move |node| {
        let name = name.clone();
        async move {
            for number in first..end {
                append(node.clone(), &name, number..number + 1).await?;
            }
            Some(())
        }
    });
    futures::future::join(create::run(ctx), appends)
        .await
        .0?
        .ok()
}

/// Checks the first and the next offset, before repeated entries can replace missing ones.
async fn check_offsets(ctx: &mut WorkloadContext, target: &Arc<str>, saved: [u64; 2]) {
    let (node, name) = (running_node(ctx), target.clone());
    let stats = run_on(&ctx.cluster, node, move |node| {
        let opened = open(&node, &name);
        async move {
            let (session, stream) = opened?;
            session.stats(stream).await.ok()
        }
    });
    if let Some(stats) = stats.await {
        let restored = [stats.first_offset, stats.next_offset];
        ctx.oracle.record(
            &ctx.host,
            format_args!("restored offsets {restored:?} to '{target}'"),
        );
        ctx.oracle.report_if_failed(
            Backups::NAME,
            Backups::check_restored(target, &saved, &restored),
        );
    }
}
