//! Checks of each running node's alarms, disk space, file limit, channels and certificates.

use super::finding::{Check, Finding, Findings};
use super::text::{count, duration, list, quote, size};
use crate::api::cluster::availability::Availability;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};
use warren_node::{Certificate, CertificateUse, DiskAlarmScope, NodeInfo};

/// Disk space is low when less than this, or less than the limit itself, is left above the limit.
const DISK_HEADROOM_MIN: u64 = 1 << 30;
/// The usual default of 1024 open files is exhausted by a modest number of clients.
const FILE_LIMIT_MIN: u64 = 4096;
/// The share of a file or socket limit from which it is reported.
const FILES_USED_PERCENT_MAX: u64 = 80;
/// How long before its expiry a certificate is reported.
const EXPIRY_NOTICE: Duration = Duration::from_secs(14 * 24 * 60 * 60);

pub(super) fn check(cluster: &Availability, now: SystemTime, findings: &mut Findings) {
    for (member, report) in cluster.running() {
        check_memory(&member.name, report, findings);
        check_disk(&member.name, report, findings);
        if findings.is_for_monitor {
            check_files(&member.name, report, findings);
            check_channels(&member.name, report, findings);
        }
        for certificate in &report.certificates {
            check_certificate(&member.name, certificate, now, findings);
        }
    }
    check_authorities(cluster, now, findings);
}

fn check_memory(name: &str, report: &NodeInfo, findings: &mut Findings) {
    if !report.alarm {
        return;
    }
    let (used, limit) = (size(report.queued_bytes), size(report.queued_bytes_limit));
    let usage = findings.for_monitor(format!(": messages use {used}, and the limit is {limit}"));
    let effect = match report.spares_small_holders {
        true => "The publishers of the virtual hosts that hold a large share are blocked.",
        false => "Publishers are blocked on all nodes.",
    };
    let summary = format!("{name} has a memory alarm{usage}. {effect}");
    let remedy = format!(
        "Consume or purge the largest queues (`warrenctl queue list --sort=-memory`), or raise the \
         limit with `warrenctl -n {} set_vm_memory_high_watermark FRACTION`. Non-durable queues \
         page to disk only while it has room, and up to `limits.paging_bytes_max`.",
        quote(name)
    );
    findings.add(Finding::error(Check::MemoryAlarm, summary, remedy).on_node(name));
}

fn check_disk(name: &str, report: &NodeInfo, findings: &mut Findings) {
    let limit = report.disk_free_limit;
    let usage = describe_disk(report);
    let about_limit = match report.overridden_disk_limit {
        Some(configured) => format!(
            "The limit was set at run time, so its alarm blocks all publishers. Restore the \
             configured one with `warrenctl -n {} set_disk_free_limit {}`.",
            quote(name),
            if findings.is_for_monitor {
                configured.to_string()
            } else {
                "BYTES".to_owned()
            }
        ),
        None if report.disk_alarm_scope == DiskAlarmScope::AllShards
            && !report.is_disk_alarm_held =>
        {
            format!(
                "If the limit is too high, run `warrenctl -n {} set_disk_free_limit BYTES`.",
                quote(name)
            )
        }
        // An alarm under a limit that is set at run time would block all publishers.
        None => "If the limit is too high, lower `limits.disk_free_bytes_min`.".to_owned(),
    };
    let remedy = format!(
        "Free disk space on {name}: enlarge the volume, or consume or purge the largest queues \
         (`warrenctl queue list --sort=-message_bytes`). Do not delete files in the data \
         directory. {about_limit}"
    );
    let is_low = |free: u64| free.saturating_sub(limit) < limit.max(DISK_HEADROOM_MIN);
    if report.low_on_disk {
        let usage = findings.for_monitor(usage);
        let effect = match report.disk_alarm_scope {
            DiskAlarmScope::NoShard => "Publishers continue, but its replicas fall behind.",
            DiskAlarmScope::SomeShards => {
                "Publishers are blocked in shards that lack a majority with room."
            }
            DiskAlarmScope::AllShards => "Publishers are blocked on all nodes.",
        };
        let summary = format!("{name} has a disk alarm{usage}. {effect}");
        findings.add(Finding::error(Check::DiskAlarm, summary, remedy).on_node(name));
    } else if findings.is_for_monitor && report.disk_free.is_some_and(is_low) {
        let summary = format!(
            "{name} is low on disk space{usage}. At the limit, it stores no more messages."
        );
        findings.add(Finding::warning(Check::DiskSpaceLow, summary, remedy).on_node(name));
    }
}

