//! Tests of name resolution, with an injected resolver.

use crate::common::{Ca, Node, config, until};
use futures::future::{BoxFuture, FutureExt};
use quinn::{AsyncUdpSocket, Runtime};
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use warren_transport::{Network, PeerAddress, TokioNetwork};

/// Longer than the default handshake timeout of 3 s.
const LOOKUP_DELAY: Duration = Duration::from_millis(3_200);

/// Resolves every name to one address, as late as a resolver whose first server is down.
struct SlowResolver {
    network: TokioNetwork,
    answer: SocketAddr,
}

impl Network for SlowResolver {
    fn bind_udp(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Arc<dyn AsyncUdpSocket>>> {
        self.network.bind_udp(address)
    }

    fn runtime(&self) -> Arc<dyn Runtime> {
        self.network.runtime()
    }

    fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        let delay = tokio::time::sleep(LOOKUP_DELAY);
        delay.map(|()| Ok(vec![self.answer])).boxed()
    }
}

#[tokio::test]
async fn link_is_established_after_slow_lookup() {
    let ca = Ca::new();
    let a = Node::start(config(ca.tls("a"), "a", 1, vec![])).await;
    let resolver = Arc::new(SlowResolver {
        network: TokioNetwork::default(),
        answer: a.transport.local_address(),
    });
    let peer = PeerAddress {
        name: "a".into(),
        address: "a.invalid:7671".into(),
    };
    let b = Node::start_on(config(ca.tls("b"), "b", 2, vec![peer]), resolver).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
}
