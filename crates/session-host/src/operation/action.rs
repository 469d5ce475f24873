//! The actions on exchanges, queues and bindings, and the first step of each.

use super::declaration::{DeclareMode, QueueDeclaration};
use super::pending::{Awaited, PendingAction, Progress};
use crate::{DeclareCheck, Host, HostRequest, QueueDescription, Topology, is_reply_address};
use warren_model::command::{Binding, DeclareExchange, Destination};
use warren_model::{Command, QueueRef, Refusal};

/// One change or lookup, including its permission checks. It completes with [`Completion::Done`]
/// unless stated otherwise.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Declares an exchange.
    DeclareExchange(DeclareExchange),
    /// Declares an exchange passively.
    FindExchange(String),
    /// Deletes an exchange, if it exists.
    DeleteExchange {
        /// The session's virtual host.
        vhost: String,
        /// The exchange's name.
        name: String,
        /// Refuse if the exchange is the source of a binding.
        if_unused: bool,
    },
    /// Declares a queue. Completes with [`Completion::Queue`].
    DeclareQueue(Box<QueueDeclaration>),
    /// Declares a queue passively. Completes with [`Completion::Queue`].
    FindQueue {
        /// The queue's name.
        name: String,
        /// Whether the client reads the counts.
        wants_counts: bool,
    },
    /// Like [`Self::FindQueue`] with counts, but also for another connection's exclusive queue.
    CountQueue(String),
    /// Checks that a direct reply-to address exists. Completes with [`Completion::Queue`].
    FindReplyAddress(String),
    /// Looks up a queue without any check, so an action that checks a permission must precede it.
    /// Completes with [`Completion::Description`].
    DescribeQueue(String),
    /// Checks the permission to read a queue, which need not exist.
    CheckRead(String),
    /// Checks that the session may consume from a queue. Completes with
    /// [`Completion::Description`].
    CheckConsume(String),
    /// Checks that the session may publish to an exchange, or to a queue that need not exist.
    CheckPublish(Destination),
    /// Purges a queue. Completes with [`Completion::Removed`].
    PurgeQueue(String),
    /// Deletes a queue, if it exists. Completes with [`Completion::Removed`].
    DeleteQueue {
        /// The queue's name.
        name: String,
        /// Refuse if the queue has consumers.
        if_unused: bool,
        /// Refuse if the queue has messages.
        if_empty: bool,
    },
    /// Adds a binding.
    Bind(Binding),
    /// Removes a binding, if it exists.
    Unbind(Binding),
    /// Finds the bindings that differ from this one at most in their arguments. Completes with
    /// [`Completion::Bindings`].
    ListBindings(Binding),
    /// Refuses a new source for this binding's destination if another exchange is bound to it. An
    /// action that checks the permission to bind must precede it.
    CheckSource(Binding),
    /// Waits until all nodes have applied the changes that this node has.
    Barrier,
}

/// The result of a successful [`Action`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Completion {
    /// The action has no further result.
    Done,
    /// The queue exists.
    Queue(QueueStatus),
    /// The queue's definition and placement.
    Description(Box<QueueDescription>),
    /// The number of messages that were purged or deleted.
    Removed(u64),
    /// The arguments of each binding, as raw field table entries.
    Bindings(Vec<Vec<u8>>),
}

/// A queue that was declared or found. The counts may be 0 if the action did not ask for them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueueStatus {
    /// The queue's name.
    pub name: String,
    /// Whether the action created the queue.
    pub created: bool,
    /// Ready messages.
    pub messages: u64,
    /// Consumers.
    pub consumers: u32,
}

impl Completion {
    pub(super) fn uncounted(name: String, created: bool) -> Self {
        Self::Queue(QueueStatus {
            name,
            created,
            ..QueueStatus::default()
        })
    }
}

impl Action {
    /// Returns whether the action may start only while [`Host::may_look_up`] is true. The others go
    /// through the log if the local table may be stale.
    pub fn needs_lease(&self) -> bool {
        match self {
            Self::DeclareQueue(declaration) => declaration.mode == DeclareMode::IfMissing,
            Self::DeclareExchange(_)
            | Self::DeleteExchange { .. }
            | Self::FindReplyAddress(_)
            | Self::Bind(_)
            | Self::Unbind(_)
            | Self::Barrier => false,
            Self::FindExchange(_)
            | Self::FindQueue { .. }
            | Self::CountQueue(_)
            | Self::DescribeQueue(_)
            | Self::CheckRead(_)
            | Self::CheckConsume(_)
            | Self::CheckPublish(_)
            | Self::PurgeQueue(_)
            | Self::DeleteQueue { .. }
            | Self::ListBindings(_)
            | Self::CheckSource(_) => true,
        }
    }