/// Returns the figures that explain a disk alarm. The free bytes alone may be above the limit.
fn describe_disk(report: &NodeInfo) -> String {
    let Some(free) = report.disk_free else {
        return String::new();
    };
    let (pending, limit) = (report.disk_pending, report.disk_free_limit);
    let cause = match report.scarce_inodes {
        Some(inodes) => format!(", but only {}", count(inodes, "inode")),
        None if report.is_disk_alarm_held => ", but its replicas need room to catch up".to_owned(),
        None if report.low_on_disk && free >= limit && pending > 0 => {
            format!(
                ", but pending writes and the reserve need {} of that",
                size(pending)
            )
        }
        None => String::new(),
    };
    format!(
        ": {} is free{cause}, and the limit is {}",
        size(free),
        size(limit)
    )
}

fn check_channels(name: &str, report: &NodeInfo, findings: &mut Findings) {
    for connection in &report.crowded_connections {
        let summary = format!(
            "Connection {} of user '{}' has {} open channels.",
            super::text::connection(&connection.name, connection.client_name.as_deref()),
            connection.user,
            connection.channels
        );
        let remedy = format!(
            "The client probably opens a channel for each message or request, and never closes it. \
             Make it reuse its channels. `warrenctl limit set max-channels NUMBER --of-user {}` \
             bounds them.",
            quote(&connection.user)
        );
        let finding = Finding::warning(Check::ChannelLeak, summary, remedy);
        findings.add(finding.on_node(name).with_weight(connection.channels));
    }
}

fn check_files(name: &str, report: &NodeInfo, findings: &mut Findings) {
    let is_nearly =
        |used: u64, limit: u64| used * 100 >= limit.saturating_mul(FILES_USED_PERCENT_MAX);
    let (used, limit, connections) = (report.fd_used, report.fd_total, report.connections);
    let sockets_max = report
        .sockets_max
        .filter(|max| is_nearly(connections, *max));
    // A limit of 0 means that it is unknown or that there is none.
    let summary = if limit > 0 && is_nearly(used, limit) {
        format!("{name} uses {used} of its {limit} file descriptors.")
    } else if let Some(max) = sockets_max {
        format!("{name} has {connections} connections, and its file limit allows {max}.")
    } else if limit > 0 && limit < FILE_LIMIT_MIN {
        format!("{name} may open only {limit} files, which limits its connections.")
    } else {
        return;
    };
    let remedy = "Raise the open file limit (LimitNOFILE in systemd, or `ulimit -n`) and restart \
         the node. Look for clients that leak connections with `warrenctl connection list`.";
    findings.add(Finding::warning(Check::FileLimitLow, summary, remedy).on_node(name));
}

fn check_certificate(
    name: &str,
    certificate: &Certificate,
    now: SystemTime,
    findings: &mut Findings,
) {
    let (kind, effect, remedy) = match certificate.usage {
        CertificateUse::Peer => (
            "peer certificate",
            "Other nodes refuse new links to it",
            format!(
                "Renew it with `warrenctl cert generate {} --folder CA_DIRECTORY`, and copy the \
                 files named in [tls] to the node, which reloads them.",
                quote(name)
            ),
        ),
        CertificateUse::Client => (
            "client TLS certificate",
            "Clients refuse new TLS connections",
            "Renew it and replace the files named in [client_tls]. The node reloads them within \
             ten seconds."
                .to_owned(),
        ),
    };
    let file = findings.for_monitor(format!(" ({})", certificate.file));
    let finding = match certificate.not_after.duration_since(now) {
        Ok(left) if left > EXPIRY_NOTICE => return,
        Ok(left) => {
            let left = duration(left.as_secs());
            let summary = format!("The {kind} of {name}{file} expires in {left}.");
            Finding::warning(Check::CertificateExpiring, summary, remedy)
        }
        Err(past) => {
            let ago = duration(past.duration().as_secs());
            let summary = format!("The {kind} of {name}{file} expired {ago} ago. {effect}.");
            Finding::error(Check::CertificateExpired, summary, remedy)
        }
    };
    findings.add(finding.on_node(name));
}

/// Reports each expiring CA once, with the nodes that trust it. An expired CA is only a warning,
/// because nodes do not check the dates of the CAs that they trust.
fn check_authorities(cluster: &Availability, now: SystemTime, findings: &mut Findings) {
    let mut nodes_by_authority: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for (member, report) in cluster.running() {
        for authority in &report.authorities {
            let key = (authority.not_after, authority.subject.as_str());
            let nodes = nodes_by_authority.entry(key).or_default();
            nodes.push(member.name.as_str());
        }
    }
    for ((not_after, subject), nodes) in nodes_by_authority {
        let expiry = match not_after.duration_since(now) {
            Ok(left) if left > EXPIRY_NOTICE => continue,
            Ok(left) => format!("expires in {}", duration(left.as_secs())),
            Err(past) => format!("expired {} ago", duration(past.duration().as_secs())),
        };
        let subject = findings.for_monitor(format!(" ({subject})"));
        let summary = format!("A CA{subject} in tls.ca of {} {expiry}.", list(&nodes));
        let remedy = "Replace it; see \"Rotate the CA\" in the manual. Nodes keep accepting an \
             expired CA, but it renews no certificates, and clients that rely on it refuse to connect.";
        let finding = Finding::warning(Check::CertificateExpiring, summary, remedy);
        findings.add(finding);
    }
}

