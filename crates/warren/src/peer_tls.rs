//! The certificates of the peer links, which can be replaced without a restart.
//!
//! [`PeerTls::watch`] reloads the files in `[tls]` on SIGHUP and when they change. If the new files are
//! unusable, the error is logged and the previous certificates stay in use.

use crate::config::{ConfigFile, TlsSection};
use crate::file_watch::FileWatch;
use crate::listen::tls::{describe, read_certificates};
use crate::setup::config_dir;
use anyhow::ensure;
use std::path::Path;
use std::sync::Arc;
use warren_node::{CertificateUse, Node};
use warren_transport::Tls;

/// The certificates that were loaded at startup, and their source.
pub(crate) struct PeerTls {
    pub(crate) tls: Tls,
    /// The files, with resolved paths. `None` for a certificate that the node generated.
    source: Option<(TlsSection, FileWatch)>,
}

impl PeerTls {
    /// Loads the certificates. A standalone node without any generates its own.
    pub(crate) fn load(file: &ConfigFile, config: Option<&Path>) -> anyhow::Result<Self> {
        let Some(mut section) = file.tls.clone() else {
            let tls = self_signed_tls(&file.node.name)?;
            return Ok(Self { tls, source: None });
        };
        let paths = [&mut section.certificate, &mut section.key, &mut section.ca].map(|path| {
            *path = config_dir(config).join(&*path);
            path.clone()
        });
        let watch = FileWatch::new(paths.into());
        Ok(Self {
            tls: read(&section)?,
            source: Some((section, watch)),
        })
    }

    /// Passes the certificate and the CAs to the node, for its expiry checks. Generated ones are
    /// omitted, because no peer relies on them.
    pub(crate) fn report_certificates(&self, node: &Node) {
        if let Some((section, _)) = &self.source {
            report(section, node);
        }
    }

    /// Reloads the files on SIGHUP and when they change, until the future is dropped.
    pub(crate) async fn watch(self, node: Arc<Node>) {
        let Some((section, watch)) = self.source else {
            return;
        };
        let log = |result: anyhow::Result<()>| match result {
            Ok(()) => tracing::info!("reloaded peer TLS certificates"),
            Err(error) => {
                tracing::error!(%error, "failed to reload peer TLS certificates; keeping the previous ones");
            }
        };
        if let Err(error) = watch.run(|| reload(&section, &node), log).await {
            tracing::error!(%error, "failed to watch for certificate changes");
        }
    }
}

fn reload(section: &TlsSection, node: &Node) -> anyhow::Result<()> {
    let (tls, name) = (read(section)?, node.name());
    ensure!(
        !section.check_names || tls.has_name(name),
        "the certificate in {} does not contain the node name {name:?}, so other nodes would refuse it",
        section.certificate.display()
    );
    node.set_peer_tls(tls)?;
    report(section, node);
    Ok(())
}

fn read(section: &TlsSection) -> anyhow::Result<Tls> {
    let tls = Tls::load(&section.certificate, &section.key, &section.ca)?;
    Ok(if section.check_names {
        tls
    } else {
        tls.with_any_name()
    })
}

fn report(section: &TlsSection, node: &Node) {
    let usage = CertificateUse::Peer;
    // Errors in the files were already reported when they were loaded.
    let load = |path: &Path| describe(usage, &read_certificates(path).unwrap_or_default(), path);
    node.set_certificates(usage, load(&section.certificate));
    node.set_authorities(load(&section.ca));
}

/// Generates the certificate of a node that has no peers.
pub(crate) fn self_signed_tls(name: &str) -> anyhow::Result<Tls> {
    let issued = warren_certificates::EphemeralCa::new()?.issue_node(&[name])?;
    Ok(issued.load(Tls::from_pem)?)
}
