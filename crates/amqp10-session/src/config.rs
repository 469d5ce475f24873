//! The identity and the configurable limits of the server.

/// The settings of a connection.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster's name, which is also the broker's container id.
    pub cluster_name: String,
    /// The id that distinguishes clusters with the same name.
    pub cluster_id: String,
    /// The node's name, as a queue's description on the management link has it.
    pub node_name: String,
    /// The RabbitMQ version whose behaviour clients can rely on.
    pub compatible_version: String,
    /// Warren's own version.
    pub version: String,
    /// The virtual host of a client whose `open` names none.
    pub default_vhost: String,
    /// Maximum frame size in bytes; 0 allows frames as large as a message.
    pub frame_max: u32,
    /// Maximum frame size in bytes until the connection is open.
    pub initial_frame_max: u32,
    /// The heartbeat period in seconds; 0 disables the timeout for silent clients.
    pub heartbeat_s: u16,
    /// Maximum size in bytes of an encoded message.
    pub message_max: u64,
}

impl Config {
    /// Returns the `max-frame-size` that the broker announces.
    pub(crate) fn max_frame_size(&self) -> u32 {
        let size = match self.frame_max {
            0 => u32::try_from(self.message_max).unwrap_or(u32::MAX),
            size => size,
        };
        size.max(warren_amqp10::MIN_MAX_FRAME_SIZE)
    }
}

impl Default for Config {
    /// Returns empty names and the default limits.
    fn default() -> Self {
        Self {
            cluster_name: String::new(),
            cluster_id: String::new(),
            node_name: String::new(),
            compatible_version: String::new(),
            version: String::new(),
            default_vhost: "/".to_owned(),
            frame_max: 131_072,
            initial_frame_max: 65_536,
            heartbeat_s: 60,
            message_max: 16 << 20,
        }
    }
}
