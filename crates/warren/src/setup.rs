//! Turns the configuration file into the settings and certificates that a node starts with.

use crate::config::{self, ConfigFile, ListenAddresses};
use crate::data_dir::{copy_marker, loss_marker, quarantine};
use crate::listen::tls::ClientTls;
use crate::memory;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use warren_auth::AuthSettings;
use warren_model::ring::NodeProfile;
use warren_node::spans::SpanExport;
use warren_node::{
    Config, Limits, PasswordHashing, PeerAccess, ProcessFiles, RingConfig, Settings, ShardLogLimits,
};
use warren_transport::{PeerAddress, RoundTripMax, Tls};

/// Returns the settings with which a node that is not running probes `peers`.
pub(crate) fn peer_access<'a>(
    file: &ConfigFile,
    peers: impl IntoIterator<Item = &'a config::Peer>,
    tls: Tls,
) -> PeerAccess {
    let peers = peers.into_iter().map(|peer| PeerAddress {
        name: peer.name.clone(),
        address: peer.address.clone(),
    });
    PeerAccess {
        bind: file.cluster.listen,
        tls,
        peers: peers.collect(),
        // The value was validated when the file was loaded.
        round_trip_max: RoundTripMax::from_millis(file.cluster.round_trip_max_ms)
            .unwrap_or_default(),
        rng_seed: None,
    }
}

/// Loads the TLS configuration for clients, if there is one.
pub(crate) fn client_tls(
    file: &ConfigFile,
    config: Option<&Path>,
) -> anyhow::Result<Option<Arc<ClientTls>>> {
    let Some(section) = &file.client_tls else {
        return Ok(None);
    };
    let tls = ClientTls::load(section.clone(), config_dir(config))?;
    let tls = tls.with_client_ids(file.mqtt.client_id_source());
    Ok(Some(Arc::new(tls)))
}

/// Returns the directory that paths in the configuration are relative to.
pub(crate) fn config_dir(config: Option<&Path>) -> PathBuf {
    config
        .and_then(Path::parent)
        .unwrap_or(Path::new(""))
        .to_owned()
}

/// Returns the protocol and address of each listener that the node's record in the routing table
/// lacks. The record has room for one AMQP and one HTTP address.
fn other_listeners(file: &ConfigFile) -> Vec<(String, String)> {
    let listeners = file.listeners().into_iter();
    let listeners = listeners.filter(|(key, ..)| !file.is_only_for_new_clusters(key));
    let others = listeners.flat_map(|(_, protocol, addresses)| {
        let recorded = usize::from(["amqp", "http"].contains(&protocol));
        let addresses = addresses.iter().skip(recorded);
        addresses.map(move |address| (protocol.to_owned(), address.to_string()))
    });
    others.collect()
}

/// Returns the absolute paths of the files that this process uses, for display.
pub(crate) fn files(file: &ConfigFile, config: Option<&Path>) -> ProcessFiles {
    let shown = |path: &Path| {
        let absolute = std::path::absolute(path);
        absolute.as_deref().unwrap_or(path).display().to_string()
    };
    let audit = file.audit.file.as_deref().map(shown);
    let converted = file.sources.rabbitmq_files.iter().map(PathBuf::as_path);
    ProcessFiles {
        data_dir: Some(shown(&file.node.data_dir)),
        config: config.into_iter().chain(converted).map(shown).collect(),
        log: std::iter::once("<stderr>".to_owned())
            .chain(audit)
            .collect(),
    }
}

