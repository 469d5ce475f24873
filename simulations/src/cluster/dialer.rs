//! Opens the network connections of shovels on the simulated network.

use futures::future::BoxFuture;
use std::io;
use tokio::time::timeout;
use turmoil::net::TcpStream;
use warren_links::{Address, Dialer, Stream};

/// Connects without TLS.
#[derive(Debug)]
pub(crate) struct SimulatedDialer;

impl Dialer for SimulatedDialer {
    fn dial<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let connect = TcpStream::connect((address.host.as_str(), address.port));
            let stream: Box<dyn Stream> =
                Box::new(timeout(address.connect_timeout, connect).await??);
            Ok(stream)
        })
    }
}
