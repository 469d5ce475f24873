//! Loads and validates the mutual TLS configuration for peer links.
//!
//! Every node presents a certificate signed by the cluster CA, both as server and as client. The
//! certificate must contain the DNS name [`SERVER_NAME`], which marks it as a node certificate, and
//! the name in the node's [`crate::Hello`]. Peers are dialled by address, so the node name is
//! checked in the link handshake rather than by TLS. Problems in a node's own files are reported
//! when they are loaded, before a peer can refuse them.
//!
//! Earlier releases did not check the node name. [`Tls::with_any_name`] disables the check while
//! certificates that lack the name are being replaced.

pub(crate) mod credentials;
pub(crate) mod identity;

use crate::tls::identity::{CertificateError, CertificateIdentity};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::{
    CipherSuite, RootCertStore,
    client::{Resumption, WebPkiServerVerifier, danger::ServerCertVerifier},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
    version::TLS13,
};
use std::{fmt, io, path::Path, sync::Arc};

/// The DNS name that every node certificate must contain.
pub const SERVER_NAME: &str = "warren-node";
const ALPN: &[u8] = b"warren/1";

/// A node's validated certificate, private key and trusted CAs.
#[derive(Clone)]
pub struct Tls {
    pub(crate) server: Arc<QuicServerConfig>,
    pub(crate) client: Arc<QuicClientConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    identity: CertificateIdentity,
    any_name: bool,
    authorities: Vec<String>,
    /// A secret that is private to this node and stable across restarts. Keys that must survive a
    /// restart without being stored are derived from it.
    pub(crate) secret: [u8; 32],
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls(..)")
    }
}

/// An error in a node's TLS files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("failed to read {file}: {source}")]
    Read {
        /// The file.
        file: String,
        /// The system's error.
        source: io::Error,
    },
    /// A file does not have the expected contents.
    #[error("invalid contents in {file}: expected {expected} in PEM format: {problem}")]
    Content {
        /// The file.
        file: String,
        /// A description of the expected contents.
        expected: &'static str,
        /// A description of the problem.
        problem: String,
    },
    /// The private key does not match the certificate.
    #[error("the key in {key} does not match the certificate in {certificate}")]
    KeyMismatch {
        /// The key's file.
        key: String,
        /// The certificate's file.
        certificate: String,
    },
    /// The peers would refuse the certificate.
    #[error(
        "other nodes would refuse the certificate in {certificate} (CA: {ca}): {problem}; it must be issued by that CA, be valid now, be for both server and client use, and carry the DNS name \"{SERVER_NAME}\"; renew or replace it (`warrenctl cert generate`)"
    )]
    Unacceptable {
        /// The certificate's file.
        certificate: String,
        /// The CA's file.
        ca: String,
        /// A description of the problem.
        problem: String,
    },
}

impl Tls {
    /// Reads and checks a node's certificate (with intermediates, if any), its key and the
    /// cluster's CA from PEM files.
    pub fn load(
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
        ca: impl AsRef<Path>,
    ) -> Result<Tls, TlsError> {
        let read = |path: &Path| -> Result<Pem, TlsError> {
            let file = path.display().to_string();
            match warren_text::read_pem(path) {
                Ok(text) => Ok(Pem {
                    file,
                    bytes: text.into_bytes(),
                }),
                Err(source) => Err(TlsError::Read { file, source }),
            }
        };
        Self::build(
            &read(certificate.as_ref())?,
            &read(key.as_ref())?,
            &read(ca.as_ref())?,
        )
    }

    /// Like [`Tls::load`], but takes the PEM data directly.
    pub fn from_pem(certificate: &[u8], key: &[u8], ca: &[u8]) -> Result<Tls, TlsError> {
        let named = |name: &str, bytes: &[u8]| Pem {
            file: name.into(),
            bytes: bytes.to_vec(),
        };
        Self::build(
            &named("the certificate", certificate),
            &named("the key", key),
            &named("the CA", ca),
        )
    }

