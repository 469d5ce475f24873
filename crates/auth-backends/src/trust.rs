//! Verifies the certificate of a backend's service.
//!
//! A certificate is trusted if a trusted CA has signed it, or if the file `ca` contains the
//! certificate itself. In both cases it must be valid now, and for the service's host name.

use crate::config::InvalidKey;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use std::path::Path;
use std::sync::Arc;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Returns a TLS configuration that trusts the certificates in the file `ca`, or else the system's.
pub(crate) fn client_config(
    dir: &Path,
    ca: Option<&Path>,
) -> Result<Arc<ClientConfig>, InvalidKey> {
    let verifier = match ca {
        Some(ca) => {
            let listed = load(&dir.join(ca))?;
            Verifier::new(listed.clone(), listed)
        }
        // A system without CAs can still use services without TLS.
        None => Verifier::new(rustls_native_certs::load_native_certs().certs, Vec::new()),
    };
    let config = ClientConfig::builder_with_provider(crypto_provider().into())
        .with_safe_default_protocol_versions()
        .map_err(|error| InvalidKey::new("ca", error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    Ok(Arc::new(config))
}

fn load(path: &Path) -> Result<Vec<CertificateDer<'static>>, InvalidKey> {
    let roots: Result<Vec<_>, _> = warren_text::read_pem(path)
        .map_err(pem::Error::Io)
        .and_then(|text| CertificateDer::pem_slice_iter(text.as_bytes()).collect());
    let problem = match roots {
        Ok(roots) if !roots.is_empty() => return Ok(roots),
        Ok(_) => "it contains no certificate".to_owned(),
        Err(error) => error.to_string(),
    };
    let problem = format!("failed to load {}: {problem}", path.display());
    Err(InvalidKey::new("ca", problem))
}

#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    /// The certificates that need no chain. A self-signed one is usually marked as a CA, and the
    /// verification of a chain refuses a CA as a server.
    pinned: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(cas: Vec<CertificateDer<'static>>, pinned: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(cas);
        Self {
            roots,
            pinned,
            algorithms: crypto_provider().signature_verification_algorithms,
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        if self.pinned.iter().any(|pinned| **pinned == **end_entity) {
            let (_, certificate) =
                X509Certificate::from_der(end_entity).map_err(|_| CertificateError::BadEncoding)?;
            check_validity(&certificate, now)?;
            if has_only_common_name(&certificate, name) {
                return Ok(ServerCertVerified::assertion());
            }
        } else {
            let (roots, algorithms) = (&self.roots, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                algorithms,
            )?;
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn check_validity(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

/// Returns whether the certificate names the host in its subject and has no alternative names,
/// like the default output of `openssl req -x509`.
fn has_only_common_name(certificate: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let is_host = |name: &str| name.eq_ignore_ascii_case(&host.to_str());
    let mut names = certificate.subject().iter_common_name();
    matches!(certificate.subject_alternative_name(), Ok(None))
        && names.any(|name| name.as_str().is_ok_and(is_host))
}

#[expect(deprecated, reason = "Warren uses ring; see the design decisions")]
fn crypto_provider() -> crypto::CryptoProvider {
    crypto::ring::default_provider()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};
    use std::time::Duration;

    /// Returns a CA's certificate for the years 2020 to 2029, with the common name `subject.test`.
    fn self_signed(names: &[&str]) -> CertificateDer<'static> {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2030, 1, 1);
        params
            .distinguished_name
            .push(DnType::CommonName, "subject.test");
        let certificate = params.self_signed(&KeyPair::generate().unwrap());
        certificate.unwrap().der().clone()
    }

    #[test]
    fn listed_certificate_is_trusted_for_its_names_while_valid() {
        let (named, bare) = (self_signed(&["idp.test"]), self_signed(&[]));
        let listed = vec![named.clone(), bare.clone()];
        let verifier = Verifier::new(listed.clone(), listed);
        for (certificate, host, year, expected) in [
            (&named, "idp.test", 2025, true),
            (&named, "other.test", 2025, false),
            (&named, "subject.test", 2025, false),
            (&named, "idp.test", 2019, false),
            (&named, "idp.test", 2031, false),
            (&bare, "subject.test", 2025, true),
            (&bare, "idp.test", 2025, false),
            (&bare, "subject.test", 2031, false),
            (&self_signed(&["idp.test"]), "idp.test", 2025, false),
        ] {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 31_557_600));
            let name = ServerName::try_from(host).unwrap();
            let result = verifier.verify_server_cert(certificate, &[], &name, &[], now);
            assert_eq!(result.is_ok(), expected, "{host} in {year}: {result:?}");
        }
    }
}
