//! TLS configuration of the HTTP client, and detection of a URL with the wrong scheme.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig};

use super::MIN_TIMEOUT;
use crate::failure::Failure;

/// Record type of a TLS alert, which a TLS server sends in response to plain text.
const TLS_ALERT: u8 = 21;

/// Builds a TLS configuration that trusts only the CA in `ca`. An `https` URL requires one.
pub(super) fn tls_config(url: &str, ca: Option<&Path>) -> Result<TlsConfig, Failure> {
    match ca {
        Some(path) => read_roots(path).map(trusting),
        None if url.starts_with("https:") => Err(Failure::Config(format!(
            "{url} requires a CA; set --ca or WARREN_CA to the file with the CA that signed the nodes' certificates"
        ))),
        None => Ok(trusting(Vec::new())),
    }
}

/// Builds a TLS configuration that trusts the CAs in `ca`, or else those of the system.
pub fn public_tls_config(ca: Option<&Path>) -> Result<TlsConfig, Failure> {
    let system_roots = || {
        let found = rustls_native_certs::load_native_certs().certs;
        Ok(Vec::from_iter(
            found
                .iter()
                .map(|der| Certificate::from_der(der).to_owned()),
        ))
    };
    ca.map_or_else(system_roots, read_roots).map(trusting)
}

fn trusting(roots: Vec<Certificate<'static>>) -> TlsConfig {
    #[expect(deprecated, reason = "Warren uses ring; see the design decisions")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    TlsConfig::builder()
        .unversioned_rustls_crypto_provider(provider)
        .root_certs(RootCerts::Specific(Arc::new(roots)))
        .build()
}

fn read_roots(path: &Path) -> Result<Vec<Certificate<'static>>, Failure> {
    let unusable = |problem: String| {
        Failure::Config(format!(
            "failed to load the CA from {}: {problem}",
            path.display()
        ))
    };
    let pem = warren_text::read_pem(path).map_err(|error| unusable(error.to_string()))?;
    let mut roots = Vec::new();
    for item in ureq::tls::parse_pem(pem.as_bytes()) {
        let item = item.map_err(|error| unusable(error.to_string()))?;
        let PemItem::Certificate(certificate) = item else {
            return Err(unusable(
                "the file contains PEM items other than certificates".into(),
            ));
        };
        roots.push(certificate);
    }
    if roots.is_empty() {
        return Err(unusable("the file contains no PEM certificate".into()));
    }
    Ok(roots)
}

/// Returns an error message if `error` shows that the URL uses `http` for a TLS port, or `https`
/// for a plain one.
pub(super) fn scheme_mismatch(url: &str, error: &ureq::Error) -> Option<String> {
    use ureq::Error::{Io, Protocol};
    if let (Io(error), Some(rest)) = (error, url.strip_prefix("https://")) {
        let inner = error.get_ref()?.downcast_ref::<rustls::Error>()?;
        return matches!(inner, rustls::Error::InvalidMessage(_)).then(|| {
            format!(
                "failed to connect to {url}: the port speaks HTTP without TLS; try http://{rest}"
            )
        });
    }
    let rest = url.strip_prefix("http://")?;
    (matches!(error, Protocol(_)) && responds_with_tls_alert(rest)).then(|| {
        format!("failed to connect to {url}: the port speaks TLS; try https://{rest}, with --ca")
    })
}

/// Returns whether `address` responds to a plain HTTP request with a TLS alert.
fn responds_with_tls_alert(address: &str) -> bool {
    let mut first = [0];
    let probe = TcpStream::connect(address).and_then(|mut stream| {
        stream.set_read_timeout(Some(MIN_TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        stream.read_exact(&mut first)
    });
    probe.is_ok() && first == [TLS_ALERT]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn https_requires_ca() {
        let file = std::path::Path::new("/nonexistent/ca.pem");
        for (url, ca, usable) in [
            ("http://n", None, true),
            ("https://n", None, false),
            ("https://n", Some(file), false),
        ] {
            let code = tls_config(url, ca)
                .map(drop)
                .map_err(|failure| failure.exit_code());
            assert_eq!(code, if usable { Ok(()) } else { Err(78) }, "{url} {ca:?}");
        }
    }
}
