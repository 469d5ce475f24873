//! TLS certificates for the simulated nodes.
//!
//! They use Ed25519, whose handshake messages have fixed sizes, so that packets are reproducible.
//! They are generated once per process, outside the simulation. The simulator binary seeds the key
//! generation, so every process gets identical certificates.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    PKCS_ED25519,
};
use warren_transport::{SERVER_NAME, Tls};

/// The certificates that the nodes use on their peer links.
#[derive(Clone, Debug)]
pub struct Certificates {
    nodes: Vec<Tls>,
}

impl Certificates {
    /// Generates a cluster CA and one certificate for each of `nodes` nodes.
    ///
    /// # Errors
    /// If key or certificate generation fails.
    pub fn generate(nodes: usize) -> anyhow::Result<Self> {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(authority, KeyPair::generate_for(&PKCS_ED25519)?)?;
        let node = |index: usize| {
            let mut own = CertificateParams::new(vec![
                SERVER_NAME.to_owned(),
                crate::options::node_name(index),
            ])?;
            own.extended_key_usages = vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ];
            let key = KeyPair::generate_for(&PKCS_ED25519)?;
            let certificate = own.signed_by(&key, &ca)?;
            Ok(Tls::from_pem(
                certificate.pem().as_bytes(),
                key.serialize_pem().as_bytes(),
                ca.pem().as_bytes(),
            )?)
        };
        Ok(Self {
            nodes: (0..nodes).map(node).collect::<anyhow::Result<_>>()?,
        })
    }

    /// Returns the TLS configuration of a node.
    ///
    /// # Panics
    /// If `node` is out of range.
    #[must_use]
    pub fn for_node(&self, node: usize) -> Tls {
        self.nodes[node].clone()
    }
}
