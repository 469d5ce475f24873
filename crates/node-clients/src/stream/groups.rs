//! Proposes the changes of a connection's single active consumer groups, and reads its members'
//! roles from the routing table.

use super::host::{Completion, StreamHost};
use futures::FutureExt as _;
use std::time::Duration;
use warren_amqp091::{NOT_FOUND, PRECONDITION_FAILED};
use warren_model::consumer_group::{GroupAction, GroupChange, GroupMember};
use warren_model::{Command, mutant};
use warren_node_core::proposals::{COMMAND_TIMEOUT, into_refusal_result};
use warren_node_core::tasks::SpawnBoxed as _;
use warren_stream_protocol::{GroupRole, ResponseCode, Session, StreamKey, SubscriptionKey};

/// Delay between attempts to give up a turn or to leave.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A subscription's place in a group.
#[derive(Clone)]
pub(super) struct Membership {
    stream: StreamKey,
    name: String,
    member: GroupMember,
    partition: Option<u32>,
    /// Whether a proposal to join is in flight.
    is_joining: bool,
}

impl Membership {
    fn command(&self, action: GroupAction) -> Command {
        Command::ChangeConsumerGroup(Box::new(GroupChange {
            stream: self.stream.id,
            name: self.name.clone(),
            member: self.member,
            action,
        }))
    }
}

impl StreamHost {
    pub(super) fn propose_join(
        &mut self,
        key: SubscriptionKey,
        stream: StreamKey,
        name: &str,
        partition: Option<u32>,
    ) {
        let membership = Membership {
            stream,
            name: name.to_owned(),
            partition,
            is_joining: true,
            member: GroupMember {
                session: self.id,
                subscription: key.id,
                serial: key.serial,
            },
        };
        let join = membership.command(GroupAction::Join { partition });
        let proposed = self
            .handles
            .cluster
            .metadata()
            .propose(join, COMMAND_TIMEOUT);
        self.memberships.insert(key, membership);
        self.start(async move {
            let result =
                into_refusal_result(proposed.await).map_err(|refusal| match refusal.code {
                    NOT_FOUND => ResponseCode::StreamNotFound,
                    PRECONDITION_FAILED => ResponseCode::PreconditionFailed,
                    _ => ResponseCode::StreamUnavailable,
                });
            Completion::Joined(key, result)
        });
    }

    /// Handles the result of a proposal to join, and reports the member's role.
    pub(super) fn finish_join(&mut self, session: &mut Session, key: SubscriptionKey) {
        if let Some(membership) = self.memberships.get_mut(&key) {
            membership.is_joining = false;
        }
        self.update_role(session, key);
    }

    /// Adds a member to its group again if it was removed while this node was silent.
    fn rejoin_if_removed(&mut self, key: SubscriptionKey) {
        let Some(membership) = self.memberships.get_mut(&key).filter(|m| !m.is_joining) else {
            return;
        };
        let metadata = self.handles.cluster.metadata();
        let (table, stream) = (metadata.table().read(), membership.stream.id);
        let group = table.consumer_group(stream, &membership.name);
        if group.is_some_and(|group| group.members.contains(&membership.member))
            || table.queue_by_id(stream).is_none()
            || !table.is_up(self.id.node, self.id.incarnation)
        {
            return;
        }
        drop(table);
        membership.is_joining = true;
        let partition = membership.partition;
        let proposed = metadata.propose(
            membership.command(GroupAction::Join { partition }),
            COMMAND_TIMEOUT,
        );
        self.start(
            proposed.map(move |result| Completion::Rejoined(key, into_refusal_result(result))),
        );
    }

    pub(super) fn propose_step_down(&mut self, key: SubscriptionKey) {
        if let Some(membership) = self.memberships.get(&key).cloned() {
            let released = self.release_turn(membership, GroupAction::StepDown);
            self.start(released.map(move |()| Completion::SteppedDown(key)));
        }
    }

    pub(super) fn propose_leave(&mut self, key: SubscriptionKey) {
        if let Some(membership) = self.memberships.remove(&key) {
            // A task of its own, because the member must leave even if its connection is gone.
            let left = self.release_turn(membership, GroupAction::Leave);
            let left = self.handles.cluster.local.runtime.spawn_boxed(left);
            self.start(left.map(|_| Completion::Nothing));
        }
    }

    /// Proposes an action until it succeeds, or until this node's incarnation ends, which removes
    /// the member too.
    fn release_turn(
        &mut self,
        membership: Membership,
        action: GroupAction,
    ) -> impl Future<Output = ()> + Send + use<> {
        // The response to a query follows the connection's earlier stores, so the next member finds
        // the offset at which this one stopped.
        let stored = self
            .streams()
            .stored_offset(membership.stream, membership.name.as_bytes());
        let cluster = self.handles.cluster.clone();
        async move {
            // Without a leader, the group must still move on.
            let _ = stored.await;
            let propose = || {
                cluster
                    .metadata()
                    .propose(membership.command(action), COMMAND_TIMEOUT)
            };
            while let Err(error) = propose().await {
                let has_ended = cluster.incarnation() != membership.member.session.incarnation;
                if has_ended || cluster.local.is_stopping() {
                    return;
                }
                tracing::warn!(group = membership.name, ?action, %error, "failed to update a consumer group; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    pub(super) fn update_roles(&mut self, session: &mut Session) {
        for key in self.memberships.keys().copied().collect::<Vec<_>>() {
            self.update_role(session, key);
        }
    }

    pub(super) fn update_role(&mut self, session: &mut Session, key: SubscriptionKey) {
        self.rejoin_if_removed(key);
        let Some(Membership {
            stream,
            name,
            member,
            ..
        }) = self.memberships.get(&key)
        else {
            return;
        };
        let role = self.with_table(|table| match table.consumer_group(stream.id, name) {
            Some(group) if group.preferred() == Some(*member) => {
                if mutant!(TurnTakenEarly) {
                    return GroupRole::Active;
                }
                if group.active == Some(*member) {
                    GroupRole::Active
                } else {
                    GroupRole::Waiting
                }
            }
            Some(group) if group.active == Some(*member) => GroupRole::Outgoing,
            Some(_) | None => GroupRole::Waiting,
        });
        session.set_role(key, role, self);
    }
}
