//! Compares a backup with the cluster: finds the conflicts, and the progress of an earlier attempt.

use serde_json::{Value, json};
use warren_api_types::definitions::ImportReport;
use warren_api_types::restore::{RestoreState, RestoreTarget};
use warren_backup::StoredQueue;

use super::api::{PAGE_QUEUES, RestoreApi, Step};
use super::definitions::Importer;
use super::source::{Source, describe_queue};
use crate::commands::Context;
use crate::commands::definitions::{format_without_effect, import_summary};
use crate::failure::Failure;
use crate::output::{self, cell_of, count};

/// Starts an import's note on an object that exists with other properties.
const DIFFERS: &str = "left unchanged: ";

/// A restore without conflicts.
pub(super) struct Plan {
    /// One for each queue of the source.
    targets: Vec<RestoreTarget>,
    definitions: ImportReport,
    messages: u64,
    /// Whether an earlier attempt has put all queues in service. It may have cleared the progress of
    /// some, which then look untouched.
    pub(super) is_loaded: bool,
}

impl Plan {
    pub(super) fn new(
        source: &Source,
        api: &RestoreApi<'_>,
        importer: &Importer<'_>,
    ) -> Result<Self, Failure> {
        let cluster = api.check_all(&source.queues)?;
        let level = source.backup.manifest().feature_level;
        if level > cluster.feature_level {
            return Err(Failure::Data(format!(
                "the backup's manifest.json has feature level {level}, but the cluster is at level {}; upgrade all nodes first",
                cluster.feature_level
            )));
        }
        let has = |state| cluster.queues.iter().any(|target| target.state == state);
        let plan = Self {
            is_loaded: has(RestoreState::Loaded) && !has(RestoreState::Loading),
            targets: cluster.queues,
            definitions: importer.dry_run()?,
            messages: source.messages(),
        };
        if plan.is_loaded {
            plan.warn_of_skipped_queues(source);
            return Ok(plan);
        }
        let mut conflicts = queue_conflicts(&source.queues, &plan.targets);
        conflicts.extend(plan.definitions.without_effect.iter().filter_map(|note| {
            let cause = note.what.strip_prefix(DIFFERS)?;
            Some(cell_of(&format!("{}: {cause}", note.object)))
        }));
        match conflicts.is_empty() {
            true => Ok(plan),
            false => Err(conflict_failure("nothing was restored", &conflicts)),
        }
    }

    fn warn_of_skipped_queues(&self, source: &Source) {
        for (queue, target) in source.queues.iter().zip(&self.targets) {
            if target.state != RestoreState::Loaded {
                output::write_status(&format!(
                    "warning: skipping {}, which an earlier attempt has loaded; if it was deleted since, restore it with --queue",
                    describe_queue(&queue.info)
                ));
            }
        }
    }

    /// Claims the queues, and returns the state of each. Clients may have caused a conflict since
    /// the check. The new claims are then released.
    pub(super) fn begin(
        &self,
        source: &Source,
        api: &RestoreApi<'_>,
    ) -> Result<Vec<RestoreTarget>, Failure> {
        let mut targets = self.targets.clone();
        let (queues, mut unclaimed): (Vec<_>, Vec<_>) =
            (source.queues.iter().cloned().zip(&mut targets))
                .filter(|(_, target)| {
                    matches!(
                        target.state,
                        RestoreState::Missing | RestoreState::Untouched
                    )
                })
                .unzip();
        for (page, start) in queues.chunks(PAGE_QUEUES).zip((0..).step_by(PAGE_QUEUES)) {
            let mut begun = api.targets(Step::Begin, page, None)?.queues;
            for target in begun
                .iter_mut()
                .filter(|target| target.state == RestoreState::Missing)
            {
                target.conflict = Some("was deleted, or has expired".to_owned());
            }
            let conflicts = queue_conflicts(page, &begun);
            if !conflicts.is_empty() {
                if start > 0 {
                    api.send_pages(Step::Abort, &queues[..start], None)?;
                }
                return Err(conflict_failure(
                    "the queues were declared, but not loaded",
                    &conflicts,
                ));
            }
            for (target, state) in unclaimed[start..].iter_mut().zip(begun) {
                **target = state;
            }
        }
        Ok(targets)
    }

    pub(super) fn changes_user(&self, name: &str) -> bool {
        self.definitions
            .changed_users
            .iter()
            .any(|user| user.name == name)
    }

    fn loaded_earlier(&self) -> u64 {
        match self.is_loaded {
            true => self.messages,
            false => self.targets.iter().map(|target| target.messages).sum(),
        }
    }

    pub(super) fn summary(&self) -> String {
        let earlier = match self.loaded_earlier() {
            0 => String::new(),
            messages => format!(" ({messages} loaded by an earlier attempt)"),
        };
        format!(
            "{}{earlier} into {}; definitions: {}",
            count(self.messages as usize, "message"),
            count(self.targets.len(), "queue"),
            import_summary(&self.definitions)
        )
    }

    fn to_json(&self) -> Value {
        json!({
            "queues": self.targets.len(),
            "messages": self.messages,
            "messages_loaded_earlier": self.loaded_earlier(),
            "definitions": self.definitions,
        })
    }

    pub(super) fn print_dry_run(&self, context: &Context, expired: u64) -> Result<(), Failure> {
        let mut json = self.to_json();
        json["messages_expired"] = expired.into();
        context.print_text(&json, || {
            format!(
                "would restore {}\n{}{} would expire immediately\n",
                self.summary(),
                format_without_effect(&self.definitions),
                count(expired as usize, "message"),
            )
        })
    }

    pub(super) fn print_result(&self, context: &Context) -> Result<(), Failure> {
        context.print_text(&self.to_json(), || format!("restored {}\n", self.summary()))
    }
}

fn queue_conflicts(queues: &[StoredQueue], targets: &[RestoreTarget]) -> Vec<String> {
    let conflicts = queues.iter().zip(targets).filter_map(|(queue, target)| {
        Some(format!(
            "{}: {}",
            describe_queue(&queue.info),
            target.conflict.as_ref()?
        ))
    });
    conflicts.collect()
}

fn conflict_failure(outcome: &str, conflicts: &[String]) -> Failure {
    Failure::Data(format!(
        "{outcome}, because of {}:\n  {}\nUse --append to add to a queue that has messages, or --queue with --as to restore under another name.",
        count(conflicts.len(), "conflict"),
        conflicts.join("\n  ")
    ))
}
