//! Backends, and the ordered list in which a node tries them.

use crate::credentials::AnonymousLogin;
use crate::sign_on::SingleSignOn;
use crate::{Authorizer, Credentials, Identity};
use futures::future::BoxFuture;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

/// How a node checks logins.
#[derive(Clone, Debug)]
pub struct AuthSettings {
    /// The backends, in the order in which they are tried.
    pub backends: Vec<BackendEntry>,
    /// Single sign-on for the management UI.
    pub sign_on: Option<Arc<dyn SingleSignOn>>,
    /// Whether the HTTP API refuses passwords.
    pub disable_basic_auth: bool,
    /// The login of clients without credentials, unless they are refused.
    pub anonymous: Option<AnonymousLogin>,
}

impl Default for AuthSettings {
    fn default() -> Self {
        Self {
            backends: vec![BackendEntry {
                backend: Backend::Internal,
                permissions_from: None,
            }],
            sign_on: None,
            disable_basic_auth: false,
            anonymous: Some(AnonymousLogin::default()),
        }
    }
}

/// One entry in the list of backends.
#[derive(Clone, Debug)]
pub struct BackendEntry {
    /// The backend that checks the credentials.
    pub backend: Backend,
    /// Another backend, whose user of the same name supplies the tags and permissions.
    pub permissions_from: Option<Backend>,
}

/// A source of users.
#[derive(Clone, Debug)]
pub enum Backend {
    /// The users in the routing table.
    Internal,
    /// A service outside the cluster.
    External(Arc<dyn ExternalBackend>),
}

impl Backend {
    /// Returns the backend's name in the configuration.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Internal => "internal",
            Self::External(backend) => backend.name(),
        }
    }
}

/// Checks credentials against a service outside the cluster.
///
/// An implementation never blocks its thread, fails a call once its service has not responded for a
/// timeout, and keeps secrets out of its errors and its `Debug` output.
pub trait ExternalBackend: Debug + Send + Sync {
    /// Returns the backend's name in the configuration.
    fn name(&self) -> &'static str;

    /// Returns whether clients may log in through this backend with this kind of credentials.
    fn handles(&self, credentials: Credentials<'_>) -> bool;

    /// Returns the identity that the credentials prove. For [`Credentials::Verified`], it looks the
    /// user up without a password.
    fn log_in<'a>(
        &'a self,
        credentials: Credentials<'a>,
        peer: IpAddr,
    ) -> BoxFuture<'a, Result<Identity, BackendError>>;

    /// Returns the authorizer of a user whom this backend has accepted earlier, without another
    /// login. Returns `None` if the backend determines all permissions at login.
    fn authorizer(
        &self,
        _name: &str,
        _tags: &[String],
        _peer: IpAddr,
    ) -> Option<Arc<dyn Authorizer>> {
        None
    }
}

/// The reason why a backend did not grant a login or a permission.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// The backend decided against it.
    #[error("{0}")]
    Refused(String),
    /// The service rejected the request itself. That counts as a refusal, but a proxy whose service
    /// is down may respond in the same way.
    #[error("{0}")]
    Rejected(String),
    /// The backend could not decide, because its service failed or did not respond.
    #[error("unavailable: {0}")]
    Unavailable(String),
}
