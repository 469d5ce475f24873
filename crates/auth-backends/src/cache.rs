//! A bounded cache of a service's positive answers, which also merges concurrent requests.
//!
//! Entries are found by a keyed hash of the request, so the cache holds no password. A refusal or a
//! failure is shared with the requests that were waiting for it. After that, a refusal is reused only
//! on request, and a failure never.

use parking_lot::Mutex;
use ring::hmac;
use ring::rand::SystemRandom;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use warren_auth::BackendError;

const ENTRIES_MAX: usize = 10_000;

type Answer<V> = Arc<OnceCell<Result<V, BackendError>>>;
/// An answer, with the time at which it was requested.
type Entry<V> = (Instant, Answer<V>);

/// The answers that a request accepts from the cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reuse {
    Positive,
    PositiveAndRefusals,
}

pub(crate) struct Cache<V> {
    lifetime: Duration,
    /// `None` if the system has no randomness, which disables the cache.
    key: Option<hmac::Key>,
    entries: Mutex<HashMap<Vec<u8>, Entry<V>>>,
}

impl<V: Clone> Cache<V> {
    pub(crate) fn new(lifetime: Duration) -> Self {
        Self {
            lifetime,
            key: hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).ok(),
            entries: Mutex::default(),
        }
    }

    /// Returns the cached answer to `request`, or else the result of `fetch`.
    pub(crate) async fn get(
        &self,
        request: &[&[u8]],
        fetch: impl Future<Output = Result<V, BackendError>>,
    ) -> Result<V, BackendError> {
        let answer = self.get_with_lifetime(request, Reuse::Positive, fetch);
        answer.await.map(|(value, _)| value)
    }

    /// Like [`Self::get`], but also returns the rest of the answer's lifetime.
    pub(crate) async fn get_with_lifetime(
        &self,
        request: &[&[u8]],
        reuse: Reuse,
        fetch: impl Future<Output = Result<V, BackendError>>,
    ) -> Result<(V, Duration), BackendError> {
        let Some(key) = &self.key else {
            return Ok((fetch.await?, self.lifetime));
        };
        let mut hasher = hmac::Context::with_key(key);
        for part in request {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        let (since, answer) = self.entry(hasher.sign().as_ref().to_vec(), reuse);
        let value = answer.get_or_init(|| fetch).await.clone()?;
        Ok((value, self.lifetime.saturating_sub(since.elapsed())))
    }

    fn entry(&self, fingerprint: Vec<u8>, reuse: Reuse) -> Entry<V> {
        let mut entries = self.entries.lock();
        let is_usable = |(since, answer): &Entry<V>, reuse| {
            let is_reusable = match answer.get() {
                None | Some(Ok(_)) => true,
                Some(Err(BackendError::Refused(_) | BackendError::Rejected(_))) => {
                    reuse == Reuse::PositiveAndRefusals
                }
                Some(Err(BackendError::Unavailable(_))) => false,
            };
            is_reusable && since.elapsed() < self.lifetime
        };
        if let Some(entry) = entries
            .get(&fingerprint)
            .filter(|entry| is_usable(entry, reuse))
        {
            return entry.clone();
        }
        if entries.len() >= ENTRIES_MAX {
            // Free at least half, so that the cost is spread over many insertions.
            let mut kept = 0..ENTRIES_MAX / 2;
            entries.retain(|_, entry| is_usable(entry, Reuse::Positive) && kept.next().is_some());
        }
        let entry = (Instant::now(), Answer::default());
        entries.insert(fingerprint, entry.clone());
        entry
    }
}

impl<V> fmt::Debug for Cache<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cache")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn only_positive_answers_are_reused() {
        let (cache, refused) = (Cache::new(HOUR), BackendError::Refused(String::new()));
        assert!(
            cache
                .get(&[b"ab", b"c"], async { Err(refused) })
                .await
                .is_err()
        );
        assert_eq!(cache.get(&[b"ab", b"c"], async { Ok(1) }).await, Ok(1));
        assert_eq!(cache.get(&[b"ab", b"c"], async { Ok(2) }).await, Ok(1));
        assert_eq!(cache.get(&[b"a", b"bc"], async { Ok(3) }).await, Ok(3));
        let disabled = Cache::new(Duration::ZERO);
        assert_eq!(disabled.get(&[], async { Ok(1) }).await, Ok(1));
        assert_eq!(disabled.get(&[], async { Ok(2) }).await, Ok(2));
    }

    #[tokio::test(start_paused = true)]
    async fn reuse_does_not_extend_lifetime() {
        let cache = Cache::new(HOUR);
        let get = |value| cache.get_with_lifetime(&[], Reuse::Positive, async move { Ok(value) });
        assert_eq!(get(1).await, Ok((1, HOUR)));
        tokio::time::advance(HOUR / 4).await;
        assert_eq!(get(2).await, Ok((1, HOUR * 3 / 4)));
    }

    #[test]
    fn size_is_bounded() {
        let cache = Cache::<()>::new(HOUR);
        for n in 0..3 * ENTRIES_MAX {
            cache.entry(n.to_le_bytes().to_vec(), Reuse::Positive);
        }
        assert!(cache.entries.lock().len() <= ENTRIES_MAX);
    }
}
