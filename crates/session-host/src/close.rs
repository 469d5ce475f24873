//! Describes who closed a connection and why, for the host's log.

/// The close that ended a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CloseCause {
    /// The side that closed first.
    pub initiator: CloseInitiator,
    /// The reply code, or 0 if the session ended before it could send one.
    pub code: u16,
    /// The reply text.
    pub text: String,
}

/// The side that began to close a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CloseInitiator {
    /// The client.
    Client,
    /// The server.
    Server,
}

impl CloseCause {
    /// Describes a close by the server.
    pub fn by_server(code: u16, text: impl Into<String>) -> Self {
        Self {
            initiator: CloseInitiator::Server,
            code,
            text: text.into(),
        }
    }

    /// Describes a close by the client.
    pub fn by_client(code: u16, text: impl Into<String>) -> Self {
        Self {
            initiator: CloseInitiator::Client,
            code,
            text: text.into(),
        }
    }
}
