//! A cluster CA that exists only in memory, for a node without peers and for tests.
//!
//! Its keys are Ed25519, whose signatures have a fixed size, so the simulator's packets are
//! reproducible.

pub use rcgen::ExtendedKeyUsagePurpose as KeyUsage;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, PKCS_ED25519};

use crate::COMMON_NODE_NAME;

/// A self-signed CA whose key is never stored.
pub struct EphemeralCa(CertifiedIssuer<'static, KeyPair>);

/// A certificate with its private key and its CA's certificate, in PEM format.
pub struct IssuedCertificate {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
    /// The CA's certificate.
    pub ca: String,
}

impl EphemeralCa {
    /// Generates a CA. Fails if the system provides no randomness.
    pub fn new() -> Result<Self, rcgen::Error> {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(parameters, KeyPair::generate_for(&PKCS_ED25519)?).map(Self)
    }

    /// Returns the CA's certificate in PEM format.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Issues a certificate for both ends of a peer link, valid for each of the node `names`.
    pub fn issue_node(&self, names: &[&str]) -> Result<IssuedCertificate, rcgen::Error> {
        let names = [&[COMMON_NODE_NAME], names].concat();
        self.issue(&names, &[KeyUsage::ServerAuth, KeyUsage::ClientAuth])
    }

    /// Issues a certificate with exactly these alternative names and usages.
    pub fn issue(
        &self,
        names: &[&str],
        usages: &[KeyUsage],
    ) -> Result<IssuedCertificate, rcgen::Error> {
        let names: Vec<String> = names.iter().copied().map(str::to_owned).collect();
        let mut parameters = CertificateParams::new(names)?;
        parameters.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        Ok(IssuedCertificate {
            certificate: parameters.signed_by(&key, &self.0)?.pem(),
            key: key.serialize_pem(),
            ca: self.pem(),
        })
    }
}

impl IssuedCertificate {
    /// Passes the certificate, the key and the CA's certificate to a TLS library's constructor.
    pub fn load<T>(&self, from_pem: impl FnOnce(&[u8], &[u8], &[u8]) -> T) -> T {
        from_pem(
            self.certificate.as_bytes(),
            self.key.as_bytes(),
            self.ca.as_bytes(),
        )
    }
}