    /// Starts the action, after all earlier ones of its channel have completed.
    ///
    /// # Errors
    /// The refusal may be [provisional](crate::is_provisional). Nothing has changed in either case.
    pub fn start(self, host: &mut impl Host) -> Result<Progress, Refusal> {
        let topology = host.topology();
        match self {
            Self::DeclareExchange(command) => declare_exchange(command, topology),
            Self::FindExchange(name) => {
                topology.find_exchange(&name)?;
                let is_known = topology.is_exchange_known_everywhere(&name);
                Ok(Progress::once_known(is_known, Completion::Done))
            }
            Self::DeleteExchange {
                vhost,
                name,
                if_unused,
            } => {
                topology.check_exchange_deletion(&name)?;
                Ok(Progress::propose(Command::DeleteExchange {
                    vhost,
                    name,
                    if_unused,
                }))
            }
            Self::DeclareQueue(declaration) => declaration.start(topology),
            Self::FindQueue { name, wants_counts } => find_queue(name, wants_counts, topology),
            Self::CountQueue(name) => {
                topology.check_any_permission(&name)?;
                let queue = describe(&name, topology)?.queue;
                Ok(count(name, queue, topology))
            }
            Self::FindReplyAddress(name) => {
                Ok(Awaited::Counts(name.clone()).after(HostRequest::FindReplyAddress(name)))
            }
            Self::DescribeQueue(name) => {
                let found = describe(&name, topology)?;
                // A deletion that has timed out may still be on its way into the log.
                Ok(match topology.is_queue_known_everywhere(&name) {
                    true => described(found),
                    false => Awaited::BarrierBeforeDescription(name)
                        .after(HostRequest::Propose(Command::Barrier)),
                })
            }
            Self::CheckRead(name) => topology.check_read_permission(&name).map(done),
            Self::CheckConsume(name) => {
                // The table may change between the lookups, and only the first checks the owner.
                let queue = readable_queue(&name, topology)?;
                let found = describe(&name, topology)?;
                Ok(described(QueueDescription { queue, ..found }))
            }
            Self::CheckPublish(target) => check_publish(&target, topology).map(done),
            Self::PurgeQueue(name) => {
                let queue = readable_queue(&name, topology)?;
                Ok(Awaited::Removal.after(HostRequest::Purge(queue)))
            }
            Self::DeleteQueue {
                name,
                if_unused,
                if_empty,
            } => delete_queue(name, if_unused, if_empty, topology),
            Self::Bind(binding) => change(check_bind(&binding, topology), Command::Bind(binding)),
            Self::Unbind(binding) => {
                change(check_unbind(&binding, topology), Command::Unbind(binding))
            }
            Self::ListBindings(binding) => {
                let found = topology.binding_arguments(&binding)?;
                Ok(Progress::Done(Completion::Bindings(found)))
            }
            Self::CheckSource(binding) => check_source(&binding, topology).map(done),
            Self::Barrier => Ok(Progress::propose(Command::Barrier)),
        }
    }

    /// Starts the action while earlier proposals are pending. They may change its result, so it
    /// always goes through the log. Returns `None` if it must wait for them instead.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other action is pipelined"
    )]
    pub fn start_pipelined(self, host: &mut impl Host) -> Option<(PendingAction, HostRequest)> {
        let topology = host.topology();
        let (check, command) = match self {
            Self::DeclareQueue(declaration) => return declaration.start_pipelined(topology),
            Self::Bind(binding) => (check_bind(&binding, topology), Command::Bind(binding)),
            Self::Unbind(binding) => (check_unbind(&binding, topology), Command::Unbind(binding)),
            _ => return None,
        };
        let pending = PendingAction(Awaited::Outcome(Completion::Done));
        let is_refused = matches!(check, DeclareCheck::Refused(_));
        (!is_refused).then_some((pending, HostRequest::Propose(command)))
    }
}

