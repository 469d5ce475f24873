//! Finds the exchange, or finds or creates the queue, to which a link sends.

use super::{LinkContext, Resolution, Terminus, declare_if_missing};
use crate::address::Address;
use crate::error::ProtocolError;
use warren_model::command::Destination;
use warren_model::{QueueId, Refusal};
use warren_session_host::{
    Action, Completion, Host, HostReply, HostRequest, NoLease, Operation, Step, Topology as _,
    is_reply_address,
};

/// A resolved target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    /// Each message names its own target.
    Anonymous,
    /// An exchange. Without a key, each message's subject is the key.
    Exchange { name: String, key: Option<String> },
    /// A queue, reached through the default exchange. A direct reply-to address has no id.
    Queue { name: String, id: Option<QueueId> },
}

/// The resolution of a target.
#[derive(Debug)]
pub(crate) struct ResolveTarget {
    resolution: Resolution,
    target: Target,
}

impl ResolveTarget {
    pub(crate) fn new(
        terminus: Terminus<'_>,
        link: LinkContext<'_>,
        host: &mut impl Host,
    ) -> Result<Self, ProtocolError> {
        Ok(match terminus.parse_address()? {
            None if terminus.is_dynamic => {
                let name = link.dynamic_name(host);
                let declare = Action::DeclareQueue(link.own_queue(&name, host));
                Self::queue(name, Some(declare))
            }
            None => Self::with_actions(Target::Anonymous, []),
            Some(Address::Queue(name) | Address::DeclaredQueue(name))
                if is_reply_address(&name) =>
            {
                let find = Action::FindReplyAddress(name.clone());
                Self::with_actions(Target::Queue { name, id: None }, [find])
            }
            Some(Address::Queue(name)) => Self::queue(name, None),
            Some(Address::DeclaredQueue(name)) => {
                let declare = declare_if_missing(link.vhost, &name, host);
                Self::queue(name, Some(declare))
            }
            Some(Address::Exchange { name, key }) => Self::exchange(name, Some(key)),
            Some(Address::ExchangeV1 { name, key }) => Self::exchange(name, key),
        })
    }

    /// Runs until the target is resolved or must wait.
    pub(crate) fn advance(
        &mut self,
        reply: Option<HostReply>,
        host: &mut impl Host,
    ) -> Result<Step<Result<Target, ProtocolError>>, NoLease> {
        let step = self.resolution.advance(reply, host)?;
        Ok(step.map(|result| {
            let mut target = self.target.clone();
            if let (Target::Queue { id, .. }, Completion::Description(found)) =
                (&mut target, result?)
            {
                *id = Some(found.queue.id);
            }
            Ok(target)
        }))
    }

    /// Returns the request that deletes the link's own queue, if one may exist.
    pub(crate) fn cleanup(&self) -> Option<HostRequest> {
        self.resolution.cleanup.clone()
    }

    fn exchange(name: String, key: Option<String>) -> Self {
        Self::with_actions(Target::Exchange { name, key }, [])
    }

    fn queue(name: String, declare: Option<Action>) -> Self {
        let find = Action::DescribeQueue(name.clone());
        let actions = declare.into_iter().chain([find]);
        Self::with_actions(Target::Queue { name, id: None }, actions)
    }

    fn with_actions(target: Target, actions: impl IntoIterator<Item = Action>) -> Self {
        let check = target.destination().map(Action::CheckPublish);
        let resolution = Resolution::new(Operation::new(check.into_iter().chain(actions)));
        Self { resolution, target }
    }
}

impl Target {
    fn destination(&self) -> Option<Destination> {
        match self {
            Self::Anonymous => None,
            Self::Exchange { name, .. } => Some(Destination::Exchange(name.clone())),
            Self::Queue { name, .. } => Some(Destination::Queue(name.clone())),
        }
    }
}

/// Checks that a renewed token still permits a link's target. The refusal may be provisional.
pub(crate) fn recheck_target(target: &Target, host: &mut impl Host) -> Result<(), Refusal> {
    match target.destination() {
        Some(destination) => host.topology().check_write_permission(&destination),
        None => Ok(()),
    }
}
