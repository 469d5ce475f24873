//! Tests of the TCP listener with clients that send HTTP, another protocol, or an incomplete
//! request.

use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(10);

async fn serve() -> (SocketAddr, tokio::task::JoinHandle<()>) {
    let api = crate::common::ready().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (
        address,
        tokio::spawn(warren_management::serve(api.node, listener)),
    )
}

/// Sends `bytes` and returns everything received until the server closes the connection.
async fn send_raw(address: SocketAddr, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    let mut response = Vec::new();
    let read = timeout(TIMEOUT, stream.read_to_end(&mut response))
        .await
        .expect("the connection is closed");
    // A reset also counts as a close, because the server closes without reading the remaining
    // input.
    if let Err(error) = read {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn listener_serves_http_and_passes_peer_address() {
    let (address, serving) = serve().await;
    let health = send_raw(
        address,
        b"GET /api/health HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n",
    )
    .await;
    assert!(
        health.starts_with("HTTP/1.1 200") && health.ends_with("{\"status\":\"ok\"}"),
        "{health}"
    );
    // Guest may log in from loopback only.
    let whoami = send_raw(address, b"GET /api/whoami HTTP/1.1\r\nhost: x\r\nauthorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\nconnection: close\r\n\r\n").await;
    assert!(whoami.contains("\"administrator\""), "{whoami}");
    serving.abort();
    let _ = serving.await;
    assert!(
        TcpStream::connect(address).await.is_err(),
        "dropping the server future closes the port"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn non_http_input_is_rejected_and_connection_closed() {
    let (address, _serving) = serve().await;
    let tls_hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\0\0\0\0\0\0\0\0\0\0\r\n\r\n";
    for garbage in [
        &b"AMQP\x00\x00\x09\x01\r\n\r\n"[..],
        b"\x00\xff\x00\xff\r\n\r\n",
        tls_hello,
        b"GET / HTTP/9.9\r\n\r\n",
    ] {
        let response = send_raw(address, garbage).await;
        assert!(
            response.is_empty() || response.starts_with("HTTP/1.1 400"),
            "{garbage:?}: {response}"
        );
    }
    let mut huge = b"GET /api/health HTTP/1.1\r\nx: ".to_vec();
    huge.resize(100_000, b'a');
    assert!(
        send_raw(address, &huge).await.starts_with("HTTP/1.1 431"),
        "the header size is limited"
    );
    let health = send_raw(address, b"GET /api/health HTTP/1.0\r\n\r\n").await;
    assert!(
        health.contains(" 200 "),
        "other clients are still served: {health}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_request_headers_time_out() {
    let (address, _serving) = serve().await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"GET /api/health HT").await.unwrap();
    let mut response = Vec::new();
    let _ = timeout(Duration::from_secs(30), stream.read_to_end(&mut response))
        .await
        .expect("the connection is closed");
    assert!(!String::from_utf8_lossy(&response).contains(" 200 "));
}
