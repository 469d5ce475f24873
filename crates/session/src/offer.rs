//! The server's side of the handshake: who it is, and its limits.

/// The server's description of itself in connection.start.
#[derive(Clone, Debug)]
pub struct ServerIdentity {
    /// Version of RabbitMQ's behaviour that clients may count on: some, kombu among them, choose by product and version.
    pub compatible_version: String,
    /// Warren's own version.
    pub version: String,
    /// Cluster name.
    pub cluster_name: String,
    /// Node name.
    pub node_name: String,
}

/// The limits that the server offers and enforces.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// How many channels a connection may have open; 0: no limit.
    pub channel_max: u16,
    /// Largest frame in bytes; 0: no limit.
    pub frame_max: u32,
    /// Largest frame before tuning, which has the login and the client's properties.
    pub initial_frame_max: u32,
    /// The login mechanism `RABBIT-CR-DEMO` is offered.
    pub rabbit_cr_demo: bool,
    /// Suggested heartbeat, in seconds; 0: none.
    pub heartbeat_s: u16,
    /// Largest message body in bytes.
    pub message_max: u64,
}

impl Default for Limits {
    /// RabbitMQ's, but for more room before tuning.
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
