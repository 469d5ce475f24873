//! An HTTP/1.1 connection. One request runs at a time, and the caller limits its duration.

use super::{Form, Url};
use crate::tcp::{self, Stream};
use futures::FutureExt as _;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;
use ureq_proto::client::state::{RecvBody, RecvResponse};
use ureq_proto::client::{Call, RecvBodyResult, RecvResponseResult, SendRequestResult};
use ureq_proto::http::{self, header};

/// Maximum size of a response, with its headers.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the headers, which are parsed again after each read.
const HEAD_BYTES_MAX: usize = 64 * 1024;
const READ_BYTES: usize = 4096;

/// The reason why a request has no response. It never shows the query, which may hold a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum WebError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the service closed the connection without responding")]
    Closed,
    #[error("no response within {} ms", .0.as_millis())]
    TimedOut(Duration),
    #[error("invalid URL")]
    InvalidUrl,
    #[error("the request cannot be encoded")]
    InvalidRequest,
    #[error("the response is incomplete or not valid HTTP")]
    Malformed,
    #[error("the response is too large")]
    TooLarge,
    #[error("the service redirects to an invalid or less secure URL")]
    UnsafeRedirect,
    #[error("the service redirects the form to {0}; configure that URL instead")]
    FormRedirected(String),
    #[error("too many redirects")]
    TooManyRedirects,
}

/// A POST if it has a form, and otherwise a GET.
pub(super) struct Request<'a> {
    pub(super) url: Url,
    pub(super) form: Option<&'a Form>,
    pub(super) header: Option<(&'static str, String)>,
}

/// A response of any status.
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
    pub(super) location: Option<String>,
}

impl Request<'_> {
    pub(super) fn get(url: Url) -> Self {
        Self {
            url,
            form: None,
            header: None,
        }
    }

    /// Returns the request's bytes, and the parser for its response.
    fn encode(&self) -> Option<(Vec<u8>, Call<RecvResponse>)> {
        let (url, body) = (&self.url.0, self.form.map(Form::as_bytes));
        let mut request = match body {
            Some(body) => http::Request::post(url)
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
                .header(header::CONTENT_LENGTH, body.len()),
            None => http::Request::get(url),
        };
        if let Some((name, value)) = &self.header {
            request = request.header(*name, value);
        }
        let request = request.header(header::ACCEPT, "*/*");
        let request = request.header(header::USER_AGENT, "Warren").body(()).ok()?;
        let mut call = Call::new(request).ok()?.proceed();
        // Credentials in the URL are sent in base64.
        let header_bytes = self.header.as_ref().map_or(0, |(_, value)| value.len());
        let mut bytes = vec![0; 512 + 2 * url.to_string().len() + header_bytes];
        let length = call.write(&mut bytes).ok()?;
        bytes.truncate(length);
        let call = match call.proceed().ok()?? {
            SendRequestResult::RecvResponse(call) => call,
            SendRequestResult::SendBody(mut call) => {
                bytes.extend_from_slice(body?);
                call.consume_direct_write(body?.len()).ok()?;
                call.proceed()?
            }
            SendRequestResult::Await100(_) => return None,
        };
        Some((bytes, call))
    }
}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
    must_close: bool,
}

/// The bytes of one response.
#[derive(Default)]
struct Input {
    unparsed: Vec<u8>,
    received: usize,
}

impl Connection {
    pub(super) async fn open(url: &Url, tls: &Arc<ClientConfig>) -> Result<Self, WebError> {
        let mut stream: Box<dyn Stream> = Box::new(tcp::connect(url.host(), url.port()).await?);
        if url.is_https() {
            let name = ServerName::try_from(url.host().to_owned()).map_err(io::Error::other)?;
            stream = Box::new(
                TlsConnector::from(tls.clone())
                    .connect(name, stream)
                    .await?,
            );
        }
        Ok(Self {
            stream,
            must_close: false,
        })
    }

    /// Returns false if the service has closed the connection, or has sent anything unrequested.
    pub(super) fn is_reusable(&mut self) -> bool {
        !self.must_close && self.stream.read(&mut [0]).now_or_never().is_none()
    }

    /// Sends a request and reads its response. After an error, the connection must be dropped.
    pub(super) async fn exchange(&mut self, request: &Request<'_>) -> Result<Response, WebError> {
        let (bytes, mut call) = request.encode().ok_or(WebError::InvalidRequest)?;
        if self.stream.write_all(&bytes).await.is_err() || self.stream.flush().await.is_err() {
            return Err(WebError::Closed);
        }
        let mut input = Input::default();
        let head = self.read_head(&mut call, &mut input).await?;
        let mut body = Vec::new();
        let end = match call.proceed().ok_or(WebError::Malformed)? {
            RecvResponseResult::RecvBody(call) => {
                self.read_body(call, &mut input, &mut body).await?
            }
            RecvResponseResult::Redirect(call) => RecvBodyResult::Redirect(call),
            RecvResponseResult::Cleanup(call) => RecvBodyResult::Cleanup(call),
        };
        // Surplus bytes must not pass for the response to another user's request.
        self.must_close = !input.unparsed.is_empty()
            || match end {
                RecvBodyResult::Redirect(call) => call.must_close_connection(),
                RecvBodyResult::Cleanup(call) => call.must_close_connection(),
            };
        let location = head.headers().get(header::LOCATION);
        Ok(Response {
            status: head.status().as_u16(),
            body,
            location: location.and_then(|value| Some(value.to_str().ok()?.to_owned())),
        })
    }

