//! The fixed limits of a connection. Those that the broker announces are RabbitMQ's defaults.

/// The highest channel number.
pub(crate) const CHANNEL_MAX: u16 = 63;
/// The highest handle of a session.
pub(crate) const HANDLE_MAX: u32 = 255;
/// A session's initial incoming window, in frames. As many again are tolerated, because they may
/// be in flight when an alarm closes the window.
pub(crate) const INCOMING_WINDOW: i32 = 400;
/// The credit of a link that publishes.
pub(crate) const LINK_CREDIT: u32 = 170;
/// The credit of a link after a long run of small messages, whose rate would otherwise be limited by
/// the time that a commit takes. That many of them fit the backlog.
pub(crate) const BULK_LINK_CREDIT: u32 = 8 * LINK_CREDIT;
/// The number of messages in such a run, and the size of each.
pub(crate) const BULK_RUN_MIN: u32 = 4096;
pub(crate) const BULK_MESSAGE_BYTES_MAX: usize = 2048;
/// The credit of a link that sends management requests.
pub(crate) const MANAGEMENT_CREDIT: u32 = 8;
/// The shortest `idle-time-out` that a client may ask for.
pub(crate) const IDLE_TIMEOUT_MS_MIN: u32 = 1000;

/// The total size of the `attach` frames of all links, which bounds names, addresses and filters.
pub(crate) const ATTACH_BYTES_MAX: u64 = 16 << 20;
/// The part of it that a connection may use even while the node's connections buffer too much.
pub(crate) const ATTACH_BYTES_RESERVED: u64 = 256 << 10;
/// The total size of partly received messages, unless two of the largest messages are more.
pub(crate) const PARTIAL_BYTES_MAX: u64 = 64 << 20;
/// The total size of direct replies and management responses that wait for the client.
pub(crate) const RESPONSE_BYTES_MAX: u64 = 16 << 20;
/// The total size of deliveries waiting for a window at which streams add no more.
pub(crate) const WAITING_BYTES_MAX: u64 = 16 << 20;
/// The memory that is counted for a message in addition to its bytes.
pub(crate) const MESSAGE_OVERHEAD: usize = 128;
