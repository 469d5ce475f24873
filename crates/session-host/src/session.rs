//! The traits through which a host calls a session.

use crate::{CloseCause, ConsumerSession, Host, HostReply, PublishOutcome};

/// The state machine of one connection of any protocol.
pub trait ProtocolSession {
    /// Returns the output buffer. The host sends and removes bytes from its front.
    fn out(&mut self) -> &mut Vec<u8>;
    /// Describes the connection.
    fn view(&self) -> SessionView<'_>;
    /// Appends a heartbeat to the output.
    fn heartbeat(&mut self);
}

/// A session that publishes to queues and consumes from them.
pub trait QueueSession: ProtocolSession + ConsumerSession {
    /// Completes request `id` of a channel.
    fn reply(&mut self, channel: u16, id: u64, reply: HostReply, host: &mut impl Host);
    /// Records one outcome of the publish `sequence` on a channel.
    fn confirm(&mut self, channel: u16, sequence: u64, outcome: PublishOutcome<'_>);
    /// Writes the confirms that are due.
    fn flush_confirms(&mut self);
    /// Closes the connection on behalf of an operator or the node, and releases its consumers.
    fn force_close(&mut self, reason: &str, host: &mut impl Host);
    /// Applies changed permissions. `consumers` are those whose queues the user may no longer read.
    /// Returns false if the session cannot end them singly; the host then closes the connection.
    fn revoke_consumers(&mut self, consumers: &[u32], _: &mut impl Host) -> bool {
        consumers.is_empty()
    }
    /// Returns the bytes buffered for partially received and uncommitted publishes.
    fn unfinished_bytes(&self) -> u64;
    /// Returns the open channels in ascending order.
    fn channel_numbers(&self) -> impl Iterator<Item = u16>;
}

/// The facts about a session that all protocols have. Names are empty until they are known.
#[derive(Clone, Copy, Debug)]
pub struct SessionView<'a> {
    /// The connection's stage.
    pub stage: Stage,
    /// The user name. It is unverified client input unless the login has succeeded.
    pub user: &'a str,
    /// The virtual host.
    pub vhost: &'a str,
    /// The client's name for its connection, or else its product.
    pub client: &'a str,
    /// The SASL mechanism.
    pub mechanism: &'a str,
    /// Whether the first login succeeded, or `None` if it is undecided.
    pub login_succeeded: Option<bool>,
    /// The reason why that login was refused.
    pub refused_login: Option<&'a str>,
    /// The negotiated heartbeat interval in seconds; 0 means disabled.
    pub heartbeat_s: u16,
    /// The number of open channels.
    pub channels: usize,
    /// Who began to close the connection and why, once either side has.
    pub close_cause: Option<&'a CloseCause>,
}

/// The stages that the connections of all protocols pass through.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// The client has sent nothing that the protocol recognizes.
    Connected,
    /// The server waits for the client's next step of the handshake.
    Handshake,
    /// The client waits while the server checks its credentials.
    Login,
    /// The connection is open.
    Running,
    /// The client has asked to close, and the server is finishing its work.
    Ending,
    /// The server has asked to close, and waits for the response.
    Closing,
    /// The socket can be closed once the output is written.
    Closed,
}
