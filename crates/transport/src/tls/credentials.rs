//! The certificates that a running transport uses, and their replacement.
//!
//! New certificates apply to later handshakes, and established links stay up. Only the removal of a
//! CA closes links: those whose peer presented a certificate that is no longer accepted.

use crate::link::PeerConnection;
use crate::link::close::CloseCode;
use crate::network::quic::{self, EndpointRole};
use crate::transport::TransportState;
use crate::{Config, StartError, Tls};
use parking_lot::Mutex;
use quinn::ClientConfig;
use std::sync::Arc;

/// The current certificates, with the configuration that the transport was started with.
pub(crate) struct Credentials {
    config: Config,
    current: Mutex<Tls>,
}

impl Credentials {
    pub(crate) fn new(config: Config) -> Self {
        let current = Mutex::new(config.tls.clone());
        Self { config, current }
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn current(&self) -> Tls {
        self.current.lock().clone()
    }

    /// Returns the settings for one dial.
    pub(crate) fn client_config(&self, role: EndpointRole) -> Result<ClientConfig, StartError> {
        let (_, client) = quic::connection_configs(&self.config, &self.current(), role)?;
        Ok(client)
    }
}

/// Makes all endpoints use `tls`, and closes those of `links` that relied on a removed CA.
pub(crate) fn replace(
    inner: &TransportState,
    tls: Tls,
    links: impl FnOnce() -> Vec<Arc<PeerConnection>>,
) -> Result<(), StartError> {
    let mut current = inner.credentials.current.lock();
    let threads = inner.threads.iter().map(|thread| &thread.endpoint);
    for endpoint in threads.chain([&inner.endpoint]) {
        let (server, _) = quic::connection_configs(&inner.credentials.config, &tls, endpoint.role)?;
        endpoint.quic.set_server_config(Some(server));
    }
    let previous = std::mem::replace(&mut *current, tls.clone());
    drop(current);
    // A link outlives the expiry of its peer's certificate, so a mere renewal must not verify it again.
    if previous
        .authorities()
        .iter()
        .all(|ca| tls.authorities().contains(ca))
    {
        return Ok(());
    }
    for main in links() {
        let (thread_links, _) = main.thread_links.snapshot();
        for link in thread_links.iter().chain([&main]) {
            if !tls.accepts_peer_of(&link.connection) {
                link.close(
                    CloseCode::Requested,
                    "the CA of the peer's certificate was removed",
                );
            }
        }
    }
    Ok(())
}
