//! Passes the roster and the disks to the `deletions` invariant.

use super::{Oracle, OracleState};
use crate::cluster::Cluster;
use crate::invariants::Deletions;
use crate::options::node_name;

impl Oracle {
    /// Returns whether a node has a link to a stopping peer whose announcement may not have arrived.
    pub(crate) fn may_be_unaware_of_stop(&self, number: usize) -> bool {
        let (now, state) = (self.now(), self.state());
        let mut stopping = state.deletions.stops.unannounced(now).map(node_name);
        state.nodes[number].node.as_ref().is_some_and(|node| {
            stopping.any(|name| node.admin().links().iter().any(|link| link.peer == name))
        })
    }

    /// Checks the deletions from the routing table and from the disks since the last call.
    pub(crate) fn check_deletions(&self, cluster: &Cluster) {
        let (now, running) = (self.now(), self.running());
        let routing = Vec::from_iter((0..cluster.hosts()).filter(|node| self.routes(*node)));
        let roster = Vec::from_iter(cluster.members().into_iter().map(node_name));
        let mut state = self.state();
        let OracleState {
            deletions,
            has_scattered_damage,
            ..
        } = &mut *state;
        deletions.table.record_roster(&roster);
        deletions.replicas.observe_quorums(&running, &routing, now);
        let verdict = running.iter().try_for_each(|(number, node)| {
            if routing.contains(number) {
                let table = node.metadata().table().read();
                deletions
                    .table
                    .observe(&table, node.settings(), &deletions.incarnations)?;
            }
            let is_damaged = *has_scattered_damage || cluster.is_damaged(*number);
            deletions
                .replicas
                .check_disk(*number, node.id(), &cluster.disk(*number), is_damaged)
        });
        drop(state);
        self.report_if_failed(Deletions::NAME, verdict);
    }

    /// Checks a node's decision to quarantine its data. Must precede [`Self::node_down`].
    pub(crate) fn check_quarantine(&self, number: usize, reason: &str, cluster: &Cluster) {
        self.check_deletions(cluster);
        let (name, state) = (node_name(number), self.state());
        let verdict = if state.deletions.table.may_have_missed_recovery(&name) {
            Ok(())
        } else if !cluster.is_damaged(number) {
            Err(format!("{name} quarantines intact data: {reason}"))
        } else if state.nodes[number].node.is_some() {
            state
                .deletions
                .replicas
                .check_quarantine(number, self.now())
        } else {
            // After a failed start, the server probes the peers, which is not simulated.
            Ok(())
        };
        drop(state);
        self.report_if_failed(Deletions::NAME, verdict);
    }
}
