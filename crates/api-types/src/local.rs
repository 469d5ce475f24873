//! The messages of the socket in a node's data directory. A client writes one request as JSON,
//! closes its sending side and reads one response. The same socket also serves the HTTP API.

use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The socket's file name within the data directory.
pub const SOCKET_NAME: &str = "local.sock";

/// A request on the local socket.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalRequest {
    /// Makes a user an administrator.
    RecoverAdministrator {
        /// The user's name.
        name: String,
        /// The new password.
        password: String,
    },
    /// Asks for a [`Description`].
    Describe,
    /// Stops the node as SIGTERM does. The connection stays open until the process has exited.
    Stop,
}

/// The node's response to a [`LocalRequest`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalResponse {
    /// The request succeeded, with this report.
    Done(String),
    /// The request failed for this reason.
    Refused(String),
    /// The response to [`LocalRequest::Describe`].
    Description(Description),
}

/// What a client needs in order to choose between the socket and the HTTP port.
#[derive(Serialize, Deserialize)]
pub struct Description {
    /// The addresses of the HTTP API, with or without TLS.
    pub http: Vec<SocketAddr>,
    /// Whether `guest` is an administrator who can log in with the default password.
    pub has_default_login: bool,
}