    fn build(certificate: &Pem, key: &Pem, ca: &Pem) -> Result<Tls, TlsError> {
        let mut provider = crypto_provider();
        // Every replicated byte is encrypted once per follower. AES-128 is faster than AES-256, and
        // as strong as the key exchange.
        provider
            .cipher_suites
            .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
        let provider = Arc::new(provider);
        let chain = certificate.certificates("a node's certificate, with its intermediates")?;
        let private = PrivateKeyDer::from_pem_slice(&key.bytes)
            .map_err(|e| key.content_error("a private key", e))?;
        let secret = blake3::derive_key("warren transport: node secret", private.secret_der());
        let (mut roots, mut authorities) = (RootCertStore::empty(), Vec::new());
        for authority in ca.certificates("the cluster CA's certificates")? {
            authorities.push(fingerprint(&authority));
            roots
                .add(authority)
                .map_err(|e| ca.content_error("the cluster CA's certificates", e))?;
        }
        let roots = Arc::new(roots);
        let unacceptable = |problem: String| TlsError::Unacceptable {
            certificate: certificate.file.clone(),
            ca: ca.file.clone(),
            problem,
        };
        let verify_server =
            WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone())
                .build()
                .map_err(|e| unacceptable(e.to_string()))?;
        let verify_client = WebPkiClientVerifier::builder_with_provider(roots, provider.clone())
            .build()
            .map_err(|e| unacceptable(e.to_string()))?;
        match CertifiedKey::from_der(chain.clone(), private.clone_key(), &provider) {
            Ok(_) => {}
            Err(rustls::Error::InconsistentKeys(_)) => {
                return Err(TlsError::KeyMismatch {
                    key: key.file.clone(),
                    certificate: certificate.file.clone(),
                });
            }
            Err(e) => return Err(key.content_error("the certificate's private key", e)),
        }
        let identity = verify_own_certificate(&chain, &*verify_server, &*verify_client)
            .map_err(|e| unacceptable(e.to_string()))?;
        let server = server_config(
            &provider,
            verify_client.clone(),
            chain.clone(),
            private.clone_key(),
        )
        .map_err(|e| unacceptable(e.to_string()))?;
        let client = client_config(&provider, verify_server, chain, private)
            .map_err(|e| unacceptable(e.to_string()))?;
        Ok(Tls {
            server: Arc::new(server),
            client: Arc::new(client),
            verifier: verify_client,
            identity,
            any_name: false,
            authorities,
            secret,
        })
    }

    /// Returns the hex-encoded SHA-256 fingerprints of the trusted CA certificates.
    pub fn authorities(&self) -> &[String] {
        &self.authorities
    }

    /// Returns whether the certificate that the peer of `connection` presented would be accepted now.
    pub(crate) fn accepts_peer_of(&self, connection: &quinn::Connection) -> bool {
        let presented = connection.peer_identity();
        let chain = presented.and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok());
        let Some((own, intermediates)) = chain.as_ref().and_then(|chain| chain.split_first())
        else {
            return false;
        };
        self.verifier
            .verify_client_cert(own, intermediates, UnixTime::now())
            .is_ok()
    }

    /// Returns whether this node's certificate contains `name`.
    pub fn has_name(&self, name: &str) -> bool {
        self.identity.has_name(name)
    }

    /// Accepts any node certificate under any node name. Intended for use while certificates that
    /// lack node names are being replaced.
    #[must_use]
    pub fn with_any_name(mut self) -> Tls {
        self.any_name = true;
        self
    }

    /// Returns whether peer certificates must contain the peer's name. Logs a warning if this
    /// node's certificate lacks `own_name` or if the check is disabled.
    pub(crate) fn checks_peer_names(&self, own_name: &str) -> bool {
        if !self.identity.has_name(own_name) {
            tracing::warn!(
                "this node's certificate lacks its name {own_name:?} and carries {}; other nodes will refuse it unless they set tls.check_names = false",
                self.identity.display_names()
            );
        }
        if self.any_name {
            tracing::warn!(
                "tls.check_names is false: any holder of a node certificate can connect under any node name"
            );
        }
        !self.any_name
    }
}

fn fingerprint(certificate: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
    data_encoding::HEXLOWER.encode(digest.as_ref())
}

/// Verifies this node's certificate as peers will, except for the node name.
fn verify_own_certificate(
    chain: &[CertificateDer<'_>],
    server: &dyn ServerCertVerifier,
    client: &dyn ClientCertVerifier,
) -> Result<CertificateIdentity, CertificateError> {
    let (own, intermediates) = chain.split_first().ok_or(CertificateError::EmptyChain)?;
    let name = ServerName::try_from(SERVER_NAME)?;
    server.verify_server_cert(own, intermediates, &name, &[], UnixTime::now())?;
    client.verify_client_cert(own, intermediates, UnixTime::now())?;
    CertificateIdentity::from_der(own)
}

fn server_config(
    provider: &Arc<CryptoProvider>,
    verifier: Arc<dyn ClientCertVerifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<QuicServerConfig, Box<dyn std::error::Error>> {
    let mut config = rustls::ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    // Disable resumption, so that every link presents its certificate.
    config.send_tls13_tickets = 0;
    Ok(QuicServerConfig::try_from(config)?)
}

fn client_config(
    provider: &Arc<CryptoProvider>,
    verifier: Arc<WebPkiServerVerifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<QuicClientConfig, Box<dyn std::error::Error>> {
    let mut config = rustls::ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_webpki_verifier(verifier)
        .with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(QuicClientConfig::try_from(config)?)
}

/// PEM data and the name that identifies it in errors.
struct Pem {
    file: String,
    bytes: Vec<u8>,
}

impl Pem {
    fn certificates(
        &self,
        expected: &'static str,
    ) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let all: Vec<_> = CertificateDer::pem_slice_iter(&self.bytes)
            .collect::<Result<_, _>>()
            .map_err(|e| self.content_error(expected, e))?;
        if all.is_empty() {
            return Err(self.content_error(expected, "no certificate found"));
        }
        Ok(all)
    }

    fn content_error(&self, expected: &'static str, problem: impl fmt::Display) -> TlsError {
        TlsError::Content {
            file: self.file.clone(),
            expected,
            problem: problem.to_string(),
        }
    }
}

/// Returns the algorithms for TLS with peers and clients.
#[must_use]
#[expect(deprecated, reason = "Warren uses ring; see the design decisions")]
pub fn crypto_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}
