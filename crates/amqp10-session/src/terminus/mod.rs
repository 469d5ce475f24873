//! Resolves the source or target of an `attach` to a queue or an exchange.
//!
//! A resolution is a list of [`Action`]s, which the session advances with its host's replies. The
//! permission to use the link is checked first, so that a refusal neither reveals nor leaves a
//! queue. A queue that belongs to its link is exclusive, so it cannot outlive the connection.

mod source;
mod target;

pub(crate) use source::{ResolveSource, Source};
pub(crate) use target::{ResolveTarget, Target, recheck_target};

use crate::address::Address;
use crate::error::ProtocolError;
use warren_amqp10::condition;
use warren_amqp091::{TableBuilder, Value as Field};
use warren_model::Command;
use warren_session_host::{
    Action, Completion, DeclareMode, Host, HostReply, HostRequest, NoLease, Operation,
    QueueDeclaration, Step,
};

/// From this combined length on, a dynamic queue's name omits the container id and the link name.
const DYNAMIC_LABELS_MAX: usize = 150;
/// Maximum number of bytes of an invalid address that an error repeats.
const QUOTED_MAX: usize = 100;

/// The fields of a client's source or target that select its node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Terminus<'a> {
    pub(crate) address: Option<&'a [u8]>,
    pub(crate) is_durable: bool,
    pub(crate) is_dynamic: bool,
    /// Whether it has the capability `rabbitmq:volatile-queue`.
    pub(crate) is_volatile: bool,
    /// Whether its expiry policy is `link-detach`, without a timeout.
    pub(crate) ends_with_link: bool,
    /// Whether it must never expire, or only after a timeout.
    pub(crate) outlives_connection: bool,
    /// Whether it is a source whose messages must stay in their node.
    pub(crate) is_browsing: bool,
    /// Whether it is a source with a filter.
    pub(crate) is_filtered: bool,
}

/// The link whose terminus is resolved.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkContext<'a> {
    pub(crate) vhost: &'a str,
    pub(crate) container: &'a [u8],
    pub(crate) name: &'a [u8],
    pub(crate) is_settled: bool,
}

/// The steps that sources and targets share.
#[derive(Debug)]
struct Resolution {
    operation: Operation,
    /// The deletion of the link's own queue, once its declaration has been proposed.
    cleanup: Option<HostRequest>,
}

impl Resolution {
    fn new(operation: Operation) -> Self {
        Self {
            operation,
            cleanup: None,
        }
    }

    fn advance(
        &mut self,
        reply: Option<HostReply>,
        host: &mut impl Host,
    ) -> Result<Step<Result<Completion, ProtocolError>>, NoLease> {
        let step = self.operation.advance(reply, host)?;
        if let Step::Request(HostRequest::Propose(Command::DeclareQueue(queue))) = &step
            && queue.exclusive
        {
            self.cleanup = Some(HostRequest::DeleteTemporary(queue.name.clone()));
        }
        Ok(step.map(|result| result.map_err(ProtocolError::from)))
    }
}

impl Terminus<'_> {
    /// Parses the address. Some clients send an empty one in place of null.
    fn parse_address(&self) -> Result<Option<Address>, ProtocolError> {
        let Some(address @ [_, ..]) = self.address else {
            return Ok(None);
        };
        if self.is_dynamic {
            let description = "a dynamic terminus cannot have an address";
            return Err(ProtocolError::link(condition::NOT_IMPLEMENTED, description));
        }
        Address::parse(address).map(Some).map_err(|error| {
            let quoted = String::from_utf8_lossy(&address[..address.len().min(QUOTED_MAX)]);
            let description = format!("invalid address '{quoted}': {error}");
            ProtocolError::link(condition::INVALID_FIELD, description)
        })
    }
}

/// Returns the action that declares the queue of a version 1 address unless it exists. The queue is
/// always durable: a terminus's durability concerns the state of its link, and is off by default.
pub(crate) fn declare_if_missing(vhost: &str, name: &str, host: &impl Host) -> Action {
    let mut declaration = QueueDeclaration::new(
        vhost,
        name.to_owned(),
        host.session(),
        DeclareMode::IfMissing,
    );
    // The default queue type would otherwise apply.
    let mut arguments = TableBuilder::new();
    arguments.put_value(b"x-queue-type", &Field::LongStr(b"classic"));
    declaration.command.arguments = arguments.into_bytes();
    declaration.command.durable = true;
    Action::DeclareQueue(declaration)
}

impl LinkContext<'_> {
    /// Returns the declaration of a queue that belongs to this link.
    fn own_queue(&self, name: &str, host: &impl Host) -> Box<QueueDeclaration> {
        let mut declaration = QueueDeclaration::new(
            self.vhost,
            name.to_owned(),
            host.session(),
            DeclareMode::Uncounted,
        );
        declaration.command.exclusive = true;
        declaration.command.server_named = true;
        declaration
    }

    fn dynamic_name(&self, host: &mut impl Host) -> String {
        let suffix = host.unique_name_suffix();
        let fits = self.container.len() + self.name.len() < DYNAMIC_LABELS_MAX;
        let labels = [self.container, self.name].map(|label| {
            let label = std::str::from_utf8(label).ok();
            label.filter(|label| fits && !label.contains(char::is_control))
        });
        match labels {
            [Some(container), Some(link)] => format!("amq.dyn-{container}-{link}-{suffix}"),
            _ => format!("amq.dyn.gen-{suffix}"),
        }
    }
}
