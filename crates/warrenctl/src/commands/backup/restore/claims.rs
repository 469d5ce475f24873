//! The queues that a restore loads, each with its state in the cluster.

use warren_api_types::restore::{RestoreState, RestoreTarget};
use warren_backup::StoredQueue;

use super::api::{PAGE_QUEUES, RestoreApi, Step};
use super::conflicts;
use super::source::{Skip, describe_queue};
use crate::failure::Failure;

/// How often a claim is tried, because a queue with `x-expires` may expire before it.
const ATTEMPTS: usize = 3;

#[derive(Clone, Default)]
pub(super) struct Claims {
    pub(super) queues: Vec<StoredQueue>,
    targets: Vec<RestoreTarget>,
}

impl FromIterator<(StoredQueue, RestoreTarget)> for Claims {
    fn from_iter<I: IntoIterator<Item = (StoredQueue, RestoreTarget)>>(pairs: I) -> Self {
        let (queues, targets) = pairs.into_iter().unzip();
        Self { queues, targets }
    }
}

impl Claims {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&StoredQueue, &RestoreTarget)> {
        self.queues.iter().zip(&self.targets)
    }

    pub(super) fn filter(&self, keep: impl Fn(&StoredQueue, &RestoreTarget) -> bool) -> Self {
        let kept = self.iter().filter(|(queue, target)| keep(queue, target));
        kept.map(|(queue, target)| (queue.clone(), target.clone()))
            .collect()
    }

    pub(super) fn has(&self, state: RestoreState) -> bool {
        self.targets.iter().any(|target| target.state == state)
    }

    pub(super) fn loaded_messages(&self) -> u64 {
        self.targets.iter().map(|target| target.messages).sum()
    }

    pub(super) fn conflicts(&self) -> Vec<Skip> {
        let all = self.iter();
        all.filter_map(|(queue, target)| {
            Some(Skip::of_queue(&queue.info, target.conflict.as_ref()?))
        })
        .collect()
    }

    /// Declares and claims all queues, and returns their new states. Clients may have caused a
    /// conflict since the check. The new claims are then released.
    pub(super) fn begin(
        &self,
        api: &RestoreApi<'_>,
        mut declare: impl FnMut() -> Result<(), Failure>,
    ) -> Result<Self, Failure> {
        let mut begun = self.clone();
        for _ in 0..ATTEMPTS {
            declare()?;
            begun.claim(api)?;
            if begun.targets.iter().all(is_claimed) {
                return Ok(begun);
            }
        }
        let mut new_claims = Vec::new();
        for ((queue, before), target) in self.iter().zip(&mut begun.targets) {
            if target.state == RestoreState::Missing {
                target.conflict = Some("was deleted, or has expired".to_owned());
            } else if is_claimed(target) && target.messages == 0 && !is_claimed(before) {
                new_claims.push(queue.clone());
            }
        }
        api.send_pages(Step::Abort, &new_claims, None)?;
        Err(conflicts::failure(
            "the queues were declared, but not loaded",
            &begun.conflicts(),
        ))
    }

    /// Claims the queues that exist and have no conflict, and returns them.
    pub(super) fn begin_available(&self, api: &RestoreApi<'_>) -> Result<Self, Failure> {
        let mut begun = self.clone();
        // A node claims none of a request's queues if one has a conflict.
        while !begun.targets.iter().all(is_claimed) {
            begun.claim(api)?;
            begun = begun.filter(|_, target| {
                target.conflict.is_none() && target.state != RestoreState::Missing
            });
        }
        Ok(begun)
    }

    /// Tries to claim the queues that are not claimed yet, and updates their states.
    fn claim(&mut self, api: &RestoreApi<'_>) -> Result<(), Failure> {
        let (queues, mut unclaimed): (Vec<_>, Vec<_>) = self
            .queues
            .iter()
            .cloned()
            .zip(&mut self.targets)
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

    /// Puts the queues in service.
    pub(super) fn finish(&self, api: &RestoreApi<'_>) -> Result<(), Failure> {
        let targets = api.check_all(&self.queues)?.queues;
        for (queue, target) in self.queues.iter().zip(targets) {
            let problem = match target.state {
                RestoreState::Loaded => continue,
                RestoreState::Loading if target.messages == queue.messages => continue,
                // A forced recovery of a shard can lose messages that it had accepted.
                RestoreState::Loading => format!(
                    "has received only {} of {} messages; move any messages of clients elsewhere, delete it, and repeat the command",
                    target.messages, queue.messages
                ),
                RestoreState::Missing | RestoreState::Untouched if queue.messages == 0 => continue,
                RestoreState::Missing | RestoreState::Untouched => {
                    "is not being restored: it was deleted, or another command has completed or aborted the restore".to_owned()
                }
            };
            return Err(Failure::Data(format!(
                "{} {problem}",
                describe_queue(&queue.info)
            )));
        }
        api.send_pages(Step::Finish, &self.queues, None)
    }
}

pub(super) fn is_claimed(target: &RestoreTarget) -> bool {
    matches!(target.state, RestoreState::Loading | RestoreState::Loaded)
}
