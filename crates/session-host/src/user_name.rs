//! Checks the user names that a client sends: in its login, and in its messages.

use crate::{Credentials, LoginError};
use warren_model::Refusal;

/// Maximum length of a user name in bytes.
const USER_BYTES_MAX: usize = 255;

/// Why a login was refused, for the log.
#[derive(Debug, thiserror::Error)]
pub enum LoginRefusal {
    /// The server does not offer the mechanism.
    #[error("unknown authentication mechanism '{0}'")]
    UnknownMechanism(String),
    /// The response does not have the mechanism's format.
    #[error("malformed response for mechanism {0}")]
    Malformed(String),
    /// No user has a name of this length.
    #[error("user name is too long ({0} bytes)")]
    UserTooLong(usize),
    /// The host refused the credentials.
    #[error(transparent)]
    Host(#[from] LoginError),
}

/// Checks the user name and password that were parsed from a SASL response, and stores the name for
/// the log in `shown_user`.
///
/// # Errors
/// Fails if nothing was parsed, or if the name is too long.
pub fn password_login<'a>(
    mechanism: &str,
    parsed: Option<(&'a [u8], &'a [u8])>,
    shown_user: &mut String,
) -> Result<Credentials<'a>, LoginRefusal> {
    let (user, password) = parsed.ok_or_else(|| LoginRefusal::Malformed(mechanism.to_owned()))?;
    *shown_user = shown(user);
    // A client may send its token in both fields. The token then names the user.
    if user.len() > USER_BYTES_MAX && user != password {
        return Err(LoginRefusal::UserTooLong(user.len()));
    }
    Ok(Credentials::Password { user, password })
}

/// Checks the user id in a message against the publisher's `user`.
///
/// # Errors
/// Returns 406 if they differ, unless the publisher may impersonate others.
#[inline]
pub fn check_user_id(
    claimed: &[u8],
    user: &str,
    may_impersonate: impl FnOnce() -> bool,
) -> Result<(), Refusal> {
    if claimed == user.as_bytes() || may_impersonate() {
        return Ok(());
    }
    let claimed = shown(claimed);
    Err(Refusal::precondition_failed(format!(
        "user_id property set to '{claimed}' but authenticated user was '{user}'"
    )))
}

/// Truncates a name so that a client cannot flood the log.
fn shown(user: &[u8]) -> String {
    String::from_utf8_lossy(&user[..user.len().min(USER_BYTES_MAX)]).into_owned()
}
