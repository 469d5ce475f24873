//! The `[auth]` section, and the backends that are built from it.

use super::{ConfigError, ConfigFile, units};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_auth::{AnonymousLogin, AuthSettings, Backend, BackendEntry};
use warren_auth_backends::config::{
    Common, HttpBackendSection, InvalidKey, LdapSection, Oauth2Section, Secret, SsoSection,
};
use warren_auth_backends::{
    HttpBackend, LdapBackend, Oauth2Backend, OpenIdSignOn, PROVIDER_POOL_SIZE,
};

/// `[auth]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuthSection {
    /// The backends that check logins, in order.
    pub backends: Vec<BackendName>,
    /// For some of the backends, the backend that supplies tags and permissions.
    pub permissions_from: BTreeMap<BackendName, BackendName>,
    /// Whether the HTTP API accepts only tokens of the identity provider.
    pub disable_basic_auth: bool,
    /// The user of clients that send no credentials, or `none` to refuse them.
    pub anonymous_user: String,
    /// That user's password.
    pub anonymous_password: Secret,
    /// How long a service may take to respond, in milliseconds.
    #[serde(deserialize_with = "units::milliseconds")]
    pub timeout_ms: u64,
    /// How long a positive answer of a directory or an HTTP service is reused, in seconds.
    #[serde(deserialize_with = "units::seconds")]
    pub cache_s: u32,
    /// The interval at which the identity provider's keys are fetched, in seconds.
    #[serde(deserialize_with = "units::seconds")]
    pub key_refresh_s: u32,
    /// How long before its `nbf` time a token is accepted, in seconds.
    #[serde(deserialize_with = "units::seconds")]
    pub clock_skew_s: u32,
    /// The OAuth 2.0 backend.
    pub oauth2: Option<Oauth2Section>,
    /// Single sign-on for the management UI.
    pub sso: Option<SsoSection>,
    /// The LDAP backend.
    pub ldap: Option<LdapSection>,
    /// The HTTP backend.
    pub http: Option<HttpBackendSection>,
}

impl Default for AuthSection {
    fn default() -> Self {
        let anonymous = AnonymousLogin::default();
        Self {
            backends: vec![BackendName::Internal],
            permissions_from: BTreeMap::new(),
            disable_basic_auth: false,
            anonymous_user: anonymous.user,
            anonymous_password: Secret(anonymous.password),
            timeout_ms: 4000,
            cache_s: 15,
            key_refresh_s: 300,
            clock_skew_s: 30,
            oauth2: None,
            sso: None,
            ldap: None,
            http: None,
        }
    }
}

/// An item of `auth.backends`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackendName {
    /// The cluster's own users.
    Internal,
    /// JSON Web Tokens.
    Oauth2,
    /// A directory.
    Ldap,
    /// A web service.
    Http,
}

impl BackendName {
    fn key(self) -> String {
        format!("auth.{self:?}").to_ascii_lowercase()
    }
}

impl ConfigFile {
    /// Builds the backends. This reads their files, but contacts no service.
    pub fn auth_settings(&self) -> Result<AuthSettings, ConfigError> {
        let auth = &self.auth;
        if let Some((key, problem)) = auth.first_problem() {
            return Err(self.sources.key_error(&key, problem.to_owned()));
        }
        let seconds = |seconds: u32| Duration::from_secs(seconds.into());
        let common = Common {
            dir: self.sources.dir(),
            timeout: Duration::from_millis(auth.timeout_ms),
            cache_lifetime: seconds(auth.cache_s),
            key_refresh: seconds(auth.key_refresh_s),
            clock_skew: seconds(auth.clock_skew_s),
        };
        let oauth2 = self.build("oauth2", auth.oauth2.as_ref(), |s| {
            Oauth2Backend::new(s, common)
        })?;
        let ldap = self.build("ldap", auth.ldap.as_ref(), |s| LdapBackend::new(s, common))?;
        let http = self.build("http", auth.http.as_ref(), |s| HttpBackend::new(s, common))?;
        let sso = auth.sso.as_ref().zip(oauth2.as_deref());
        let sso = self.build("sso", sso, |(s, backend)| {
            OpenIdSignOn::new(s, backend, common)
        })?;
        let backend = |name: &BackendName| {
            let backend = match name {
                BackendName::Internal => Some(Backend::Internal),
                BackendName::Oauth2 => oauth2.clone().map(|b| Backend::External(b)),
                BackendName::Ldap => ldap.clone().map(|b| Backend::External(b)),
                BackendName::Http => http.clone().map(|b| Backend::External(b)),
            };
            let problem = || format!("the section [{}] is missing", name.key());
            backend.ok_or_else(|| self.sources.key_error("auth.backends", problem()))
        };
        let entry = |name| {
            Ok::<_, ConfigError>(BackendEntry {
                backend: backend(name)?,
                permissions_from: auth.permissions_from.get(name).map(backend).transpose()?,
            })
        };
        Ok(AuthSettings {
            backends: auth.backends.iter().map(entry).collect::<Result<_, _>>()?,
            sign_on: sso.map(|sso| sso as _),
            disable_basic_auth: auth.disable_basic_auth,
            anonymous: (!matches!(&*auth.anonymous_user, "" | "none")).then(|| AnonymousLogin {
                user: auth.anonymous_user.clone(),
                password: auth.anonymous_password.0.clone(),
            }),
        })
    }

