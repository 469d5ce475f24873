//! The last administrator: whoever takes it away locks everybody out, and so has to force it.
//!
//! Flow: each route that changes users asks [`check`] before it proposes anything. The node's own
//! table answers, so that two administrators who delete each other at the same moment are not
//! stopped: then, too, `warren recover-admin` is the way back.

use crate::error::Error;
use crate::extract::QueryParams;
use std::collections::BTreeMap;
use warren_model::command::User;
use warren_node::Node;

/// Whether a user can log in to the API and do everything there. It takes a password: a certificate
/// opens AMQP alone, where no user can be changed.
pub(crate) fn is_administrator(user: &User) -> bool {
    !user.password_hash.is_empty() && has_administrator_tag(user)
}

/// Whether a user is an administrator once it has a password.
pub(crate) fn has_administrator_tag(user: &User) -> bool {
    user.tags.iter().any(|tag| tag == "administrator")
}

/// Refuses a change that takes the last administrators away, unless the request forces it. `after`:
/// the users that change, and whether each will be an administrator who can log in; of one that
/// comes twice the last word counts.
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
    // Where nobody is administrator, nothing gets worse.
    if lost.is_empty() || table.users().any(stays) {
        return Ok(());
    }
    Err(Error::bad_request(format!(
        "no administrator who can log in would be left without '{}': make another one first, or do it by force (force=true)",
        lost.join("', '")
    )))
}

/// The message for a failed login: the way back, if nobody could do everything.
pub(crate) fn login_failed_message(node: &Node) -> &'static str {
    if node.metadata().table().read().users().any(is_administrator) {
        "Login failed"
    } else {
        "Login failed, and the cluster has no administrator who can log in: `warren recover-admin NAME --config FILE` on the machine of a node makes one"
    }
}
