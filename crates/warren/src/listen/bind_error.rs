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
                "a port below 1024 needs the capability CAP_NET_BIND_SERVICE; change {key}, or grant \
                 the capability (under systemd, add it to AmbientCapabilities and \
                 CapabilityBoundingSet, and set PrivateUsers=no)"
            ),
            _ => format!("check {key}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn privileged_port_names_every_setting_of_the_unit() {
        let cause = io::Error::from_raw_os_error(libc::EACCES);
        let error = BindError::tcp("http.listen", ([127, 0, 0, 1], 80).into(), cause).to_string();
        for setting in [
            "http.listen",
            "AmbientCapabilities",
            "CapabilityBoundingSet",
            "PrivateUsers=no",
        ] {
            assert!(error.contains(setting), "{error}");
        }
    }
}
