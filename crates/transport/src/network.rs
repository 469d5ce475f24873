//! The interface between QUIC and the operating system: sockets, name resolution, timers and tasks.
//! The simulator replaces only this layer.

use futures::future::{BoxFuture, FutureExt};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
use socket2::{Domain, Protocol, Socket, Type};
use std::{io, net::SocketAddr, sync::Arc};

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
        // Failure is not fatal: small buffers only drop packets under load.
        for (direction, result) in [
            (
                "receive",
                socket.set_recv_buffer_size(self.socket_buffer_bytes),
            ),
            (
                "send",
                socket.set_send_buffer_size(self.socket_buffer_bytes),
            ),
        ] {
            if let Err(error) = result {
                tracing::debug!(%error, "failed to resize the {direction} buffer of UDP socket {address}");
            }
        }
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        TokioRuntime.wrap_udp_socket(socket.into())
    }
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
