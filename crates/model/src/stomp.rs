//! The configuration of a node's STOMP sessions.

/// The settings of STOMP connections, on any listener.
#[derive(Clone, PartialEq, Eq)]
pub struct StompSettings {
    /// The virtual host of a client that sends no `host` header.
    pub vhost: String,
    /// The exchange behind `/topic/` destinations.
    pub topic_exchange: String,
    /// The user and password of a client that sends no `login` header. Without them, the client is
    /// the anonymous user.
    pub default_login: Option<(String, String)>,
    /// Whether the certificate names the user of a client that sends no `login` header.
    pub certificate_login: bool,
    /// The size of the largest frame after the login.
    pub frame_bytes_max: u32,
}

impl Default for StompSettings {
    fn default() -> Self {
        Self {
            vhost: "/".to_owned(),
            topic_exchange: "amq.topic".to_owned(),
            default_login: None,
            certificate_login: false,
            frame_bytes_max: 4 << 20,
        }
    }
}

/// Omits the default login, which has a password.
impl std::fmt::Debug for StompSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StompSettings")
            .field("vhost", &self.vhost)
            .field("topic_exchange", &self.topic_exchange)
            .finish_non_exhaustive()
    }
}
