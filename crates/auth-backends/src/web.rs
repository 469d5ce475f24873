//! The HTTP client for identity providers and authorization services.
//!
//! Requests run on blocking threads. Each client has its own limit on them, so a service that hangs
//! cannot take the threads of another service or of the storage. Redirects are not followed.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use rustls::pki_types::CertificateDer;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

const CONCURRENCY: usize = 16;
const BODY_BYTES_MAX: u64 = 1 << 20;
/// All characters except the unreserved ones of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// An absolute `http` or `https` URL. It is shown without its credentials and query.
#[derive(Clone)]
pub(crate) struct Url(Uri);

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let is_web = |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https"));
        let uri = text.parse().ok().filter(is_web);
        uri.map(Self)
            .ok_or_else(|| "expected a URL that starts with http:// or https://".to_owned())
    }

    /// Parses a URL whose responses cannot be forged on the network.
    pub(crate) fn parse_secure(text: &str) -> Result<Self, String> {
        let url = Self::parse(text)?;
        let host = url.0.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        if url.0.scheme_str() == Some("https") || is_local {
            return Ok(url);
        }
        Err(format!(
            "{url} must use https, unless it is on the loopback interface"
        ))
    }

    /// Returns the complete URL with further parameters in its query.
    pub(crate) fn with_query(&self, form: &Form) -> String {
        let separator = match self.0.query() {
            _ if form.0.is_empty() => "",
            Some(_) => "&",
            None => "?",
        };
        format!("{}{separator}{}", self.0, form.0)
    }

    /// Returns the scheme, host and port.
    pub(crate) fn origin(&self) -> String {
        let authority = self
            .0
            .authority()
            .map_or("", |authority| authority.as_str());
        let host = authority.rsplit('@').next().unwrap_or_default();
        format!("{}://{host}", self.0.scheme_str().unwrap_or_default())
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin(), self.0.path())
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Encoded parameters for a query or a request body.
#[derive(Default)]
pub(crate) struct Form(String);

impl Form {
    pub(crate) fn with(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let separator = if self.0.is_empty() { "" } else { "&" };
        self.0 += &format!(
            "{separator}{}={}",
            encode(name.as_bytes()),
            encode(value.as_ref())
        );
        self
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

pub(crate) fn encode(bytes: &[u8]) -> String {
    percent_encode(bytes, ESCAPED).to_string()
}

/// A response of any status.
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct WebClient {
    agent: ureq::Agent,
    permits: Arc<Semaphore>,
    timeout: Duration,
}

impl WebClient {
    pub(crate) fn new(roots: &[CertificateDer<'_>], timeout: Duration) -> Self {
        let roots = roots
            .iter()
            .map(|root| Certificate::from_der(root).to_owned());
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .root_certs(RootCerts::Specific(Arc::new(roots.collect())));
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(timeout))
            .http_status_as_error(false)
            .max_redirects(0)
            .max_idle_connections(CONCURRENCY)
            .max_idle_connections_per_host(CONCURRENCY)
            .proxy(None)
            .tls_config(tls.build());
        Self {
            agent: config.build().into(),
            permits: Arc::new(Semaphore::new(CONCURRENCY)),
            timeout,
        }
    }

    pub(crate) async fn get(&self, url: &Url, query: &Form) -> Result<Response, String> {
        let request = self.agent.get(url.with_query(query));
        self.run(url, move || request.call()).await
    }

    pub(crate) async fn post(
        &self,
        url: &Url,
        form: &Form,
        header: Option<(&str, String)>,
    ) -> Result<Response, String> {
        let request = self.agent.post(url.0.clone());
        let mut request = request.content_type("application/x-www-form-urlencoded");
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let body = form.0.clone();
        self.run(url, move || request.send(body)).await
    }

    async fn run(
        &self,
        url: &Url,
        send: impl FnOnce() -> Result<ureq::http::Response<ureq::Body>, ureq::Error> + Send + 'static,
    ) -> Result<Response, String> {
        let exchange = async {
            let permit = self.permits.clone().acquire_owned().await;
            let task = tokio::task::spawn_blocking(move || {
                // The permit lasts as long as the thread is busy, even if the caller has left.
                let _permit = permit;
                let mut response = send()?;
                let body = response
                    .body_mut()
                    .with_config()
                    .limit(BODY_BYTES_MAX)
                    .read_to_vec()?;
                let status = response.status().as_u16();
                Ok::<_, ureq::Error>(Response { status, body })
            });
            task.await
        };
        let cause = match tokio::time::timeout(self.timeout, exchange).await {
            Ok(Ok(Ok(response))) => return Ok(response),
            Err(_) | Ok(Ok(Err(ureq::Error::Timeout(_)))) => {
                format!("no response within {} ms", self.timeout.as_millis())
            }
            // This error would show the query, which may contain a password.
            Ok(Ok(Err(ureq::Error::BadUri(_)))) => "invalid URL".to_owned(),
            Ok(Ok(Err(error))) => error.to_string(),
            Ok(Err(error)) => error.to_string(),
        };
        Err(format!("request to {url} failed: {cause}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_shown_without_secrets() {
        let url = Url::parse("https://me:secret@example.org:8443/user?key=secret").unwrap();
        assert_eq!(format!("{url:?}"), "https://example.org:8443/user");
        let query = Form::default().with("username", "a&b=c d");
        assert!(
            url.with_query(&query)
                .ends_with("?key=secret&username=a%26b%3Dc%20d")
        );
    }

    #[test]
    fn provider_needs_tls_unless_local() {
        for (url, expected) in [
            ("https://example.org", true),
            ("http://127.0.0.1:1/", true),
            ("http://[::1]:1/", true),
            ("http://example.org", false),
            ("http://localhost@example.org", false),
            ("javascript://localhost/", false),
        ] {
            assert_eq!(Url::parse_secure(url).is_ok(), expected, "{url}");
        }
    }
}
