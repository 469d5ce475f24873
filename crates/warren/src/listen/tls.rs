//! TLS for AMQPS and HTTPS clients, with certificates that can be replaced without a restart.
//!
//! [`ClientTls::load`] reads and validates the files. [`ClientTls::accept`] performs a handshake
//! with the most recently loaded certificates. [`ClientTls::watch`] reloads them on SIGHUP and when
//! the files change. Existing connections are unaffected by a reload. If a reload fails, the error
//! is logged and the previous certificates stay in use.

use crate::config::{CertificateName, ClientTlsSection, TlsVersion, VerifyMode};
use crate::dialer::private_key;
use crate::file_watch::FileWatch;
use crate::listen::client_stream::ClientStream;
use crate::listen::server_name::Acceptor;
use crate::listen::subject;
use parking_lot::RwLock;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use warren_node::{Certificate, CertificateUse, Node, TlsPeer};

/// A client that does not complete the handshake within this time is disconnected.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the `[client_tls]` files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ClientTlsError {
    /// A file is unreadable or has invalid contents.
    #[error("[client_tls] {key} = {path}: {problem}")]
    File {
        /// The key in the configuration.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// The problem with the file.
        problem: PemFileError,
    },
    /// The certificate and the private key are unusable or do not match.
    #[error("[client_tls] certificate and key: {0}")]
    Pair(rustls::Error),
    /// The CA certificates cannot be used to verify clients.
    #[error("[client_tls] ca = {path}: {problem}")]
    Authority {
        /// The file.
        path: PathBuf,
        /// A description of the problem.
        problem: String,
    },
}

/// Why a PEM file cannot be used. The text does not include the file's contents, so it cannot leak
/// a key.
#[derive(Debug, thiserror::Error)]
pub enum PemFileError {
    /// The certificates are unreadable or malformed.
    #[error("failed to read PEM certificates: {0}")]
    Certificates(pem::Error),
    /// The file has no certificate.
    #[error("the file contains no PEM certificate")]
    NoCertificate,
    /// The private key is unreadable, malformed or absent.
    #[error("failed to read a PEM private key: {0}")]
    Key(pem::Error),
    /// The private key cannot be read with its password.
    #[error(transparent)]
    EncryptedKey(io::Error),
}

/// The reloadable TLS configuration of the client listeners.
#[derive(Debug)]
pub struct ClientTls {
    section: ClientTlsSection,
    /// The directory that the section's paths are relative to.
    config_dir: PathBuf,
    current: RwLock<LoadedTls>,
    files: FileWatch,
    client_id_source: Option<(CertificateName, u8)>,
}

/// The result of the last successful load.
#[derive(Clone, Debug)]
struct LoadedTls {
    acceptor: Acceptor,
    certificates: Vec<Certificate>,
}

impl ClientTls {
    /// Loads the files named in `section`.
    pub fn load(section: ClientTlsSection, config_dir: PathBuf) -> Result<Self, ClientTlsError> {
        let files = FileWatch::new(paths(&section, &config_dir));
        let current = read(&section, &config_dir)?;
        Ok(Self {
            section,
            config_dir,
            current: RwLock::new(current),
            files,
            client_id_source: None,
        })
    }

    /// Binds the MQTT client id of each client with a certificate to one of its names.
    #[must_use]
    pub fn with_client_ids(mut self, source: Option<(CertificateName, u8)>) -> Self {
        self.client_id_source = source;
        self
    }

    /// Passes the certificates to the node, for its expiry health checks.
    pub fn report_certificates(&self, node: &Node) {
        let own = self.current.read().certificates.clone();
        node.set_certificates(CertificateUse::Client, own);
    }

    /// Performs the TLS handshake on a new connection.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<ClientStream>> {
        let acceptor = self.current.read().acceptor.clone();
        let handshake = acceptor.accept(stream);
        tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out"))?
    }

    /// Describes the client of a completed handshake.
    pub fn peer(&self, stream: &TlsStream<ClientStream>) -> TlsPeer {
        let (_, connection) = stream.get_ref();
        let version = connection.protocol_version();
        let protocol = if version == Some(rustls::ProtocolVersion::TLSv1_3) {
            "tlsv1.3"
        } else {
            "tlsv1.2"
        };
        let suite = connection.negotiated_cipher_suite();
        let mut peer = TlsPeer {
            protocol: protocol.to_owned(),
            cipher: suite.map_or(String::new(), |suite| format!("{:?}", suite.suite())),
            ..TlsPeer::default()
        };
        let presented = connection.peer_certificates().and_then(|all| all.first());
        peer.client_id = presented
            .zip(self.client_id_source)
            .map(|(certificate, source)| subject::name(certificate, source).unwrap_or_default());
        if let Some(certificate) = presented
            && let Some(names) = subject::read(certificate)
        {
            peer.user = subject::user_name(certificate, self.section.login_from);
            peer.subject = Some(names.subject);
            peer.issuer = Some(names.issuer);
            peer.validity = Some(names.validity);
        }
        peer
    }

    /// Reloads the files on SIGHUP and when they change, until the future is dropped.
    pub async fn watch(&self, node: &Node) -> io::Result<()> {
        let reload = || {
            let loaded = read(&self.section, &self.config_dir)?;
            *self.current.write() = loaded;
            self.report_certificates(node);
            Ok(())
        };
        let log = |result: Result<(), ClientTlsError>| match result {
            Ok(()) => tracing::info!("reloaded client TLS certificates"),
            Err(error) => {
                tracing::error!(%error, "failed to reload client TLS certificates; keeping the previous ones");
            }
        };
        self.files.clone().run(reload, log).await
    }
}

