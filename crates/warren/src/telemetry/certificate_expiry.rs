//! Logs certificates that have expired or will soon, with the remedy.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use warren_node::{Certificate, CertificateUse, Node};

const HOUR: Duration = Duration::from_secs(60 * 60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The same period as in the alert `WarrenCertificateExpiresSoon`.
const WARNING_DAYS: u64 = 21;

/// Checks the node's certificates until the future is dropped. The warning is repeated daily and
/// the error hourly, so that a recent part of the log always has them.
pub(crate) async fn log_certificate_expiry(node: Arc<Node>) {
    let mut silent_until = HashMap::new();
    loop {
        let now = Instant::now();
        silent_until.retain(|_, until| *until > now);
        for certificate in node.certificates() {
            let left = certificate.not_after.duration_since(SystemTime::now()).ok();
            let days_left = left.map(|left| left.as_secs() / DAY.as_secs());
            if days_left.is_some_and(|days| days >= WARNING_DAYS) {
                continue;
            }
            let key = (
                certificate.usage.name(),
                certificate.not_after,
                left.is_some(),
            );
            silent_until.entry(key).or_insert_with(|| {
                log(&certificate, days_left);
                now + if left.is_some() { DAY } else { HOUR }
            });
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn log(certificate: &Certificate, days_left: Option<u64>) {
    let Certificate {
        usage,
        file,
        subject,
        ..
    } = certificate;
    let (effect, remedy) = match usage {
        CertificateUse::Peer => (
            "other nodes refuse new links with this node",
            "renew it (`warrenctl cert generate`) and replace the file, which the node then reloads",
        ),
        CertificateUse::Client => (
            "clients refuse new TLS connections",
            "replace the file with a renewed certificate, which the node then reloads",
        ),
    };
    let not_after = crate::listen::subject::format_unix_time(certificate.not_after_unix());
    let usage = usage.name();
    match days_left {
        Some(days_left) => tracing::warn!(
            file,
            subject,
            not_after,
            days_left,
            "{usage} certificate expires soon; {remedy}"
        ),
        None => tracing::error!(
            file,
            subject,
            not_after,
            "{usage} certificate has expired: {effect}; {remedy}"
        ),
    }
}
