//! Decides how long a publisher's batches for shards wait for a leader, and for their outcomes.

use super::{ShardBatches, ShardInFlight};
use crate::cluster::Cluster;
use crate::cluster::wire::ToSession;
use crate::config::Settings;
use crate::proposals::COMMAND_TIMEOUT;
use crate::publish::Publisher;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::ShardId;

/// How soon a batch that was withheld is examined again.
const WITHHELD_RETRY_DELAY: Duration = Duration::from_millis(10);

const OUTCOME_TIMEOUT_MIN: Duration = Duration::from_secs(15);
/// The time that a node gets to reconnect after a silence of the whole grace period.
const RECONNECT_TIME: Duration = Duration::from_secs(5);
/// The age up to which a batch's deadline is restarted while this node's disk is saturated.
const SATURATED_WAIT_MAX: Duration = Duration::from_secs(45);

/// Returns how long to wait for the outcome of a batch that a leader may have received. The time starts
/// again whenever that leader reports that it holds the batch, and commits.
pub fn outcome_timeout(settings: &Settings) -> Duration {
    OUTCOME_TIMEOUT_MIN.max(settings.grace_period + RECONNECT_TIME)
}

/// Returns how long a batch that no leader has received waits for one. An election takes seconds on
/// saturated disks, so it waits longer while this node routes and the shard has a majority.
fn leader_wait(cluster: &Cluster, shard: ShardId, to: &ShardBatches, waited: Duration) -> Duration {
    let wait = cluster.settings().unroutable_wait;
    match waited >= wait && expects_leader(cluster, shard, to) {
        true => wait.max((2 * wait).min(OUTCOME_TIMEOUT_MIN - RECONNECT_TIME)),
        false => wait,
    }
}

/// Returns the age at which a batch is extended on a saturated disk. That precedes its own deadlines, and
/// those of the requests behind it.
fn late_after(settings: &Settings) -> Duration {
    settings.unroutable_wait.min(COMMAND_TIMEOUT / 2)
}

fn expects_leader(cluster: &Cluster, shard: ShardId, to: &ShardBatches) -> bool {
    !to.is_abandoned
        && !to.has_timed_out
        && cluster.metadata().may_route()
        && !cluster.is_shard_unavailable(shard)
}

/// Why the session cannot report the outcome of a batch for this shard.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum OutcomeUnknown {
    #[error(
        "shard {} has not responded for {} s; the outcome of the last publishes is unknown",
        (.0).0,
        (.1).as_secs()
    )]
    NoResponse(ShardId, Duration),
    #[error("shard {} has no leader; the last settled messages may be delivered again", (.0).0)]
    SettlementsDropped(ShardId),
}

impl Publisher {
    /// Restarts the deadlines of a shard's batches from `number` on, which its busy leader still holds.
    pub fn extend_deadlines(&mut self, shard: ShardId, number: u64) {
        let Some(to) = self.to_shards.get_mut(&shard) else {
            return;
        };
        let (now, all_held) = (Instant::now(), &self.handles.cluster.held_publishes);
        for (_, sent) in to.in_flight.range_mut(number..) {
            sent.held_at = now;
            if sent.held.is_none() && !sent.batch.items.is_empty() {
                sent.held = Some(all_held.add(sent.since));
            }
        }
    }

    /// Refuses batches that timed out waiting for a leader. Returns an error if a leader may have
    /// received an overdue batch: its outcome is then unknown, and the session must end. The same
    /// applies to overdue settlements that the session confirms to its client.
    pub fn expire_batches(&mut self) -> Result<(), OutcomeUnknown> {
        self.expire(false)
    }

    /// Like [`Self::expire_batches`], for a full window that other clients' messages wait for. It also
    /// refuses the younger batches of a shard that has lacked a leader for a whole wait, or has no majority.
    pub(crate) fn expire_blocking_batches(&mut self) -> Result<(), OutcomeUnknown> {
        self.expire(true)
    }

