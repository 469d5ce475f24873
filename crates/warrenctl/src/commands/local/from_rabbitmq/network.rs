//! Converts the listeners, TLS for clients and the list of nodes.
//!
//! RabbitMQ listens on all interfaces by default and Warren on loopback, so the result always names
//! its addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::convert::Conversion;
use super::parse::Setting;
use crate::failure::Failure;

const ANY_ADDRESS: &str = "0.0.0.0";
const PEER_PORT: u16 = 7671;
/// The prefixes of RabbitMQ's TLS options. Warren has one set for AMQPS and HTTPS.
const TLS_PREFIXES: [&str; 3] = [
    "ssl_options",
    "management.ssl",
    "management.listener.ssl_opts",
];
const NO_CERTIFICATE: &str = "a TLS listener needs a certfile and a keyfile";

impl Conversion {
    pub(super) fn convert_network(&mut self) -> Result<(), Failure> {
        let has_tls = self.convert_tls()?;
        self.convert_amqp_listeners(has_tls)?;
        self.convert_stream_listeners(has_tls)?;
        self.convert_http_listeners(has_tls)?;
        self.convert_nodes();
        Ok(())
    }

    /// Fills `[client_tls]`. Returns false if the file has no certificate and key.
    fn convert_tls(&mut self) -> Result<bool, Failure> {
        let has = |prefix: &str, file: &str| {
            let setting = self.settings.get(&format!("{prefix}.{file}"));
            setting.is_some_and(|setting| !setting.value.is_empty())
        };
        let prefixes = TLS_PREFIXES.into_iter();
        let prefixes: Vec<&str> = prefixes
            .filter(|p| has(p, "certfile") && has(p, "keyfile"))
            .collect();
        let Some(main) = prefixes.first() else {
            return Ok(false);
        };
        for prefix in &prefixes {
            for (from, to) in [
                ("certfile", "certificate"),
                ("keyfile", "key"),
                ("cacertfile", "ca"),
            ] {
                if let Some(setting) = self.settings.take(&format!("{prefix}.{from}")) {
                    self.convert_text(setting, &format!("client_tls.{to}"));
                }
            }
        }
        self.convert_verification(main)?;
        self.convert_tls_versions(main);
        if let Some(setting) = self.settings.take("ssl_cert_login_from") {
            if ["common_name", "distinguished_name"].contains(&setting.value.as_str()) {
                self.set("client_tls.login_from", setting.value);
            } else {
                let reason = "client_tls.login_from is common_name or distinguished_name";
                self.skip(setting, reason);
            }
        }
        Ok(true)
    }

    fn convert_verification(&mut self, prefix: &str) -> Result<(), Failure> {
        let required = self
            .settings
            .take(&format!("{prefix}.fail_if_no_peer_cert"));
        let is_required = required.map(|setting| setting.flag()).transpose()? == Some(true);
        let mode = match self.settings.take(&format!("{prefix}.verify")) {
            None => "none",
            Some(setting) => match setting.value.to_ascii_lowercase().as_str() {
                "verify_none" => "none",
                "verify_peer" if is_required => "required",
                "verify_peer" => "optional",
                _ => return Err(setting.invalid("verify_peer or verify_none")),
            },
        };
        self.set("client_tls.verify", mode);
        if mode != "none" && self.get("client_tls.ca").is_none() {
            (self.notes).push("Set client_tls.ca to the CAs that sign the clients' certificates.");
        }
        Ok(())
    }

    fn convert_tls_versions(&mut self, prefix: &str) {
        let versions = self.settings.take_under(&format!("{prefix}.versions"));
        let is = |setting: &Setting, version: &str| setting.value.eq_ignore_ascii_case(version);
        if !versions.is_empty() && versions.iter().all(|setting| is(setting, "tlsv1.3")) {
            self.set("client_tls.min_version", "1.3");
        }
        for setting in versions {
            if !is(&setting, "tlsv1.2") && !is(&setting, "tlsv1.3") {
                self.skip(setting, "Warren supports only TLS 1.2 and 1.3");
            }
        }
    }

    fn convert_amqp_listeners(&mut self, has_tls: bool) -> Result<(), Failure> {
        let plain = self.settings.take_under("listeners.tcp");
        if plain.is_empty() {
            self.set("amqp.listen", vec![format!("{ANY_ADDRESS}:5672")]);
        } else {
            self.set("amqp.listen", listen_addresses(&plain)?);
        }
        let tls = self.settings.take_under("listeners.ssl");
        match listen_addresses(&tls)? {
            addresses if addresses.is_empty() => {}
            addresses if has_tls => self.set("amqp.tls_listen", addresses),
            _ => (tls.into_iter()).for_each(|setting| self.skip(setting, NO_CERTIFICATE)),
        }
        Ok(())
    }

