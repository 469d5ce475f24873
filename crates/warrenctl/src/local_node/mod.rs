//! The node on this machine, which needs no login on the socket in its data directory.
//!
//! The node admits only its own system user and root. [`select`] never chooses the socket for a
//! command that has a login, or whose address may belong to another broker.

pub mod paths;
mod transport;

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use warren_api_types::local::{LocalRequest, LocalResponse};

use crate::cli::ConnectionOptions;
use crate::failure::Failure;
use crate::{profile, tool_name};

/// The node may have to verify a password hash before it responds.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A node that is reached through its data directory. It need not be running.
#[derive(Clone)]
pub struct LocalNode {
    data_dir: PathBuf,
    agent: ureq::Agent,
}

/// Returns the local node if the command is to use its socket.
pub fn select(connection: &ConnectionOptions) -> Result<Option<LocalNode>, Failure> {
    let (url, has_login) = profile::explicit_settings(connection)?;
    let Some(node) = LocalNode::configured().filter(|_| !has_login) else {
        return Ok(None);
    };
    let is_rabbitmq_tool = tool_name::is_rabbitmq_tool();
    if is_rabbitmq_tool && url.is_none() {
        return Ok(Some(node));
    }
    // This fails for other users, and if the node is stopped or has no API on its socket.
    let response = node.request(&LocalRequest::Describe, DESCRIBE_TIMEOUT);
    let Ok(LocalResponse::Description(description)) = response else {
        return Ok(None);
    };
    let Some(address) = literal_address(url.as_deref().unwrap_or(profile::DEFAULT_URL)) else {
        return Ok(None);
    };
    let is_selected = if description
        .http
        .iter()
        .any(|bound| reaches(address, *bound))
    {
        // Scripts rely on warrenctl acting as guest, who then gets access to a new virtual host.
        is_rabbitmq_tool || !description.has_default_login
    } else {
        url.is_none() && TcpStream::connect_timeout(&address, DESCRIBE_TIMEOUT).is_err()
    };
    Ok(is_selected.then_some(node))
}

/// Returns the address in `url` if it needs no lookup.
fn literal_address(url: &str) -> Option<SocketAddr> {
    let uri: ureq::http::Uri = url.parse().ok().filter(|_| !url.contains(','))?;
    let ip: IpAddr = match uri.host()? {
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        host => host.trim_matches(['[', ']']).parse().ok()?,
    };
    Some((ip, uri.port_u16()?).into())
}

/// Returns whether a connection to `address` arrives at a listener that is bound to `bound`.
fn reaches(address: SocketAddr, bound: SocketAddr) -> bool {
    let is_covered = bound.ip().is_unspecified() && address.ip().is_loopback();
    address == bound || (is_covered && address.port() == bound.port())
}

impl LocalNode {
    /// The base URL of requests on the socket.
    pub const URL: &str = "http://localhost";

    fn configured() -> Option<Self> {
        let data_dir = paths::data_dir()?;
        let agent = transport::agent(&data_dir);
        Some(Self { data_dir, agent })
    }

    /// Returns the HTTP agent for the socket.
    pub fn agent(&self) -> &ureq::Agent {
        &self.agent
    }

    /// Stops the node. If `waits`, returns only once its process has exited.
    pub fn stop(&self, waits: bool, timeout: Duration) -> Result<(), Failure> {
        // The node responds immediately, and keeps the socket open until it exits.
        let response = if waits {
            self.request(&LocalRequest::Stop, timeout)
        } else {
            self.send(&LocalRequest::Stop, timeout).and_then(|stream| {
                let mut reader = serde_json::Deserializer::from_reader(stream);
                Ok(serde::Deserialize::deserialize(&mut reader)?)
            })
        };
        match response {
            Ok(LocalResponse::Done(_)) => Ok(()),
            Ok(LocalResponse::Refused(_) | LocalResponse::Description(_)) => Err(
                Failure::Software(format!("{self} refused to stop; see its log")),
            ),
            Err(error) => Err(self.io_failure(&error)),
        }
    }

    fn request(&self, request: &LocalRequest, timeout: Duration) -> io::Result<LocalResponse> {
        let mut text = Vec::new();
        self.send(request, timeout)?.read_to_end(&mut text)?;
        Ok(serde_json::from_slice(&text)?)
    }

    fn send(&self, request: &LocalRequest, timeout: Duration) -> io::Result<UnixStream> {
        let mut stream = transport::connect(&self.data_dir)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(&serde_json::to_vec(request)?)?;
        stream.shutdown(Shutdown::Write)?;
        Ok(stream)
    }

    /// Converts the error of a request on the socket.
    pub fn transport_failure(&self, error: &ureq::Error) -> Failure {
        if let ureq::Error::Io(error) = error {
            self.io_failure(error)
        } else if let ureq::Error::Timeout(_) = error {
            self.io_failure(&ErrorKind::WouldBlock.into())
        } else {
            Failure::Unavailable(format!("failed to reach {self}: {error}"))
        }
    }

    fn io_failure(&self, error: &io::Error) -> Failure {
        if error.kind() == ErrorKind::PermissionDenied {
            Failure::NoPermission(format!(
                "permission denied for {self}; run the command as the node's user or root, or log in with --user and --password"
            ))
        } else if error.kind() == ErrorKind::WouldBlock {
            Failure::Unavailable(format!(
                "{self} did not respond within the timeout; it may be overloaded or stalled"
            ))
        } else {
            Failure::Unavailable(format!("failed to reach {self}: {error}; is it running?"))
        }
    }
}

impl std::fmt::Display for LocalNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the node in {}", self.data_dir.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_address_selects_the_node() -> Result<(), std::net::AddrParseError> {
        for (url, bound, expected) in [
            ("http://localhost:1/prefix", "0.0.0.0:1", true),
            ("10.0.0.1:1", "10.0.0.1:1", true),
            ("https://[::1]:1", "[::]:1", true),
            ("http://127.0.0.1:2", "0.0.0.0:1", false),
            ("http://10.0.0.2:1", "0.0.0.0:1", false),
            ("http://127.0.0.2:1", "127.0.0.1:1", false),
            ("http://other:1", "0.0.0.0:1", false),
            ("http://127.0.0.1:1/,http://other:1", "0.0.0.0:1", false),
        ] {
            let bound = bound.parse()?;
            let is_own = literal_address(url).is_some_and(|address| reaches(address, bound));
            assert_eq!(is_own, expected, "{url}");
        }
        Ok(())
    }
}