    /// Builds what a section describes, if the configuration has that section.
    fn build<S, T>(
        &self,
        name: &str,
        section: Option<S>,
        build: impl FnOnce(S) -> Result<T, InvalidKey>,
    ) -> Result<Option<Arc<T>>, ConfigError> {
        let built = section
            .map(build)
            .transpose()
            .map_err(|InvalidKey { key, problem }| {
                self.sources
                    .key_error(&format!("auth.{name}.{key}"), problem)
            });
        Ok(built?.map(Arc::new))
    }
}

impl AuthSection {
    /// Returns how many connections the backends may open to their services.
    pub fn connections_max(&self) -> u64 {
        let ldap = self
            .ldap
            .as_ref()
            .map_or(0, |ldap| u64::from(ldap.pool_size));
        let http = self
            .http
            .as_ref()
            .map_or(0, |http| 2 * u64::from(http.pool_size));
        let provider_pools = u64::from(self.oauth2.is_some()) + u64::from(self.sso.is_some());
        ldap + http + provider_pools * PROVIDER_POOL_SIZE as u64
    }

    /// Returns the first key that conflicts with the others or is out of range.
    fn first_problem(&self) -> Option<(String, &'static str)> {
        use BackendName::{Http, Ldap, Oauth2};
        let is_listed = |name| self.backends.contains(&name);
        let is_unused =
            |name| !is_listed(name) && !self.permissions_from.values().any(|n| *n == name);
        let count = |name| self.backends.iter().filter(|other| *other == name).count();
        let is_misplaced = |(from, to): (&BackendName, &BackendName)| {
            !is_listed(*from) || from == to || *to == Oauth2
        };
        const UNUSED: &str = "the section has no effect unless auth.backends lists its backend";
        const NEEDS_OAUTH2: &str = "requires oauth2 in auth.backends";
        let rules = [
            (
                self.backends.is_empty() || self.backends.iter().any(|name| count(name) > 1),
                "backends",
                "must list at least one backend, and none twice",
            ),
            (
                self.permissions_from.iter().any(is_misplaced),
                "permissions_from",
                "each key must be in auth.backends, and its value must be another of internal, ldap and http",
            ),
            (self.oauth2.is_some() && is_unused(Oauth2), "oauth2", UNUSED),
            (self.ldap.is_some() && is_unused(Ldap), "ldap", UNUSED),
            (self.http.is_some() && is_unused(Http), "http", UNUSED),
            (
                self.sso.is_some() && !is_listed(Oauth2),
                "sso",
                NEEDS_OAUTH2,
            ),
            (
                self.disable_basic_auth && !is_listed(Oauth2),
                "disable_basic_auth",
                NEEDS_OAUTH2,
            ),
            (
                !(1..=60_000).contains(&self.timeout_ms),
                "timeout_ms",
                "must be from 1 ms to 60 s",
            ),
            (
                self.key_refresh_s == 0,
                "key_refresh_s",
                "must be at least 1",
            ),
        ];
        let broken = rules.into_iter().find(|(is_broken, ..)| *is_broken);
        broken.map(|(_, key, problem)| (format!("auth.{key}"), problem))
    }
}
