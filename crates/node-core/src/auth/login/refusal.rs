//! The reasons for refusing a user without asking an external backend.

/// Why a user may not log in. The text is for the log, because it reveals whether the user exists.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UserRefusal {
    /// The password does not match.
    #[error("wrong password for user '{0}'")]
    WrongPassword(String),
    /// No internal user can have the name.
    #[error("the user name is not UTF-8")]
    NameNotUtf8,
    /// No internal user has the name.
    #[error("there is no user '{0}'")]
    UnknownUser(String),
    /// The user is in `limits.loopback_users`, and the client is remote.
    #[error("user '{0}' can only connect via localhost")]
    LoopbackOnly(String),
    /// Nobody has chosen the user's password, and the client is remote.
    #[error(
        "user '{0}' has the default password, which works only via localhost; run `warrenctl user change-password`"
    )]
    UnchosenPassword(String),
    /// The user has no password, or the client sent none.
    #[error("user '{0}' cannot log in without a password")]
    NoPassword(String),
    /// The user was changed or deleted while the password was being verified.
    #[error("user '{0}' was modified during the login")]
    Modified(String),
    /// The client sent a token.
    #[error("internal users have no tokens")]
    Token,
    /// No configured backend handles the credentials.
    #[error("no backend in auth.backends accepts this kind of credentials")]
    NoBackend,
}
