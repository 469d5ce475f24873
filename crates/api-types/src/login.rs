//! Logins: their explanation, single sign-on, and the sessions of the management UI.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Each backend's result for a login, from `POST /api/auth/explain`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LoginReport {
    /// Whether a backend accepted the login.
    pub accepted: bool,
    /// The user's rights, if it was accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<UserRights>,
    /// The backends that were asked, in order.
    pub backends: Vec<BackendResult>,
}

/// One backend's result for a login.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BackendResult {
    /// The backend's name.
    pub backend: String,
    /// `accepted`, `refused` or `unavailable`.
    pub result: String,
    /// The reasons.
    pub details: Vec<String>,
}

/// The rights of a user whose login was accepted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UserRights {
    /// The user's name.
    pub name: String,
    /// The user's tags.
    pub tags: Vec<String>,
    /// The virtual hosts that the user may access.
    pub vhosts: Vec<String>,
    /// A description of each permission.
    pub permissions: Vec<String>,
    /// The seconds until the login expires.
    pub expires_in_s: Option<u64>,
}

/// A login that has been started at the identity provider.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SignOn {
    /// The provider's page to which the browser goes.
    pub url: String,
    /// The value that the provider must return.
    pub state: String,
    /// The PKCE verifier that redeems the authorization code.
    pub verifier: String,
}

/// The tokens that the identity provider has issued.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SignOnTokens {
    /// The token for this API.
    pub access_token: String,
    /// The token that renews it.
    pub refresh_token: Option<String>,
    /// The seconds until the access token expires.
    pub expires_in: Option<u64>,
    /// The provider's page that ends its session.
    pub logout_url: Option<String>,
}

/// A token that replaces the password, from `POST /api/session`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Token {
    /// The bearer token, which every node accepts.
    pub token: String,
    /// Its lifetime.
    pub seconds: u64,
}

/// The authenticated user, from `GET /api/session`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Session {
    /// The user's name.
    pub name: String,
    /// The user's tags.
    pub tags: Vec<String>,
    /// The node that responded.
    pub node: String,
    /// The cluster's name.
    pub cluster_name: String,
    /// The virtual hosts that the user may access.
    pub vhosts: Vec<SessionVhost>,
}

/// A virtual host that a user may access.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionVhost {
    /// The virtual host's name.
    pub name: String,
    /// Whether the user may be able to configure anything in it.
    pub declares: bool,
}

/// Those of the requested names for which a user has each permission.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AllowedNames {
    /// The names that the user may configure.
    pub configure: Vec<String>,
    /// The names that the user may write to.
    pub write: Vec<String>,
    /// The names that the user may read from.
    pub read: Vec<String>,
}
