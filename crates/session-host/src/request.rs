//! The operations that a host completes later, and their results.

use warren_model::command::Destination;
use warren_model::mqtt::Store;
use warren_model::mqtt_client::{ClientClaim, WillFate};
use warren_model::{Command, CommandOutcome, ConsumerOptions, QueueRef, Refusal, Subscription};

/// The channel that stands for the connection itself. It carries no publishes or consumers, so a
/// protocol whose own numbers start at 0 must shift them.
pub const CONNECTION_CHANNEL: u16 = 0;

/// An asynchronous operation, which the host completes by calling [`crate::QueueSession::reply`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HostRequest {
    /// Proposes a metadata command. Reply: [`HostReply::Outcome`].
    Propose(Command),
    /// Fetches a queue's message and consumer counts. Reply: [`HostReply::Counts`].
    Count(QueueRef),
    /// Like `Count`, for a redeclare. It may count publishes that are not committed yet.
    EarlyCount(QueueRef),
    /// Starts a consumer. Reply: [`HostReply::Done`] or a refusal.
    Consume {
        /// The consumer's number in this session.
        consumer: u32,
        /// The queue.
        queue: QueueRef,
        /// The acknowledgement mode, exclusivity and prefetch.
        subscription: Subscription,
        /// The options set by the consumer's arguments.
        terms: ConsumerOptions,
        /// The consumer's arguments, as raw field table entries.
        arguments: Vec<u8>,
        /// The consumer tag, for display.
        tag: Vec<u8>,
        /// Whether to cancel the consumer when the queue's leader changes
        /// (`x-cancel-on-ha-failover`).
        cancel_on_failover: bool,
        /// Whether this is a link consumer, which gets nothing until
        /// [`crate::Consuming::set_link_credit`].
        link_credit: bool,
    },
    /// Cancels a consumer. Reply: [`HostReply::Done`]. If this auto-deletes the queue, the reply
    /// waits until all nodes have applied the deletion.
    Cancel {
        /// The consumer's number.
        consumer: u32,
    },
    /// Fetches messages. The host calls [`crate::ConsumerSession::deliver_get`] with each, or replies with
    /// [`HostReply::Empty`].
    Get {
        /// The consumer number that tracks the channel's unacked gets from this queue.
        consumer: u32,
        /// The queue.
        queue: QueueRef,
        /// Whether the message needs no acknowledgement.
        no_ack: bool,
        /// The most messages to fetch. The host may fetch fewer than the queue has, and only one with `no_ack`.
        count: u32,
    },
    /// Purges a queue. Reply: [`HostReply::MessageCount`].
    Purge(QueueRef),
    /// Waits until all preceding consumer releases have been processed, including their
    /// consequences. Reply: [`HostReply::Done`].
    ///
    /// On [`CONNECTION_CHANNEL`] it means that the client has closed the connection: the host first
    /// waits for the outcomes of its publishes, and deletes everything that is exclusive to the
    /// session. It replies with a refusal if it gives up any of those publishes.
    Fence,
    /// Waits until the session's earlier settlements in replicated queues are committed. Reply:
    /// [`HostReply::Done`]. After the first such request, the host closes the connection if it must
    /// give up any settlement for lack of a leader.
    AwaitSettlements,
    /// Gets the open questions answered; see [`crate::Identity::has_open_questions`]. Reply:
    /// [`HostReply::Done`].
    Authorize,
    /// Commits a transaction: sends the channel's staged publishes to their queues. Reply: [`HostReply::Done`]
    /// once all queues have accepted them, or a refusal.
    Commit,
    /// Waits until the nodes on which this queue or exchange depends are known to be serving, or
    /// until the objects of those that have failed are deleted. Reply: [`HostReply::Done`].
    AwaitCleanup(Destination),
    /// Checks whether a direct reply-to address exists. Reply: [`HostReply::Counts`] or a refusal.
    FindReplyAddress(String),
    /// Deletes one of the session's exclusive queues, whose name is never used again. Reply:
    /// [`HostReply::Done`] after the first attempt. If that has failed, the host keeps trying.
    DeleteTemporary(String),
    /// Deletes a queue. Reply: [`HostReply::MessageCount`] with the number of deleted messages, or
    /// a refusal.
    Delete {
        /// The queue.
        queue: QueueRef,
        /// The queue's name.
        name: String,
        /// Refuse if the queue has consumers.
        if_unused: bool,
        /// Refuse if the queue has messages.
        if_empty: bool,
    },
    /// Takes an MQTT client id, and waits until its previous connection has finished. The host releases
    /// the id when the session ends. Reply: [`HostReply::Done`] or a refusal.
    ClaimClientId(Box<ClientClaim>),
    /// Decides whether that release publishes the will, which is discarded by default. It has no reply.
    SetWillFate(WillFate),
    /// Reads one page of a store, after the session's earlier writes to it. Reply:
    /// [`HostReply::Stored`] or a refusal.
    ReadStore {
        /// The store of the session's virtual host.
        store: Store,
        /// An MQTT filter over the keys.
        filter: Vec<u8>,
        /// The [`StoredPage::next`] of the previous page.
        after: Option<Vec<u8>>,
    },
    /// Waits until the retained value at this position has reached its subscribers' queues. Reply:
    /// [`HostReply::Routed`], a refusal, or [`HostReply::Empty`] after a few seconds.
    AwaitRouted(u64),
}

/// A part of the values that match a filter.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredPage {
    /// The message records of unexpired values, sorted by key. Any page may have none.
    pub records: Vec<Vec<u8>>,
    /// The `after` of the next page, or `None` if this is the last.
    pub next: Option<Vec<u8>>,
    /// Set for retained messages, if the host [orders](crate::Publishing::orders_publishes) them.
    pub order: Option<PageOrder>,
}

/// The place of a page in the order of retained publishes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PageOrder {
    /// The position of each record. The copy that subscribers get has the next one.
    pub positions: Vec<u64>,
    /// The page reflects exactly the publishes before this position. It is 0 if there is no store.
    pub end: u64,
}

/// The result of a [`HostRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HostReply {
    /// The outcome of a metadata command.
    Outcome(CommandOutcome),
    /// Ready messages and consumers.
    Counts {
        /// Ready messages.
        messages: u64,
        /// Consumers.
        consumers: u32,
    },
    /// The request succeeded.
    Done,
    /// The number of messages that were purged or deleted.
    MessageCount(u64),
    /// A get found no message. A message that was found is passed to
    /// [`crate::ConsumerSession::deliver_get`] instead.
    Empty,
    /// A page of a store.
    Stored(StoredPage),
    /// A retained value has reached its subscribers' queues, and so have all before this position.
    Routed(u64),
    /// The request was refused.
    Refused(Refusal),
}
