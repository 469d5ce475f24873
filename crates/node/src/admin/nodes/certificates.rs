//! The certificates that a node presents or trusts. The server binary reads them from its files, and
//! the admin API reports their expiry.

use serde::{Deserialize, Serialize};
use std::time::SystemTime;

/// A certificate that the node presents or trusts, as listed by the admin API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The connections on which the node uses it.
    pub usage: CertificateUse,
    /// The file that contains it.
    pub file: String,
    /// The certificate's subject.
    pub subject: String,
    /// The end of the certificate's validity period.
    pub not_after: SystemTime,
}

impl Certificate {
    /// Returns the end of the validity period in seconds since the Unix epoch.
    pub fn not_after_unix(&self) -> u64 {
        let since_epoch = self.not_after.duration_since(SystemTime::UNIX_EPOCH);
        since_epoch.map_or(0, |since| since.as_secs())
    }
}

/// The connections on which a node presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CertificateUse {
    /// Links to other nodes.
    Peer,
    /// AMQPS and HTTPS connections from clients.
    Client,
}

impl CertificateUse {
    /// Returns the name used in the HTTP API, in metrics and in the log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Peer => "peer",
            Self::Client => "client",
        }
    }
}
