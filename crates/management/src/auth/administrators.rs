//! Prevents removing the last administrator, which would lock all users out, unless the request
//! sets `force=true`.
//!
//! Every route that changes users calls `check_administrator_remains` before proposing the change.
//! The check reads the local routing table, so it does not stop two administrators from deleting
//! each other concurrently. `warren recover-admin` restores access in either case.

use crate::error::Error;
use crate::server::extract::QueryParams;
use std::collections::BTreeMap;
use warren_model::command::User;
use warren_node::Node;

/// Returns whether `user` is an administrator who can log in to the API. This requires a password:
/// certificates work only for AMQP, which cannot change users.
pub(crate) fn is_administrator(user: &User) -> bool {
    !user.password_hash.is_empty() && has_administrator_tag(user)
}

/// Returns whether `user` has the `administrator` tag, with or without a password.
pub(crate) fn has_administrator_tag(user: &User) -> bool {
    user.tags.iter().any(|tag| tag == "administrator")
}

/// Rejects a change that would leave no administrator, unless the request forces it.
///
/// `after` lists each changed user and whether that user will be an administrator who can log in.
/// If a user appears twice, the last entry wins.
pub(crate) fn check_administrator_remains<'a>(
    node: &Node,
    parameters: &QueryParams,
    after: impl IntoIterator<Item = (&'a str, bool)>,
) -> Result<(), Error> {
    let after: BTreeMap<&str, bool> = after.into_iter().collect();
    if parameters.is_true("force") || after.values().any(|stays| *stays) {
        return Ok(());
    }
    let table = node.metadata().table().read();
    let lost = after.keys().filter_map(|name| table.user(name));
    let lost: Vec<&str> = lost
        .filter(|user| is_administrator(user))
        .map(|user| user.name.as_str())
        .collect();
    let stays = |user: &User| is_administrator(user) && !after.contains_key(user.name.as_str());
    // If the change removes no administrator, it cannot make things worse.
    if lost.is_empty() || table.users().any(stays) {
        return Ok(());
    }
    Err(Error::bad_request(format!(
        "no administrator who can log in would remain without '{}'; create another administrator first, or force the change (force=true)",
        lost.join("', '")
    )))
}

/// Returns the message for a failed login, with recovery instructions if no administrator exists.
pub(crate) fn login_failed_message(node: &Node) -> &'static str {
    if node.metadata().table().read().users().any(is_administrator) {
        "Login failed"
    } else {
        "Login failed, and the cluster has no administrator who can log in; run `warren recover-admin NAME --config FILE` on a node's host to create one"
    }
}
