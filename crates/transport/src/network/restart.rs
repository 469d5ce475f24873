//! Keys for QUIC stateless resets, which let peers detect a restart immediately.
//!
//! A killed process sends no close. Its replacement receives packets for connections that it does
//! not know, and responds to each with a reset token. The peer accepts the token only if it equals
//! the one issued when the link opened. The token key must therefore survive restarts, so it is
//! derived from the node's TLS key.
//!
//! Two other keys are derived from the TLS key. The connection id key makes ids differ between
//! starts without needing randomness. The address validation key keeps retry tokens valid across a
//! restart: a peer presents the old process's token to the new one, and would not follow a second
//! retry.

use crate::network::quic::EndpointRole;
use crate::{Hello, Tls};
use quinn::{
    ConnectionId, ConnectionIdGenerator,
    crypto::{CryptoError, HandshakeTokenKey, HmacKey},
};
use ring::hkdf;
use std::{sync::Arc, time::Duration};

/// Derives the key for stateless reset tokens.
pub(crate) fn reset_key(tls: &Tls) -> Arc<dyn HmacKey> {
    Arc::new(ResetKey(blake3::derive_key(
        "warren transport: stateless reset",
        &tls.secret,
    )))
}

/// Derives the key for address validation tokens.
pub(crate) fn address_key(tls: &Tls) -> Arc<dyn HandshakeTokenKey> {
    let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, b"warren transport: addresses");
    Arc::new(salt.extract(&tls.secret))
}

struct ResetKey([u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out
            .copy_from_slice(&blake3::keyed_hash(&self.0, data).as_bytes()[..signature_out.len()]);
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let expected = blake3::keyed_hash(&self.0, data);
        // Comparing a `Hash` takes constant time.
        match blake3::Hash::from_slice(signature) {
            Ok(actual) if actual == expected => Ok(()),
            Ok(_) | Err(_) => Err(CryptoError),
        }
    }
}

/// Generates connection ids that are unique to one endpoint and incarnation of a node.
#[derive(Clone)]
pub(crate) struct ConnectionIds {
    key: [u8; 32],
    next: u64,
}

pub(super) const ID_LEN: usize = 8;

impl ConnectionIds {
    pub(crate) fn new(
        tls: &Tls,
        hello: &Hello,
        rng_seed: Option<[u8; 32]>,
        role: EndpointRole,
    ) -> Self {
        let key = blake3::derive_key("warren transport: connection ids", &tls.secret);
        let mut hasher = blake3::Hasher::new_keyed(&key);
        hasher.update(&hello.node.0.to_le_bytes());
        hasher.update(&hello.incarnation.0.to_le_bytes());
        hasher.update(&rng_seed.unwrap_or_default());
        // Equal ids on two endpoints would have equal reset tokens.
        match role {
            EndpointRole::Main | EndpointRole::Probe => &mut hasher,
            EndpointRole::Thread(index) => hasher.update(&(index as u64).to_le_bytes()),
            EndpointRole::Standby => hasher.update(b"standby"),
            EndpointRole::Redial(number) => hasher.update(b"redial").update(&number.to_le_bytes()),
        };
        Self {
            key: *hasher.finalize().as_bytes(),
            next: 0,
        }
    }
}

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let hash = blake3::keyed_hash(&self.key, &self.next.to_le_bytes());
        self.next += 1;
        ConnectionId::new(&hash.as_bytes()[..ID_LEN])
    }

    fn cid_len(&self) -> usize {
        ID_LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
