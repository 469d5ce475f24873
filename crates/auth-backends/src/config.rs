//! The backends' sections of the configuration file. Keys have RabbitMQ's names where it has one.

use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The settings that all backends share.
#[derive(Clone, Copy, Debug)]
pub struct Common<'a> {
    /// The directory that paths are relative to.
    pub dir: &'a Path,
    /// How long a service may take to respond.
    pub timeout: Duration,
    /// How long an accepted password or a granted permission is reused.
    pub cache_lifetime: Duration,
    /// How often signing keys are fetched again.
    pub key_refresh: Duration,
    /// How far an identity provider's clock may be ahead.
    pub clock_skew: Duration,
}

/// A key of a backend's section whose value cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct InvalidKey {
    /// The key, without its section.
    pub key: &'static str,
    /// The cause.
    pub problem: String,
}

impl InvalidKey {
    pub(crate) fn new(key: &'static str, problem: impl ToString) -> Self {
        let problem = problem.to_string();
        Self { key, problem }
    }
}

/// A configured password, which `Debug` does not show.
#[derive(Clone, Deserialize)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// `[auth.oauth2]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Oauth2Section {
    /// The audience that tokens must name.
    pub resource_server_id: String,
    /// Whether to check the audience.
    pub verify_aud: bool,
    /// The provider's URL, for discovery and for the `iss` claim.
    pub issuer: Option<String>,
    /// Further accepted values of the `iss` claim.
    pub accepted_issuers: Vec<String>,
    /// The URL of the discovery document, if it is not at the standard path.
    pub discovery_url: Option<String>,
    /// The URL of the signing keys, if it is not to be discovered.
    pub jwks_uri: Option<String>,
    /// Key files by key id.
    pub signing_keys: BTreeMap<String, PathBuf>,
    /// The id of the key for tokens that name none.
    pub default_key: Option<String>,
    /// The accepted algorithms. Empty means all that fit the key.
    pub algorithms: Vec<String>,
    /// Whether tokens must expire.
    pub require_exp: bool,
    /// The prefix of this broker's scopes, in place of the resource server id and a dot.
    pub scope_prefix: Option<String>,
    /// Further claims with scopes, separated by spaces.
    pub additional_scopes_key: String,
    /// The scopes that a role or group stands for.
    pub scope_aliases: BTreeMap<String, Vec<String>>,
    /// The claims that name the user, before `sub` and `client_id`.
    pub preferred_username_claims: Vec<String>,
    /// The CAs of the provider's certificate, in place of the system's.
    pub ca: Option<PathBuf>,
}

impl Default for Oauth2Section {
    fn default() -> Self {
        Self {
            resource_server_id: String::new(),
            verify_aud: true,
            issuer: None,
            accepted_issuers: Vec::new(),
            discovery_url: None,
            jwks_uri: None,
            signing_keys: BTreeMap::new(),
            default_key: None,
            algorithms: Vec::new(),
            require_exp: true,
            scope_prefix: None,
            additional_scopes_key: String::new(),
            scope_aliases: BTreeMap::new(),
            preferred_username_claims: Vec::new(),
            ca: None,
        }
    }
}

/// `[auth.sso]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SsoSection {
    /// The management UI's client id at the provider.
    pub client_id: String,
    /// The client's secret, unless it is a public client.
    pub client_secret: Option<Secret>,
    /// How the secret is sent. Without it, the methods that the provider supports are tried.
    pub token_endpoint_auth_method: Option<ClientAuthMethod>,
    /// The scopes to request, separated by spaces, in place of `openid profile`.
    pub scopes: Option<String>,
    /// Further parameters of the authorization request.
    pub authorization_endpoint_params: BTreeMap<String, String>,
    /// Further parameters of token requests.
    pub token_endpoint_params: BTreeMap<String, String>,
    /// Whether the login page also offers the password form.
    pub password_form: bool,
}

