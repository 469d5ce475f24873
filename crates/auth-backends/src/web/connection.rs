//! An HTTP/1.1 connection. One request runs at a time, and the caller limits its duration.

use super::{Form, Url};
use crate::tcp::{self, Stream};
use futures::FutureExt as _;
use futures::future::Fuse;
use http_body_util::BodyExt as _;
use hyper::client::conn::http1;
use hyper::header;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::error::Error as _;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio_rustls::TlsConnector;

const BODY_BYTES_MAX: usize = 1 << 20;
const HEAD_BYTES_MAX: usize = 64 * 1024;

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

impl From<hyper::Error> for WebError {
    fn from(error: hyper::Error) -> Self {
        match error
            .source()
            .and_then(|cause| cause.downcast_ref::<io::Error>())
        {
            _ if error.is_parse_too_large() => Self::TooLarge,
            _ if error.is_parse() => Self::Malformed,
            Some(cause)
                if ![UnexpectedEof, ConnectionReset, BrokenPipe].contains(&cause.kind()) =>
            {
                Self::Io(io::Error::new(cause.kind(), cause.to_string()))
            }
            Some(_) | None => Self::Closed,
        }
    }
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

    fn encode(&self) -> Option<hyper::Request<String>> {
        let body = self.form.map_or("", Form::as_str);
        let mut request = hyper::Request::builder()
            .uri(self.url.0.path_and_query()?.to_string())
            .header(header::HOST, self.url.host_header())
            .header(header::ACCEPT, "*/*")
            .header(header::USER_AGENT, "Warren");
        if self.form.is_some() {
            request = request
                .method(hyper::Method::POST)
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
                .header(header::CONTENT_LENGTH, body.len());
        }
        if let Some((name, value)) = &self.header {
            request = request.header(*name, value);
        }
        if let Some(login) = self.url.authorization()
            && !request.headers_ref()?.contains_key(header::AUTHORIZATION)
        {
            request = request.header(header::AUTHORIZATION, login);
        }
        request.body(body.to_owned()).ok()
    }
}

pub(super) struct Connection {
    sender: http1::SendRequest<String>,
    /// Does the I/O. It has no task of its own, so that dropping it closes the socket at once.
    driver: Fuse<http1::Connection<TokioIo<Box<dyn Stream>>, String>>,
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
        Self::over(stream).await
    }

    async fn over(stream: Box<dyn Stream>) -> Result<Self, WebError> {
        let (sender, driver) = http1::Builder::new()
            .max_buf_size(HEAD_BYTES_MAX)
            .handshake(TokioIo::new(stream))
            .await?;
        let driver = driver.fuse();
        Ok(Self { sender, driver })
    }

    /// Returns false if the service has closed the connection, or has sent anything unrequested.
    pub(super) fn is_reusable(&mut self) -> bool {
        (&mut self.driver).now_or_never().is_none() && self.sender.is_ready()
    }

    /// Sends a request and reads its response. After an error, the connection must be dropped.
    pub(super) async fn exchange(&mut self, request: &Request<'_>) -> Result<Response, WebError> {
        let request = request.encode().ok_or(WebError::InvalidRequest)?;
        let head = self.sender.send_request(request);
        let mut response = std::pin::pin!(async { read_response(head.await?).await });
        tokio::select! {
            biased;
            result = &mut response => result,
            // The driver has passed its last bytes, or its error, on to the response.
            _ = &mut self.driver => response.await,
        }
    }
}