    async fn read_head(
        &mut self,
        call: &mut Call<RecvResponse>,
        input: &mut Input,
    ) -> Result<http::Response<()>, WebError> {
        loop {
            let parsed = call.try_response(&input.unparsed, false);
            let (used, head) = parsed.map_err(|_| WebError::Malformed)?;
            input.unparsed.drain(..used);
            if let Some(head) = head {
                return Ok(head);
            }
            if input.received > HEAD_BYTES_MAX {
                return Err(WebError::TooLarge);
            }
            if used == 0 && !self.fill(input).await? {
                return Err(match input.received {
                    0 => WebError::Closed,
                    _ => WebError::Malformed,
                });
            }
        }
    }

    async fn read_body(
        &mut self,
        mut call: Call<RecvBody>,
        input: &mut Input,
        body: &mut Vec<u8>,
    ) -> Result<RecvBodyResult, WebError> {
        let ends_at_close = call.body_mode() == ureq_proto::BodyMode::CloseDelimited;
        while ends_at_close || !call.can_proceed() {
            let mut decoded = vec![0; READ_BYTES];
            let read = call.read(&input.unparsed, &mut decoded);
            let (used, length) = read.map_err(|_| WebError::Malformed)?;
            input.unparsed.drain(..used);
            body.extend_from_slice(&decoded[..length]);
            if input.unparsed.len() > HEAD_BYTES_MAX {
                return Err(WebError::TooLarge);
            }
            if used == 0 && !self.fill(input).await? {
                break;
            }
        }
        call.proceed().ok_or(WebError::Malformed)
    }

    /// Reads more of the response. Returns false if the service has closed the connection.
    async fn fill(&mut self, input: &mut Input) -> Result<bool, WebError> {
        // Many servers end TLS without a closing alert, which appears as an unexpected end.
        const CLOSED: [io::ErrorKind; 2] =
            [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset];
        input.unparsed.reserve(READ_BYTES);
        let length = match self.stream.read_buf(&mut input.unparsed).await {
            Err(error) if CLOSED.contains(&error.kind()) => 0,
            result => result?,
        };
        input.received += length;
        if input.received > RESPONSE_BYTES_MAX {
            return Err(WebError::TooLarge);
        }
        Ok(length > 0)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connection")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNKED: &str =
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nal\r\n3\r\nlow\r\n0\r\n\r\n";
    const SIZED: &str = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nallow";

    /// Returns the body of a response that arrives in pieces, and whether the connection must close.
    async fn receive(response: &[u8], piece: usize) -> Result<(Vec<u8>, bool), WebError> {
        let (reader, mut writer) = tokio::io::duplex(piece);
        let response = response.to_vec();
        tokio::spawn(async move { writer.write_all(&response).await });
        let mut connection = Connection {
            stream: Box::new(tokio::io::join(reader, tokio::io::sink())),
            must_close: false,
        };
        let request = Request::get(Url::parse("http://service.test/").unwrap());
        let response = connection.exchange(&request).await?;
        Ok((response.body, connection.must_close))
    }

    #[tokio::test]
    async fn body_is_read_in_every_framing() {
        let after_hints = format!("HTTP/1.1 103 Early Hints\r\n\r\n{SIZED}");
        for (response, must_close) in [
            (SIZED, false),
            (CHUNKED, false),
            (&after_hints, false),
            ("HTTP/1.0 200 OK\r\n\r\nallow", true),
        ] {
            for piece in [1, 7, 1000] {
                let received = receive(response.as_bytes(), piece).await.unwrap();
                assert_eq!(received, (b"allow".to_vec(), must_close), "{response}");
            }
        }
        let (_, must_close) = receive(SIZED.repeat(2).as_bytes(), 1000).await.unwrap();
        assert!(must_close, "a second response was not requested");
    }

    #[tokio::test]
    async fn damaged_response_is_an_error_and_never_a_panic() {
        for response in [SIZED, CHUNKED].map(str::as_bytes) {
            for at in 0..response.len() {
                assert!(receive(&response[..at], 1000).await.is_err());
                for byte in [0, b'\n', b'\r', b'0', b'f', b';', 0xff] {
                    let mut damaged = response.to_vec();
                    damaged[at] = byte;
                    let received = receive(&damaged, 1000).await;
                    assert!(received.map_or(0, |(body, _)| body.len()) < response.len());
                }
            }
        }
        for head in ["HTTP/1.0 200 OK\r\n\r\n", "HTTP/1.0 200 OK\r\nx: "] {
            let endless = head.to_owned() + &"a".repeat(RESPONSE_BYTES_MAX);
            let received = receive(endless.as_bytes(), 1 << 16).await;
            assert!(matches!(received, Err(WebError::TooLarge)));
        }
    }
}
