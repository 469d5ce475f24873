//! The error for an address that a node cannot listen on. It names the key to change.

use crate::config::ClusterSection;
use std::io;
use std::net::SocketAddr;

/// A configured address could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("failed to listen {place} {address}: {cause}; {}", self.remedy())]
pub struct BindError {
    key: &'static str,
    /// The words before the address.
    place: &'static str,
    address: SocketAddr,
    cause: io::Error,
}

impl BindError {
    /// Returns the error for the client listener that `key` configures.
    pub fn tcp(key: &'static str, address: SocketAddr, cause: io::Error) -> Self {
        Self {
            key,
            place: "on",
            address,
            cause,
        }
    }

    /// Returns the error for one of the UDP sockets of the peer links.
    pub fn udp(cluster: &ClusterSection, address: SocketAddr, cause: io::Error) -> Self {
        let is_thread_port = ![0, cluster.listen.port()].contains(&address.port());
        Self {
            key: match is_thread_port {
                true => "cluster.first_thread_port",
                false => "cluster.listen",
            },
            place: "for other nodes on UDP",
            address,
            cause,
        }
    }

    /// Whether another socket has the port.
    pub fn is_in_use(&self) -> bool {
        self.cause.kind() == io::ErrorKind::AddrInUse
    }

    fn remedy(&self) -> String {
        let key = self.key;
        match self.cause.raw_os_error() {
            Some(libc::EADDRINUSE) => {
                format!("stop the process that is using the port, or set {key} to another port")
            }
            Some(libc::EADDRNOTAVAIL) => {
                format!("no network interface of this machine has that address; change {key}")
            }
            Some(libc::EACCES) => format!(
                "a port below 1024 needs the capability CAP_NET_BIND_SERVICE; grant it, or change {key}"
            ),
            _ => format!("check {key}"),
        }
    }
}