fn declare_exchange(
    mut command: DeclareExchange,
    topology: &impl Topology,
) -> Result<Progress, Refusal> {
    topology.translate_exchange(&mut command);
    let check = topology.check_exchange(&command);
    if command.auto_delete && !matches!(check, DeclareCheck::Refused(_)) {
        let exchange = Destination::Exchange(command.name.clone());
        if topology.depends_on_other_nodes(&exchange) {
            let awaited = Awaited::ExchangeRecheck(Box::new(command));
            return Ok(awaited.after(HostRequest::AwaitCleanup(exchange)));
        }
    }
    change(check, Command::DeclareExchange(command))
}

/// Proposes `command`, unless its check has already decided the result.
pub(super) fn change(check: DeclareCheck, command: Command) -> Result<Progress, Refusal> {
    match check {
        DeclareCheck::Equivalent(_) => Ok(Progress::Done(Completion::Done)),
        DeclareCheck::New => Ok(Progress::propose(command)),
        DeclareCheck::Refused(refusal) => Err(refusal),
    }
}

fn find_queue(
    name: String,
    wants_counts: bool,
    topology: &impl Topology,
) -> Result<Progress, Refusal> {
    topology.check_any_permission(&name)?;
    let queue = topology.find_queue(&name)?;
    if !wants_counts && !topology.may_expire(&name) {
        return Ok(Progress::Done(Completion::uncounted(name, false)));
    }
    Ok(count(name, queue, topology))
}

fn count(name: String, queue: QueueRef, topology: &impl Topology) -> Progress {
    if topology.is_queue_known_everywhere(&name) {
        return Awaited::Counts(name).after(HostRequest::Count(queue));
    }
    Awaited::BarrierBeforeCounts(name, queue).after(HostRequest::Propose(Command::Barrier))
}

pub(super) fn describe(name: &str, topology: &impl Topology) -> Result<QueueDescription, Refusal> {
    // The host words the refusal, because it knows the virtual host.
    let missing = || {
        topology
            .find_queue(name)
            .err()
            .unwrap_or_else(Refusal::queue_deleted)
    };
    topology.describe_queue(name).ok_or_else(missing)
}

fn readable_queue(name: &str, topology: &impl Topology) -> Result<QueueRef, Refusal> {
    topology.check_read_permission(name)?;
    topology.find_queue(name)
}

fn check_publish(target: &Destination, topology: &impl Topology) -> Result<(), Refusal> {
    topology.check_write_permission(target)?;
    match target {
        Destination::Exchange(name) => topology.check_publishable(name),
        Destination::Queue(_) => Ok(()),
    }
}

fn check_source(binding: &Binding, topology: &impl Topology) -> Result<(), Refusal> {
    if !topology.has_only_other_sources(binding) {
        return Ok(());
    }
    let (Destination::Queue(name) | Destination::Exchange(name)) = &binding.destination;
    Err(Refusal::precondition_failed(format!(
        "'{name}' belongs to a subscription to another exchange; use another id"
    )))
}

fn delete_queue(
    name: String,
    if_unused: bool,
    if_empty: bool,
    topology: &impl Topology,
) -> Result<Progress, Refusal> {
    topology.check_configure_permission(&name)?;
    match topology.find_queue(&name) {
        Ok(queue) => Ok(Awaited::Removal.after(HostRequest::Delete {
            queue,
            name,
            if_unused,
            if_empty,
        })),
        // A missing queue counts as deleted.
        Err(refusal) if refusal.code == Refusal::NOT_FOUND => {
            let is_known = topology.is_queue_known_everywhere(&name);
            Ok(Progress::once_known(is_known, Completion::Removed(0)))
        }
        Err(refusal) => Err(refusal),
    }
}

fn check_bind(binding: &Binding, topology: &impl Topology) -> DeclareCheck {
    refuse_reply_address(binding).unwrap_or_else(|| topology.check_bind(binding))
}

fn check_unbind(binding: &Binding, topology: &impl Topology) -> DeclareCheck {
    refuse_reply_address(binding).unwrap_or_else(|| topology.check_unbind(binding))
}

fn refuse_reply_address(binding: &Binding) -> Option<DeclareCheck> {
    let text = "cannot bind or unbind to a volatile (direct reply-to) queue";
    matches!(&binding.destination, Destination::Queue(name) if is_reply_address(name))
        .then(|| DeclareCheck::Refused(Refusal::access_refused(text)))
}

fn done((): ()) -> Progress {
    Progress::Done(Completion::Done)
}

pub(super) fn described(description: QueueDescription) -> Progress {
    Progress::Done(Completion::Description(Box::new(description)))
}
