//! Operator actions on queues, for workloads that need more than AMQP.
//!
//! An [`OperatorRequest`] is sent to a node as a `NodeCommand`, because it must run with that
//! host's clock and sockets. There it calls the same functions as the HTTP API.

use crate::client::ClientError;
use crate::cluster::{Cluster, NodeCommand};
use crate::workloads::shovel::{AuthorState, LIMITED_LINKS_MAX, ShovelScenario};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use warren_amqp091::OwnedTable;
use warren_links::LinkId;
use warren_model::author::{Author, Authored, AuthoredChange};
use warren_model::command::{ApplyTo, PasswordHashing, Permission, Policy, User};
use warren_model::link::{LinkAction, LinkChange, RestoredLink};
use warren_model::{Command, QueueRef, QueueSettings};
use warren_node::browse::{self, Bookmark, Displacement, QueueBrowser};
use warren_node::{Node, Principal};
use warren_queue::preview::Restriction;
use warren_queue::protocol::MessageSet;

/// Timeout for an operator action. The action may still take effect afterwards.
const ACTION_TIMEOUT: Duration = Duration::from_secs(5);

/// An idempotent operator action on a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OperatorAction {
    Pause,
    Resume,
    /// Returns parked messages to their queue.
    Unpark,
    /// Sets a message TTL of one millisecond.
    SetTtl,
    /// Previews a length limit of 0, and then sets it.
    DropAll,
    /// Starts a shovel from the queue, with the queue's name.
    StartShovel(ShovelScenario),
    /// Changes the situation of the policymaker who has the queue's name.
    SetAuthorState(AuthorState),
}

/// An action for a node to perform, with a channel that reports its success.
#[derive(Clone, Debug)]
pub(crate) struct OperatorRequest {
    queue: String,
    action: OperatorAction,
    done: mpsc::UnboundedSender<()>,
}

/// Makes `node` perform `action` on a queue, and waits until it has succeeded.
pub(crate) async fn operate(
    cluster: &Cluster,
    node: usize,
    queue: &str,
    action: OperatorAction,
) -> Result<(), ClientError> {
    let (done, mut completion) = mpsc::unbounded_channel();
    let request = OperatorRequest {
        queue: queue.to_owned(),
        action,
        done,
    };
    cluster.send_command(node, NodeCommand::Operate(request));
    let completed = tokio::time::timeout(ACTION_TIMEOUT, completion.recv()).await;
    completed.ok().flatten().ok_or(ClientError::TimedOut)
}

impl OperatorRequest {
    /// Performs the action on the node's host. On failure nothing is sent, and the caller sees a
    /// timeout.
    pub(crate) async fn run(self, node: Arc<Node>) {
        if self.perform(&node).await.is_some() {
            // The client may have timed out.
            let _ = self.done.send(());
        }
    }

    async fn perform(&self, node: &Arc<Node>) -> Option<()> {
        let user = Principal::internal("guest");
        let found = browse::find(node.admin(), &user, "/", &self.queue, true);
        let queue = found.await.ok()?;
        match self.action {
            OperatorAction::Pause => browse::pause(node.admin(), queue, true).await.ok(),
            OperatorAction::Resume => browse::pause(node.admin(), queue, false).await.ok(),
            OperatorAction::StartShovel(scenario) => self.start_shovel(node, scenario).await,
            OperatorAction::SetAuthorState(state) => self.set_author_state(node, state).await,
            OperatorAction::Unpark => {
                let mut walk =
                    QueueBrowser::new(node.admin(), queue, MessageSet::Parked, Bookmark::START);
                let parked = walk.next(u32::MAX).await.ok()?;
                walk.unpark(&parked, Displacement::Allowed)
                    .await
                    .ok()
                    .map(drop)
            }
            OperatorAction::SetTtl => self.set_limit(node, "message-ttl", 1).await,
            OperatorAction::DropAll => {
                preview_dropping_all(node, queue).await;
                self.set_limit(node, "max-length", 0).await
            }
        }
    }

    /// Uses an operator policy, so that a regular policy for the replica count stays in force.
    async fn set_limit(&self, node: &Node, key: &str, value: i32) -> Option<()> {
        let command = Command::PutPolicy(Policy {
            vhost: "/".into(),
            operator: true,
            name: self.queue.clone(),
            pattern: format!("^{}$", self.queue),
            apply_to: ApplyTo::Queues,
            priority: 0,
            definition: OwnedTable::new().put(key, value).to_bytes(),
        });
        propose(node, command).await
    }

