//! The identity provider's published documents: its OpenID Connect metadata and its keys.

use crate::PROVIDER_POOL_SIZE;
use crate::cache::Cache;
use crate::config::{InvalidKey, Oauth2Section};
use crate::web::{Form, Url, WebClient};
use parking_lot::Mutex;
use rustls::ClientConfig;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use warren_auth::BackendError::{self, Unavailable};

const METADATA_LIFETIME: Duration = Duration::from_secs(600);
/// The members of the metadata that name the issuer of tokens. AD FS uses the second.
const ISSUER_MEMBERS: [&str; 2] = ["issuer", "access_token_issuer"];

#[derive(Debug)]
pub(super) struct Provider {
    pub(super) discovery: Option<Url>,
    jwks: Option<Url>,
    pub(super) tls: Arc<ClientConfig>,
    client: WebClient,
    metadata: Cache<Arc<Value>>,
    /// Whether the metadata is below the configured issuer's URL, and so speaks for that issuer.
    is_own_metadata: bool,
    /// Outlives the cached metadata, as the keys do, so that logins survive an outage.
    discovered_issuers: Mutex<Vec<String>>,
}

impl Provider {
    pub(super) fn new(
        section: &Oauth2Section,
        tls: Arc<ClientConfig>,
        timeout: Duration,
    ) -> Result<Self, InvalidKey> {
        let url = |key, text: Option<&String>| {
            let url = text.map(|text| Url::parse_secure(text)).transpose();
            url.map_err(|problem| InvalidKey::new(key, problem))
        };
        let discovery = match (&section.discovery_url, &section.issuer) {
            (None, Some(issuer)) => {
                let issuer = issuer.trim_end_matches('/');
                url(
                    "issuer",
                    Some(&format!("{issuer}/.well-known/openid-configuration")),
                )?
            }
            (explicit, _) => url("discovery_url", explicit.as_ref())?,
        };
        let is_own_metadata = section.issuer.as_ref().is_some_and(|issuer| {
            let prefix = format!("{}/", issuer.trim_end_matches('/'));
            let explicit = section.discovery_url.as_ref();
            explicit.is_none_or(|url| url.starts_with(&prefix))
        });
        Ok(Self {
            discovery,
            jwks: url("jwks_uri", section.jwks_uri.as_ref())?,
            client: WebClient::new(tls.clone(), PROVIDER_POOL_SIZE, timeout),
            tls,
            metadata: Cache::new(METADATA_LIFETIME),
            is_own_metadata,
            discovered_issuers: Mutex::default(),
        })
    }

    pub(super) fn publishes_keys(&self) -> bool {
        self.discovery.is_some() || self.jwks.is_some()
    }

    /// Returns the issuers in the metadata from which the keys were discovered. They differ from the
    /// configured one if that is an internal address, or names an Entra ID tenant by its domain.
    pub(super) fn discovered_issuers(&self) -> Vec<String> {
        self.discovered_issuers.lock().clone()
    }

    /// Returns the JSON Web Keys that the provider publishes now.
    pub(super) async fn fetch_keys(&self) -> Result<Vec<Value>, BackendError> {
        let url = match &self.jwks {
            Some(url) => url.clone(),
            None => self.endpoint("jwks_uri").await?,
        };
        let keys = self.fetch_json(&url).await?["keys"].as_array().cloned();
        keys.ok_or_else(|| Unavailable(format!("{url} did not return a key set")))
    }

    /// Returns the URL with this name in the metadata.
    pub(super) async fn endpoint(&self, name: &str) -> Result<Url, BackendError> {
        let metadata = self.metadata().await?;
        Url::parse_secure(metadata[name].as_str().unwrap_or_default())
            .map_err(|problem| Unavailable(format!("{name} in the provider's metadata: {problem}")))
    }

    pub(super) async fn metadata(&self) -> Result<Arc<Value>, BackendError> {
        let url = self.discovery.as_ref();
        let url = url.ok_or_else(|| Unavailable("auth.oauth2.issuer is not set".to_owned()))?;
        let fetch = async {
            let metadata = self.fetch_json(url).await?;
            // Do not keep the JSON of an error page.
            if !metadata["jwks_uri"].is_string() {
                return Err(Unavailable(format!(
                    "{url} did not return OpenID Connect metadata"
                )));
            }
            if self.is_own_metadata && self.jwks.is_none() {
                let issuers = ISSUER_MEMBERS
                    .iter()
                    .filter_map(|name| metadata[*name].as_str());
                let issuers = issuers.filter(|issuer| !issuer.is_empty());
                *self.discovered_issuers.lock() = issuers.map(str::to_owned).collect();
            }
            Ok(Arc::new(metadata))
        };
        self.metadata.get(&[], fetch).await
    }

    async fn fetch_json(&self, url: &Url) -> Result<Value, BackendError> {
        let response = self.client.get(url, &Form::default()).await?;
        if response.status != 200 {
            return Err(Unavailable(format!(
                "{url} returned status {}",
                response.status
            )));
        }
        serde_json::from_slice(&response.body)
            .map_err(|_| Unavailable(format!("{url} did not return JSON")))
    }
}
