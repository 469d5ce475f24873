//! The selected part of a verified backup, under the names that it gets in the cluster.

use std::collections::BTreeMap;

use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use sha2::{Digest as _, Sha256};
use warren_backup::{Backup, List, QueueInfo, QueueKind, Row, Scope, StoredQueue};

use super::Options;
use crate::commands::backup::verify::open_verified;
use crate::failure::Failure;
use crate::output::cell_of;

pub(super) struct Source {
    pub(super) backup: Backup,
    /// The selection, or the backup's own scope where that is narrower.
    pub(super) scope: Scope,
    pub(super) queues: Vec<StoredQueue>,
    new_name: Option<String>,
}

impl Source {
    pub(super) fn open(options: &Options, quiet: bool) -> Result<Self, Failure> {
        let (backup, mut queues) = open_verified(&options.selection.dir, quiet)?;
        let (selected, stored) = (options.selection.scope(), backup.manifest().scope.clone());
        let scope = Scope {
            vhost: selected.vhost.or(stored.vhost),
            queue: selected.queue.or(stored.queue),
        };
        queues.retain(|queue| scope.has_queue(&queue.info));
        let new_name = options.new_name.clone();
        if let (Some(name), [queue]) = (&new_name, &mut queues[..]) {
            queue.info.name.clone_from(name);
        }
        let source = Self {
            backup,
            scope,
            queues,
            new_name,
        };
        source.check_selection()?;
        Ok(source)
    }

    fn check_selection(&self) -> Result<(), Failure> {
        let Some(vhost) = &self.scope.vhost else {
            return Ok(());
        };
        let mut has_vhost = false;
        self.read_definitions(&mut |list, _| {
            has_vhost |= list == List::Vhosts;
            Ok(())
        })?;
        let missing = match &self.scope.queue {
            _ if !has_vhost => format!("vhost '{vhost}'"),
            Some(queue) if self.queues.is_empty() => {
                format!("durable queue '{queue}' in vhost '{vhost}'")
            }
            Some(_) | None => return Ok(()),
        };
        Err(Failure::Data(format!(
            "the backup has no {missing}; its definitions.json lists what it has"
        )))
    }

    /// Returns the id under which the cluster records this restore's progress.
    pub(super) fn restore_id(&self, flags: &[(&str, &str)]) -> String {
        let identity = json!([
            self.backup.manifest().checksum,
            self.scope,
            self.new_name,
            flags
        ]);
        format!("{:.32x}", Sha256::digest(identity.to_string()))
    }

    pub(super) fn messages(&self) -> u64 {
        self.queues.iter().map(|queue| queue.messages).sum()
    }

    /// Passes each definition to `visit` in the form in which it is imported.
    pub(super) fn read_definitions(
        &self,
        visit: &mut dyn FnMut(List, Row) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let invalid =
            |error| Failure::Data(format!("definitions.json has an invalid row: {error}"));
        self.backup
            .read_definitions(&self.scope, &mut |list, mut row| {
                if list == List::Vhosts && self.scope.queue.is_some() {
                    // Restoring one queue must not change the settings of its virtual host.
                    row.json = to_raw_value(&json!({"name": row.name})).map_err(invalid)?;
                } else if let Some(name) = &self.new_name {
                    if list != List::Queues {
                        return Ok(());
                    }
                    row.json = renamed(&row.json, name).map_err(invalid)?;
                    row.name.clone_from(name);
                }
                visit(list, row)
            })
    }
}

fn renamed(row: &RawValue, name: &str) -> serde_json::Result<Box<RawValue>> {
    let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_str(row.get())?;
    fields.insert("name".to_owned(), to_raw_value(name)?);
    to_raw_value(&fields)
}

pub(super) fn describe_queue(queue: &QueueInfo) -> String {
    let kind = match queue.kind {
        QueueKind::Queue => "queue",
        QueueKind::Stream(_) => "stream",
        QueueKind::History => "the history of exchange",
    };
    format!(
        "{kind} '{}' in vhost '{}'",
        cell_of(&queue.name),
        cell_of(&queue.vhost)
    )
}
