//! Identifies a definition that a restore may leave out.

use std::fmt;

use warren_backup::{List, QueueInfo, QueueKind, Row};

/// A queue, an exchange, a policy or a parameter.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Object {
    vhost: String,
    /// A noun, or the component of a parameter.
    kind: String,
    name: String,
}

impl Object {
    /// Returns the object that a row defines, if it is of such a kind.
    pub(super) fn of_row(list: List, row: &Row) -> Option<Self> {
        let kind = match list {
            List::Queues => "queue",
            List::Exchanges => "exchange",
            List::Policies => "policy",
            List::Parameters => &row.component,
            List::Users
            | List::Vhosts
            | List::Permissions
            | List::TopicPermissions
            | List::GlobalParameters
            | List::Bindings => return None,
        };
        Some(Self::new(&row.vhost, kind, &row.name))
    }

    /// Returns the queue, or the exchange of a history.
    pub(super) fn of_queue(queue: &QueueInfo) -> Self {
        let kind = match queue.kind {
            QueueKind::Queue | QueueKind::Stream(_) => "queue",
            QueueKind::History => "exchange",
            QueueKind::Retained => "store",
        };
        Self::new(&queue.vhost, kind, &queue.name)
    }

    pub(super) fn ends_of(binding: &Row) -> [Self; 2] {
        [
            Self::new(&binding.vhost, "exchange", &binding.source),
            Self::new(
                &binding.vhost,
                &binding.destination_type,
                &binding.destination,
            ),
        ]
    }

    pub(super) fn new(vhost: &str, kind: &str, name: &str) -> Self {
        let [vhost, kind, name] = [vhost, kind, name].map(str::to_owned);
        Self { vhost, kind, name }
    }
}

/// Names a queue or an exchange as the report of an import does.
impl fmt::Display for Object {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} '{}' in vhost '{}'",
            self.kind, self.name, self.vhost
        )
    }
}
