//! The names of the global parameters that have an effect. Any other one is only stored.

/// The name of the cluster.
pub const CLUSTER_NAME: &str = "cluster_name";
/// The limits that new virtual hosts get.
pub const DEFAULT_VHOST_LIMITS: &str = "default_vhost_limits";
/// The name of a further virtual host with the event exchange.
pub const EVENT_EXCHANGE_VHOST: &str = "event_exchange_vhost";
/// The virtual hosts of MQTT clients, by the subject of their certificate.
pub const MQTT_CERTIFICATE_VHOSTS: &str = "mqtt_default_vhosts";
/// The virtual hosts of MQTT clients, by the port of their listener.
pub const MQTT_PORT_VHOSTS: &str = "mqtt_port_to_vhost_mapping";

/// All of the names above.
pub const WITH_EFFECT: [&str; 5] = [
    CLUSTER_NAME,
    DEFAULT_VHOST_LIMITS,
    EVENT_EXCHANGE_VHOST,
    MQTT_CERTIFICATE_VHOSTS,
    MQTT_PORT_VHOSTS,
];