fn paths(section: &ClientTlsSection, config_dir: &Path) -> Vec<PathBuf> {
    let all = [
        Some(&section.certificate),
        Some(&section.key),
        section.ca.as_ref(),
    ];
    all.into_iter()
        .flatten()
        .map(|p| config_dir.join(p))
        .collect()
}

fn read(section: &ClientTlsSection, config_dir: &Path) -> Result<LoadedTls, ClientTlsError> {
    let provider = Arc::new(warren_transport::crypto_provider());
    let path = config_dir.join(&section.certificate);
    let chain = certificates("certificate", &path)?;
    let key = config_dir.join(&section.key);
    let private = match &section.key_password {
        None => warren_text::read_pem(&key)
            .map_err(pem::Error::Io)
            .and_then(|text| PrivateKeyDer::from_pem_slice(text.as_bytes()))
            .map_err(PemFileError::Key),
        Some(password) => private_key::read(&key, Some(password), "key_password")
            .map_err(PemFileError::EncryptedKey),
    };
    let private = private.map_err(|problem| ClientTlsError::File {
        key: "key",
        path: key,
        problem,
    })?;
    let own = CertifiedKey::from_der(chain, private, &provider).map_err(ClientTlsError::Pair)?;
    let versions: &[&SupportedProtocolVersion] = match section.min_version {
        TlsVersion::V1_2 => &[&TLS13, &TLS12],
        TlsVersion::V1_3 => &[&TLS13],
    };
    let described = describe(CertificateUse::Client, &own.cert, &path);
    let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(own));
    let verifier = verifier(section, config_dir, provider)?;
    let acceptor = Acceptor::new(verifier, |provider, verifier| {
        Ok(ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(resolver.clone()))
    });
    Ok(LoadedTls {
        acceptor: acceptor.map_err(ClientTlsError::Pair)?,
        certificates: described,
    })
}

fn certificates(
    key: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, ClientTlsError> {
    read_certificates(path).map_err(|problem| ClientTlsError::File {
        key,
        path: path.to_owned(),
        problem,
    })
}

/// Reads all certificates in a PEM file.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PemFileError> {
    let all: Vec<_> = warren_text::read_pem(path)
        .map_err(pem::Error::Io)
        .and_then(|text| CertificateDer::pem_slice_iter(text.as_bytes()).collect())
        .map_err(PemFileError::Certificates)?;
    if all.is_empty() {
        return Err(PemFileError::NoCertificate);
    }
    Ok(all)
}

/// Summarizes the certificates of a file for display and expiry checks.
pub fn describe(
    usage: CertificateUse,
    chain: &[CertificateDer<'_>],
    path: &Path,
) -> Vec<Certificate> {
    let known = chain
        .iter()
        .filter_map(|certificate| subject::read(certificate));
    known
        .map(|names| Certificate {
            usage,
            file: path.display().to_string(),
            subject: names.subject,
            not_after: names.not_after,
        })
        .collect()
}

fn verifier(
    section: &ClientTlsSection,
    config_dir: &Path,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, ClientTlsError> {
    let (Some(ca), true) = (&section.ca, section.verify != VerifyMode::None) else {
        return Ok(Arc::new(NoClientAuth));
    };
    let path = config_dir.join(ca);
    let bad = |problem: String| ClientTlsError::Authority {
        path: path.clone(),
        problem,
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates("ca", &path)? {
        roots
            .add(certificate)
            .map_err(|error| bad(error.to_string()))?;
    }
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    let builder = match section.verify {
        VerifyMode::Optional => builder.allow_unauthenticated(),
        VerifyMode::Required | VerifyMode::None => builder,
    };
    builder.build().map_err(|error| bad(error.to_string()))
}
