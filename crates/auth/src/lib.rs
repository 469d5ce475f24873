//! The interface between a node and the backends that check logins for it.
//!
//! A node passes a client's [`Credentials`] to each [`Backend`] in its [`AuthSettings`]. An
//! [`ExternalBackend`] that accepts them returns an [`Identity`], which carries its own rights:
//! either [`Scopes`], or an [`Authorizer`] that is asked about each resource.
//!
//! This crate does no I/O, so that the node can be simulated without network clients.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod backend;
mod credentials;
mod identity;
mod levels;
mod scopes;
pub mod sign_on;
mod wildcard;

pub use backend::{AuthSettings, Backend, BackendEntry, BackendError, ExternalBackend};
pub use credentials::{AnonymousLogin, Credentials, as_token};
pub use identity::{Access, Authorizer, Grants, Identity, Question};
pub use levels::{level_key, within_level};
pub use scopes::{ScopeError, Scopes};
