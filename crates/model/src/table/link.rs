//! Changes to the state of a shovel or federation upstream. They are archived within a
//! [`crate::Command`], so their rkyv layout is a stored format.

use crate::command::ParameterKey;
use rkyv::{Archive, Deserialize, Serialize};

/// The parameter component of shovels.
pub const SHOVEL: &str = "shovel";
/// The parameter component of federation upstreams.
pub const UPSTREAM: &str = "federation-upstream";
/// The parameter component of sets of federation upstreams.
pub const UPSTREAM_SET: &str = "federation-upstream-set";
/// The name of a migration's upstream, and the prefix of the names of its other definitions.
pub const MIGRATION: &str = "warren-migration";
/// The name of the parameter with a migration's options. No queue can have this name.
pub const MIGRATION_OPTIONS: &str = "amq.warren-migration";
/// The handle of a link's AMQP 1.0 receiver. RabbitMQ lists such a consumer with nothing but its
/// handle, so an unusual one distinguishes it from those of applications.
pub const RECEIVER_HANDLE: u32 = 213;
/// The priority with which a federated queue's link consumes upstream.
pub const FEDERATION_PRIORITY: i32 = -1;
/// The header in which a federated queue's link keeps a message's first routing key.
pub const ORIGINAL_ROUTING_KEY: &str = "x-original-routing-key";

/// Returns whether a policy, shovel or upstream belongs to a migration.
#[must_use]
pub fn is_of_migration(name: &str) -> bool {
    name.strip_prefix(MIGRATION)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
}

/// Returns whether the parameters of `component` open connections once they are started. Their
/// values may contain passwords.
#[must_use]
pub fn is_startable(component: &str) -> bool {
    component == SHOVEL || component == UPSTREAM
}

/// A change to the state of one shovel or upstream.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct LinkChange {
    /// The parameter that defines the shovel or upstream.
    pub parameter: ParameterKey,
    /// What to change.
    pub action: LinkAction,
}

/// What a [`LinkChange`] does.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum LinkAction {
    /// Starts the links under a new revision, without any earlier progress.
    Start {
        /// The value that the proposer authorized. Refused if the parameter has another one.
        value: String,
    },
    /// Like `Start`, but keeps the revision and progress if this value was started before.
    Resume {
        /// The value that the proposer authorized. Refused if the parameter has another one.
        value: String,
    },
    /// Stops the links until they are resumed.
    Pause,
    /// Records how many messages a shovel has left to move. Ignored for another revision.
    Progress {
        /// The revision that the shovel runs.
        revision: u64,
        /// The number of messages left.
        remaining: u64,
    },
    /// Deletes a shovel that has reached its limit. Ignored for another revision.
    Finish {
        /// The revision that the shovel runs.
        revision: u64,
    },
    /// Stores something that a link's successor needs.
    Store {
        /// The revision that the link runs.
        revision: u64,
        /// Boxed, because a larger variant would change the layout of the released ones.
        change: Box<ProgressChange>,
    },
    /// Gives a paused link the progress from a backup. Ignored if this value was started before.
    Restore(Box<RestoredLink>),
}

/// The progress of a shovel or upstream in a backup.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct RestoredLink {
    /// The value that made the progress. Refused if the parameter has another one.
    pub value: String,
    /// The messages that a shovel with a limit had left to move.
    pub remaining: Option<u64>,
    /// Where a shovel continues in its source.
    pub position: Option<StreamPosition>,
    /// The original cluster's name in the names of an upstream's queues.
    pub downstream_name: Option<String>,
}

/// A change to the stored progress of a shovel or upstream.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum ProgressChange {
    /// Sets a shovel's position in its source.
    Position(StreamPosition),
    /// Sets this cluster's name in the names of an upstream's queues, unless it has one.
    DownstreamName(String),
    /// Keeps a link from running. Ignored for another revision.
    Halt {
        /// The link's short id.
        link: u32,
        /// Why it has halted.
        halt: Halt,
    },
    /// Lets a halted link run again.
    ClearHalt {
        /// The link's short id.
        link: u32,
    },
    /// Sets a link's failed deliveries. The default removes them.
    Failures {
        /// The link's short id.
        link: u32,
        /// The new counts.
        failures: SourceFailures,
    },
}

/// The failed deliveries of the messages that a link takes next from its source.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SourceFailures {
    /// How many the source may have counted towards its delivery limit.
    pub count: u32,
    /// How many of the link's connections in a row may have failed on one of these messages.
    pub streak: u8,
    /// The cause of the last one, until the link has decided whether to continue.
    pub cause: Option<RequeueCause>,
}

/// Why a source has requeued a link's deliveries.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequeueCause {
    /// The source has shut down, or the link had read every delivery.
    Closed = 1,
    /// The connection was lost, perhaps with deliveries in transit.
    Lost = 2,
    /// The source has reported an internal error.
    InternalError = 3,
    /// The link has ended while its destination accepted no messages.
    Stalled = 4,
}

/// Where a shovel continues in its source.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamPosition {
    /// Two hashes that identify the source. The position applies while either matches.
    pub source: [u64; 2],
    /// The offset of the first message that has not been forwarded, or `None` if the source is not
    /// a stream.
    pub offset: Option<u64>,
}

/// A failure of a link that retrying cannot fix.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Halt {
    /// Whether the source has failed, rather than the destination.
    pub is_at_source: bool,
    /// The cause, including the broker's reply text.
    pub reason: String,
}