    /// Converts the settings of the stream plugin. Any of them shows that the plugin is in use.
    fn convert_stream_listeners(&mut self, has_tls: bool) -> Result<(), Failure> {
        let plain = self.settings.take_under("stream.listeners.tcp");
        let tls = self.settings.take_under("stream.listeners.ssl");
        let mut is_used = !tls.is_empty();
        match listen_addresses(&tls)? {
            addresses if addresses.is_empty() => {}
            addresses if has_tls => self.set("stream.tls_listen", addresses),
            _ => (tls.into_iter()).for_each(|setting| self.skip(setting, NO_CERTIFICATE)),
        }
        if let Some(setting) = self.settings.take("stream.advertised_host") {
            self.convert_text(setting, "stream.advertised_host");
            is_used = true;
        }
        for key in ["stream.advertised_port", "stream.advertised_tls_port"] {
            if let Some(setting) = self.settings.take(key) {
                self.set(key, i64::from(setting.port()?));
                is_used = true;
            }
        }
        if !plain.is_empty() {
            self.set("stream.listen", listen_addresses(&plain)?);
        } else if is_used {
            self.set("stream.listen", vec![format!("{ANY_ADDRESS}:5552")]);
        }
        Ok(())
    }

    fn convert_http_listeners(&mut self, has_tls: bool) -> Result<(), Failure> {
        let legacy_tls = self.settings.take("management.listener.ssl");
        let legacy_is_tls = legacy_tls.map(|setting| setting.flag()).transpose()? == Some(true);
        let (mut plain, mut tls) = (Vec::new(), Vec::new());
        for (prefix, is_tls) in [
            ("management.tcp", false),
            ("management.ssl", true),
            ("management.listener", legacy_is_tls),
        ] {
            let [ip, port] =
                ["ip", "port"].map(|key| self.settings.take(&format!("{prefix}.{key}")));
            if is_tls && !has_tls {
                (ip.into_iter().chain(port)).for_each(|setting| self.skip(setting, NO_CERTIFICATE));
            } else if ip.is_some() || port.is_some() {
                let port = port.map(|setting| setting.port()).transpose()?;
                let port = port.unwrap_or(if is_tls { 15671 } else { 15672 });
                let address = host_port(ip.as_ref().map_or(ANY_ADDRESS, |ip| &ip.value), port);
                let list = if is_tls { &mut tls } else { &mut plain };
                if !list.contains(&address) {
                    list.push(address);
                }
            }
        }
        if plain.is_empty() {
            // With only an HTTPS listener, RabbitMQ serves no plain HTTP. Warren keeps it local.
            let host = if tls.is_empty() {
                ANY_ADDRESS
            } else {
                "127.0.0.1"
            };
            plain.push(host_port(host, 15672));
        }
        self.set("http.listen", plain);
        if !tls.is_empty() {
            self.set("http.tls_listen", tls);
            if self.get("client_tls.verify").and_then(|mode| mode.as_str()) == Some("required") {
                (self.notes)
                    .push("client_tls.verify also requires certificates from HTTPS clients.");
            }
        }
        Ok(())
    }

    /// Converts the static node list. Each node is named after its host.
    fn convert_nodes(&mut self) {
        let nodes = self
            .settings
            .take_under("cluster_formation.classic_config.nodes");
        let hosts = nodes
            .iter()
            .filter_map(|node| Some(node.value.split_once('@')?.1));
        let hosts: Vec<&str> = hosts
            .filter(|host| host.parse::<IpAddr>().is_err())
            .collect();
        let names: BTreeSet<&str> = hosts
            .iter()
            .filter_map(|host| host.split('.').next())
            .collect();
        if names.len() != nodes.len() || names.contains("") {
            let reason = "the hosts do not give each node a name of its own; list the nodes in cluster.peers";
            return nodes.into_iter().for_each(|node| self.skip(node, reason));
        }
        // A single node needs no peer links.
        if hosts.len() < 2 {
            return;
        }
        let peers: Vec<String> = hosts
            .iter()
            .map(|host| host_port(host, PEER_PORT))
            .collect();
        self.set("cluster.peers", peers);
        self.set("cluster.listen", host_port(ANY_ADDRESS, PEER_PORT));
        self.set("tls.ca", "certificates/ca.pem");
        self.set("tls.certificate", "certificates/{node}.pem");
        self.set("tls.key", "certificates/{node}.key");
        self.notes.push(
            "Peer connections use UDP port 7671 and need certificates: `warrenctl cert generate NODE… --folder certificates`. Each node is named after its host, without the domain.",
        );
    }
}

/// Converts listeners such as `5672`, `127.0.0.1:5672` and `::1:5672`. `none` has no address.
fn listen_addresses(settings: &[Setting]) -> Result<Vec<String>, Failure> {
    let mut addresses = Vec::new();
    for setting in settings.iter().filter(|setting| setting.value != "none") {
        let (host, port) =
            (setting.value.rsplit_once(':')).unwrap_or((ANY_ADDRESS, setting.value.as_str()));
        let port = port.parse::<u16>().ok().filter(|_| !host.is_empty());
        let port = port.ok_or_else(|| setting.invalid("a port or address:port"))?;
        let address = host_port(host, port);
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

fn host_port(host: &str, port: u16) -> String {
    match host.trim_matches(['[', ']']).parse() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}