pub(crate) fn node_config(
    file: &ConfigFile,
    files: ProcessFiles,
    tls: Tls,
    auth: AuthSettings,
    definitions_have_users: bool,
) -> Config {
    let address = |peer: &config::Peer| PeerAddress {
        name: peer.name.clone(),
        address: peer.address.clone(),
    };
    let own = file
        .cluster
        .peers
        .iter()
        .find(|p| p.name == file.node.name)
        .map(address);
    let own = own.unwrap_or_else(|| PeerAddress {
        name: file.node.name.clone(),
        address: file.cluster.listen.to_string(),
    });
    let peers = if file.cluster.peers.is_empty() {
        vec![own.clone()]
    } else {
        file.cluster.peers.iter().map(address).collect()
    };
    let limits = &file.limits;
    let first = |all: &ListenAddresses| all.first().map(ToString::to_string).unwrap_or_default();
    let disk = disk_bytes(&file.node.data_dir);
    Config {
        name: file.node.name.clone(),
        cluster_name: file.cluster.name.clone(),
        bind: file.cluster.listen,
        address: own.address,
        amqp: first(&file.amqp.listen),
        http: first(&file.http.listen),
        listeners: other_listeners(file),
        files,
        peers,
        rejoins: quarantine::has_quarantined_data(&file.node.data_dir)
            || loss_marker::find(&file.node.data_dir).is_some(),
        may_be_restored: file.node.await_all_at_start || copy_marker::is_copy(&file.node.data_dir),
        shards: file.cluster.shards,
        tls,
        seed: None,
        log: crate::telemetry::logging::control(),
        settings: Settings {
            wall_clock_ms: Settings::default().wall_clock_ms,
            lease_clock: warren_node::LeaseClock::SYSTEM,
            limits: Limits {
                channel_max: limits.channel_max,
                frame_max: limits.frame_max,
                initial_frame_max: limits.initial_frame_max,
                rabbit_cr_demo: limits.rabbit_cr_demo,
                heartbeat_s: limits.heartbeat_s,
                message_max: limits.message_bytes_max,
            },
            grace_period: Duration::from_millis(file.cluster.grace_period_ms),
            keep_non_durable_exchanges: file.cluster.keep_non_durable_exchanges,
            unroutable_wait: Duration::from_millis(limits.unroutable_wait_ms),
            quorum_default_prefetch: limits.quorum_default_prefetch,
            consumer_timeout_ms: Some(limits.consumer_timeout_ms).filter(|ms| *ms > 0),
            default_queue_type: limits.default_queue_type.name(),
            snapshot_bytes_per_second: limits.snapshot_bytes_per_second,
            scrub_interval: (limits.scrub_interval_s > 0)
                .then(|| Duration::from_secs(limits.scrub_interval_s.into())),
            scrub_bytes_per_second: limits.scrub_bytes_per_second,
            // The value was validated when the file was loaded.
            round_trip_max: RoundTripMax::from_millis(file.cluster.round_trip_max_ms)
                .unwrap_or_default(),
            first_thread_port: file.cluster.first_thread_port,
            segmentation_offload: file.cluster.segmentation_offload,
            memory_bytes: memory::available().unwrap_or(memory::FALLBACK_BYTES),
            memory_watermark: limits.memory_watermark,
            evictable_bytes_max: Settings::default().evictable_bytes_max,
            unreserved_bytes_max: Settings::default().unreserved_bytes_max,
            unread_bytes_max: Settings::default().unread_bytes_max,
            retained_bytes_max: Settings::default().retained_bytes_max,
            disk_free_limit_bytes: limits.disk_free_bytes_min.of(disk.unwrap_or_default()),
            paging: warren_node::PagingLimits {
                bytes_max: limits.paging_bytes_max.of(disk.unwrap_or(u64::MAX)),
                ..warren_node::PagingLimits::default()
            },
            loopback_users: limits.loopback_users.clone(),
            auth,
            password_hashing: PasswordHashing::Argon2id,
            login_failures_per_minute: limits.login_failures_per_minute,
            queue_write_checks: file.authorization.queue_write_checks,
            open_event_exchange: file.authorization.open_event_exchange,
            stamp_timestamp: file.interceptors.timestamp,
            stamp_routing_node: file.interceptors.routing_node,
            mqtt: file.mqtt_settings(),
            stomp: file.stomp_settings(),
            websocket_paths: warren_node::WebSocketPaths {
                mqtt: file.web_mqtt.path.as_str().to_owned(),
                stomp: file.web_stomp.path.as_str().to_owned(),
            },
            links: file.links.settings(file.sources.dir()),
            metrics_objects_max: file.http.metrics_objects_max,
            metrics_require_login: file.metrics.require_login,
            host_name: config::host_name(),
            http_path_prefix: file.http.path_prefix.as_str().to_owned(),
            stuck_consumer_after: Duration::from_secs(file.log.stuck_consumer_s.into()),
            span_export: crate::telemetry::logging::span_sink().map(|sink| SpanExport {
                sink,
                messages_per_second: NonZeroU32::new(file.tracing.messages_per_second),
            }),
            ring: RingConfig {
                profile: NodeProfile {
                    zone: file.node.zone.clone(),
                    weight: file.node.weight,
                },
                replicas: file.cluster.replicas,
                shards_per_node: file.cluster.shards_per_node,
            },
            restore_replicas_after: Some(file.cluster.restore_replicas_after_s)
                .filter(|seconds| *seconds > 0)
                .map(|seconds| Duration::from_secs(seconds.into())),
            append_entries_max: Settings::default().append_entries_max,
            shared_body_bytes_min: Settings::default().shared_body_bytes_min,
            entry_records_max: Settings::default().entry_records_max,
            table_allowance_bytes: Settings::default().table_allowance_bytes,
            metadata_snapshot_every: Settings::default().metadata_snapshot_every,
            logs: disk.map_or_else(ShardLogLimits::default, |bytes| {
                ShardLogLimits::for_disk(bytes, file.cluster.shards)
            }),
        },
        max_feature_level: warren_model::FeatureLevel::NEWEST,
        first_user: file.first_user(definitions_have_users),
        first_vhost: file.vhost_or_default(None),
        event_vhost: file.default.event_vhost.clone(),
        default_vhost_limits: Some(&file.default.vhost_limits)
            .filter(|entries| !entries.is_empty())
            .map(|entries| serde_json::json!(entries).to_string()),
    }
}

/// Returns the size of the disk reserve. Without the disk alarm there is none, because publishers
/// would fill it as soon as it was released.
pub(crate) fn reserve_bytes(file: &ConfigFile) -> u64 {
    const BYTES_MAX: u64 = 64 << 20;
    if file.limits.disk_free_bytes_min.is_zero() {
        return 0;
    }
    // The data directory does not exist before the first start.
    let disk = file
        .node
        .data_dir
        .ancestors()
        .find_map(|dir| disk_bytes(&dir.join(".")));
    disk.map_or(BYTES_MAX, |bytes| BYTES_MAX.min(bytes / 8))
}

/// Returns the size of the file system that contains `dir`.
fn disk_bytes(dir: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(dir).ok()?;
    Some(disk.f_blocks * disk.f_frsize)
}
