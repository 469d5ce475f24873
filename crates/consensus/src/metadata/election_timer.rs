//! Pauses elections on a follower whose leader is responsive. openraft may be waiting for the disk,
//! and would then see the heartbeats too late. Also pauses the heartbeats of a leader that is alone.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::sleep;

use super::MetadataCore;

impl MetadataCore {
    /// Runs the timer unless the current leader has sent a heartbeat recently. Never returns.
    pub(crate) async fn pause_election_timer(self: Arc<Self>) {
        // A period outlasts the gap before a deferred heartbeat. The timer resumes within two periods
        // of the last heartbeat, and an election is due after more than three.
        let period = self.config.heartbeat * 2;
        let mut leaders = self.leader.subscribe();
        loop {
            let before = self.heartbeat_acker.acknowledgements();
            let is_alone = self.update_alone();
            let has_new_leader = tokio::select! {
                biased;
                // The sender lives as long as `self`.
                _ = leaders.changed() => true,
                () = sleep(period), if !is_alone => false,
                () = self.config.schedule.sleep_to_tick(period), if is_alone => false,
            };
            let may_pause = !has_new_leader && self.heartbeat_acker.acknowledgements() != before;
            self.elections
                .set_paused(may_pause || self.config.health.is_disk_hung());
        }
    }

    /// Pauses or resumes the heartbeats, and returns whether this node is
    /// [alone](crate::raft::leadership::heartbeat_schedule).
    pub(crate) fn update_alone(&self) -> bool {
        let is_only_member = {
            let metrics = self.raft.server_metrics();
            let latest = metrics.borrow_watched();
            latest.current_leader == Some(self.me())
                && latest.membership_config.nodes().count() == 1
        };
        // Held to the end, so that an older result cannot overwrite that of a new link.
        let links = self.links.lock();
        let is_alone = is_only_member && links.is_empty() && self.lease.is_valid();
        if self.config.schedule.set_alone(is_alone) {
            self.raft.runtime_config().heartbeat(!is_alone);
        }
        is_alone
    }
}
