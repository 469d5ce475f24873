//! The LDAP backend: a bind checks the password, and the user's groups determine the scopes.
//!
//! All questions are asked at login, so an established connection never depends on the directory.
//! This module has the cache, the pool of connections and the failover between servers.

mod ber;
mod connection;
mod directory;
mod dn;
mod filter;
mod groups;

use crate::cache::Cache;
use crate::config::{Common, InvalidKey, LdapSection};
use crate::throttle::Throttle;
use crate::trust;
use connection::{Connection, Server};
use directory::{Directory, LoginFailure};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use warren_auth::BackendError::{self, Refused, Unavailable};
use warren_auth::{Credentials, ExternalBackend, Identity};

/// A connection that has been idle for longer is not reused, because a firewall may have dropped it.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The backend `ldap`.
pub struct LdapBackend {
    directory: Directory,
    servers: Vec<Server>,
    /// The index of the server that responded last, which is tried first.
    preferred: AtomicUsize,
    tls: TlsConnector,
    use_starttls: bool,
    certificate_logins: bool,
    timeout: Duration,
    throttle: Throttle,
    /// Idle connections, with their server's index and the time of their last use.
    idle: Mutex<Vec<(usize, Instant, Connection)>>,
    cache: Cache<Identity>,
}

impl LdapBackend {
    /// Builds the backend.
    ///
    /// # Errors
    /// If a setting is missing or invalid.
    pub fn new(section: &LdapSection, common: Common<'_>) -> Result<Self, InvalidKey> {
        let servers: Option<Vec<_>> = section
            .servers
            .iter()
            .map(|url| Server::parse(url))
            .collect();
        let servers = servers
            .filter(|servers| !servers.is_empty())
            .ok_or_else(|| {
                InvalidKey::new(
                    "servers",
                    "expected a list of ldap://HOST[:PORT] or ldaps://HOST[:PORT]",
                )
            })?;
        if section.pool_size == 0 {
            return Err(InvalidKey::new("pool_size", "must be at least 1"));
        }
        let tls = trust::client_config(common.dir, section.ca.as_deref())?;
        let attempts = u32::try_from(servers.len()).unwrap_or(1);
        Ok(Self {
            directory: Directory::new(section)?,
            servers,
            preferred: AtomicUsize::new(0),
            tls: tls.into(),
            use_starttls: section.use_starttls,
            certificate_logins: section.certificate_logins,
            timeout: common.timeout,
            // A login may wait for every server before one responds.
            throttle: Throttle::new(section.pool_size.into(), common.timeout * attempts),
            idle: Mutex::default(),
            cache: Cache::new(common.cache_lifetime),
        })
    }

    async fn ask_servers(
        &self,
        name: &str,
        password: Option<&[u8]>,
    ) -> Result<Identity, BackendError> {
        let no_response = || format!("no response within {} ms", self.timeout.as_millis());
        let permit = self.throttle.acquire().await;
        let _permit = permit.ok_or_else(|| Unavailable(no_response()))?;
        let (first, mut failures) = (self.preferred.load(Ordering::Relaxed), Vec::new());
        for index in (first..self.servers.len()).chain(0..first) {
            let cause = match timeout(self.timeout, self.ask_server(index, name, password)).await {
                Ok(Ok(identity)) => return Ok(identity),
                Ok(Err(LoginFailure::Refused(reason))) => return Err(Refused(reason)),
                Ok(Err(LoginFailure::Server(error))) => error.to_string(),
                Err(_) => no_response(),
            };
            // The next login starts elsewhere, even if this client gives up.
            self.preferred
                .store((index + 1) % self.servers.len(), Ordering::Relaxed);
            let server = &self.servers[index].url;
            tracing::warn!(server, cause, "LDAP server failed");
            failures.push(format!("{server}: {cause}"));
        }
        Err(Unavailable(failures.join(", ")))
    }

    async fn ask_server(
        &self,
        index: usize,
        name: &str,
        password: Option<&[u8]>,
    ) -> Result<Identity, LoginFailure> {
        let mut pooled = self.take_idle(index);
        loop {
            let (mut connection, is_reused) = match pooled.take() {
                Some(connection) => (connection, true),
                None => (
                    Connection::open(&self.servers[index], &self.tls, self.use_starttls).await?,
                    false,
                ),
            };
            match self.directory.log_in(&mut connection, name, password).await {
                // The server may have closed the idle connection.
                Err(LoginFailure::Server(_)) if is_reused => {}
                failure @ Err(LoginFailure::Server(_)) => return failure,
                decision @ (Ok(_) | Err(LoginFailure::Refused(_))) => {
                    self.throttle.record_response();
                    self.preferred.store(index, Ordering::Relaxed);
                    self.idle.lock().push((index, Instant::now(), connection));
                    return decision;
                }
            }
        }
    }

    fn take_idle(&self, index: usize) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(server, since, _)| *server == index && since.elapsed() < IDLE_MAX);
        idle.pop().map(|(_, _, connection)| connection)
    }
}

impl ExternalBackend for LdapBackend {
    fn name(&self) -> &'static str {
        "ldap"
    }

    fn handles(&self, credentials: Credentials<'_>) -> bool {
        crate::is_user_login(credentials, self.certificate_logins)
    }

    fn log_in<'a>(
        &'a self,
        credentials: Credentials<'a>,
        _: IpAddr,
    ) -> BoxFuture<'a, Result<Identity, BackendError>> {
        Box::pin(async move {
            let (name, password) = crate::user_and_password(credentials)?;
            // A password is never empty, so a lookup cannot share an entry with a login.
            let request = [name.as_bytes(), password.unwrap_or_default()];
            self.cache
                .get(&request, self.ask_servers(name, password))
                .await
        })
    }
}

impl fmt::Debug for LdapBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LdapBackend").field(&self.servers).finish()
    }
}
