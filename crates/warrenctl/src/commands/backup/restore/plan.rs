//! Compares a backup with the cluster: finds the conflicts, the queues to load, and the progress of an
//! earlier attempt.

use std::collections::BTreeSet;

use warren_api_types::definitions::ImportReport;
use warren_api_types::restore::{RestoreState, RestoreTarget};
use warren_backup::{QueueKind, StoredQueue};

use super::Options;
use super::api::RestoreApi;
use super::byte_limits;
use super::claims::{Claims, is_claimed};
use super::conflicts;
use super::definitions::{Importer, Stage};
use super::forecast::Forecast;
use super::live_routes::{self, AddedRoutes};
use super::original_ttls;
use super::source::{Skip, Source};
use crate::failure::Failure;
use crate::output;

/// A restore without conflicts. It does not claim a queue for which it has nothing to load.
pub(super) struct Plan {
    /// The queues that get messages.
    pub(super) loads: Claims,
    /// The queues that get only keys, offsets or a pause.
    pub(super) state_loads: Claims,
    /// The queues that an earlier attempt has claimed, and that are now skipped.
    pub(super) abandoned: Claims,
    pub(super) definitions: ImportReport,
    pub(super) added_routes: AddedRoutes,
    pub(super) forecast: Forecast,
    /// Whether an earlier attempt has put all queues in service. It may have cleared the progress of
    /// some, which then look untouched.
    pub(super) is_loaded: bool,
    pub(super) upload_bytes: u64,
}

impl Plan {
    /// With `--skip-conflicts`, removes the conflicting parts from `source` instead of failing.
    pub(super) fn new(
        source: &mut Source,
        api: &RestoreApi<'_>,
        options: &Options,
    ) -> Result<Self, Failure> {
        let cluster = api.check_all(&source.queues)?;
        check_level(source, cluster.feature_level)?;
        source.adapt_to(&cluster.queues);
        original_ttls::add(source, api, options.restart_ttl)?;
        let (loads, state_loads) = select_loads(source, cluster.queues);
        // A queue that was deleted since is loaded again, unless others may have lost their progress.
        let is_loaded = loads.has(RestoreState::Loaded)
            && !loads.has(RestoreState::Loading)
            && (loads.has(RestoreState::Untouched) || !loads.has(RestoreState::Missing));
        if is_loaded {
            source.skip(ended_earlier(&loads));
        }

        let (importer, first_conflict) = (Importer::new(source, api)?, source.skipped.len());
        let mut definitions = importer.dry_run(&Stage::ALL)?;
        let mut found = conflicts::destructive(source, &importer, Stage::Parameters, &definitions)?;
        if !is_loaded {
            found.extend(loads.conflicts());
            found.extend(byte_limits::conflicts(api, &loads));
            found.extend(conflicts::differing(source, &definitions)?);
            found.extend(conflicts::destructive(
                source,
                &importer,
                Stage::Policies,
                &definitions,
            )?);
        }
        // The forecast must not apply a policy that is skipped.
        source.skip(found);
        let (added_routes, diverting) = live_routes::compare(source, api)?;
        // An interrupted attempt has passed this check, and may have imported a part of an
        // exchange's bindings since.
        if options.skip_conflicts || !loads.iter().any(|(_, target)| is_claimed(target)) {
            source.skip(diverting);
        }
        let mut forecast = Forecast::new(source, api, options)?;
        if !is_loaded {
            let displacing = forecast.conflicts();
            let is_stale = options.skip_conflicts && !displacing.is_empty();
            source.skip(displacing);
            if is_stale {
                forecast = Forecast::new(source, api, options)?;
            }
        }
        let selected = BTreeSet::from_iter(source.queues.iter().map(|queue| queue.info.number));
        let is_selected =
            |queue: &StoredQueue, _: &RestoreTarget| selected.contains(&queue.info.number);
        if let found @ [_, ..] = &source.skipped[first_conflict..] {
            if !options.skip_conflicts {
                return Err(conflicts::failure("nothing was restored", found));
            }
            definitions = Importer::new(source, api)?.dry_run(&Stage::ALL)?;
        }
        Ok(Self {
            abandoned: loads
                .filter(|queue, target| is_claimed(target) && !is_selected(queue, target)),
            loads: loads.filter(is_selected),
            state_loads: state_loads.filter(is_selected),
            definitions,
            added_routes,
            forecast,
            is_loaded,
            upload_bytes: cluster.upload_bytes,
        })
    }

    pub(super) fn changes_user(&self, name: &str) -> bool {
        self.definitions
            .changed_users
            .iter()
            .any(|user| user.name == name)
    }
}

fn check_level(source: &Source, cluster_level: u32) -> Result<(), Failure> {
    let level = source.backup.manifest().feature_level;
    if level <= cluster_level {
        return Ok(());
    }
    Err(Failure::Data(format!(
        "the backup's manifest.json has feature level {level}, but the cluster is at level {cluster_level}; upgrade all nodes first"
    )))
}

/// Returns the queues that get messages, and those that get only other state.
fn select_loads(source: &Source, targets: Vec<RestoreTarget>) -> (Claims, Claims) {
    let (mut loads, mut state_loads) = (Vec::new(), Vec::new());
    for (mut queue, target) in source.queues.iter().cloned().zip(targets) {
        let is_new = target.state == RestoreState::Missing;
        // The claim on a single queue keeps a live exchange from replaying its history to it.
        if queue.messages > 0 || is_claimed(&target) || (is_new && source.scope.queue.is_some()) {
            loads.push((queue, target));
            continue;
        }
        // A live queue is not paused. An interrupted attempt looks like another restore.
        queue.info.is_paused &= is_new || target.is_claimed_by_other;
        let has_offsets = matches!(queue.info.kind, QueueKind::Stream(offsets) if offsets.next > 0);
        if queue.has_state || has_offsets || queue.info.is_paused {
            state_loads.push((queue, target));
        }
    }
    (Claims::from_iter(loads), Claims::from_iter(state_loads))
}

fn ended_earlier(loads: &Claims) -> Vec<Skip> {
    const REASON: &str = "an earlier attempt has loaded or skipped it; if it lacks its messages, restore it with --queue";
    let ended = loads.iter().filter(|(_, target)| !is_claimed(target));
    let skips = Vec::from_iter(ended.map(|(queue, _)| Skip::of_queue(&queue.info, REASON)));
    for skip in &skips {
        output::write_status(&format!("warning: skipping {}: {REASON}", skip.object));
    }
    skips
}
