//! Handles the requests of a restore; see [`crate::load`]. `contents` logs what they carry.
//!
//! Invariants:
//! - Decisions use the leader's own state, which includes the entries in flight. No publish can come
//!   between the check for conflicts and the claim, and concurrent restores see each other's progress.
//! - A response waits until that state has been applied.

mod contents;

use super::proposals::DeferredAction;
use super::{QueueLeader, ServedQueue, StepContext};
use crate::load::{
    LoadChange, LoadConflict, LoadItem, LoadPhase, LoadProgress, LoadRequest, LoadResponse,
    LoadState, LoadStep, LoadTarget, RestoreOptions, TargetState,
};
use crate::protocol::QueueResponse;
use crate::replica::index::QueueIndex;
use crate::stream::StreamChange;
use warren_model::{QueueId, SessionId};

impl QueueLeader {
    pub(super) fn handle_load(
        &mut self,
        (session, id): (SessionId, u64),
        request: &LoadRequest,
        step: &mut StepContext<'_>,
    ) {
        if !self.is_ready_to_load(request, step) {
            return step
                .out
                .outbox
                .respond(session, id, QueueResponse::NotLeader);
        }
        let response = QueueResponse::Load(Box::new(self.execute_load(request, step)));
        self.defer_until_applied(DeferredAction::Respond(session, id, response), step);
        if let Some(term) = &mut self.term {
            term.proposals.complete_if_large();
        }
    }

    /// Opens the targets. Returns false if the requester must try again.
    fn is_ready_to_load(&mut self, request: &LoadRequest, step: &mut StepContext<'_>) -> bool {
        let is_busy =
            |served: &ServedQueue| served.deletions > 0 || served.queue.blocks_publishes();
        self.term.is_some()
            && self.can_deliver()
            && request.targets.iter().all(|target| {
                step.now.has_applied_declaration(target.queue)
                    && !(self.open(target.queue, step) && is_busy(&self.queues[&target.queue]))
            })
    }

    fn execute_load(&mut self, request: &LoadRequest, step: &mut StepContext<'_>) -> LoadResponse {
        if let Err((queue, error)) = request.validate() {
            return LoadResponse::Invalid(queue, error);
        }
        let (options, targets) = (request.options, request.targets.iter());
        if let LoadStep::Load(items) = &request.step {
            let bytes: usize = items.iter().map(LoadItem::bytes).sum();
            // No consumer can drain a restoring queue, so a disk alarm would block all publishers for
            // good. It leaves them the same margin as a stream does.
            let is_restoring =
                |target: &LoadTarget| first_phase(options, target) == LoadPhase::Restoring;
            if (targets.clone().any(is_restoring) && !step.env.streams_may_grow())
                || !step.env.claim_log_space(bytes as u64)
            {
                return LoadResponse::NoSpace;
            }
            self.load_contents(request, items, step);
        }
        for target in targets.clone() {
            self.advance_load(request, target, step);
        }
        LoadResponse::States(
            targets
                .map(|target| self.target_state(options, target, step))
                .collect(),
        )
    }

    fn target_state(
        &self,
        options: RestoreOptions,
        target: &LoadTarget,
        step: &StepContext<'_>,
    ) -> TargetState {
        let Some(served) = self.queues.get(&target.queue) else {
            return TargetState::Missing;
        };
        match (served.queue.load_progress(), &served.stream) {
            (Some(progress), _) if progress.restore != options.id => {
                TargetState::Conflict(LoadConflict::OtherRestore)
            }
            (_, stream) if stream.is_some() != target.offsets.is_some() => {
                TargetState::Conflict(LoadConflict::WrongKind)
            }
            (Some(progress), _) => state_of(progress),
            (None, Some(stream)) => {
                let index = step.state.stream(target.queue);
                match stream.was_written || index.is_some_and(|index| index.next_offset() > 0) {
                    true => TargetState::Conflict(LoadConflict::StreamWritten),
                    false => TargetState::Untouched,
                }
            }
            (None, None) => match served.queue.total_messages() {
                count @ 1.. if !options.appends => {
                    TargetState::Conflict(LoadConflict::HasMessages(count))
                }
                _ => TargetState::Untouched,
            },
        }
    }