async fn read_response(
    response: hyper::Response<hyper::body::Incoming>,
) -> Result<Response, WebError> {
    let (head, mut frames) = response.into_parts();
    let framing = [header::CONTENT_LENGTH, header::TRANSFER_ENCODING];
    let ends_at_close = !framing.iter().any(|name| head.headers.contains_key(name));
    let mut body = Vec::new();
    while let Some(frame) = frames.frame().await {
        match frame.map_err(WebError::from) {
            Ok(frame) => body.extend_from_slice(&frame.into_data().unwrap_or_default()),
            // Many servers end TLS without a closing alert, which appears as an unexpected end.
            Err(WebError::Closed) if ends_at_close => break,
            Err(_) => return Err(WebError::Malformed),
        }
        if body.len() > BODY_BYTES_MAX {
            return Err(WebError::TooLarge);
        }
    }
    let location = head.headers.get(header::LOCATION);
    Ok(Response {
        status: head.status.as_u16(),
        body,
        location: location.and_then(|value| Some(value.to_str().ok()?.to_owned())),
    })
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connection")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, ReadBuf};

    const CHUNKED: &str =
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nal\r\n3\r\nlow\r\n0\r\n\r\n";
    const SIZED: &str = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nallow";
    const UNTIL_CLOSE: &str = "HTTP/1.0 200 OK\r\n\r\nallow";

    /// The state of the stream after the response.
    #[derive(Clone, Copy)]
    enum End {
        Open,
        Closed,
        /// TLS ends without a closing alert.
        Cut,
    }

    impl AsyncRead for End {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            match *self {
                Self::Open => Poll::Pending,
                Self::Closed => Poll::Ready(Ok(())),
                Self::Cut => Poll::Ready(Err(UnexpectedEof.into())),
            }
        }
    }

    /// Returns the body of a response that arrives in pieces, and whether the connection is reusable.
    async fn receive(response: &[u8], piece: usize, end: End) -> Result<(Vec<u8>, bool), WebError> {
        let (reader, mut writer) = tokio::io::duplex(piece);
        let (mut requests, request_writer) = tokio::io::duplex(1000);
        let response = response.to_vec();
        tokio::spawn(async move {
            requests.read_u8().await?;
            writer.write_all(&response).await
        });
        let stream = tokio::io::join(reader.chain(end), request_writer);
        let mut connection = Connection::over(Box::new(stream)).await?;
        let request = Request::get(Url::parse("http://service.test/").unwrap());
        let response = connection.exchange(&request).await?;
        Ok((response.body, connection.is_reusable()))
    }

    #[test]
    fn credentials_move_from_url_to_header() {
        let own = Some(("authorization", "Bearer t".to_owned()));
        for (url, header, target, host, logins) in [
            ("http://a?q", None, "/?q", "a", &[][..]),
            (
                "https://u:p%40@a:443/x",
                None,
                "/x",
                "a",
                &["Basic dTpwQA=="],
            ),
            ("http://u@[::1]:81", None, "/", "[::1]:81", &["Basic dTo="]),
            ("http://u:p@a/", own, "/", "a", &["Bearer t"]),
        ] {
            let request = Request {
                header,
                ..Request::get(Url::parse(url).unwrap())
            };
            let request = request.encode().unwrap();
            assert_eq!(request.uri().to_string(), target);
            assert_eq!(request.headers()[header::HOST], host);
            let sent = Vec::from_iter(request.headers().get_all(header::AUTHORIZATION));
            assert_eq!(sent, logins, "{url}");
        }
    }

    #[tokio::test]
    async fn body_is_read_in_every_framing() {
        let after_hints = format!("HTTP/1.1 103 Early Hints\r\n\r\n{SIZED}");
        let last = SIZED.replace("OK", "OK\r\nconnection: close");
        for (response, end, is_reusable) in [
            (SIZED, End::Open, true),
            (SIZED, End::Cut, false),
            (CHUNKED, End::Open, true),
            (&after_hints, End::Open, true),
            (&last, End::Open, false),
            (UNTIL_CLOSE, End::Closed, false),
            (UNTIL_CLOSE, End::Cut, false),
        ] {
            for piece in [1, 7, 1000] {
                let received = receive(response.as_bytes(), piece, end).await.unwrap();
                assert_eq!(received, (b"allow".to_vec(), is_reusable), "{response}");
            }
        }
        let (_, is_reusable) = receive(SIZED.repeat(2).as_bytes(), 1000, End::Open)
            .await
            .unwrap();
        assert!(!is_reusable, "a second response was not requested");
    }

    #[tokio::test]
    async fn damaged_response_is_an_error_and_never_a_panic() {
        for response in [SIZED, CHUNKED].map(str::as_bytes) {
            for at in 0..response.len() {
                for end in [End::Closed, End::Cut] {
                    assert!(receive(&response[..at], 1000, end).await.is_err());
                }
                for byte in [0, b'\n', b'\r', b'0', b'f', b';', 0xff] {
                    let mut damaged = response.to_vec();
                    damaged[at] = byte;
                    let received = receive(&damaged, 1000, End::Closed).await;
                    assert!(received.map_or(0, |(body, _)| body.len()) < response.len());
                }
            }
        }
        for head in ["HTTP/1.0 200 OK\r\n\r\n", "HTTP/1.0 200 OK\r\nx: "] {
            let endless = head.to_owned() + &"a".repeat(BODY_BYTES_MAX + 1);
            let received = receive(endless.as_bytes(), 1 << 16, End::Closed).await;
            assert!(matches!(received, Err(WebError::TooLarge)));
        }
    }
}
