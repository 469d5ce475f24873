//! Pauses openraft's timer on a follower whose leader is responsive. No election can be due then,
//! and the timer would wake an idle node five times per heartbeat.

use std::sync::Arc;

use tokio::time::sleep;

use super::MetadataCore;

impl MetadataCore {
    /// Runs the timer unless the current leader has sent a heartbeat recently. Never returns.
    pub(crate) async fn pause_election_timer(self: Arc<Self>) {
        // The timer resumes within two periods of the last heartbeat, long before an election is due.
        let period = self.config.heartbeat * 3 / 2;
        let mut leaders = self.leader.subscribe();
        let mut is_paused = false;
        loop {
            let before = self.heartbeat_acker.acknowledgements();
            let has_new_leader = tokio::select! {
                biased;
                // A new leader needs the timer for its heartbeats. The sender lives as long as `self`.
                _ = leaders.changed() => true,
                () = sleep(period) => false,
            };
            let may_pause = !has_new_leader && self.heartbeat_acker.acknowledgements() != before;
            if std::mem::replace(&mut is_paused, may_pause) != may_pause {
                self.raft.runtime_config().tick(!may_pause);
            }
        }
    }
}
