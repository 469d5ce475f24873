//! Checks the ranges of values and the rules that relate several keys.

use super::{ConfigError, ConfigFile, VerifyMode};
use std::fmt::Display;
use std::ops::RangeInclusive;
use warren_model::ring::{REPLICA_COUNTS, SHARDS_MAX, SHARDS_PER_NODE_MAX, WEIGHT_MAX};
use warren_transport::{RoundTripMax, ShardThreads};

impl ConfigFile {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        self.validate_discovery()?;
        self.validate_cluster()?;
        self.validate_threads()?;
        self.validate_round_trip()?;
        self.validate_defaults()?;
        self.validate_listeners()?;
        self.validate_mqtt()?;
        self.validate_stomp()?;
        self.validate_grace_period()?;
        self.validate_tracing()?;
        self.validate_limits()
    }

    fn validate_discovery(&self) -> Result<(), ConfigError> {
        let cluster = &self.cluster;
        let Some(name) = &cluster.peers_dns else {
            return cluster.initial_size.map_or(Ok(()), |size| {
                let allowed = "applies only to cluster.peers_dns";
                self.invalid("cluster.initial_size", size, allowed)
            });
        };
        let allowed = if !cluster.peers.is_empty() {
            "set either cluster.peers or cluster.peers_dns, not both"
        } else if !is_service_name(name) {
            "must be a DNS name with SRV records, without a port"
        } else if cluster.size() == 0 {
            "set cluster.initial_size to the number of nodes that form the new cluster"
        } else {
            return Ok(());
        };
        self.invalid("cluster.peers_dns", format!("{name:?}"), allowed)
    }

    fn validate_threads(&self) -> Result<(), ConfigError> {
        let (threads, first) = (self.runtime.threads, self.cluster.first_thread_port);
        self.check_range("runtime.threads", threads, 1..=ShardThreads::MAX)?;
        let ports = usize::from(first)..usize::from(first) + threads;
        if first != 0 && (ports.end > 1 << 16 || ports.contains(&self.cluster.listen.port().into()))
        {
            let allowed = format!(
                "the {threads} ports from this one must be below 65536 and must not include that of cluster.listen"
            );
            return self.invalid("cluster.first_thread_port", first, allowed);
        }
        Ok(())
    }

    fn validate_round_trip(&self) -> Result<(), ConfigError> {
        let value = self.cluster.round_trip_max_ms;
        let (min, max) = RoundTripMax::MILLISECONDS.into_inner();
        self.check_range("cluster.round_trip_max_ms", value, min.into()..=max.into())
    }

    fn validate_grace_period(&self) -> Result<(), ConfigError> {
        // A silent node gets no more time than one that lags.
        let max = warren_transport::Timing::LAG_MAX.as_millis();
        let value = u128::from(self.cluster.grace_period_ms);
        self.check_range("cluster.grace_period_ms", value, 0..=max)
    }

    fn validate_defaults(&self) -> Result<(), ConfigError> {
        let default = &self.default;
        for (key, name) in [
            ("default.user", &default.user),
            ("default.vhost", &default.vhost),
            ("default.event_vhost", &default.event_vhost),
        ] {
            if let Some(name) = name {
                self.check_name(key, name)?;
            }
        }
        for (key, pattern) in [
            ("default.configure", &default.configure),
            ("default.write", &default.write),
            ("default.read", &default.read),
        ] {
            if let Err(error) = warren_routing::Pattern::new(pattern) {
                return self.invalid(key, format!("{pattern:?}"), error);
            }
        }
        let limits = serde_json::json!(default.vhost_limits);
        if let Err(error) = warren_routing::DefaultLimits::parse(&limits) {
            return self.invalid("default.vhost_limits", limits, error);
        }
        if default.password.as_deref() == Some("") {
            return self.invalid(
                "default.password",
                "\"\"",
                "must not be empty or encrypted; set WARREN_DEFAULT_PASSWORD",
            );
        }
        Ok(())
    }

    fn validate_cluster(&self) -> Result<(), ConfigError> {
        let name = &self.node.name;
        if name.is_empty() || name.len() > 255 {
            return self.invalid(
                "node.name",
                format!("\"{name}\""),
                "must be 1 to 255 bytes long",
            );
        }
        let peers = &self.cluster.peers;
        if !peers.is_empty() && !peers.iter().any(|p| p.name == *name) {
            let names: Vec<&str> = peers.iter().map(|p| p.name.as_str()).collect();
            return self.invalid(
                "node.name",
                format!("\"{name}\""),
                format!(
                    "the name must be one of cluster.peers: {}",
                    names.join(", ")
                ),
            );
        }
        for (i, peer) in peers.iter().enumerate() {
            if peers[..i].iter().any(|p| p.name == peer.name) {
                return self.invalid(
                    "cluster.peers",
                    format!("\"{}\"", peer.name),
                    "node names must be unique",
                );
            }
            if peer
                .address
                .rsplit_once(':')
                .is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err())
            {
                return self.invalid(
                    "cluster.peers",
                    format!("\"{}\"", peer.address),
                    "the address must have the form host:port",
                );
            }
        }
        self.validate_placement()?;
        if (peers.len() > 1 || self.cluster.peers_dns.is_some()) && self.tls.is_none() {
            return self.invalid(
                "tls",
                "(missing)",
                "peer links require TLS; set ca, certificate and key in [tls]",
            );
        }
        Ok(())
    }

    fn validate_placement(&self) -> Result<(), ConfigError> {
        let (node, cluster) = (&self.node, &self.cluster);
        self.check_range("cluster.shards", cluster.shards, 1..=SHARDS_MAX)?;
        if let Some(shards) = cluster.shards_per_node {
            self.check_range("cluster.shards_per_node", shards, 0..=SHARDS_PER_NODE_MAX)?;
        }
        self.check_range("node.weight", node.weight, 1..=WEIGHT_MAX)?;
        if let Some(replicas) = cluster.replicas.filter(|n| !REPLICA_COUNTS.contains(n)) {
            let allowed = "must be 1, 3 or 5";
            return self.invalid("cluster.replicas", replicas, allowed);
        }
        let is_valid =
            |zone: &str| (1..=255).contains(&zone.len()) && !zone.contains(char::is_control);
        if let Some(zone) = node.zone.as_deref().filter(|zone| !is_valid(zone)) {
            let allowed = "must have 1 to 255 bytes and no control characters";
            return self.invalid("node.zone", format!("{zone:?}"), allowed);
        }
        Ok(())
    }

    fn validate_listeners(&self) -> Result<(), ConfigError> {
        let is_messaging = |key: &str| !key.starts_with("http.") && !key.starts_with("metrics.");
        let mut listeners = self.listeners().into_iter();
        if !listeners.any(|(key, _, addresses)| is_messaging(key) && !addresses.is_empty()) {
            let allowed = "must have an address unless amqp.tls_listen or a stream, MQTT or STOMP listener has one";
            return self.invalid("amqp.listen", "[]", allowed);
        }
        if self.http.listen.is_empty() {
            let allowed = "must have an address; use 127.0.0.1:15672 to keep plain HTTP local";
            return self.invalid("http.listen", "[]", allowed);
        }
        if !(8 << 10..=512 << 20).contains(&self.stream.frame_max) {
            let (value, allowed) = (self.stream.frame_max, "must be from 8 KiB to 512 MiB");
            return self.invalid("stream.frame_max", value, allowed);
        }
        for (key, _, addresses) in self.listeners() {
            if key.ends_with("tls_listen") && !addresses.is_empty() && self.client_tls.is_none() {
                return self.invalid(
                    key,
                    format!("\"{addresses}\""),
                    "a TLS listener requires a certificate; set certificate and key in [client_tls]",
                );
            }
        }
        if let Some(section) = &self.client_tls
            && section.verify == VerifyMode::Required
            && section.ca.is_none()
        {
            return self.invalid(
                "client_tls.verify",
                "\"required\"",
                "verifying client certificates requires client_tls.ca",
            );
        }
        Ok(())
    }

    fn validate_tracing(&self) -> Result<(), ConfigError> {
        if let Some(endpoint) = &self.tracing.otlp_endpoint
            && !crate::telemetry::collector::is_valid_endpoint(endpoint)
        {
            return self.invalid(
                "tracing.otlp_endpoint",
                format!("\"{endpoint}\""),
                "must be a URL of the form http://host:port or https://host:port",
            );
        }
        let endpoint = self.tracing.otlp_endpoint.as_deref();
        if let Some(ca) = &self.tracing.otlp_ca
            && !endpoint.is_some_and(crate::telemetry::collector::uses_tls)
        {
            return self.invalid(
                "tracing.otlp_ca",
                format!("\"{}\"", ca.display()),
                "needs an otlp_endpoint of the form https://host:port",
            );
        }
        Ok(())
    }

    fn validate_limits(&self) -> Result<(), ConfigError> {
        let limits = &self.limits;
        if !(4096..=131_072).contains(&limits.initial_frame_max) {
            return self.invalid(
                "limits.initial_frame_max",
                limits.initial_frame_max,
                "must be in the range 4096 to 131072 bytes",
            );
        }
        if limits.frame_max != 0 && limits.frame_max < 8192 {
            return self.invalid(
                "limits.frame_max",
                limits.frame_max,
                "must be 0 (unlimited) or at least 8192 bytes",
            );
        }
        if limits.message_bytes_max == 0 || limits.message_bytes_max > 512 << 20 {
            return self.invalid(
                "limits.message_bytes_max",
                limits.message_bytes_max,
                "must be in the range 1 to 536870912 bytes",
            );
        }
        let memory = limits.memory_watermark;
        if memory.is_zero() || !memory.is_at_most_total() {
            return self.invalid(
                "limits.memory_watermark",
                memory,
                "must be above 0 and at most 1 (100%), or a size with a unit such as 2GiB",
            );
        }
        for (key, amount) in [
            ("limits.disk_free_bytes_min", limits.disk_free_bytes_min),
            ("limits.paging_bytes_max", limits.paging_bytes_max),
        ] {
            if !amount.is_at_most_total() {
                return self.invalid(key, amount, "must be at most 100%");
            }
        }
        Ok(())
    }

    pub(super) fn check_name(&self, key: &'static str, name: &str) -> Result<(), ConfigError> {
        if (1..=255).contains(&name.len()) {
            return Ok(());
        }
        self.invalid(key, format!("{name:?}"), "must be 1 to 255 bytes long")
    }

    /// Refuses logins by certificate on a node that asks no client for one. RabbitMQ's files may
    /// request them anyway, because RabbitMQ starts with such a configuration.
    pub(super) fn check_certificate_login(
        &self,
        key: &'static str,
        is_enabled: bool,
    ) -> Result<(), ConfigError> {
        let tls = self.client_tls.as_ref();
        let verifies = tls.is_some_and(|tls| tls.ca.is_some() && tls.verify != VerifyMode::None);
        if !is_enabled || verifies || self.sources.is_converted(key) {
            return Ok(());
        }
        let allowed = "requires client_tls.ca, and a client_tls.verify other than \"none\"";
        self.invalid(key, true, allowed)
    }

    pub(super) fn check_range<T: PartialOrd + Display>(
        &self,
        key: &'static str,
        value: T,
        range: RangeInclusive<T>,
    ) -> Result<(), ConfigError> {
        if range.contains(&value) {
            return Ok(());
        }
        let (min, max) = range.into_inner();
        self.invalid(key, value, format!("must be in the range {min} to {max}"))
    }

    pub(super) fn invalid(
        &self,
        key: &'static str,
        value: impl Display,
        allowed: impl Display,
    ) -> Result<(), ConfigError> {
        let (value, allowed) = (value.to_string(), allowed.to_string());
        // A URL may contain a login.
        let value = match value.contains('@') {
            true => warren_model::redact::value(&value).into_owned(),
            false => value,
        };
        Err(ConfigError::Value {
            origin: self.sources.origin(key),
            key,
            value,
            allowed,
        })
    }
}

/// DNS itself allows any byte in a label, so it would look up a URL or a name with a port forever.
fn is_service_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let has_outer_hyphen = |label: &str| label.starts_with('-') || label.ends_with('-');
    !name.is_empty()
        && name.bytes().all(is_allowed)
        && !name.split('.').any(has_outer_hyphen)
        && simple_dns::Name::new(name).is_ok()
}
