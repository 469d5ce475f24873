//! Accepts TLS clients whose server name (SNI) is not a host name. Qpid Proton and go-amqp send
//! `vhost:NAME`, which RabbitMQ ignores and rustls 0.23 refuses. Replace this module with
//! `ServerConfig::invalid_sni_policy = InvalidSniPolicy::IgnoreAll` once rustls 0.24 is released.
//!
//! [`Acceptor`] reads the ClientHello. If the name is invalid, it swaps the extension's type with a
//! private one, which rustls skips, and uses a configuration that swaps it back in the transcript.
//! Every other client's bytes reach the ordinary configuration unchanged.
//!
//! The swap is its own inverse, so the transcript covers exactly the bytes received, and a hello
//! that was changed in transit still fails the handshake. So does a swap that is not undone.
//! Established connections read their socket directly.

mod hello;
mod records;
mod transcript;

use crate::listen::client_stream::ClientStream;
use records::{Content, HANDSHAKE, Records};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::{HandshakeKind, ServerConfig, ServerConnection};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// A TLS acceptor that ignores an invalid server name.
#[derive(Clone, Debug)]
pub struct Acceptor {
    ordinary: Arc<ServerConfig>,
    /// The configuration for hellos with a swapped extension type.
    restoring: Arc<ServerConfig>,
}

impl Acceptor {
    /// Builds both configurations with `configure`, so that their settings cannot differ.
    pub fn new<E>(
        verifier: Arc<dyn ClientCertVerifier>,
        configure: impl Fn(CryptoProvider, Arc<dyn ClientCertVerifier>) -> Result<ServerConfig, E>,
    ) -> Result<Self, E> {
        let restoring_verifier = Arc::new(transcript::RestoringVerifier(verifier.clone()));
        Ok(Self {
            ordinary: Arc::new(configure(warren_transport::crypto_provider(), verifier)?),
            restoring: Arc::new(configure(transcript::provider(), restoring_verifier)?),
        })
    }

    /// Performs the handshake. The caller limits its duration.
    pub async fn accept(self, mut stream: TcpStream) -> io::Result<TlsStream<ClientStream>> {
        let acceptor = TlsAcceptor::from(self.ordinary.clone());
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first != [HANDSHAKE] {
            return acceptor.accept(stream.into()).await;
        }
        let begun = self.answer_hello(&mut stream).await?;
        acceptor
            .accept_with(stream.into(), |fresh| *fresh = begun)
            .await
    }

    /// Begins the handshake with the configuration that the ClientHello needs.
    async fn answer_hello(self, stream: &mut TcpStream) -> io::Result<ServerConnection> {
        let (content, mut records) = Records::read(stream).await?;
        let is_hidden = content == Content::Message && hello::has_invalid_name(&records.payload);
        let config = if is_hidden {
            hello::swap_name_type(&mut records.payload);
            self.restoring
        } else {
            self.ordinary
        };
        let mut connection = ServerConnection::new(config).map_err(io::Error::other)?;
        answer(&mut connection, records, stream).await?;
        let kind = connection.handshake_kind();
        if is_hidden && kind == Some(HandshakeKind::FullWithHelloRetryRequest) {
            answer_second_hello(&mut connection, stream).await?;
        }
        Ok(connection)
    }
}

/// Hides the name in the ClientHello that follows a HelloRetryRequest.
async fn answer_second_hello(
    connection: &mut ServerConnection,
    stream: &mut TcpStream,
) -> io::Result<()> {
    loop {
        let (content, mut records) = Records::read(stream).await?;
        match content {
            Content::Message => {
                hello::swap_name_type(&mut records.payload);
                return answer(connection, records, stream).await;
            }
            Content::Other => answer(connection, records, stream).await?,
            Content::Malformed => {
                let problem = "the second ClientHello is malformed or too large";
                return Err(io::Error::new(ErrorKind::InvalidData, problem));
            }
        }
    }
}

/// Passes the records to rustls and sends its response, which is an alert after an error.
async fn answer(
    connection: &mut ServerConnection,
    records: Records,
    stream: &mut TcpStream,
) -> io::Result<()> {
    let processed = process(connection, &records.into_bytes());
    let mut response = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut response)?;
    }
    let written = stream.write_all(&response).await;
    processed.and(written)
}

fn process(connection: &mut ServerConnection, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        if connection.read_tls(&mut bytes)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        connection
            .process_new_packets()
            .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
    }
    Ok(())
}
