//! The checks, their findings, and the bounded collection that the checks report to.

use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;
use warren_api_types::doctor::{self, Severity};

/// Maximum number of findings listed for one check. One more finding counts the rest.
pub(super) const LISTED_PER_CHECK_MAX: usize = 20;

/// A kind of problem. Within one severity findings are listed in this order, which puts causes
/// before their effects. The serialized names are part of the HTTP API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Check {
    CertificateExpired,
    LinkRefused,
    DiskHung,
    DataRolledBack,
    QuorumLost,
    StorageFailed,
    RoutingTableDiffers,
    ReplicaDiffers,
    LogDamaged,
    DataCorrupt,
    MessagesDamaged,
    ShardLost,
    ShardsUnavailable,
    DiskAlarm,
    MemoryAlarm,
    VhostBlocked,
    NodeDown,
    NodeNotServing,
    LinkMissing,
    NodeRefused,
    ClusterNameDiffers,
    PacketLoss,
    DiskSlow,
    RestoreAbandoned,
    ShovelFailed,
    FederationLinkFailed,
    ShovelStuck,
    FederationLinkStuck,
    FrequentElections,
    ReplicasMissing,
    ReplicaLagging,
    DataQuarantined,
    #[serde(rename = "messages-set-aside")]
    MessagesQuarantined,
    DiskSpaceLow,
    FileLimitLow,
    LimitReached,
    ChannelLeak,
    ConsumerLeak,
    BackupStale,
    ClockSkew,
    CertificateExpiring,
    QueueFull,
    ConsumerStuck,
    RedeliveryLoop,
    GroupSkipLimit,
    GroupKeyMissing,
    GroupConsumerNoAck,
    QueuesLost,
    ExchangeLost,
    ExchangeMissing,
    UnroutableMessages,
    DeadLetterCycle,
    DeadLetterExchangeMissing,
    AlternateExchangeMissing,
    ExchangeNotDurable,
    PolicySkipped,
    BytesUncounted,
    ArgumentIgnored,
    DelayIgnored,
    MessagesParked,
    DeadLettersStuck,
    DeadLettersWaiting,
    QueueWithoutConsumers,
    QueuePaused,
    NodeDrained,
    DefaultCredentials,
}

/// One problem, its remedy, and the objects that it concerns.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) check: Check,
    pub(super) report: doctor::Finding,
    /// Ranks the findings of one check, such as by the number of messages affected.
    weight: u64,
}

impl Finding {
    pub(super) fn error(check: Check, summary: String, remedy: impl Into<String>) -> Self {
        Self::new(check, Severity::Error, summary, remedy.into())
    }

    pub(super) fn warning(check: Check, summary: String, remedy: impl Into<String>) -> Self {
        Self::new(check, Severity::Warning, summary, remedy.into())
    }

    fn new(check: Check, severity: Severity, summary: String, remedy: String) -> Self {
        let report = doctor::Finding {
            check: json!(check).as_str().unwrap_or_default().to_owned(),
            severity,
            summary,
            remedy,
            vhost: None,
            queue: None,
            exchange: None,
            shovel: None,
            node: None,
        };
        Self {
            check,
            report,
            weight: 0,
        }
    }

    pub(super) fn on_node(mut self, name: &str) -> Self {
        self.report.node = Some(name.to_owned());
        self
    }

    pub(super) fn on_vhost(mut self, vhost: &str) -> Self {
        self.report.vhost = Some(vhost.to_owned());
        self
    }

    pub(super) fn on_queue(mut self, vhost: &str, name: &str) -> Self {
        (self.report.vhost, self.report.queue) = (Some(vhost.to_owned()), Some(name.to_owned()));
        self
    }

    pub(super) fn on_exchange(mut self, vhost: &str, name: &str) -> Self {
        (self.report.vhost, self.report.exchange) = (Some(vhost.to_owned()), Some(name.to_owned()));
        self
    }

    pub(super) fn on_shovel(mut self, vhost: &str, name: &str) -> Self {
        (self.report.vhost, self.report.shovel) = (Some(vhost.to_owned()), Some(name.to_owned()));
        self
    }

    pub(super) fn with_weight(mut self, weight: u64) -> Self {
        self.weight = weight;
        self
    }
}

/// The findings for one user. Keeps the heaviest of each check, and counts the others.
pub(super) struct Findings {
    /// Whether the user may see the addresses and resource usage of nodes.
    pub(super) is_for_monitor: bool,
    /// For each check, the listed findings in order and the number omitted.
    by_check: BTreeMap<Check, (Vec<Finding>, u64)>,
}

impl Findings {
    pub(super) fn new(is_for_monitor: bool) -> Self {
        Self {
            is_for_monitor,
            by_check: BTreeMap::new(),
        }
    }

    pub(super) fn add(&mut self, finding: Finding) {
        let (listed, omitted) = self.by_check.entry(finding.check).or_default();
        let rank = listed.partition_point(|other| other.weight >= finding.weight);
        listed.insert(rank, finding);
        if listed.len() > LISTED_PER_CHECK_MAX {
            listed.pop();
            *omitted += 1;
        }
    }

    /// Returns the listed findings of the given checks, so that details can be added.
    pub(super) fn of_checks_mut(&mut self, checks: &[Check]) -> Vec<&mut Finding> {
        let selected = self
            .by_check
            .iter_mut()
            .filter(|(check, _)| checks.contains(check));
        selected.flat_map(|(_, (listed, _))| listed).collect()
    }

    /// Returns `detail` if the user has the monitoring tag, and otherwise an empty string.
    pub(super) fn for_monitor(&self, detail: String) -> String {
        if self.is_for_monitor {
            detail
        } else {
            String::new()
        }
    }

    /// Returns the findings, most severe first.
    pub(super) fn into_sorted(self) -> Vec<Finding> {
        let mut all = Vec::new();
        for (check, (listed, omitted)) in self.by_check {
            let severity = listed.last().map(|finding| finding.report.severity);
            all.extend(listed);
            if let Some(severity) = severity.filter(|_| omitted > 0) {
                let summary = format!("Findings of this kind that are not listed: {omitted}.");
                let remedy = "Resolve the listed ones, then check again.";
                all.push(Finding::new(check, severity, summary, remedy.to_owned()));
            }
        }
        all.sort_by_key(|finding| finding.report.severity);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_come_first_and_each_check_keeps_its_heaviest_findings() {
        let mut findings = Findings::new(true);
        for weight in 0..1000 {
            let finding = Finding::warning(Check::QueuePaused, weight.to_string(), "");
            findings.add(finding.with_weight(weight));
        }
        findings.add(Finding::error(Check::DefaultCredentials, "e".into(), ""));
        let all = findings.into_sorted();
        let summaries: Vec<&str> = all.iter().map(|finding| &*finding.report.summary).collect();
        assert_eq!(summaries.len(), LISTED_PER_CHECK_MAX + 2);
        assert_eq!(summaries[..3], ["e", "999", "998"]);
        assert!(summaries[summaries.len() - 1].ends_with("not listed: 980."));
    }
}
