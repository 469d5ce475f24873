//! Trust over HTTPS, and the hint for an address with the wrong scheme.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use ureq::tls::{PemItem, RootCerts, TlsConfig};

use super::MIN_TIMEOUT;
use crate::failure::Failure;

/// The first byte of an alert, which is what TLS answers to anything else.
const TLS_ALERT: u8 = 21;

/// Trust over HTTPS: the CA that the command line names, and nobody else.
pub(super) fn tls_config(url: &str, ca: Option<&Path>) -> Result<TlsConfig, Failure> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = TlsConfig::builder().unversioned_rustls_crypto_provider(provider);
    let Some(path) = ca else {
        if url.starts_with("https:") {
            return Err(Failure::Config(format!(
                "{url}: name the file with the CA of the nodes' certificates in --ca or WARREN_CA"
            )));
        }
        return Ok(builder.build());
    };
    let unusable = |problem: String| {
        Failure::Config(format!(
            "the CA in {} cannot be used: {problem}",
            path.display()
        ))
    };
    let pem = std::fs::read(path).map_err(|error| unusable(error.to_string()))?;
    let mut roots = Vec::new();
    for item in ureq::tls::parse_pem(&pem) {
        let item = item.map_err(|error| unusable(error.to_string()))?;
        let PemItem::Certificate(certificate) = item else {
            return Err(unusable(
                "there is something beside certificates in it".into(),
            ));
        };
        roots.push(certificate);
    }
    if roots.is_empty() {
        return Err(unusable("there is no certificate in PEM form in it".into()));
    }
    Ok(builder
        .root_certs(RootCerts::Specific(Arc::new(roots)))
        .build())
}

/// The message for when the node speaks TLS and the address does not, or the other way round.
pub(super) fn scheme_mismatch(url: &str, error: &ureq::Error) -> Option<String> {
    use ureq::Error::{Io, Protocol};
    if let (Io(error), Some(rest)) = (error, url.strip_prefix("https://")) {
        let inner = error.get_ref()?.downcast_ref::<rustls::Error>()?;
        return matches!(inner, rustls::Error::InvalidMessage(_)).then(|| {
            format!("{url} cannot be asked: it speaks HTTP without TLS: try http://{rest}")
        });
    }
    let rest = url.strip_prefix("http://")?;
    (matches!(error, Protocol(_)) && responds_with_tls_alert(rest))
        .then(|| format!("{url} cannot be asked: it speaks TLS: try https://{rest}, with --ca"))
}

/// Whether plain HTTP is answered with an alert of TLS there.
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