/// `auth.sso.token_endpoint_auth_method`
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientAuthMethod {
    /// In the `Authorization` header.
    ClientSecretBasic,
    /// In the form.
    ClientSecretPost,
}

/// `[auth.ldap]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LdapSection {
    /// `ldap://` or `ldaps://` URLs, in the order in which they are tried.
    pub servers: Vec<String>,
    /// Whether `ldap://` connections are upgraded with StartTLS.
    pub use_starttls: bool,
    /// The CAs of the servers' certificates, in place of the system's.
    pub ca: Option<PathBuf>,
    /// Turns a user name into a DN, or into the value of `dn_lookup_attribute`.
    pub user_dn_pattern: String,
    /// Turns a user name into the name for a bind, if that differs from `user_dn_pattern`.
    pub user_bind_pattern: Option<String>,
    /// Where to search for users.
    pub dn_lookup_base: Option<String>,
    /// The attribute by which users are found.
    pub dn_lookup_attribute: Option<String>,
    /// The service account that searches for users and groups.
    pub bind_dn: Option<String>,
    /// The service account's password.
    pub bind_password: Option<Secret>,
    /// Who searches for the user's entry, in place of the service account.
    pub dn_lookup_bind: Option<LdapBind>,
    /// Who searches for groups, in place of the service account.
    pub other_bind: Option<LdapBind>,
    /// Where to search for groups, in place of `dn_lookup_base`.
    pub group_lookup_base: Option<String>,
    /// The attribute of a group that lists its members.
    pub group_member_attribute: String,
    /// How many levels of groups within groups are followed.
    pub nested_group_depth: u8,
    /// The scopes of each group's members.
    pub groups: BTreeMap<String, Vec<String>>,
    /// Maximum number of connections.
    pub pool_size: u16,
    /// Whether the directory's users may log in with a client certificate.
    pub certificate_logins: bool,
}

impl Default for LdapSection {
    fn default() -> Self {
        Self {
            servers: Vec::new(),
            use_starttls: false,
            ca: None,
            user_dn_pattern: "${username}".to_owned(),
            user_bind_pattern: None,
            dn_lookup_base: None,
            dn_lookup_attribute: None,
            bind_dn: None,
            bind_password: None,
            dn_lookup_bind: None,
            other_bind: None,
            group_lookup_base: None,
            group_member_attribute: "member".to_owned(),
            nested_group_depth: 0,
            groups: BTreeMap::new(),
            pool_size: 16,
            certificate_logins: false,
        }
    }
}

/// `auth.ldap.dn_lookup_bind` and `auth.ldap.other_bind`
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LdapBind {
    /// The user who is logging in.
    AsUser,
    /// An anonymous client.
    Anon,
}

/// `[auth.http]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HttpBackendSection {
    /// The URL that checks a login.
    pub user_path: String,
    /// The URL that checks access to a virtual host.
    pub vhost_path: String,
    /// The URL that checks access to a queue or an exchange.
    pub resource_path: String,
    /// The URL that checks a routing key. Without it, routing keys are not restricted.
    pub topic_path: Option<String>,
    /// How the parameters are sent.
    pub http_method: HttpMethod,
    /// The CAs of the service's certificate, in place of the system's.
    pub ca: Option<PathBuf>,
    /// Maximum number of connections for logins, and as many for permissions.
    pub pool_size: u16,
    /// Whether the service's users may log in with a client certificate.
    pub certificate_logins: bool,
}

impl Default for HttpBackendSection {
    fn default() -> Self {
        Self {
            user_path: String::new(),
            vhost_path: String::new(),
            resource_path: String::new(),
            topic_path: None,
            http_method: HttpMethod::default(),
            ca: None,
            pool_size: 64,
            certificate_logins: false,
        }
    }
}

/// `auth.http.http_method`
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HttpMethod {
    /// In a form.
    #[default]
    Post,
    /// In the query, where the service's access log may record passwords.
    Get,
}
