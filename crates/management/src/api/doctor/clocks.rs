//! The check of each running node's wall clock against the cluster's time.

use super::finding::{Check, Finding, Findings};
use super::text::duration;
use crate::api::cluster::availability::Availability;

pub(super) fn check(cluster: &Availability, findings: &mut Findings) {
    for (member, report) in cluster.running() {
        let (name, clock) = (&member.name, report.clock);
        if !clock.disagrees() {
            continue;
        }
        let offset_ms = clock.offset_ms.unsigned_abs();
        let amount = duration(offset_ms.saturating_add(500) / 1000);
        let direction = if clock.offset_ms > 0 {
            "ahead of"
        } else {
            "behind"
        };
        let (basis, remedy) = if clock.has_majority {
            (
                "on which a majority of the nodes agrees",
                format!("Synchronize the clock of {name}, for example with NTP."),
            )
        } else {
            (
                "which no majority of the nodes confirms at present",
                "Synchronize the clocks of all nodes, for example with NTP.".to_owned(),
            )
        };
        let summary = format!(
            "The clock of {name} is {amount} {direction} the cluster's time, {basis}. TTLs, delays \
             and retention are not affected."
        );
        let finding = Finding::warning(Check::ClockSkew, summary, remedy);
        findings.add(finding.on_node(name).with_weight(offset_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::super::cluster::tests::running;
    use super::*;
    use warren_node::{ClockStatus, NodeInfo};

    #[test]
    fn only_clocks_that_disagree_are_reported() {
        let report = |offset_ms| NodeInfo {
            clock: ClockStatus {
                offset_ms,
                has_majority: true,
            },
            ..NodeInfo::default()
        };
        let reports = vec![report(900), report(-7_199_990), NodeInfo::default()];
        let mut findings = Findings::new(false);
        check(&running(reports), &mut findings);
        let [only] = &findings.into_sorted()[..] else {
            panic!("expected one finding");
        };
        let expected = "The clock of node2 is 2 hours behind the cluster's time";
        assert!(
            only.report.summary.starts_with(expected),
            "{}",
            only.report.summary
        );
    }
}
