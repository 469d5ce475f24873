//! Verifies a broker's certificate as the options of a URI ask, with the meaning that they have in
//! Erlang's TLS client.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, RootCertStore, SignatureScheme};

/// The checks on a broker's certificate. The broker must always hold the certificate's key.
#[derive(Debug)]
pub(super) struct Verifier {
    /// The trusted CAs. `None` accepts any certificate.
    pub(super) roots: Option<RootCertStore>,
    /// The most certificates between the broker's and a trusted CA.
    pub(super) intermediates_max: usize,
    pub(super) checks_name: bool,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

/// Returns whether the certificate has no alternative names, and `name` is its common name.
fn has_only_common_name(certificate: &[u8], name: &ServerName<'_>) -> bool {
    let (ServerName::DnsName(name), Ok((_, parsed))) =
        (name, x509_parser::parse_x509_certificate(certificate))
    else {
        return false;
    };
    let mut common_names = parsed.subject().iter_common_name();
    matches!(parsed.subject_alternative_name(), Ok(None))
        && common_names.any(|common| {
            common
                .as_str()
                .is_ok_and(|text| text.eq_ignore_ascii_case(name.as_ref()))
        })
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(roots) = &self.roots {
            let parsed = ParsedCertificate::try_from(certificate)?;
            // Each certificate follows the one that it signs, so a longer path is then incomplete.
            let allowed = &intermediates[..intermediates.len().min(self.intermediates_max)];
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                allowed,
                now,
                self.algorithms.all,
            )?;
            if self.checks_name && !has_only_common_name(certificate, name) {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    /// Verifies a certificate for the common name `broker`, which one intermediate CA has signed.
    fn accepts(alternative_names: &[&str], name: &str, adjust: fn(&mut Verifier)) -> bool {
        let params = |common_name: &str, names: &[&str]| {
            let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
            let mut params = CertificateParams::new(names).unwrap();
            params
                .distinguished_name
                .push(DnType::CommonName, common_name);
            if common_name != "broker" {
                params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            }
            (params, KeyPair::generate().unwrap())
        };
        let (root, root_key) = params("root", &[]);
        let mut roots = RootCertStore::empty();
        roots
            .add(root.self_signed(&root_key).unwrap().into())
            .unwrap();
        let (middle, middle_key) = params("middle", &[]);
        let intermediate = middle
            .signed_by(&middle_key, &Issuer::new(root, root_key))
            .unwrap();
        let (broker, broker_key) = params("broker", alternative_names);
        let certificate = broker
            .signed_by(&broker_key, &Issuer::new(middle, middle_key))
            .unwrap();
        let mut verifier = Verifier {
            roots: Some(roots),
            intermediates_max: 1,
            checks_name: true,
            algorithms: warren_transport::crypto_provider().signature_verification_algorithms,
        };
        adjust(&mut verifier);
        let name = ServerName::try_from(name).unwrap();
        let chain = [intermediate.into()];
        verifier
            .verify_server_cert(certificate.der(), &chain, &name, &[], UnixTime::now())
            .is_ok()
    }

    #[test]
    fn depth_limits_the_intermediate_certificates() {
        assert!(accepts(&["*.mq.test"], "a.mq.test", |_| {}));
        assert!(!accepts(&["*.mq.test"], "a.mq.test", |verifier| verifier
            .intermediates_max =
            0));
    }

    #[test]
    fn common_name_counts_only_without_alternative_names() {
        assert!(accepts(&[], "broker", |_| {}));
        assert!(!accepts(&[], "other", |_| {}));
        assert!(!accepts(&["other"], "broker", |_| {}));
    }

    #[test]
    fn disabled_server_name_still_needs_a_trusted_chain() {
        assert!(accepts(&["a"], "b", |verifier| verifier.checks_name = false));
        assert!(!accepts(&["a"], "b", |verifier| {
            (verifier.checks_name, verifier.roots) = (false, Some(RootCertStore::empty()));
        }));
    }
}
