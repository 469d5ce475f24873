//! Logins, the renewal of credentials, and admission to a virtual host.

use warren_model::{QueueId, Refusal};

/// Decides who a session's user is.
///
/// A login or renewal takes effect only with [`Identity::adopt`], so that a session can ignore a
/// result that arrives too late.
pub trait Identity {
    /// Returns whether to offer a certificate login to this user.
    fn accepts_certificate(&self, user: &str) -> bool;
    /// Returns whether to offer a login without credentials.
    fn accepts_anonymous(&self) -> bool {
        false
    }
    /// Checks a login. Returns `None` if the check continues asynchronously; the host then passes
    /// the result to the session later.
    fn authenticate(&mut self, credentials: Credentials<'_>) -> Option<Result<(), LoginError>>;
    /// Starts to check a new login of the same user on an open connection. The result arrives like
    /// that of an asynchronous login. The new permissions to read and write the queues `in_use` are
    /// then known.
    fn reauthenticate(&mut self, credentials: Credentials<'_>, in_use: Vec<QueueId>);
    /// Starts to check a secret that replaces the user's token. Returns false if the secret does
    /// not matter. Otherwise the host replies to request `id` of `channel`, with
    /// [`crate::HostReply::Done`] or a refusal. The new permissions to read the queues `in_use` are
    /// then known.
    fn update_secret(&mut self, channel: u16, id: u64, secret: &[u8], in_use: Vec<QueueId>)
    -> bool;
    /// Puts into effect the login or renewal that has just been accepted. Returns the user's name,
    /// which may differ from the one that the client sent. After a renewal, the session must review
    /// its consumers, for example with [`crate::Consuming::review_access`].
    fn adopt(&mut self) -> &str;
    /// Sets the value of `{client_id}` in the topic permissions of the adopted login.
    fn set_client_id(&mut self, _client_id: &str) {}

    /// Returns whether a permission check has failed only because the host must first ask an
    /// authorization backend. While this is true, no refusal is final.
    fn has_open_questions(&self) -> bool;
    /// Checks that the user may open the virtual host, and counts the connection.
    fn open_vhost(&mut self, vhost: &str) -> Result<(), AdmissionError>;
    /// Checks that another channel may be opened in addition to the `open` existing ones.
    fn open_channel(&mut self, open: usize) -> Result<(), Refusal>;
}

/// The credentials of a login.
#[derive(Clone, Copy)]
pub enum Credentials<'a> {
    /// A user name with a password or a token.
    Password {
        /// The user name. A token names its user itself.
        user: &'a [u8],
        /// The password or token.
        password: &'a [u8],
    },
    /// The user that the client's verified TLS certificate names.
    Certificate(&'a str),
    /// No credentials. The host logs in with the ones that are configured for such clients.
    Anonymous,
}

/// Why the host refused a login or a renewal. The text is for the log only, because it may reveal
/// whether a user exists.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoginError {
    /// No backend accepted the credentials. The text has the reason of each.
    #[error("{0}")]
    Credentials(String),
    /// The user was deleted while the login was being checked.
    #[error("user '{0}' is deleted")]
    UserDeleted(String),
    /// The renewed credentials do not give access to the connection's virtual host.
    #[error("{}", .0.text)]
    Vhost(Refusal),
    /// The renewed credentials belong to another user.
    #[error("the user cannot change")]
    UserChanged,
    /// An external user differs from the internal user with the same name.
    #[error("a renewal cannot switch between an internal and an external user")]
    UserKindChanged,
}

/// The host's refusal to open a virtual host.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct AdmissionError {
    /// The check that failed.
    pub kind: AdmissionErrorKind,
    /// The explanation for the client.
    pub text: String,
}

/// The cause of an [`AdmissionError`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdmissionErrorKind {
    /// The virtual host does not exist.
    UnknownVhost,
    /// The virtual host or the user has too many connections.
    ConnectionLimit,
    /// The user may not use the virtual host.
    Forbidden,
}

impl AdmissionErrorKind {
    /// Creates an error of this kind.
    pub fn with_text(self, text: impl Into<String>) -> AdmissionError {
        AdmissionError {
            kind: self,
            text: text.into(),
        }
    }
}
