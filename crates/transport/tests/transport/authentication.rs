//! Tests that a peer without a node certificate, or with another node's, is refused and cannot lock
//! out real nodes.

use crate::common::{Ca, Node, config, until};
use quinn::{Connecting, Endpoint, crypto::rustls::QuicClientConfig};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::net::UdpSocket;
use warren_certificates::KeyUsage::{self, ClientAuth, ServerAuth};
use warren_transport::{SERVER_NAME, Tls};

/// Creates an endpoint that dials like a node, with a certificate for the given names and key
/// usages.
fn foreign_endpoint(ca: &Ca, names: &[&str], uses: &[KeyUsage]) -> Endpoint {
    let (certificate, key) = ca.issue_for(names, uses);
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(ca.pem().as_bytes()).unwrap())
        .unwrap();
    let mut tls =
        rustls::ClientConfig::builder_with_provider(Arc::new(warren_transport::crypto_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()],
                PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
            )
            .unwrap();
    tls.alpn_protocols = vec![b"warren/1".to_vec()];
    let mut endpoint = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let quic = QuicClientConfig::try_from(tls).unwrap();
    endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(quic)));
    endpoint
}

/// Starts a handshake through a relay that forwards only the first `after` responses from the node,
/// and returns when the next response arrives. The handshake stays stalled until the returned
/// values are dropped.
async fn stall_handshake(
    stranger: &Endpoint,
    node: SocketAddr,
    after: usize,
) -> (UdpSocket, Connecting) {
    let relay = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let dialling = stranger
        .connect(relay.local_addr().unwrap(), SERVER_NAME)
        .unwrap();
    let (mut datagram, mut responses, mut dialler) = (vec![0; 65_536], 0, node);
    loop {
        let (len, from) = relay.recv_from(&mut datagram).await.unwrap();
        let to = if from != node {
            dialler = from;
            node
        } else if responses == after {
            return (relay, dialling);
        } else {
            responses += 1;
            dialler
        };
        relay.send_to(&datagram[..len], to).await.unwrap();
    }
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_real_node() {
    let ca = Ca::new();
    let mut config_a = config(ca.tls("a"), "a", 1, vec![]);
    // Prevent stalled handshakes from timing out during the test.
    config_a.idle_timeout = Duration::from_secs(60);
    config_a.limits.handshakes_max = 8;
    let a = Node::start(config_a).await;
    let stranger = foreign_endpoint(&ca, &["alice"], &[ClientAuth]);
    let mut stalled = Vec::new();
    // With 0 responses the dialler never validates its address. With 1 it completes the retry and
    // then stalls.
    for after in [0, 1] {
        for _ in 0..10 {
            stalled.push(stall_handshake(&stranger, a.transport.local_address(), after).await);
        }
    }
    let b = Node::start(config(ca.tls("b"), "b", 2, vec![a.peer()])).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
}

#[tokio::test]
async fn first_response_to_dialler_is_retry() {
    /// The bits in a packet's first byte that indicate a long header of type Retry (RFC 9000,
    /// 17.2.5).
    const RETRY: u8 = 0b1011_0000;
    let ca = Ca::new();
    let a = Node::start(config(ca.tls("a"), "a", 1, vec![])).await;
    let (stranger, node) = (
        foreign_endpoint(&ca, &["alice"], &[ClientAuth]),
        a.transport.local_address(),
    );
    let relay = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let _dialling = stranger.connect(relay.local_addr().unwrap(), SERVER_NAME);
    let mut datagram = vec![0; 65_536];
    loop {
        let (len, from) = relay.recv_from(&mut datagram).await.unwrap();
        if from == node {
            break;
        }
        relay.send_to(&datagram[..len], node).await.unwrap();
    }
    assert_eq!(datagram[0] & RETRY, RETRY);
}

#[tokio::test]
async fn non_node_certificate_from_cluster_ca_is_refused() {
    let ca = Ca::new();
    let a = Node::start(config(ca.tls("a"), "a", 1, vec![])).await;
    for (names, expected) in [
        (&["alice"][..], "lacks the DNS name \"warren-node\""),
        (&[], "lacks the DNS name \"warren-node\""),
        (&[SERVER_NAME, "b"], "for clients only"),
    ] {
        let stranger = foreign_endpoint(&ca, names, &[ClientAuth]);
        let dialling = stranger.connect(a.transport.local_address(), SERVER_NAME);
        let connection = dialling.unwrap().await.unwrap();
        let closed = connection.closed().await.to_string();
        assert!(closed.contains(expected), "{closed}");
    }
}

#[tokio::test]
async fn node_certificate_is_valid_only_for_its_name() {
    let ca = Ca::new();
    // The node with the greater name dials, so "b" requests a dial-back and "d" dials.
    let c = Node::start(config(ca.tls("c"), "c", 3, vec![])).await;
    for name in ["b", "d"] {
        let other = config(ca.tls("colleague"), name, 2, vec![c.peer()]);
        let other = Node::start(other).await;
        until("it is refused", || !other.log.refusals().is_empty()).await;
        let reason = &other.log.refusals()[0];
        assert!(
            reason.contains(&format!("{name:?}")) && reason.contains("\"colleague\""),
            "{reason}"
        );
    }
    // The connecting side also checks the name in the acceptor's certificate.
    let posing = Node::start(config(ca.tls("colleague"), "a", 4, vec![])).await;
    c.transport.set_peers(vec![posing.peer()]);
    until("it is refused", || !c.log.refusals().is_empty()).await;
    assert!(c.log.refusals()[0].contains("\"colleague\""));
    assert_eq!(c.log.ups(), 0);
}

/// A node may be named after an IP address, which its certificate then lists as an IP address.
#[tokio::test]
async fn node_name_may_be_ip_address() {
    let ca = Ca::new();
    let a = Node::start(config(ca.tls("10.0.0.1"), "10.0.0.1", 1, vec![])).await;
    // Node b checks the name in a's certificate.
    let b = Node::start(config(ca.tls("b"), "b", 2, vec![a.peer()])).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
}

#[tokio::test]
async fn nameless_certificate_is_accepted_only_without_name_check() {
    let ca = Ca::new();
    let any_node = || {
        let (certificate, key) = ca.issue_for(&[SERVER_NAME], &[ServerAuth, ClientAuth]);
        Tls::from_pem(certificate.as_bytes(), key.as_bytes(), ca.pem().as_bytes()).unwrap()
    };
    let a = Node::start(config(any_node().with_any_name(), "a", 1, vec![])).await;
    let b = config(any_node().with_any_name(), "b", 2, vec![a.peer()]);
    let b = Node::start(b).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    // A node that already has a named certificate must also disable the check to link with the
    // others.
    let c = Node::start(config(ca.tls("c"), "c", 3, vec![a.peer()])).await;
    until("a is refused", || !c.log.refusals().is_empty()).await;
    c.transport.shutdown().await;
    let tls = ca.tls("c").with_any_name();
    let c = Node::start(config(tls, "c", 3, vec![a.peer()])).await;
    until("both are linked", || a.is_linked(&c) && c.is_linked(&a)).await;
}
