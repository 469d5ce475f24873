//! Observes each node's lease and routing table, and passes them to the invariants.

use super::{ObservedNode, Oracle};
use crate::invariants::{
    Declares, Deletions, Digests, ForcedRecovery, HashRing, Homes, Levels, Suspensions,
};
use crate::options::node_name;
use std::sync::Arc;
use warren_node::{Node, RollbackStatus};

impl Oracle {
    /// Records whether a node's routing table may be wrong because of a fault.
    pub(crate) fn set_table_damaged(&self, node: usize, is_damaged: bool) {
        self.state().nodes[node].is_table_damaged = is_damaged;
    }

    /// Observes a node and checks its routing table. Must run on the node's host, because its lease
    /// is measured by that host's clock.
    pub(crate) fn observe_node(&self, number: usize, node: &Arc<Node>) {
        let suspended = self.state().conditions.suspended;
        if suspended == Some(number) {
            self.report_if_failed(Suspensions::NAME, Suspensions::check(node));
        }
        let (routes, is_lossy) = (node.metadata().may_route(), node.health().is_lossy());
        // Without a majority, nobody knows which table is right, and the leader routes with its own.
        let difference = node.metadata().table_difference();
        let leads_dispute = difference.is_some_and(|difference| !difference.is_outvoted)
            && node.metadata().leader() == Some(node.id());
        let is_unopposed = self.state().nodes[number].is_table_damaged
            && !self.reaches_intact_majority(number, node);
        let table = node.metadata().table().read();
        let (now, name) = (self.now(), node_name(number));
        let mut changes = None;
        let starts_in_sweep;
        let mut verdicts: Vec<(&'static str, Result<(), String>)> = Vec::new();
        {
            let mut state = self.state();
            let state = &mut *state;
            let is_large = node.metadata().table().is_applying_large_entry();
            let index = is_large.then_some(table.index());
            state.slow_entries.observe(number, index, now);
            let seen = &mut state.nodes[number];
            seen.observations += 1;
            starts_in_sweep = seen.index.is_none() && table.has_hidden_objects();
            let moved = seen.index != Some(table.index());
            let full_check = seen.observations.is_multiple_of(128);
            if seen.routes != routes || seen.epoch != table.epoch() {
                changes = Some(format!(
                    "{name} {} at epoch {}",
                    if routes { "routes" } else { "does not route" },
                    table.epoch()
                ));
                if seen.routes != routes {
                    seen.faulted_until = seen.faulted_until.max(now);
                }
                state.last_disturbance = now;
            }
            // Packet loss is attributed some seconds late, and possibly to both ends of a link.
            if is_lossy {
                seen.faulted_until = seen.faulted_until.max(now);
                state.last_disturbance = now;
                state.retry_loops.record_failure();
            }
            seen.has_routed |= routes;
            if is_unopposed {
                seen.unopposed_at = now;
            }
            if seen.is_table_damaged && routes && leads_dispute {
                let opposed_for = now.saturating_sub(seen.unopposed_at);
                verdicts.push((Digests::NAME, Digests::check_dispute(&name, opposed_for)));
            }
            let compares = match seen.is_table_damaged {
                true => routes && !leads_dispute && (moved || !seen.routes),
                false => moved,
            };
            (seen.routes, seen.epoch, seen.index) = (routes, table.epoch(), Some(table.index()));
            // Starting or lagging nodes can form a quorum before any of them routes.
            let may_vote = |(other, seen): (usize, &ObservedNode)| {
                let awaits_lease = !seen.has_routed || state.conditions.may_have_slow_quorum(other);
                seen.routes || seen.node.is_some() && awaits_lease
            };
            let incarnations = &mut state.deletions.incarnations;
            incarnations.advance(now, state.nodes.iter().enumerate().any(may_vote));
            verdicts.push((
                Deletions::NAME,
                incarnations.observe(number, node, routes, &table),
            ));
            if compares {
                verdicts.push((Digests::NAME, state.digests.observe(&name, &table)));
            }
            if moved || full_check {
                verdicts.push((Homes::NAME, state.homes.check(&name, &table)));
            }
            if moved {
                let running = state.nodes.iter().enumerate();
                let known = running.filter_map(|(other, seen)| {
                    Some((other, seen.node.as_ref()?.config().max_feature_level))
                });
                verdicts.push((Levels::NAME, Levels::check(table.level(), known)));
            }
            if full_check {
                verdicts.push((HashRing::NAME, state.ring.check(&name, &table)));
            }
            if routes {
                let cluster = table.cluster().map(|(cluster, _)| cluster);
                verdicts.push((
                    ForcedRecovery::NAME,
                    state.forced_recovery.check_routing(&name, cluster),
                ));
                verdicts.push((
                    Declares::NAME,
                    state.declares.check_routing(number, &table, full_check),
                ));
            }
        }
        if let Some(changes) = changes {
            self.record("fault", changes);
        }
        if starts_in_sweep {
            self.record(&name, "starts during a sweep");
        }
        for (invariant, verdict) in verdicts {
            self.report_if_failed(invariant, verdict);
        }
    }

    /// Returns whether a node reaches a majority of the members whose tables are intact.
    fn reaches_intact_majority(&self, number: usize, node: &Node) -> bool {
        let members = node.metadata().status().members;
        let state = self.state();
        let intact = state.nodes.iter().enumerate().filter(|(other, seen)| {
            let is_member = |peer: &Arc<Node>| {
                peer.metadata().rollback_status() == RollbackStatus::Participating
                    && members.iter().any(|member| member.node == peer.id())
            };
            !seen.is_table_damaged
                && state.conditions.connects(number, *other)
                && seen.node.as_ref().is_some_and(is_member)
        });
        !state.conditions.may_stall && intact.count() * 2 > members.len()
    }
}
