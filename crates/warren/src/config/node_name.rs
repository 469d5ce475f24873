//! Chooses the name of a node whose configuration has none, so that all nodes can share one file.

use super::ConfigFile;
use super::addresses::first_label;
use crate::data_dir::name_file;
use std::path::PathBuf;

/// The default name in releases that did not record the name in the data directory.
pub(super) const FORMER_DEFAULT: &str = "node1";
/// Stands for the node's name in certificate paths.
const PLACEHOLDER: &str = "{node}";

impl ConfigFile {
    /// Sets `node.name` if it is not configured, and substitutes it into the certificate paths.
    pub(super) fn resolve_node_name(&mut self, host_name: &str) {
        if !self.sources.is_set("node.name") {
            self.node.name = self.default_name(host_name);
        }
        let name = self.node.name.clone();
        for path in self.certificate_paths() {
            if let Some(text) = path.to_str() {
                *path = text.replace(PLACEHOLDER, &name).into();
            }
        }
    }

    fn default_name(&mut self, host_name: &str) -> String {
        // The name stays with the data, because a new container gets a new host name.
        if let Some(recorded) = name_file::read(&self.node.data_dir) {
            return recorded;
        }
        let was_valid_before = self.is_valid_with_former_default();
        if was_valid_before && name_file::has_storage(&self.node.data_dir) {
            return FORMER_DEFAULT.to_owned();
        }
        let short = first_label(host_name);
        let names = || self.cluster.peers.iter().map(|peer| peer.name.as_str());
        let listed = names()
            .find(|name| name.eq_ignore_ascii_case(host_name))
            .or_else(|| names().find(|name| first_label(name).eq_ignore_ascii_case(short)));
        let name = match listed {
            Some(listed) => listed,
            None if was_valid_before && !self.cluster.peers.is_empty() => FORMER_DEFAULT,
            None => short,
        };
        name.to_owned()
    }

    /// Whether a release whose default name was [`FORMER_DEFAULT`] could run with this configuration.
    fn is_valid_with_former_default(&mut self) -> bool {
        let is_shared = self.cluster.peers_dns.is_some()
            || self
                .certificate_paths()
                .any(|path| path.to_string_lossy().contains(PLACEHOLDER));
        let peers = &self.cluster.peers;
        !is_shared && (peers.is_empty() || peers.iter().any(|peer| peer.name == FORMER_DEFAULT))
    }

    fn certificate_paths(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let peer = self
            .tls
            .iter_mut()
            .flat_map(|tls| [&mut tls.certificate, &mut tls.key]);
        let client = self.client_tls.iter_mut();
        peer.chain(client.flat_map(|tls| [&mut tls.certificate, &mut tls.key]))
    }
}

/// Returns this machine's host name.
pub fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARED: &str =
        "tls = { ca = 'ca.pem', certificate = '{node}.pem', key = '{node}.key' }\n";

    fn resolve(text: &str, host: &str, files: &[(&str, &str)]) -> ConfigFile {
        let dir = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        }
        let mut file: ConfigFile = toml::from_str(text).unwrap();
        file.node.data_dir = dir.path().to_owned();
        file.resolve_node_name(host);
        file
    }

    #[test]
    fn default_name_comes_from_data_then_host() {
        let peers = "cluster.peers = ['node1:1', 'node2:1', 'C.example.org=c:1']";
        let shared = &format!("{SHARED}{peers}");
        let stored = [("CURRENT", "")];
        for (text, host, files, expected) in [
            ("", "mq.example.org", &[][..], "mq"),
            ("", "mq", &[("lost+found/1", "")], "mq"),
            ("", "mq", &stored, "node1"),
            ("", "mq", &[("CURRENT", ""), ("node-name", "a\n")], "a"),
            ("", "mq", &[("damaged/node-name", "a\n")], "a"),
            (peers, "node2.example.org", &[], "node2"),
            (peers, "c", &[], "C.example.org"),
            (peers, "mq", &[], "node1"),
            (peers, "node2", &stored, "node1"),
            (shared, "node2", &stored, "node2"),
            ("cluster.peers_dns = 'mq'", "mq-0", &stored, "mq-0"),
            // Validation then refuses the name, instead of letting this host pose as node1.
            (shared, "mq", &[], "mq"),
        ] {
            let name = resolve(text, host, files).node.name;
            assert_eq!(name, expected, "{text} {host} {files:?}");
        }
    }

    #[test]
    fn name_replaces_placeholder_in_certificate_paths() {
        let tls = resolve(SHARED, "mq", &[]).tls.unwrap();
        assert_eq!(
            [tls.certificate, tls.key],
            ["mq.pem", "mq.key"].map(PathBuf::from)
        );
    }
}
