//! The OAuth 2.0 backend: a client presents a signed JSON Web Token, and the node verifies it.
//!
//! [`token`] splits the token, [`key_set`] finds its [`key`], and [`claims`] turns its content into
//! an identity. The [`provider`] is asked only for keys, and by [`sign_on`] for the UI's logins.
//! Nothing in a token is trusted before its signature is verified, and URLs in it are never used.

mod claims;
mod issuer;
mod key;
mod key_set;
mod provider;
mod sign_on;
mod token;

pub use sign_on::OpenIdSignOn;

use crate::config::{Common, InvalidKey, Oauth2Section};
use crate::{excerpt, trust};
use claims::ClaimRules;
use futures::future::BoxFuture;
use key::ALGORITHMS;
use key_set::KeySet;
use provider::Provider;
use std::net::IpAddr;
use std::sync::Arc;
use token::Token;
use warren_auth::BackendError::{self, Refused};
use warren_auth::{Credentials, ExternalBackend, Identity};

/// The backend `oauth2`.
#[derive(Debug)]
pub struct Oauth2Backend {
    provider: Arc<Provider>,
    keys: Arc<KeySet>,
    default_key: Option<String>,
    algorithms: Vec<String>,
    rules: ClaimRules,
}

impl Oauth2Backend {
    /// Builds the backend.
    ///
    /// # Errors
    /// If a setting is missing or invalid, or a key file cannot be used.
    pub fn new(section: &Oauth2Section, common: Common<'_>) -> Result<Self, InvalidKey> {
        if section.resource_server_id.is_empty() {
            let problem = "set it to the audience of the tokens";
            return Err(InvalidKey::new("resource_server_id", problem));
        }
        let mut algorithms = section.algorithms.clone();
        if let Some(unknown) = algorithms
            .iter()
            .find(|name| !ALGORITHMS.contains(&name.as_str()))
        {
            let problem = format!("{unknown} is not one of {}", ALGORITHMS.join(", "));
            return Err(InvalidKey::new("algorithms", problem));
        }
        if algorithms.is_empty() {
            algorithms = ALGORITHMS.map(str::to_owned).into();
        }
        let tls = trust::client_config(common.dir, section.ca.as_deref())?;
        let provider = Arc::new(Provider::new(section, tls, common.timeout)?);
        Ok(Self {
            keys: Arc::new(KeySet::new(section, provider.clone(), common)?),
            provider,
            default_key: section.default_key.clone(),
            algorithms,
            rules: ClaimRules::new(section.clone(), common.clock_skew),
        })
    }

    async fn verify(&self, text: &str) -> Result<Identity, BackendError> {
        let token =
            Token::parse(text).map_err(|why| Refused(format!("the token is malformed: {why}")))?;
        let algorithm = &token.algorithm;
        if !self.algorithms.contains(algorithm) {
            return Err(Refused(format!(
                "the token's algorithm '{}' is not one of {}",
                excerpt(algorithm),
                self.algorithms.join(", ")
            )));
        }
        let key_id = token
            .key_id
            .as_ref()
            .or(self.default_key.as_ref())
            .ok_or_else(|| {
                Refused(
                    "the token has no key id (kid), and auth.oauth2.default_key is not set".into(),
                )
            })?;
        let keys = self.keys.find(key_id).await?;
        let results = keys
            .iter()
            .map(|key| key.verify(algorithm, token.signed, &token.signature));
        // `None`, for a key of another type, sorts below a failed and a successful verification.
        match results.max().flatten() {
            Some(true) => {}
            Some(false) => {
                return Err(Refused(format!(
                    "the token's signature does not match key '{key_id}'"
                )));
            }
            None => {
                return Err(Refused(format!(
                    "the token's algorithm {algorithm} does not fit key '{key_id}'"
                )));
            }
        }
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        let discovered = self.provider.discovered_issuers();
        let identity = self.rules.identity(&token.claims, &discovered, now);
        let mut identity = identity.map_err(|error| Refused(error.to_string()))?;
        let note = format!("the {algorithm} signature matches key '{key_id}'");
        identity.notes.insert(0, note);
        Ok(identity)
    }
}

impl ExternalBackend for Oauth2Backend {
    fn name(&self) -> &'static str {
        "oauth2"
    }

    fn handles(&self, credentials: Credentials<'_>) -> bool {
        matches!(credentials, Credentials::Token(_))
    }

    fn log_in<'a>(
        &'a self,
        credentials: Credentials<'a>,
        _: IpAddr,
    ) -> BoxFuture<'a, Result<Identity, BackendError>> {
        Box::pin(async move {
            match credentials {
                Credentials::Token(token) => self.verify(token).await,
                Credentials::Password { .. } | Credentials::Verified(_) => {
                    Err(Refused("this backend checks only tokens".to_owned()))
                }
            }
        })
    }
}
