//! The history of one round, as recorded by the clients and the fault scheduler. It is the
//! checker's only input.
//!
//! Each client writes its own log, which is read only after the client has finished, so recording
//! needs no lock. All times are microseconds since the start of the run, on a single clock.

/// Microseconds since the run began.
pub type Micros = u64;

/// Everything recorded during one round.
#[derive(Debug, Default)]
pub struct History {
    /// The queue names. Everywhere else, a queue is identified by its index in this list.
    pub queues: Vec<String>,
    /// The publishers' logs, by publisher number.
    pub publishers: Vec<PublisherLog>,
    /// The consumers' logs.
    pub consumers: Vec<ConsumerLog>,
    /// The faults, ordered by start time.
    pub faults: Vec<FaultLog>,
    /// Problems that the fault scheduler observed, such as a node that exited unexpectedly or did
    /// not recover.
    pub incidents: Vec<Incident>,
    /// Start of the round.
    pub begin: Micros,
    /// End of the round.
    pub end: Micros,
}

/// The log of one publisher, which has one connection at a time, always to the same node.
#[derive(Debug, Default)]
pub struct PublisherLog {
    /// The index of its node.
    pub node: usize,
    /// Its connections, in order.
    pub connections: Vec<ConnectionLog>,
    /// Its messages, by sequence number.
    pub messages: Vec<Published>,
}

/// The log of one consumer, which consumes from all queues over one connection at a time, always to
/// the same node.
#[derive(Debug, Default)]
pub struct ConsumerLog {
    /// The index of its node.
    pub node: usize,
    /// Its connections, in order.
    pub connections: Vec<ConnectionLog>,
    /// Its deliveries, in order of arrival.
    pub deliveries: Vec<Delivery>,
    /// Deliveries that do not contain a message from this round.
    pub unexpected: Vec<UnexpectedDelivery>,
}

/// The lifetime of one client connection.
#[derive(Debug, Clone)]
pub struct ConnectionLog {
    /// When the connection was opened.
    pub opened: Micros,
    /// When and how it ended.
    pub closed: Option<ConnectionEnd>,
}

/// The end of a connection.
#[derive(Debug, Clone)]
pub struct ConnectionEnd {
    /// When the client noticed.
    pub at: Micros,
    /// Why the connection ended.
    pub reason: CloseReason,
}

/// The reason why a connection ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CloseReason {
    /// The client closed it at the end of the round.
    ByClient,
    /// The broker closed it, or the socket failed.
    Lost(String),
    /// The broker violated the protocol.
    ProtocolError(String),
}

/// A published message.
#[derive(Debug, Clone, Copy)]
pub struct Published {
    /// The index of the target queue.
    pub queue: u16,
    /// The index of the publisher's connection.
    pub connection: u32,
    /// When the message was sent.
    pub sent: Micros,
    /// The broker's response.
    pub outcome: PublishOutcome,
}

/// The broker's response to a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishOutcome {
    /// No response. The message may or may not have been enqueued.
    Unknown,
    /// `basic.ack`.
    Confirmed(Micros),
    /// `basic.nack`.
    Refused(Micros),
    /// `basic.return`: the message was unroutable.
    Returned(Micros),
}

/// A message that a consumer received.
#[derive(Debug, Clone, Copy)]
pub struct Delivery {
    /// The index of the consumer's connection.
    pub connection: u32,
    /// The publisher's number.
    pub publisher: u16,
    /// The index of the queue that it was consumed from.
    pub queue: u16,
    /// The publisher's sequence number.
    pub seq: u64,
    /// When it arrived.
    pub at: Micros,
    /// The broker's redelivered flag.
    pub redelivered: bool,
    /// How the consumer settled it.
    pub settlement: Settlement,
}

/// How a consumer settled a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    /// Not settled.
    Unacked,
    /// Acked at this time.
    Acked(Micros),
    /// Requeued at this time.
    Requeued(Micros),
}

/// A delivery that does not contain a message from this round.
#[derive(Debug, Clone)]
pub struct UnexpectedDelivery {
    /// When it arrived.
    pub at: Micros,
    /// The index of the queue that it was consumed from.
    pub queue: u16,
    /// Why it is unexpected.
    pub reason: UnexpectedReason,
}

/// The reason why a delivery is unexpected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnexpectedReason {
    /// The body is corrupt or belongs to another run.
    InvalidBody(String),
    /// The message belongs to an earlier round, and had been settled by the end of that round.
    EarlierRound {
        /// The round in which it was published.
        round: u16,
        /// The broker's redelivered flag.
        redelivered: bool,
    },
}

/// The record of one injected fault.
#[derive(Debug, Clone)]
pub struct FaultLog {
    /// The kind of fault.
    pub kind: FaultKind,
    /// The index of the affected node.
    pub node: usize,
    /// When the fault started.
    pub begin: Micros,
    /// When the node was restarted, resumed or reconnected.
    pub healed: Option<Micros>,
    /// When all nodes reported that they were ready again.
    pub recovered: Option<Micros>,
    /// Whether it started before the cluster had recovered from the previous fault.
    pub overlaps_previous: bool,
}

/// Kinds of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, clap::ValueEnum)]
pub enum FaultKind {
    /// SIGKILL, followed later by a restart.
    Kill,
    /// SIGSTOP, followed later by SIGCONT.
    Stop,
    /// Drop all packets between the node and its peers, and sometimes its clients too.
    Partition,
    /// SIGTERM, followed later by a restart.
    Restart,
}

impl FaultKind {
    /// All fault kinds.
    pub const ALL: [Self; 4] = [Self::Kill, Self::Stop, Self::Partition, Self::Restart];

    /// Returns the name used on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Partition => "partition",
            Self::Restart => "restart",
        }
    }
}

/// A problem that the fault scheduler observed.
#[derive(Debug, Clone)]
pub struct Incident {
    /// When it was observed.
    pub at: Micros,
    /// The kind of problem.
    pub kind: IncidentKind,
    /// A description for the report.
    pub text: String,
}

/// Kinds of incidents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncidentKind {
    /// A node's process exited unexpectedly.
    Died,
    /// An expected event did not occur within the hang limit.
    Hung,
}
