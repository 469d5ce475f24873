//! A minimal client for the nodes' HTTP API, which makes one request per connection.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::Value;

/// `guest:guest` in Base64.
const CREDENTIALS: &str = "Z3Vlc3Q6Z3Vlc3Q=";
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// A response of the HTTP API.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The body, or null if it is not JSON.
    pub body: Value,
}

/// Sends a request as `guest`. A `body` of null is omitted.
pub fn request(
    address: SocketAddr,
    (method, path): (&str, &str),
    body: &Value,
    timeout: Duration,
) -> Result<Response> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    // HTTP/1.0 rules out a chunked response.
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\nAuthorization: Basic {CREDENTIALS}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let mut text = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut text)?;
    let (head, body) = text.split_once("\r\n\r\n").context("truncated response")?;
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    Ok(Response {
        status: status.context("response has no status code")?,
        body: serde_json::from_str(body).unwrap_or_default(),
    })
}
