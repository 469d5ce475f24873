//! Pauses elections on a follower whose leader is responsive. openraft may be waiting for the disk,
//! and would then see the heartbeats too late.

use std::sync::Arc;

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
            let has_new_leader = tokio::select! {
                biased;
                // The sender lives as long as `self`.
                _ = leaders.changed() => true,
                () = sleep(period) => false,
            };
            let may_pause = !has_new_leader && self.heartbeat_acker.acknowledgements() != before;
            self.elections
                .set_paused(may_pause || self.config.health.is_disk_hung());
        }
    }
}
