//! Metrics of the certificates that this node presents.

use crate::exposition::Exposition;
use std::collections::BTreeMap;
use warren_node::Node;

/// Writes one sample for each use. A chain is valid only until its first certificate expires.
pub(super) fn write(out: &mut Exposition, node: &Node) {
    let mut earliest = BTreeMap::new();
    for certificate in node.certificates() {
        let not_after: &mut u64 = earliest.entry(certificate.usage).or_insert(u64::MAX);
        *not_after = certificate.not_after_unix().min(*not_after);
    }
    let name = "warren_certificate_expiry_timestamp_seconds";
    let help = "When the certificate chain for peers or for clients expires, in seconds since the Unix epoch";
    out.family(name, "gauge", help);
    for (usage, not_after) in earliest {
        out.sample(name, &[("use", usage.name())], not_after);
    }
}
