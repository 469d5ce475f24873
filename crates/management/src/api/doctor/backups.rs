//! Finds a continuous backup that has stopped storing complete instants.

use super::finding::{Check, Finding, Findings};
use super::text::duration;
use crate::api::cluster::availability::Availability;

/// The age at which the alert `WarrenBackupStale` also fires.
const AGE_MAX_MS: u64 = 120_000;

pub(super) fn check(cluster: &Availability, now_ms: u64, findings: &mut Findings) {
    let reports = cluster
        .running()
        .filter_map(|(_, report)| report.backup_stored_ms);
    let summary = match reports.max() {
        Some(0) => "The continuous backup has not stored a complete instant yet.".to_owned(),
        Some(stored_ms) if now_ms.saturating_sub(stored_ms) > AGE_MAX_MS => format!(
            "The newest complete instant of the continuous backup is {} old. A loss of the site could lose the messages that were confirmed since.",
            duration((now_ms - stored_ms) / 1000)
        ),
        Some(_) | None => return,
    };
    let remedy = "Check that `backup follow` is running, and read its log. An unavailable queue also keeps \
                  instants incomplete. A follower that was removed on purpose is forgotten after 7 days.";
    findings.add(Finding::warning(Check::BackupStale, summary, remedy));
}

#[cfg(test)]
mod tests {
    use super::super::cluster::tests::running;
    use super::*;
    use warren_node::NodeInfo;

    #[test]
    fn newest_report_of_any_node_counts() {
        let summaries = |times: [Option<u64>; 3]| {
            let reports = times.map(|backup_stored_ms| NodeInfo {
                backup_stored_ms,
                ..NodeInfo::default()
            });
            let mut findings = Findings::new(false);
            check(&running(reports.into()), 601_000, &mut findings);
            let sorted = findings.into_sorted().into_iter();
            String::from_iter(sorted.map(|finding| finding.report.summary))
        };
        assert_eq!(summaries([None; 3]), "");
        assert_eq!(summaries([Some(1000), Some(600_000), None]), "");
        assert!(summaries([Some(1000), Some(0), None]).contains("10 minutes old"));
        assert!(summaries([None, Some(0), None]).contains("not stored a complete instant yet"));
    }
}