#[cfg(test)]
mod tests {
    use super::super::cluster::tests::running;
    use super::*;

    const GIB: u64 = 1 << 30;

    fn examine(is_for_monitor: bool, change: impl Fn(&mut NodeInfo)) -> Vec<Finding> {
        let mut report = NodeInfo {
            fd_used: 100,
            fd_total: 65_536,
            sockets_max: Some(60_000),
            disk_free: Some(50 * GIB),
            disk_free_limit: 2 * GIB,
            ..NodeInfo::default()
        };
        change(&mut report);
        let mut findings = Findings::new(is_for_monitor);
        check(&running(vec![report]), SystemTime::now(), &mut findings);
        findings.into_sorted()
    }

    fn checks(change: impl Fn(&mut NodeInfo)) -> Vec<Check> {
        examine(true, change).iter().map(|f| f.check).collect()
    }

    #[test]
    fn resources_are_reported_before_they_run_out() {
        assert_eq!(checks(|_| {}), []);
        assert_eq!(
            checks(|r| r.disk_free = Some(3 * GIB)),
            [Check::DiskSpaceLow]
        );
        assert_eq!(checks(|r| r.fd_used = 60_000), [Check::FileLimitLow]);
        assert_eq!(checks(|r| r.connections = 50_000), [Check::FileLimitLow]);
        assert_eq!(checks(|r| r.fd_total = 1024), [Check::FileLimitLow]);
        assert_eq!(checks(|r| r.fd_total = 0), []);
        assert_eq!(checks(|r| r.alarm = true), [Check::MemoryAlarm]);
    }

    #[test]
    fn alarm_has_figures_only_for_monitoring_users() {
        let full = |report: &mut NodeInfo| {
            (report.low_on_disk, report.disk_free, report.fd_total) = (true, Some(GIB), 1024);
        };
        assert!(
            examine(true, full)[0]
                .report
                .summary
                .contains("1.0 GiB is free")
        );
        let [only] = &examine(false, full)[..] else {
            panic!("only the alarm is visible");
        };
        assert_eq!(
            only.report.summary,
            "node1 has a disk alarm. Publishers are blocked on all nodes."
        );
    }

    #[test]
    fn disk_alarm_above_the_limit_names_its_cause() {
        for (scarce_inodes, cause) in [
            (None, "pending writes and the reserve need 2.0 GiB of that"),
            (Some(7), "only 7 inodes"),
        ] {
            let found = examine(true, |report| {
                (report.low_on_disk, report.disk_free) = (true, Some(3 * GIB));
                (report.disk_pending, report.scarce_inodes) = (2 * GIB, scarce_inodes);
            });
            let expected = format!("3.0 GiB is free, but {cause}, and the limit is 2.0 GiB");
            assert!(found[0].report.summary.contains(&expected), "{found:?}");
        }
    }

    #[test]
    fn certificate_is_reported_from_two_weeks_before_expiry() {
        let day = Duration::from_secs(86_400);
        let ending = |not_after| {
            checks(|report| {
                report.certificates = vec![Certificate {
                    usage: CertificateUse::Client,
                    file: "server.pem".into(),
                    subject: "CN=server".into(),
                    not_after,
                }];
            })
        };
        let now = SystemTime::now();
        assert_eq!(ending(now + 15 * day), []);
        assert_eq!(ending(now + 13 * day), [Check::CertificateExpiring]);
        assert_eq!(ending(now - day), [Check::CertificateExpired]);
    }

    #[test]
    fn expiring_authority_is_reported_once_for_all_nodes() {
        let (now, day) = (SystemTime::now(), Duration::from_secs(86_400));
        let summaries = |not_after| {
            let report = NodeInfo {
                authorities: vec![Certificate {
                    usage: CertificateUse::Peer,
                    file: "ca.pem".into(),
                    subject: "CN=ca".into(),
                    not_after,
                }],
                ..NodeInfo::default()
            };
            let mut findings = Findings::new(true);
            check_authorities(&running(vec![report; 2]), now, &mut findings);
            let all = findings.into_sorted().into_iter();
            Vec::from_iter(all.map(|finding| finding.report.summary))
        };
        assert!(summaries(now + 15 * day).is_empty());
        for (not_after, expiry) in [
            (now + 13 * day, "expires in 13 days"),
            (now - 2 * day, "expired 2 days ago"),
        ] {
            let expected = format!("A CA (CN=ca) in tls.ca of node1 and node2 {expiry}.");
            assert_eq!(summaries(not_after), [expected]);
        }
    }
}