    async fn start_shovel(&self, node: &Node, scenario: ShovelScenario) -> Option<()> {
        let hosts: Vec<_> = node
            .metadata()
            .table()
            .read()
            .nodes()
            .map(|member| member.name.clone())
            .collect();
        let value = scenario.definition(&self.queue, &hosts);
        let author = if scenario == ShovelScenario::Policymaker {
            let user = User {
                name: self.queue.clone(),
                password_hash: Vec::new(),
                hashing: PasswordHashing::SaltedSha256,
                tags: vec!["policymaker".into()],
            };
            propose(node, Command::PutUser(user)).await?;
            self.set_author_state(node, AuthorState::Permitted).await?;
            Author::Internal(self.queue.clone())
        } else if scenario == ShovelScenario::SharedConnection {
            let twin = format!("{}.twin", self.queue);
            define_shovel(node, &twin, &value, Author::Administrator).await?;
            Author::Administrator
        } else {
            // Unlike `Author::Administrator`, a named author is checked while the shovel runs.
            Author::Internal("guest".into())
        };
        define_shovel(node, &self.queue, &value, author).await
    }

    async fn set_author_state(&self, node: &Node, state: AuthorState) -> Option<()> {
        let names = match state {
            AuthorState::Permitted | AuthorState::OverLimit => ".*",
            AuthorState::WithoutPermissions => "^$",
        };
        let permission = Permission {
            user: self.queue.clone(),
            vhost: "/".into(),
            configure: names.into(),
            write: names.into(),
            read: names.into(),
        };
        propose(node, Command::SetPermission(permission)).await?;
        for number in 0..LIMITED_LINKS_MAX {
            // Shovels get their places in the order of their names, even if they are invalid.
            let name = format!("{number}.{}", self.queue);
            let parameter = LinkId::shovel("/", &name).parameter();
            if state == AuthorState::OverLimit {
                define_shovel(node, &name, "{}", Author::Internal(self.queue.clone())).await?;
            } else if node
                .metadata()
                .table()
                .read()
                .parameter(&parameter)
                .is_some()
            {
                propose(node, Command::DeleteParameter(parameter)).await?;
            }
        }
        Some(())
    }
}

async fn define_shovel(node: &Node, name: &str, value: &str, author: Author) -> Option<()> {
    let (parameter, value) = (LinkId::shovel("/", name).parameter(), value.to_owned());
    let put = Command::PutParameter {
        parameter: parameter.clone(),
        value: value.clone(),
    };
    propose(node, put).await?;
    // Half of the shovels start as restored ones. A repeated definition must not lose its progress.
    if name.bytes().fold(0, u8::wrapping_add).is_multiple_of(2) {
        let action = LinkAction::Restore(Box::new(RestoredLink {
            value: value.clone(),
            remaining: None,
            position: None,
            downstream_name: None,
        }));
        let parameter = parameter.clone();
        propose(
            node,
            Command::ChangeLink(Box::new(LinkChange { parameter, action })),
        )
        .await?;
    }
    let action = LinkAction::Resume { value };
    let change = AuthoredChange::Link(LinkChange { parameter, action });
    let start = Command::Authored(Box::new(Authored { author, change }));
    propose(node, start).await
}

async fn propose(node: &Node, command: Command) -> Option<()> {
    let proposed = node.metadata().propose(command, ACTION_TIMEOUT).await;
    proposed.ok().map(drop)
}

/// Makes the leader read all of a queue's messages for a preview, which must not disturb them.
async fn preview_dropping_all(node: &Node, queue: QueueRef) {
    let limited = QueueSettings {
        bytes_max: Some(0),
        ..QueueSettings::default()
    };
    let restriction = Restriction::of(&QueueSettings::default(), Some(&limited));
    let queues = Vec::from_iter(restriction.map(|restriction| (queue, restriction)));
    let losses = node
        .admin()
        .forecast_losses(queues, ACTION_TIMEOUT / 10)
        .await;
    assert!(
        losses
            .iter()
            .flatten()
            .all(|loss| loss.total() <= loss.messages),
        "{losses:?}"
    );
}
