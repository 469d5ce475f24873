//! Checks whether `guest` or the cluster's first user still has the well-known password.

use super::finding::{Check, Finding, Findings};
use super::text::quote;
use std::collections::BTreeMap;
use tokio::sync::Mutex;
use warren_node::{Node, is_unchosen, verify_password};

/// The default user's name, which is also its password.
const GUEST: &str = "guest";

/// Each user's last stored hash that was checked, and whether it matched. Verifying a hash is
/// expensive, and the management UI polls the doctor.
#[derive(Default)]
pub(crate) struct DefaultPasswordCache(Mutex<BTreeMap<String, (Vec<u8>, bool)>>);

pub(super) async fn check(node: &Node, cache: &DefaultPasswordCache, findings: &mut Findings) {
    // Earlier releases did not mark the password of a first user as unchosen.
    let first = node
        .config()
        .first_user
        .as_ref()
        .map(|user| user.name.as_str());
    let suspects: Vec<_> = node
        .metadata()
        .table()
        .read()
        .users()
        .map(|user| (user.name.as_str(), is_unchosen(&user.password_hash)))
        .filter(|(name, is_marked)| *is_marked || *name == GUEST || Some(*name) == first)
        .map(|(name, is_marked)| (name.to_owned(), is_marked))
        .collect();
    for (name, is_marked) in suspects {
        if is_marked || has_default_password(node, &name, cache).await {
            let mut restricted = node.settings().loopback_users.iter();
            let is_local_only = restricted.any(|user| *user == name || is_marked && user == GUEST);
            findings.add(finding(&name, is_local_only));
        }
    }
}

fn finding(name: &str, is_local_only: bool) -> Finding {
    let user = quote(name);
    let remedy = format!(
        "Change the password with `warrenctl user change-password {user} \
         --password-stdin`. Or create your own administrator with `warrenctl user declare NAME \
         --tags administrator --password-stdin` and `warrenctl permission set NAME --vhost / \
         --configure '.*' --write '.*' --read '.*'`, then run `warrenctl user delete {user}`."
    );
    let summary =
        |from: &str| format!("User '{name}' has the default password and can log in from {from}.");
    match is_local_only {
        true => Finding::warning(
            Check::DefaultCredentials,
            summary("a node's own host"),
            remedy,
        ),
        false => Finding::error(Check::DefaultCredentials, summary("any address"), remedy),
    }
}

/// Verifies the hash directly. A login attempt would count as a failure and be audited.
pub(crate) async fn has_default_password(
    node: &Node,
    name: &str,
    cache: &DefaultPasswordCache,
) -> bool {
    let Some(user) = node.metadata().table().read().user(name).cloned() else {
        return false;
    };
    let mut cached = cache.0.lock().await;
    if let Some((hash, is_default)) = cached.get(name)
        && *hash == user.password_hash
    {
        return *is_default;
    }
    let hash = user.password_hash.clone();
    let verify = move || verify_password(user.hashing, &user.password_hash, GUEST.as_bytes());
    // The task fails only if the runtime is shutting down.
    let is_default = tokio::task::spawn_blocking(verify).await.unwrap_or(false);
    cached.insert(name.to_owned(), (hash, is_default));
    is_default
}
