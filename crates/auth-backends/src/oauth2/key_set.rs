//! The signing keys: those in files, and those that the provider publishes.
//!
//! Published keys are fetched when a token names an unknown key id, and from then on periodically,
//! so that withdrawn keys stop working. A failed fetch keeps the previous keys.
//!
//! Invariants:
//! - A token with a known key id never waits for the provider.
//! - One fetch runs at a time, and fetches are [`FETCH_INTERVAL_MIN`] apart, whatever clients send.

use super::key::Key;
use super::provider::Provider;
use crate::config::{Common, InvalidKey, Oauth2Section};
use crate::excerpt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Once, Weak};
use std::time::Duration;
use tokio::time::Instant;
use warren_auth::BackendError::{self, Refused, Unavailable};

const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(3);

/// When a fetch ended, and its result.
type Fetch = (Instant, Result<(), BackendError>);

#[derive(Debug)]
pub(super) struct KeySet {
    configured: BTreeMap<String, Key>,
    provider: Arc<Provider>,
    /// Keys of different types may share an id.
    published: Mutex<BTreeMap<String, Vec<Key>>>,
    /// The latest fetch. It is locked during a fetch.
    last_fetch: Arc<tokio::sync::Mutex<Option<Fetch>>>,
    refresh_interval: Duration,
    refresh_task: Once,
}

impl KeySet {
    pub(super) fn new(
        section: &Oauth2Section,
        provider: Arc<Provider>,
        common: Common<'_>,
    ) -> Result<Self, InvalidKey> {
        let invalid = |problem: String| InvalidKey::new("signing_keys", problem);
        let mut configured = BTreeMap::new();
        for (id, path) in &section.signing_keys {
            let path = common.dir.join(path);
            let shown = path.display();
            let text = warren_text::read_pem(&path)
                .map_err(|error| invalid(format!("failed to read {shown}: {error}")))?;
            let key = Key::from_file(text.as_bytes()).ok_or_else(|| {
                invalid(format!(
                    "{shown} is not an RSA, P-256, P-384 or Ed25519 public key in PEM, a certificate or a JSON Web Key"
                ))
            })?;
            configured.insert(id.clone(), key);
        }
        if configured.is_empty() && !provider.publishes_keys() {
            return Err(invalid("set signing_keys, issuer or jwks_uri".to_owned()));
        }
        Ok(Self {
            configured,
            provider,
            published: Mutex::default(),
            last_fetch: Arc::default(),
            refresh_interval: common.key_refresh,
            refresh_task: Once::new(),
        })
    }

    /// Returns the keys with this id.
    pub(super) async fn find(self: &Arc<Self>, id: &str) -> Result<Vec<Key>, BackendError> {
        if let Some(key) = self.configured.get(id) {
            return Ok(vec![key.clone()]);
        }
        let published = || self.published.lock().get(id).cloned();
        if published().is_none() && self.provider.publishes_keys() {
            self.refresh_task.call_once(|| {
                tokio::spawn(refresh_periodically(
                    Arc::downgrade(self),
                    self.refresh_interval,
                ));
            });
            self.refresh().await?;
        }
        published().ok_or_else(|| {
            Refused(format!(
                "there is no signing key with the token's key id '{}'",
                excerpt(id)
            ))
        })
    }

    /// Fetches the keys, or returns the result of a fetch that has just ended.
    async fn refresh(self: &Arc<Self>) -> Result<(), BackendError> {
        let mut last_fetch = self.last_fetch.clone().lock_owned().await;
        if let Some((at, result)) = &*last_fetch
            && at.elapsed() < FETCH_INTERVAL_MIN
        {
            return result.clone();
        }
        let this = self.clone();
        // In its own task, the fetch ends and counts even if the client disconnects.
        let task = tokio::spawn(async move {
            let result = this.fetch().await;
            *last_fetch = Some((Instant::now(), result.clone()));
            result
        });
        task.await.map_err(|error| Unavailable(error.to_string()))?
    }

    async fn fetch(&self) -> Result<(), BackendError> {
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        for jwk in self.provider.fetch_keys().await? {
            // A published secret would let anybody sign tokens.
            let key = Key::from_jwk(&jwk).filter(|key| !key.is_symmetric());
            if let Some((id, key)) = jwk["kid"].as_str().zip(key) {
                keys.entry(id.to_owned()).or_default().push(key);
            }
        }
        let mut published = self.published.lock();
        if !published.keys().eq(keys.keys()) {
            tracing::info!(keys = keys.len(), "signing keys changed");
        }
        *published = keys;
        Ok(())
    }
}

async fn refresh_periodically(keys: Weak<KeySet>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        let Some(keys) = keys.upgrade() else { return };
        if let Err(error) = keys.refresh().await {
            tracing::warn!(%error, "failed to refresh the signing keys; keeping the previous ones");
        }
    }
}
