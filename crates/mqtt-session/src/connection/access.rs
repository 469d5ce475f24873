//! The permissions for using a session that an earlier connection, perhaps another user's, has left.
//!
//! CONNECT checks them twice. The first check precedes the claim of the client id, so that a refused
//! client disturbs no other. The second one covers what the previous connection has changed since.
//!
//! Cost: one check per queue and subscription. After a resume, each delivery is matched against the
//! subscriptions.

use super::queues::QueueName;
use super::steps::Step;
use super::{Connection, channel};
use crate::failure::{Failure, reason};
use crate::subscriptions::{filter_arguments, split_shared};
use warren_model::Refusal;
use warren_model::command::Binding;
use warren_model::mqtt::topic;
use warren_session_host::{DeclareCheck, Host, Topology as _, is_provisional};

/// A permission that a session requires of its next user.
#[derive(Debug)]
pub(super) enum Permission {
    Configure(String),
    Read(String),
    /// For receiving the messages that a binding selects.
    Receive(Binding),
    /// For adding the binding of a group's queue that is gone.
    Bind(Binding),
}

/// The result of a check that an authorization backend may have to answer first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Allowed,
    Denied,
    Undecided,
}

impl Permission {
    fn check(&self, host: &mut impl Host) -> Result<(), Refusal> {
        match self {
            Self::Configure(queue) => host.topology().check_configure_permission(queue),
            Self::Read(queue) => host.topology().check_read_permission(queue),
            Self::Receive(binding) => host.check_subscription(binding),
            // A binding's permissions are checked before its queue is looked up.
            Self::Bind(binding) => match host.topology().check_bind(binding) {
                DeclareCheck::Refused(refusal) if refusal.code == Refusal::ACCESS_REFUSED => {
                    Err(refusal)
                }
                DeclareCheck::Refused(_) | DeclareCheck::Equivalent(_) | DeclareCheck::New => {
                    Ok(())
                }
            },
        }
    }

    /// Returns false if an authorization backend must be asked first.
    ///
    /// A refusal ends the connection. Session Present would claim a subscription that does not work,
    /// and its absence would discard the session's messages.
    pub(super) fn require(&self, host: &mut impl Host) -> Result<bool, Failure> {
        match self.check(host) {
            Ok(()) => Ok(true),
            Err(refusal) if is_provisional(&refusal, host) => Ok(false),
            Err(refusal) => {
                // The refusal may name another user's filter, so the client does not get it.
                let text = format!("failed to take over an MQTT session: {}", refusal.text);
                host.channel_failed(channel::FILTERS, refusal.code, &text);
                let text = "the user lacks a permission for the session of this client id; the broker's log names it";
                Err(Failure::new(reason::NOT_AUTHORIZED, text))
            }
        }
    }
}

impl Connection {
    /// Returns the steps that check whether the user may delete the stored session, or resume it.
    pub(super) fn access_steps(&self, clean_start: bool, host: &mut impl Host) -> Vec<Step> {
        let mut required = Vec::new();
        for queue in self.stored_queues(host) {
            if clean_start {
                required.push(Permission::Configure(queue.name));
                continue;
            }
            let bindings = self.subscription_bindings(&queue, host);
            required.push(Permission::Read(queue.name));
            for binding in bindings {
                self.add_permissions_for(binding, &mut required, host);
            }
        }
        let steps = required.into_iter().map(Box::new).map(Step::Require);
        steps.collect()
    }

    fn add_permissions_for(
        &self,
        binding: Binding,
        required: &mut Vec<Permission>,
        host: &mut impl Host,
    ) {
        let filter = topic::filter_of_binding(&binding.key, &binding.arguments).into_owned();
        let filter = str::from_utf8(&filter).unwrap_or_default();
        let Some((group, (_, inner))) = QueueName::shared(filter).zip(split_shared(filter)) else {
            return required.push(Permission::Receive(binding));
        };
        let binding = self.group_binding(&group, inner, host);
        if host.topology().describe_queue(&group.name).is_some() {
            required.push(Permission::Receive(binding));
        } else {
            required.push(Permission::Configure(group.name.clone()));
            required.push(Permission::Bind(binding));
        }
        required.push(Permission::Read(group.name));
    }

    /// Decides on a message that a resumed session still has from a subscription that has ended. The
    /// check of the subscriptions has not covered it.
    pub(super) fn may_receive_leftover(
        &mut self,
        queue: QueueName,
        topic: &[u8],
        host: &mut impl Host,
    ) -> Verdict {
        let filter = String::from_utf8_lossy(topic);
        let arguments = filter_arguments(&filter).to_bytes();
        let binding = self.binding(queue.name, &filter, arguments, host);
        match host.check_subscription(&binding) {
            Ok(()) => Verdict::Allowed,
            Err(refusal) if is_provisional(&refusal, host) => {
                self.authorize(host);
                Verdict::Undecided
            }
            Err(_) => Verdict::Denied,
        }
    }
}
