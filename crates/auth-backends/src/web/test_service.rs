//! A scripted HTTP service on loopback, for unit tests.

use super::{Url, WebClient};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

pub(crate) struct TestService {
    address: SocketAddr,
    requests: Arc<Mutex<Vec<String>>>,
}

impl TestService {
    /// `respond` gets the request as `METHOD TARGET BODY`, and the number of earlier requests on its
    /// connection. It returns the response, or `None` to close the connection.
    pub(crate) fn start(
        respond: impl Fn(&str, usize) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let service = Self {
            address: listener.local_addr().unwrap(),
            requests: Arc::default(),
        };
        let listener = TcpListener::from_std(listener).unwrap();
        let (requests, respond) = (service.requests.clone(), Arc::new(respond));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (requests, respond) = (requests.clone(), respond.clone());
                tokio::spawn(async move {
                    let (mut stream, mut served) = (BufReader::new(stream), 0);
                    while let Some(request) = read_request(&mut stream).await {
                        requests.lock().push(request.clone());
                        let Some(response) = respond(&request, served) else {
                            return;
                        };
                        stream.write_all(response.as_bytes()).await.unwrap();
                        served += 1;
                    }
                });
            }
        });
        service
    }

    pub(crate) fn url(&self, path: &str) -> Url {
        Url::parse(&format!("http://{}{path}", self.address)).unwrap()
    }

    pub(crate) fn requests(&self) -> Vec<String> {
        self.requests.lock().clone()
    }
}

async fn read_request(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).await.ok().filter(|n| *n > 0)?;
    }
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body).await.ok()?;
    let (start, _) = head.split_once(" HTTP/1.1")?;
    Some(format!("{start} {}", String::from_utf8_lossy(&body)))
}

pub(crate) fn response(status: u16, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {status} Status\r\ncontent-length: {length}\r\n\r\n{body}")
}

pub(crate) fn client() -> WebClient {
    let tls = crate::trust::client_config(Path::new(""), None).unwrap();
    WebClient::new(tls, 4, Duration::from_secs(60))
}
