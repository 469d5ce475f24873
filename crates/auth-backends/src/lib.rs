//! The external login backends: OAuth 2.0 tokens, LDAP directories and HTTP services.
//!
//! The server builds each backend from its section of the configuration, and the node calls it
//! through [`warren_auth::ExternalBackend`]. Building a backend reads files but contacts no service,
//! so a node starts while its providers are down.
//!
//! # Invariants
//!
//! - Every exchange with a service is limited in time, size and concurrency, and a failure refuses
//!   the login. Requests beyond the concurrency wait for as long as the service keeps responding.
//! - No response of a service can cause a panic.
//! - Errors and logs contain no password or token.
//! - Certificates are always verified.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod cache;
pub mod config;
mod http;
mod ldap;
mod oauth2;
mod tcp;
mod throttle;
mod trust;
mod web;

pub use http::HttpBackend;
pub use ldap::LdapBackend;
pub use oauth2::{Oauth2Backend, OpenIdSignOn};

use warren_auth::{BackendError, Credentials};

/// Maximum length of a user name in bytes, as in AMQP.
const NAME_BYTES_MAX: usize = 255;

/// Maximum number of connections to an identity provider, for keys and for single sign-on each.
pub const PROVIDER_POOL_SIZE: usize = 16;

/// Shortens text from a client or a service, for an error message.
fn excerpt(text: &str) -> String {
    const CHARS_MAX: usize = 200;
    let printable = text.chars().filter(|c| !c.is_control());
    printable.take(CHARS_MAX).collect()
}

/// Returns whether a backend that looks users up by name handles these credentials.
fn is_user_login(credentials: Credentials<'_>, certificate_logins: bool) -> bool {
    match credentials {
        Credentials::Password { .. } => true,
        Credentials::Verified(_) => certificate_logins,
        Credentials::Token(_) => false,
    }
}

/// Returns the user name and, unless the user is already authenticated, the password.
fn user_and_password(credentials: Credentials<'_>) -> Result<(&str, Option<&[u8]>), BackendError> {
    let refuse = |reason: &str| Err(BackendError::Refused(reason.to_owned()));
    let (user, password) = match credentials {
        Credentials::Password { user, password } => (user, Some(password)),
        Credentials::Verified(user) => (user.as_bytes(), None),
        Credentials::Token(_) => return refuse("this backend does not check tokens"),
    };
    // A directory takes a bind without a password for an anonymous one, and reports success. Some
    // servers end the password at a NUL.
    if password.is_some_and(|password| password.is_empty() || password.contains(&0)) {
        return refuse("the password is empty or contains a NUL");
    }
    if user.contains(&0) {
        return refuse("the user name contains a NUL");
    }
    // The reasons for a refusal quote the name, and are logged.
    if warren_auth::as_token(user).is_some() {
        return refuse("the user name is a token");
    }
    match std::str::from_utf8(user) {
        Ok(name) if (1..=NAME_BYTES_MAX).contains(&name.len()) => Ok((name, password)),
        Ok(_) | Err(_) => refuse("the user name is not 1 to 255 bytes of UTF-8"),
    }
}
