//! The settings and the fixed limits of a connection.

use warren_model::stomp::StompSettings;

/// The size of a frame's command and headers, and of a whole frame before the login.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// The number of headers in a frame. Finding the repeated ones is quadratic in it.
pub(crate) const HEADERS_MAX: usize = 256;
/// The number of open transactions.
pub(crate) const TRANSACTIONS_MAX: usize = 16;
/// The number of frames in one transaction.
pub(crate) const TRANSACTION_FRAMES_MAX: usize = 1024;
/// The size of all open transactions, unless two of the largest frames are more.
pub(crate) const TRANSACTION_BYTES_MAX: u64 = 64 << 20;
/// The memory that is counted for a frame in addition to its bytes.
pub(crate) const FRAME_OVERHEAD: usize = 128;

/// The settings of a connection.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's settings for STOMP.
    pub settings: StompSettings,
    /// The RabbitMQ version whose behaviour clients can rely on.
    pub compatible_version: String,
    /// Maximum size in bytes of a message's body.
    pub message_max: u64,
    /// The user that the client's verified TLS certificate names.
    pub certificate_user: Option<String>,
}
