//! `[links]`: what shovels and federation links may connect to.

use crate::dialer::NetworkDialer;
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use warren_links::{HostPattern, Settings};

/// `[links]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LinksSection {
    /// The hosts that links may dial. If unset, they may dial any host.
    pub allowed_hosts: Option<Vec<HostPattern>>,
    /// The directory with the certificates and keys that URIs may name, relative to the
    /// configuration file. If unset, URIs may name no file.
    pub certificate_dir: Option<PathBuf>,
    /// Whether to start the shovels and upstreams that `[definitions]` creates or changes. If unset,
    /// those without a remote end start.
    pub start_imported: Option<bool>,
    /// The most links in one virtual host that have an author who is not an administrator.
    pub max_per_vhost: Option<usize>,
}

impl LinksSection {
    /// Converts the section into the node's settings.
    pub fn settings(&self, config_dir: &Path) -> Settings {
        let resolve = |dir: &PathBuf| std::path::absolute(config_dir.join(dir)).ok();
        Settings {
            allowed_hosts: self.allowed_hosts.clone(),
            certificate_dir: self.certificate_dir.as_ref().and_then(resolve),
            start_imported: self.start_imported,
            max_per_vhost: self
                .max_per_vhost
                .unwrap_or(Settings::default().max_per_vhost),
            dialer: Some(Arc::new(NetworkDialer)),
        }
    }
}
