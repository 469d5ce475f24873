//! The identity and the limits that the server announces during the handshake.

/// The server's description of itself in connection.start.
#[derive(Clone, Debug)]
pub struct ServerIdentity {
    /// The RabbitMQ version whose behaviour clients can rely on. Some clients, such as kombu,
    /// select features by product and version.
    pub compatible_version: String,
    /// Warren's own version.
    pub version: String,
    /// Cluster name.
    pub cluster_name: String,
    /// The id that distinguishes clusters with the same name.
    pub cluster_id: String,
    /// Node name.
    pub node_name: String,
}

/// The limits that the server offers and enforces.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum open channels per connection; 0 means unlimited.
    pub channel_max: u16,
    /// Maximum frame size in bytes; 0 means unlimited.
    pub frame_max: u32,
    /// Maximum frame size in bytes before tuning. It must fit the credentials and the client
    /// properties.
    pub initial_frame_max: u32,
    /// Whether to offer the SASL mechanism `RABBIT-CR-DEMO`.
    pub rabbit_cr_demo: bool,
    /// Suggested heartbeat in seconds; 0 disables heartbeats.
    pub heartbeat_s: u16,
    /// Largest message body in bytes.
    pub message_max: u64,
}

impl Default for Limits {
    /// Returns RabbitMQ's defaults, except for a larger `initial_frame_max`.
    fn default() -> Self {
        Self {
            channel_max: 2047,
            frame_max: 131_072,
            initial_frame_max: 65_536,
            rabbit_cr_demo: false,
            heartbeat_s: 60,
            message_max: 16 * 1024 * 1024,
        }
    }
}
