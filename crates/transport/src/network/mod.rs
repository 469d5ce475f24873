//! The interface between QUIC and the operating system: sockets, name resolution, timers and tasks.
//! The simulator replaces only this layer.

mod congestion;
mod liveness;
pub(crate) mod offload;
pub(crate) mod quic;
pub(crate) mod restart;
pub(crate) mod silence;
#[cfg(feature = "turmoil")]
pub(crate) mod sim;
pub(crate) mod socket;

use futures::future::{BoxFuture, FutureExt};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
use socket2::{Domain, Protocol, Socket, Type};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, net::SocketAddr, sync::Arc};

/// The packet size that every QUIC path carries. quinn limits its loss probes to it.
const MTU_MIN: u16 = 1_200;

/// Provides a transport's socket, name resolution and timers.
pub trait Network: Send + Sync + 'static {
    /// Binds a UDP socket for QUIC.
    fn bind_udp(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Arc<dyn AsyncUdpSocket>>>;

    /// Returns the runtime on which QUIC spawns tasks and creates timers.
    fn runtime(&self) -> Arc<dyn Runtime>;

    /// Resolves `host:port` to socket addresses, in order of preference.
    fn resolve<'a>(&'a self, host_port: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>>;
}

/// The production network: system UDP sockets with segmentation offload, on tokio.
#[derive(Clone, Debug)]
pub struct TokioNetwork {
    /// The requested size of the socket's send and receive buffers. The kernel may grant less (see
    /// `net.core.rmem_max` and `wmem_max`).
    pub socket_buffer_bytes: usize,
}

impl Default for TokioNetwork {
    fn default() -> Self {
        Self {
            socket_buffer_bytes: 8 << 20,
        }
    }
}

impl TokioNetwork {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = Socket::new(
            Domain::for_address(address),
            Type::DGRAM,
            Some(Protocol::UDP),
        )?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        // Small buffers are not fatal: they only drop packets under load.
        let requested_bytes = self.socket_buffer_bytes;
        // All sockets of a process have the same limits.
        static HAS_BOUND: AtomicBool = AtomicBool::new(false);
        let has_warned = HAS_BOUND.swap(true, Ordering::Relaxed);
        for (sysctl, granted_bytes) in resize_buffers(&socket, requested_bytes)? {
            // A loopback socket serves a standalone node or a development cluster.
            if address.ip().is_loopback() || has_warned {
                tracing::debug!(sysctl, granted_bytes, "kernel limited a UDP buffer");
            } else {
                tracing::warn!(
                    sysctl,
                    granted_bytes,
                    requested_bytes,
                    "kernel limited a UDP buffer; peer links may drop packets under load; raise the sysctl to the requested size"
                );
            }
        }
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        TokioRuntime.wrap_udp_socket(socket.into())
    }
}

/// Resizes both buffers of a socket. For each that stays smaller than `bytes`, returns the sysctl
/// that limits it and its size.
fn resize_buffers(socket: &Socket, bytes: usize) -> io::Result<Vec<(&'static str, usize)>> {
    // Linux clamps the size without an error, so only reading it back shows the result.
    let _ = socket.set_recv_buffer_size(bytes);
    let _ = socket.set_send_buffer_size(bytes);
    // Linux reports twice the granted size, to account for its bookkeeping.
    let factor = if cfg!(target_os = "linux") { 2 } else { 1 };
    let sizes = [
        ("net.core.rmem_max", socket.recv_buffer_size()? / factor),
        ("net.core.wmem_max", socket.send_buffer_size()? / factor),
    ];
    let clamped = sizes.into_iter().filter(|(_, granted)| *granted < bytes);
    Ok(clamped.collect())
}

impl Network for TokioNetwork {
    fn bind_udp(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Arc<dyn AsyncUdpSocket>>> {
        async move { self.bind(address) }.boxed()
    }

    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(TokioRuntime)
    }

    fn resolve<'a>(&'a self, host_port: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        async move { Ok(tokio::net::lookup_host(host_port).await?.collect()) }.boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clamped_buffers_are_reported() {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP)).unwrap();
        assert_eq!(resize_buffers(&socket, 16 << 10).unwrap(), []);
        let clamped = resize_buffers(&socket, 1 << 30).unwrap();
        assert_eq!(clamped.len(), 2);
        for (sysctl, limit) in clamped {
            assert!(
                resize_buffers(&socket, limit + 1)
                    .unwrap()
                    .contains(&(sysctl, limit))
            );
        }
    }
}
