//! Builds a simulated node's configuration from the run's options and the roster.

use super::{AMQP_PORT, Cluster};
use crate::options::node_name;
use rand::RngExt as _;
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU32;
use std::sync::Arc;
use warren_node::spans::SpanExport;
use warren_node::{Config, Settings};

/// The scrub charges at least 64 KiB for a read, so its default rate covers only 64 chunks a second.
/// A run with small logs stores thousands, and `damage-heals` waits for two passes over them.
const FAST_SCRUB_BYTES_PER_SECOND: u64 = 32 << 20;

impl Cluster {
    /// Returns the configuration for the given start of a node.
    pub(super) fn config(&self, number: usize, start: u64) -> Config {
        let options = &self.inner.options;
        let tuning = &options.tuning;
        let (own, address) = {
            let roster = self.roster();
            (roster.nodes[number].clone(), roster.address(number).address)
        };
        // Simulated clients connect from another host, so guest must not be restricted to loopback.
        let mut settings = Settings {
            loopback_users: Vec::new(),
            logs: tuning.logs,
            round_trip_max: options.round_trip_max(),
            ring: own.ring,
            snapshot_bytes_per_second: tuning.snapshot_bytes_per_second,
            evictable_bytes_max: tuning.evictable_bytes_max,
            unreserved_bytes_max: tuning.unreserved_bytes_max,
            unread_bytes_max: tuning.unread_bytes_max,
            append_entries_max: tuning.append_entries_max,
            shared_body_bytes_min: tuning.shared_body_bytes_min,
            entry_records_max: tuning.entry_records_max,
            table_allowance_bytes: tuning.table_allowance_bytes,
            metadata_snapshot_every: tuning.metadata_snapshot_every,
            scrub_interval: options
                .scrub_interval()
                .or(Settings::default().scrub_interval),
            scrub_bytes_per_second: match options.scrub_interval() {
                Some(_) => FAST_SCRUB_BYTES_PER_SECOND,
                None => Settings::default().scrub_bytes_per_second,
            },
            links: warren_links::Settings {
                max_per_vhost: crate::workloads::shovel::LIMITED_LINKS_MAX,
                dialer: Some(Arc::new(super::dialer::SimulatedDialer)),
                ..warren_links::Settings::default()
            },
            wall_clock_ms: super::wall_clock::of_node(number),
            lease_clock: crate::faults::suspend::lease_clock(number),
            span_export: Some(SpanExport {
                sink: self.spans(),
                messages_per_second: NonZeroU32::new(100),
            }),
            paging: tuning.paging,
            grace_period: tuning.grace_period,
            keep_non_durable_exchanges: tuning.may_keep_exchanges
                && start
                    >= options
                        .draws()
                        .within(&format!("node {number} keeps exchanges"), 0..4),
            retained_bytes_max: tuning.retained_bytes_max,
            restore_replicas_after: tuning.restore_replicas_after,
            ..Settings::default()
        };
        if let Some(small) = options.small_nodes {
            small.configure(&mut settings);
        }
        Config {
            name: node_name(number),
            cluster_name: "simulated".into(),
            bind: (IpAddr::V4(Ipv4Addr::UNSPECIFIED), own.peer_port).into(),
            address,
            amqp: format!("{}:{AMQP_PORT}", node_name(number)),
            http: String::new(),
            listeners: Vec::new(),
            files: Default::default(),
            peers: own.peers,
            rejoins: self.inner.damage.borrow()[number].rejoins,
            may_be_restored: tuning.awaits_all,
            shards: options.shards,
            tls: self.inner.certificates.for_node(number),
            seed: Some(
                options
                    .draws()
                    .stream(&format!("node {number} start {start}"))
                    .random(),
            ),
            settings,
            log: None,
            max_feature_level: own.level,
            first_user: Some(warren_node::FirstUser::default()),
            first_vhost: "/".into(),
            default_vhost_limits: None,
            event_vhost: None,
        }
    }
}
