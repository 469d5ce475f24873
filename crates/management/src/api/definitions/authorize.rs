//! Requires of an apply or an undo the permissions of its parts. Unchanged objects need none.

use crate::api::links::authorize::put_policy;
use crate::api::preview::ChangeSet;
use crate::auth::access::Access;
use crate::error::Error;
use std::collections::BTreeSet;
use warren_model::author::{ImportedAuthor, policy_key};
use warren_model::command::{Binding, Policy};
use warren_model::{Command, Definition};
use warren_node::Node;

/// Checks a change, and returns the authors of its federation policies. `named` has those of the file.
pub(crate) async fn authorize(
    node: &Node,
    caller: &Access,
    change: ChangeSet<'_>,
    named: &[Definition],
) -> Result<Vec<ImportedAuthor>, Error> {
    check_removals(node, caller, change.remove).await?;
    let (mut authors, mut new_topics) = (Vec::new(), BTreeSet::new());
    for definition in change.put {
        tokio::task::consume_budget().await;
        if let Definition::Policy(policy) = definition {
            require_tag_for(caller, policy)?;
            authors.extend(author_of(node, caller, policy, named).await?);
            // The limits on links are checked against the table, one policy at a time.
            if authors.len() > 1 && !caller.is_administrator() {
                return Err(Error::bad_request(
                    "only an administrator can set several federation policies in one change",
                ));
            }
            continue;
        }
        node.access()
            .check_change(&caller.principal, &creation(definition)?)
            .await?;
        if let Definition::Exchange(exchange) = definition
            && exchange.kind == "topic"
        {
            new_topics.insert((&exchange.vhost, &exchange.name));
        } else if let Definition::Binding(binding) = definition
            && new_topics.contains(&(&binding.vhost, &binding.source))
        {
            let user = &caller.principal;
            let check = || user.check_new_topic_binding(&node.metadata().table().read(), binding);
            user.decide(check).await?;
        }
    }
    Ok(authors)
}

fn require_tag_for(caller: &Access, policy: &Policy) -> Result<(), Error> {
    match policy.operator {
        true => caller.require_administrator(),
        false => caller.require_policymaker(),
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "anything else is refused")]
async fn check_removals(node: &Node, caller: &Access, removed: &[Definition]) -> Result<(), Error> {
    let ends: BTreeSet<_> = removed
        .iter()
        .filter_map(|definition| {
            let vhost = match definition {
                Definition::Exchange(exchange) => &exchange.vhost,
                Definition::Queue(queue) => &queue.vhost,
                _ => return None,
            };
            Some((vhost.clone(), definition.as_destination()?))
        })
        .collect();
    let loses_an_end = |binding: &Binding| {
        let mut own = binding.ends().into_iter();
        own.any(|end| ends.contains(&(binding.vhost.clone(), end)))
    };
    for definition in removed {
        tokio::task::consume_budget().await;
        let command = match definition.clone() {
            Definition::Policy(policy) => {
                require_tag_for(caller, &policy)?;
                let table = node.metadata().table().read();
                node.access().check_no_forbidden_binding(
                    &table,
                    &caller.principal,
                    &policy.vhost,
                )?;
                continue;
            }
            // A user who may delete an object thereby deletes its bindings.
            Definition::Binding(binding) if loses_an_end(&binding) => {
                continue;
            }
            Definition::Binding(binding) => Command::Unbind(binding),
            Definition::Exchange(exchange) => Command::DeleteExchange {
                vhost: exchange.vhost,
                name: exchange.name,
                if_unused: false,
            },
            Definition::Queue(queue) => Command::DeleteQueue {
                vhost: queue.vhost,
                name: queue.name,
                only: None,
                session: queue.session,
            },
            _ => return Err(uncovered(definition)),
        };
        node.access()
            .check_change(&caller.principal, &command)
            .await?;
    }
    Ok(())
}

#[expect(clippy::wildcard_enum_match_arm, reason = "anything else is refused")]
fn creation(definition: &Definition) -> Result<Command, Error> {
    Ok(match definition.clone() {
        Definition::Exchange(exchange) => Command::DeclareExchange(exchange),
        Definition::Queue(queue) => Command::DeclareQueue(queue),
        Definition::Binding(binding) => Command::Bind(binding),
        Definition::Arguments(update) => Command::UpdateArguments(update),
        _ => return Err(uncovered(definition)),
    })
}

fn uncovered(definition: &Definition) -> Error {
    Error::not_authorised(format!("permissions do not cover {definition}"))
}

/// Returns the author of a policy that federates. As in an import, an administrator does not lend
/// their own rights to a policy for which the file names another user.
async fn author_of(
    node: &Node,
    caller: &Access,
    policy: &Policy,
    named: &[Definition],
) -> Result<Option<ImportedAuthor>, Error> {
    let Command::Authored(authored) = put_policy(node, caller, policy.clone()).await? else {
        return Ok(None);
    };
    let (key, author) = (policy_key(&policy.vhost, &policy.name), authored.author);
    for definition in named.iter().filter(|_| caller.is_administrator()) {
        if let Definition::Author(in_file) = definition
            && in_file.key == key
        {
            return Ok(Some(ImportedAuthor::clone(in_file)));
        }
    }
    Ok(Some(ImportedAuthor { key, author }))
}
