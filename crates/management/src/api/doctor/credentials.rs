//! Checks whether the user `guest` still has its well-known password.

use super::finding::{Check, Finding, Findings};
use tokio::sync::Mutex;
use warren_node::{Node, verify_password};

/// The default user's name, which is also its password.
const GUEST: &str = "guest";

/// The last stored hash that was checked, and whether it matched. Verifying a hash is expensive,
/// and the management UI polls the doctor.
#[derive(Default)]
pub(crate) struct DefaultPasswordCache(Mutex<Option<(Vec<u8>, bool)>>);

pub(super) async fn check(node: &Node, cache: &DefaultPasswordCache, findings: &mut Findings) {
    if !has_default_password(node, cache).await {
        return;
    }
    let remedy = "Change the password with `warrenctl user change-password guest \
         --password-stdin`. Or create your own administrator with `warrenctl user declare NAME \
         --tags administrator --password-stdin` and `warrenctl permission set NAME --vhost / \
         --configure '.*' --write '.*' --read '.*'`, then run `warrenctl user delete guest`.";
    let is_local_only = node.settings().loopback_users.iter().any(|u| u == GUEST);
    let summary =
        |from: &str| format!("User 'guest' has the default password and can log in from {from}.");
    findings.add(match is_local_only {
        true => Finding::warning(
            Check::DefaultCredentials,
            summary("a node's own host"),
            remedy,
        ),
        false => Finding::error(Check::DefaultCredentials, summary("any address"), remedy),
    });
}

/// Verifies the hash directly. A login attempt would count as a failure and be audited.
pub(crate) async fn has_default_password(node: &Node, cache: &DefaultPasswordCache) -> bool {
    let Some(user) = node.metadata().table().read().user(GUEST).cloned() else {
        return false;
    };
    let mut cached = cache.0.lock().await;
    if let Some((hash, is_default)) = &*cached
        && *hash == user.password_hash
    {
        return *is_default;
    }
    let hash = user.password_hash.clone();
    let verify = move || verify_password(user.hashing, &user.password_hash, GUEST.as_bytes());
    // The task fails only if the runtime is shutting down.
    let is_default = tokio::task::spawn_blocking(verify).await.unwrap_or(false);
    *cached = Some((hash, is_default));
    is_default
}
