//! TLS certificates for the simulated nodes.
//!
//! They use Ed25519, whose handshake messages have fixed sizes, so that packets are reproducible.
//! They are generated once per process, outside the simulation. The simulator binary seeds the key
//! generation, so every process gets identical certificates.

use warren_certificates::EphemeralCa;
use warren_transport::Tls;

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
        let ca = EphemeralCa::new()?;
        let node = |index: usize| {
            let issued = ca.issue_node(&[&crate::options::node_name(index)])?;
            Ok(issued.load(Tls::from_pem)?)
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
