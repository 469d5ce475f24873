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
/// How often the queues are declared, because one with `x-expires` may expire before its claim.
const DECLARE_ATTEMPTS: usize = 3;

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
        // A queue that was deleted since is loaded again, unless others may have lost their progress.
        let is_loaded = has(RestoreState::Loaded)
            && !has(RestoreState::Loading)
            && (has(RestoreState::Untouched) || !has(RestoreState::Missing));
        let mut plan = Self {
            is_loaded,
            targets: cluster.queues,
            definitions: importer.dry_run()?,
            messages: source.messages(),
        };
        if plan.is_loaded {
            plan.messages = plan.loaded_earlier();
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
                    "warning: skipping {}, which an earlier attempt has loaded; if it has lost its messages since, restore it with --queue",
                    describe_queue(&queue.info)
                ));
            }
        }
    }

    /// Declares and claims the queues, and returns the state of each. Clients may have caused a
    /// conflict since the check. The new claims are then released.
    pub(super) fn begin(
        &self,
        source: &Source,
        api: &RestoreApi<'_>,
        mut declare: impl FnMut() -> Result<(), Failure>,
    ) -> Result<Vec<RestoreTarget>, Failure> {
        let mut targets = self.targets.clone();
        for _ in 0..DECLARE_ATTEMPTS {
            declare()?;
            claim(&source.queues, &mut targets, api)?;
            if targets.iter().all(is_claimed) {
                return Ok(targets);
            }
        }
        let mut new_claims = Vec::new();
        for ((queue, before), target) in source.queues.iter().zip(&self.targets).zip(&mut targets) {
            if target.state == RestoreState::Missing {
                target.conflict = Some("was deleted, or has expired".to_owned());
            } else if is_claimed(target) && target.messages == 0 && !is_claimed(before) {
                new_claims.push(queue.clone());
            }
        }
        api.send_pages(Step::Abort, &new_claims, None)?;
        Err(conflict_failure(
            "the queues were declared, but not loaded",
            &queue_conflicts(&source.queues, &targets),
        ))
    }

    pub(super) fn changes_user(&self, name: &str) -> bool {
        self.definitions
            .changed_users
            .iter()
            .any(|user| user.name == name)
    }

    fn loaded_earlier(&self) -> u64 {
        self.targets.iter().map(|target| target.messages).sum()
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

/// Tries to claim the queues that are not claimed yet, and updates their states.
fn claim(
    queues: &[StoredQueue],
    targets: &mut [RestoreTarget],
    api: &RestoreApi<'_>,
) -> Result<(), Failure> {
    let (queues, mut unclaimed): (Vec<_>, Vec<_>) = (queues.iter().cloned().zip(targets))
        .filter(|(_, target)| !is_claimed(target))
        .unzip();
    for (page, targets) in queues
        .chunks(PAGE_QUEUES)
        .zip(unclaimed.chunks_mut(PAGE_QUEUES))
    {
        let begun = api.targets(Step::Begin, page, None)?.queues;
        for (target, state) in targets.iter_mut().zip(begun) {
            **target = state;
        }
    }
    Ok(())
}

fn is_claimed(target: &RestoreTarget) -> bool {
    matches!(target.state, RestoreState::Loading | RestoreState::Loaded)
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
