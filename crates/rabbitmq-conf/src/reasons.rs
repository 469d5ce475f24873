//! Explains the RabbitMQ settings that are not converted.

use crate::parse::Setting;

/// Settings that describe what Warren does anyway: a key or its prefix, and those values.
const UNNECESSARY: &[(&str, &[&str])] = &[
    ("auth_ldap.ssl_options.verify", &["verify_peer"]),
    ("auth_http.ssl_options.verify", &["verify_peer"]),
    ("auth_oauth2.https.peer_verification", &["verify_peer"]),
    ("auth_oauth2.https.verify", &["verify_peer"]),
    (
        "cluster_formation.peer_discovery_backend",
        &[
            "classic_config",
            "classic",
            "rabbit_peer_discovery_classic_config",
        ],
    ),
    ("definitions.import_backend", &["local_filesystem"]),
    ("definitions.skip_if_unchanged", &["true"]),
    ("log.console", &["true"]),
    ("log.file", &["false"]),
    ("prometheus.path", &["/metrics"]),
    ("prometheus.return_per_object_metrics", &["false"]),
    ("reverse_dns_lookups", &["false"]),
    ("ssl_options", &["none"]),
    ("tcp_listen_options.nodelay", &["true"]),
];

/// The beginnings of keys, and why those keys have no equivalent. The first match counts.
const REASONS: &[(&[&str], &str)] = &[
    (
        &["queue_leader_locator", "queue_master_locator"],
        "set queue-leader-locator in a policy",
    ),
    (
        &["RABBITMQ_ERLANG_COOKIE"],
        "nodes authenticate each other with the certificates in [tls]",
    ),
    (
        &["RABBITMQ_"],
        "RabbitMQ's image no longer supports this variable; move the setting to rabbitmq.conf",
    ),
    (
        &["shovel.shovels"],
        "Warren has no static shovels; declare them as parameters, for example in definitions.file",
    ),
    (
        &["auth_oauth2.signing_keys"],
        "save the key in a PEM file, and name that in auth.oauth2.signing_keys",
    ),
    (
        &["default_users"],
        "define further users in definitions.file",
    ),
    (
        &["default_policies"],
        "define operator policies for each virtual host, for example in definitions.file",
    ),
    (
        &["definitions."],
        "Warren imports local files only, once for each content",
    ),
    (
        &["auth_mechanisms"],
        "Warren always offers PLAIN and AMQPLAIN, and EXTERNAL to clients whose certificate names a user",
    ),
    (
        &["session_max", "link_max"],
        "an AMQP 1.0 connection always has up to 64 sessions, each with up to 256 links",
    ),
    (
        &["amqp1_0."],
        "it configures the plugin of RabbitMQ 3; Warren's AMQP 1.0 follows RabbitMQ 4",
    ),
    (
        &["auth_ldap.queries"],
        "Warren has no LDAP queries; map groups to scopes in auth.ldap.groups",
    ),
    (
        &[
            "auth_ldap.ssl_options",
            "auth_http.ssl_options",
            "auth_oauth2.https",
        ],
        "Warren always verifies a provider's certificate, and presents none of its own",
    ),
    (
        &[
            "auth_oauth2.resource_servers",
            "auth_oauth2.oauth_providers",
            "management.oauth_resource_servers",
        ],
        "Warren has one resource server and one provider; set them in [auth.oauth2]",
    ),
    (
        &["auth_", "http_dispatch", "management.oauth", "oauth"],
        "Warren's authentication backends have no such setting",
    ),
    (
        &["password_hashing_module"],
        "new passwords are hashed with Argon2id",
    ),
    (
        &["credential_validator"],
        "Warren enforces no password rules",
    ),
    (
        &["ssl_options.crl"],
        "Warren does not check certificate revocation",
    ),
    (
        &["handshake_timeout", "ssl_handshake_timeout"],
        "the handshake timeout is fixed at 10 s",
    ),
    (
        &["ssl_", "management.ssl.", "management.listener.ssl"],
        "[client_tls] needs a certfile, applies to AMQPS and HTTPS alike, and has fixed cipher suites",
    ),
    (
        &[
            "cluster_formation.peer_discovery_backend",
            "cluster_formation.dns",
            "cluster_formation.k8s",
            "cluster_formation.consul",
            "cluster_formation.etcd",
            "cluster_formation.aws",
            "cluster_formation.target_cluster_size_hint",
        ],
        "list the nodes in cluster.peers, or set cluster.peers_dns to a name with SRV records and cluster.initial_size",
    ),
    (
        &["cluster_formation"],
        "nodes keep trying to form the cluster, and only an operator removes a node",
    ),
    (
        &["cluster_partition_handling"],
        "Warren uses Raft: a minority stops serving, and rejoins by itself",
    ),
    (
        &["net_ticktime", "cluster_keepalive", "distribution."],
        "peer connections use QUIC on cluster.listen, with fixed timeouts",
    ),
    (
        &[
            "connection_max",
            "ranch_connection_max",
            "channel_max_per_node",
            "consumer_max",
        ],
        "limit connections and channels for each user or virtual host: `warrenctl limit set`",
    ),
    (
        &["cluster_queue_limit", "cluster_exchange_limit", "vhost_max"],
        "there are no cluster-wide limits; limit queues for each virtual host: `warrenctl limit set`",
    ),
    (
        &["prometheus"],
        "the metrics listener has no such option; totals are at /metrics, and each queue is at /metrics/per-object",
    ),
    (
        &[
            "collect_statistics",
            "management_agent",
            "management.rates_mode",
            "management.sample_",
            "management.disable_stats",
            "management.enable_queue_totals",
        ],
        "statistics are always collected, at a fixed interval",
    ),
    (
        &["management.cors"],
        "Warren sends no CORS headers; add them in a proxy",
    ),
    (&["management."], "the HTTP API has no such option"),
    (
        &["log."],
        "Warren writes one log to standard error, with one level; audit.file records logins and changes",
    ),
    (
        &["tcp_listen_options", "num_acceptors", "socket_writer"],
        "socket options are fixed",
    ),
    (
        &["reverse_dns_lookups"],
        "clients are shown by their IP address",
    ),
    (
        &["total_memory_available"],
        "Warren reads the limit of its container or service; or set limits.memory_watermark to a size",
    ),
    (
        &[
            "vm_memory",
            "memory_monitor",
            "background_gc",
            "hipe_",
            "erlang.",
            "delegate_count",
            "sysmon_",
            "default_worker_pool",
            "channel_operation_timeout",
        ],
        "it tunes the Erlang runtime, which Warren does not use",
    ),
    (
        &[
            "raft.",
            "quorum_queue",
            "classic_queue",
            "queue_index",
            "msg_store",
            "message_store",
            "mirroring_",
            "mnesia_",
            "metadata_store",
            "lazy_queue",
        ],
        "it tunes RabbitMQ's storage or replication; Warren keeps durable queues on three replicas in its own format",
    ),
    (
        &["mqtt.default_user", "mqtt.default_pass"],
        "clients without credentials are refused; to admit them, set mqtt.allow_anonymous and auth.anonymous_user",
    ),
    (
        &["mqtt.retained_message_store"],
        "Warren always replicates retained messages",
    ),
    (
        &["web_mqtt.ssl.", "web_stomp.ssl."],
        "all listeners use the certificate and the options in [client_tls]",
    ),
    (
        &["mqtt.", "web_mqtt."],
        "it has no equivalent among the keys of [mqtt] and [web_mqtt]",
    ),
    (
        &["stomp.", "web_stomp."],
        "it has no equivalent among the keys of [stomp] and [web_stomp]",
    ),
    (
        &["stream."],
        "it has no equivalent among the keys of [stream]",
    ),
    (
        &["event_exchange."],
        "events are always AMQP 0-9-1 messages",
    ),
    (
        &["shovel.", "federation."],
        "Warren's shovels and upstreams take all their options from their parameters",
    ),
    (
        &["tracing.", "trust_store.", "message_interceptors."],
        "Warren has no such plugin",
    ),
];

/// Whether Warren behaves as `setting` asks without any configuration.
pub(crate) fn is_unnecessary(setting: &Setting) -> bool {
    let is_value = |value: &&str| value.eq_ignore_ascii_case(&setting.value);
    UNNECESSARY.iter().any(|(key, values)| {
        // The keys below these two are other options, not list items.
        let is_exact = key.starts_with("log.") || *key == "ssl_options";
        (setting.key == *key || (!is_exact && setting.is_under(key))) && values.iter().any(is_value)
    })
}

/// Returns why `setting` has no equivalent, if the setting is known.
pub(crate) fn reason(setting: &Setting) -> Option<&'static str> {
    let matches = |starts: &[&str]| starts.iter().any(|start| setting.key.starts_with(start));
    let found = REASONS.iter().find(|(starts, _)| matches(starts));
    found.map(|(_, reason)| *reason)
}
