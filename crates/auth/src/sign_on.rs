//! The interface through which the management UI's users log in at an identity provider.
//!
//! Both steps are stateless, so a load balancer may send them to different nodes. `ui_url` is the
//! address of the UI as the browser sees it, with a final slash.

use crate::BackendError;
use futures::future::BoxFuture;
use std::fmt::Debug;

/// Where the provider sends the browser back to, relative to the UI. This is RabbitMQ's path, which
/// providers may already have registered.
pub const CALLBACK_PATH: &str = "js/oidc-oauth/login-callback.html";

/// A client of an identity provider.
pub trait SingleSignOn: Debug + Send + Sync {
    /// Returns the public settings.
    fn client(&self) -> &SignOnClient;

    /// Starts a login.
    fn begin<'a>(&'a self, ui_url: &'a str) -> BoxFuture<'a, Result<SignOnRequest, BackendError>>;

    /// Completes or renews a login.
    fn redeem<'a>(
        &'a self,
        ui_url: &'a str,
        grant: Grant<'a>,
    ) -> BoxFuture<'a, Result<SignOnTokens, BackendError>>;
}

/// The public settings of single sign-on.
#[derive(Clone, Debug)]
pub struct SignOnClient {
    /// The UI's client id.
    pub client_id: String,
    /// The audience of the tokens.
    pub resource_server_id: String,
    /// The provider's URL.
    pub provider_url: String,
    /// The URL of the provider's metadata.
    pub metadata_url: String,
    /// Whether the login page also offers the password form.
    pub password_form: bool,
}

/// A login that has been started.
pub struct SignOnRequest {
    /// Where to send the browser.
    pub url: String,
    /// The value that the provider must send back. The browser keeps and compares it.
    pub state: String,
    /// The PKCE code verifier. The browser keeps it for [`Grant::Code`].
    pub verifier: String,
}

/// The grant that is exchanged for tokens.
#[derive(Clone, Copy)]
pub enum Grant<'a> {
    /// The result of a login at the provider.
    Code {
        /// The authorization code.
        code: &'a str,
        /// The verifier of the request that led to the code.
        verifier: &'a str,
    },
    /// A refresh token.
    Refresh(&'a str),
}

/// The tokens of a user who has logged in.
pub struct SignOnTokens {
    /// The bearer token for the HTTP API.
    pub access_token: String,
    /// The token that renews the login, if the provider issues one.
    pub refresh_token: Option<String>,
    /// The access token's lifetime in seconds.
    pub expires_in_s: Option<u64>,
    /// Where to send the browser to end its session at the provider.
    pub logout_url: Option<String>,
}
