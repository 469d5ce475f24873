//! The URLs of services, and the parameters of requests.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::fmt;
use std::net::IpAddr;

/// All characters except the unreserved ones of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// An absolute `http` or `https` URL. It is shown without its credentials and query.
#[derive(Clone)]
pub(crate) struct Url(pub(super) Uri);

/// Why a text is not an acceptable [`Url`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum UrlError {
    #[error("expected a URL that starts with http:// or https://")]
    NotHttp,
    #[error("{0} must use https, unless it is on the loopback interface")]
    Insecure(Url),
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Self, UrlError> {
        let is_web = |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https"));
        let uri = text.parse().ok().filter(is_web);
        uri.map(Self).ok_or(UrlError::NotHttp)
    }

    /// Parses a URL whose responses cannot be forged on the network.
    pub(crate) fn parse_secure(text: &str) -> Result<Self, UrlError> {
        let url = Self::parse(text)?;
        if url.is_secure() {
            return Ok(url);
        }
        Err(UrlError::Insecure(url))
    }

    fn is_secure(&self) -> bool {
        let is_loopback = self.host().parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        self.is_https() || is_loopback || self.host() == "localhost"
    }

    pub(super) fn is_https(&self) -> bool {
        self.0.scheme_str() == Some("https")
    }

    pub(super) fn host(&self) -> &str {
        self.0.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    pub(super) fn port(&self) -> u16 {
        self.0.port_u16().unwrap_or(self.default_port())
    }

    fn default_port(&self) -> u16 {
        if self.is_https() { 443 } else { 80 }
    }

    /// Returns the value of the `Host` header.
    pub(super) fn host_header(&self) -> String {
        let host = self.0.host().unwrap_or_default();
        match self.port() {
            port if port == self.default_port() => host.to_owned(),
            port => format!("{host}:{port}"),
        }
    }

    /// Returns the value of the `Authorization` header, if the URL has credentials.
    pub(super) fn authorization(&self) -> Option<String> {
        let (login, _) = self.0.authority()?.as_str().rsplit_once('@')?;
        let separator = if login.contains(':') { "" } else { ":" };
        let login = Vec::from_iter(percent_decode_str(login).chain(separator.bytes()));
        Some(format!("Basic {}", BASE64_STANDARD.encode(login)))
    }

    /// Resolves the `Location` of a redirect. Returns `None` if it is invalid, or if its responses
    /// would be easier to forge than those of this URL.
    pub(super) fn redirect(&self, location: &str) -> Option<Self> {
        let (scheme, authority, path) = (self.0.scheme_str()?, self.0.authority()?, self.0.path());
        let first_segment = location.split(['/', '?', '#']).next().unwrap_or_default();
        let target = match location.as_bytes() {
            _ if first_segment.contains(':') => location.to_owned(),
            [b'/', b'/', ..] => format!("{scheme}:{location}"),
            [b'/', ..] => format!("{scheme}://{authority}{location}"),
            [b'?', ..] => format!("{scheme}://{authority}{path}{location}"),
            _ => {
                let (directory, _) = path.rsplit_once('/')?;
                format!("{scheme}://{authority}{directory}/{location}")
            }
        };
        let target = Self::parse(&target).ok()?;
        let protection = |url: &Self| (url.is_https(), url.is_secure());
        (protection(&target) >= protection(self)).then_some(target)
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
#[derive(Clone, Default)]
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

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

pub(crate) fn encode(bytes: &[u8]) -> String {
    percent_encode(bytes, ESCAPED).to_string()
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

    #[test]
    fn redirect_is_resolved_and_never_less_secure() {
        for (from, location, expected) in [
            ("https://a/x/keys?q", "keys/", Some("https://a/x/keys/")),
            ("https://u:p@a/x", "/y?z=a:b", Some("https://u:p@a/y?z=a:b")),
            ("https://u:p@a/x", "//b/y", Some("https://b/y")),
            ("https://a/x?q", "?r", Some("https://a/x?r")),
            ("http://a/x", "https://b/", Some("https://b/")),
            ("http://a/x", "http://b/", Some("http://b/")),
            ("https://a/x", "http://a/x", None),
            ("https://a/x", "http://127.0.0.1/x", None),
            ("http://127.0.0.1/x", "http://a/x", None),
            ("http://a/x", "ftp://a/x", None),
        ] {
            let target = Url::parse(from).unwrap().redirect(location);
            let target = target.map(|url| url.0.to_string());
            assert_eq!(target.as_deref(), expected, "{location}");
        }
    }
}