    /// Makes and logs the change of one target's progress.
    fn advance_load(
        &mut self,
        request: &LoadRequest,
        target: &LoadTarget,
        step: &mut StepContext<'_>,
    ) {
        let (options, id) = (request.options, target.queue);
        match (&request.step, self.target_state(options, target, step)) {
            (LoadStep::Begin, TargetState::Untouched) => self.begin_load(options, target, step),
            (LoadStep::Begin | LoadStep::Load(_), TargetState::Loading { .. }) => {
                self.update_load(options, id, step, |_| ());
            }
            (LoadStep::Finish, TargetState::Loading { .. }) => {
                self.finish_load(options, target, step)
            }
            (LoadStep::Withdraw, TargetState::Loading { messages: 0, .. })
            | (LoadStep::End, TargetState::Loaded { .. })
            | (LoadStep::Abort, _) => {
                self.update_load(options, id, step, |load| load.progress = None)
            }
            (_, _) => {}
        }
    }

    fn begin_load(
        &mut self,
        options: RestoreOptions,
        target: &LoadTarget,
        step: &mut StepContext<'_>,
    ) {
        let first = match self.queues[&target.queue].queue.total_messages() {
            0 => u64::MAX,
            _ => step.state.queue(target.queue).map_or(0, QueueIndex::first),
        };
        self.update_load(options, target.queue, step, |load| {
            load.restored.retain(|range| range.end > first);
            if load.restored.is_empty() {
                load.ttl_start_ms = 0;
            }
            load.progress = Some(LoadProgress {
                restore: options.id,
                phase: first_phase(options, target),
                next_position: 0,
                messages: 0,
                updated_ms: 0,
            });
        });
    }

    fn finish_load(
        &mut self,
        options: RestoreOptions,
        target: &LoadTarget,
        step: &mut StepContext<'_>,
    ) {
        let id = target.queue;
        if let Some((offsets, term)) = target.offsets.zip(self.term.as_mut()) {
            let entry = term.proposals.urgently();
            entry.load(id, &LoadChange::NextOffset(offsets.next));
            entry.stream(id, &StreamChange::Trim(offsets.first));
        } else if target.is_paused {
            self.with_queue(id, step, |served, _| {
                // Appending must not stop the consumers of a queue in use.
                if served.queue.is_restoring() || !served.has_consumers() {
                    served.queue.set_paused(true);
                }
            });
        }
        self.update_load(options, id, step, |load| {
            if let Some(progress) = &mut load.progress {
                progress.phase = LoadPhase::Loaded;
            }
        });
        if options.restarts_ttl {
            // Each step of the restore has moved the deadlines.
            self.with_queue(id, step, |served, _| served.queue.rebuild_if_store());
        }
    }

    /// Changes a queue's load state, and logs it after the queue's other changes.
    fn update_load(
        &mut self,
        options: RestoreOptions,
        id: QueueId,
        step: &mut StepContext<'_>,
        change: impl FnOnce(&mut LoadState),
    ) {
        let now_ms = step.now.wall_ms;
        let state = self.with_queue(id, step, |served, _| {
            let load = served.queue.load_state_mut()?;
            change(load);
            if let Some(progress) = &mut load.progress {
                progress.updated_ms = now_ms;
                if options.restarts_ttl {
                    load.ttl_start_ms = now_ms;
                }
            }
            Some(load.clone())
        });
        if let Some((state, term)) = state.flatten().zip(self.term.as_mut()) {
            term.intake.may_resume |= !state.progress.is_some_and(LoadProgress::is_loading);
            term.proposals
                .urgently()
                .load(id, &LoadChange::State(state));
        }
        self.reset_idle_timer(id, step);
    }
}

fn first_phase(options: RestoreOptions, target: &LoadTarget) -> LoadPhase {
    match options.appends && target.offsets.is_none() {
        true => LoadPhase::Appending,
        false => LoadPhase::Restoring,
    }
}

fn state_of(progress: LoadProgress) -> TargetState {
    let LoadProgress {
        next_position,
        messages,
        ..
    } = progress;
    match progress.is_loading() {
        true => TargetState::Loading {
            next_position,
            messages,
        },
        false => TargetState::Loaded {
            next_position,
            messages,
        },
    }
}
