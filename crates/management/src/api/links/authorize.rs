//! Authorizes and attributes changes to shovels, upstreams, their sets and federation policies.
//!
//! A link runs with the rights of its authors, so these checks only make a request fail early.

use crate::auth::access::{self, Access};
use crate::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use warren_links::{POLICY_KEYS, Parameter};
use warren_model::Command;
use warren_model::author::{Author, Authored, AuthoredChange};
use warren_model::command::{ParameterKey, Policy};
use warren_node::Node;

/// Fails unless `caller` may start `parameter`, which is defined in `vhost`.
pub(super) async fn check_permissions(
    node: &Node,
    caller: &Access,
    vhost: &str,
    parameter: &Parameter,
) -> Result<(), Error> {
    let requirements = parameter.requirements(vhost);
    let checked = node.access().check_link(&caller.principal, &requirements);
    checked
        .await
        .map_err(|error| Error::bad_request(error.to_string()))
}

/// Returns the author of the current request's changes.
pub(super) async fn author_of(node: &Node, caller: &Access) -> Result<Author, Error> {
    let peer = access::current_actor().peer.parse::<SocketAddr>();
    let address = peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip());
    let author = node.access().author_of(&caller.principal, address).await;
    // The cause names the directory's servers, and the backend has logged it.
    author.map_err(|_| {
        Error::unavailable(
            "failed to look up the link's author, because the directory is unavailable; the node's log has the cause",
        )
    })
}

/// Returns the author of a link that `caller` resumes. An administrator who resumes another user's
/// link takes it over only if its status shows that the author lacks a right. The status of a link
/// that an operator or an import has paused never shows that.
pub(super) async fn author_after_resume(
    node: &Node,
    caller: &Access,
    key: &ParameterKey,
    parameter: &Parameter,
) -> Result<Author, Error> {
    let (current, is_paused) = {
        let table = node.metadata().table().read();
        let is_paused = table.link_state(key).is_none_or(|state| state.paused);
        (table.parameter_author(key).cloned(), is_paused)
    };
    if let Some(current) = current.filter(|_| caller.is_administrator()) {
        let requirements = parameter.requirements(&key.vhost);
        if is_paused
            || !node
                .access()
                .is_author_refused(&current, &requirements)
                .await
        {
            return Ok(current);
        }
    }
    author_of(node, caller).await
}

/// Authorizes a policy, and returns the command that sets it, with its author if it federates.
pub(crate) async fn put_policy(
    node: &Node,
    caller: &Access,
    policy: Policy,
) -> Result<Command, Error> {
    node.access()
        .check_policy(&caller.principal, &policy)
        .await?;
    let definition = warren_amqp091::Table::parse(&policy.definition).unwrap_or_default();
    if POLICY_KEYS.iter().all(|key| definition.get(key).is_none()) {
        return Ok(Command::PutPolicy(policy));
    }
    let author = author_of(node, caller).await?;
    let change = AuthoredChange::Policy(policy);
    check_limits(node, &author, &change).await?;
    Ok(with_author(author, change))
}

/// Fails if `author` is not an administrator and the change would exceed a limit on links.
pub(super) async fn check_limits(
    node: &Node,
    author: &Author,
    change: &AuthoredChange,
) -> Result<(), Error> {
    let checked = warren_links::check_limits(node.admin().forwarding().host(), author, change);
    checked
        .await
        .map_err(|error| Error::bad_request(error.to_string()))
}

/// Returns the command that makes a change, and records its author.
pub(super) fn with_author(author: Author, change: AuthoredChange) -> Command {
    Command::Authored(Box::new(Authored { author, change }))
}
