//! The meaning of a listener's `protocol`, such as `mqtt/ssl` or `http/web-stomp`.

/// Whether the listener uses TLS.
pub fn uses_tls(protocol: &str) -> bool {
    protocol.ends_with("/ssl") || protocol.starts_with("https") || protocol == "clustering"
}

/// Returns the plugin that opens such a listener in RabbitMQ, unless Warren always has the listener.
pub fn plugin_of(protocol: &str) -> Option<&'static str> {
    protocol.split('/').find_map(|part| match part {
        "mqtt" => Some("rabbitmq_mqtt"),
        "prometheus" => Some("rabbitmq_prometheus"),
        "stomp" => Some("rabbitmq_stomp"),
        "stream" => Some("rabbitmq_stream"),
        "web-mqtt" => Some("rabbitmq_web_mqtt"),
        "web-stomp" => Some("rabbitmq_web_stomp"),
        _ => None,
    })
}