    fn expire(&mut self, blocks_others: bool) -> Result<(), OutcomeUnknown> {
        let withheld = self.to_shards.iter().filter(|(_, to)| to.is_withheld);
        for shard in Vec::from_iter(withheld.map(|(shard, _)| *shard)) {
            self.resend(shard);
        }
        if self.to_shards.values().all(|to| to.in_flight.is_empty()) {
            debug_assert!(self.to_workers.has_in_flight() || self.in_flight_bytes == 0);
            return Ok(());
        }
        self.extend_while_saturated();
        let (now, cluster) = (Instant::now(), &self.handles.cluster);
        let timeout = outcome_timeout(self.handles.cluster.settings());
        for (shard, to) in &mut self.to_shards {
            let Some(first) = to.in_flight.values().next() else {
                continue;
            };
            if first.sent && now >= first.held_at + timeout {
                return Err(OutcomeUnknown::NoResponse(*shard, timeout));
            }
            let leader_wait = leader_wait(cluster, *shard, to, now - first.held_at);
            // The retries of many publishers would otherwise keep the memory alarm raised for all queues.
            let holds_memory = self.is_memory_scarce && self.excess.bytes() > 0;
            let is_urgent = (to.has_timed_out && (holds_memory || blocks_others))
                || (blocks_others && cluster.is_shard_unavailable(*shard));
            let unsent = to
                .in_flight
                .iter()
                .take_while(|(_, b)| {
                    now >= b.held_at + leader_wait || (is_urgent && b.tagged.len() > 0)
                })
                .find(|(_, b)| !b.sent);
            let Some((&from, _)) = unsent else { continue };
            // No later batch was sent either, because an available leader would have received them
            // all.
            let refused = to.in_flight.split_off(&from);
            (to.last, to.has_timed_out) = (from - 1, true);
            let has_settlements = refused.values().any(|b| !b.batch.settled.is_empty());
            for (_, batch) in refused {
                self.in_flight_bytes -= batch.batch.block.len();
                self.unfinished_items -= batch.batch.items.len();
                let queue_of = |item: usize| batch.batch.items[item].queue;
                self.outcomes.extend(batch.tagged.all_unreachable(queue_of));
                self.annotation_bytes -= batch.annotation_bytes;
                self.receipts
                    .extend(batch.receipts.iter().map(|&r| (r, false)));
            }
            // The next receipt would otherwise confirm these settlements too.
            if has_settlements && self.confirms_settlements {
                return Err(OutcomeUnknown::SettlementsDropped(*shard));
            }
        }
        Ok(())
    }

    /// Restarts the deadlines of late batches while the disk is saturated. An election may then outlast them,
    /// and no leader reports that it holds the batches.
    fn extend_while_saturated(&mut self) {
        if !self.handles.alarms.is_log_saturated() {
            return;
        }
        let cluster = &self.handles.cluster;
        let is_late = |batch: &ShardInFlight| {
            batch.held_at.elapsed() >= late_after(cluster.settings())
                && batch.since.elapsed() < SATURATED_WAIT_MAX
        };
        let late = self.to_shards.iter().filter(|(shard, to)| {
            to.in_flight.values().next().is_some_and(is_late)
                && expects_leader(cluster, **shard, to)
        });
        for shard in Vec::from_iter(late.map(|(shard, _)| *shard)) {
            self.extend_deadlines(shard, 0);
            // The session then extends the requests behind these batches, and its close.
            let held = ToSession::Held { shard, number: 0 };
            self.handles.messenger.send_to_session(self.id, vec![held]);
        }
    }

    /// Returns when [`Self::expire_batches`] must next be called.
    pub fn next_deadline(&self) -> Option<Instant> {
        let cluster = &self.handles.cluster;
        let wait_min = cluster.settings().unroutable_wait;
        // Hundreds of settlements may be in flight. Those behind a recent batch are not due before it.
        let may_expire = |b: &&ShardInFlight| !b.sent || b.held_at.elapsed() < wait_min;
        let first = self.to_shards.iter().filter_map(|(shard, to)| {
            let since = to.in_flight.values().find(may_expire)?.held_at;
            Some(since + leader_wait(cluster, *shard, to, since.elapsed()))
        });
        let oldest = self
            .to_shards
            .values()
            .filter_map(|to| to.in_flight.values().next().filter(|b| b.sent))
            .map(|b| b.held_at + outcome_timeout(self.handles.cluster.settings()));
        let now = Instant::now();
        let late = self.to_shards.values().filter_map(|to| {
            let (_, first) = to.in_flight.first_key_value()?;
            Some(first.held_at + late_after(cluster.settings())).filter(|at| *at > now)
        });
        let is_withheld = self.to_shards.values().any(|to| to.is_withheld);
        let retry = is_withheld.then(|| now + WITHHELD_RETRY_DELAY);
        first.chain(oldest).chain(late).chain(retry).min()
    }
}
