//! `warren export`: writes the definitions and messages of a stopped node as a backup, and the messages
//! also as JSON rows. Only their owner may read the files.

use super::{read_cluster, report};
use crate::config::ConfigFile;
use anyhow::{Context as _, bail};
use std::fs::{DirBuilder, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use warren_backup::{BackupWriter, Frame, Scope};
use warren_management::{export_definitions, export_message};
use warren_node::{QueueReport, StoredCluster};

/// Exports to the directory `to`. Fails at the end if anything was unreadable.
pub(crate) fn run(file: &ConfigFile, others: &[PathBuf], to: &Path) -> anyhow::Result<()> {
    let cluster = read_cluster(file, others)?;
    let (definitions, messages) = (to.join("definitions.json"), to.join("messages.jsonl"));
    if let Some(existing) = [&definitions, &messages].iter().find(|path| path.exists()) {
        bail!(
            "{} already exists; export to a new directory",
            existing.display()
        );
    }
    let created = DirBuilder::new().recursive(true).mode(0o700).create(to);
    created.with_context(|| format!("failed to create {}", to.display()))?;
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let header = cluster.backup_header(file.cluster.name.clone(), now_ms)?;
    if header.deleted_queues > 0 {
        eprintln!(
            "warren: the export omits the dead letters of deleted queues that had not reached their targets"
        );
    }
    let mut backup = BackupWriter::new(to, header, Scope::default());
    backup.write(&Frame::Definitions(
        export_definitions(&cluster.table().read()).into(),
    ))?;
    // The JSON files come first, and remain usable if the disk has no room for the rest.
    backup.sync()?;
    let (exported, mut unreadable) = write_rows(&cluster, &messages)?;
    unreadable += complete_backup(&cluster, backup).context(
        "wrote definitions.json and messages.jsonl, but not the other files of a backup",
    )?;
    writeln!(
        io::stdout(),
        "{}\n\nExported the definitions and {exported} messages. Import them with:\n  warrenctl backup restore {}\nOr, without offsets and delivery state:\n  warrenctl definitions import {}\n  warrenctl message import {}",
        report::describe(&cluster),
        to.display(),
        definitions.display(),
        messages.display()
    )
    .context("failed to write the report")?;
    let mut shards = cluster.shards().iter();
    if unreadable > 0 || shards.any(|shard| shard.source.is_none() && !shard.unreadable.is_empty())
    {
        bail!("the export is incomplete because some data is unreadable; the files hold the rest");
    }
    Ok(())
}

/// Adds the queues and the manifest. Returns the number of unreadable messages.
fn complete_backup(cluster: &StoredCluster, mut backup: BackupWriter<'_>) -> anyhow::Result<u64> {
    let unreadable =
        cluster.backup_frames(&mut |frame| {
        if let Frame::Queue(queue) = &frame && queue.is_restoring {
            eprintln!(
                "warren: the export may hold only part of {:?} in vhost {:?}, which a restore was loading",
                queue.name, queue.vhost
            );
        }
        backup.write(&frame).map_err(io::Error::other)
    })?;
    let lost = cluster
        .shards()
        .iter()
        .filter(|shard| shard.source.is_none());
    backup.set_losses(
        lost.map(|shard| shard.queues.len() as u64).sum(),
        unreadable,
    );
    backup.finish()?;
    Ok(unreadable)
}

/// Writes a JSON row for each readable message. Returns their number, and that of the others.
fn write_rows(cluster: &StoredCluster, path: &Path) -> anyhow::Result<(u64, u64)> {
    let shards = cluster.shards().iter();
    let mut queues: Vec<_> = shards.flat_map(|shard| &shard.queues).collect();
    queues.sort();
    let (mut exported, mut unreadable) = (0, 0);
    write_file(path, |out| {
        for queue in &queues {
            let (written, failed) = write_queue(cluster, queue, out)?;
            (exported, unreadable) = (exported + written, unreadable + failed);
        }
        Ok(())
    })?;
    Ok((exported, unreadable))
}

/// Writes the readable messages of a queue. Returns their number, and that of the others.
fn write_queue(
    cluster: &StoredCluster,
    queue: &QueueReport,
    out: &mut impl Write,
) -> io::Result<(u64, u64)> {
    let (mut written, mut failed, mut first_error) = (0, 0, None);
    for message in cluster.messages(queue) {
        let row = message.and_then(|message| {
            export_message(&queue.vhost, &queue.name, &message).map_err(io::Error::other)
        });
        match row {
            Ok(row) => {
                writeln!(out, "{row}")?;
                written += 1;
            }
            Err(error) => (failed, first_error) = (failed + 1, first_error.or(Some(error))),
        }
    }
    if let Some(error) = first_error {
        eprintln!(
            "warren: failed to read {failed} messages of queue {:?} in vhost {:?}: {error}",
            queue.name, queue.vhost
        );
    }
    Ok((written, failed))
}

/// Creates a file and makes it durable, because the data directory may be deleted next.
fn write_file(
    path: &Path,
    write: impl FnOnce(&mut BufWriter<File>) -> io::Result<()>,
) -> anyhow::Result<()> {
    let written = || {
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        let mut out = BufWriter::new(file);
        write(&mut out)?;
        out.flush()?;
        out.get_ref().sync_all()
    };
    written().with_context(|| format!("failed to write {}", path.display()))
}
