//! The interface between a session and the node that hosts it.
//!
//! A session calls [`Host`] for authentication, routing table lookups, publishes and settlements.
//! These calls never block. An operation that must wait, such as a Raft proposal or a call to a
//! queue leader, is started as a [`HostRequest`] and completed later with a [`HostReply`].

use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination};
use warren_model::message::Message;
use warren_model::{
    Command, CommandOutcome, ConsumerOptions, QueueRef, Refusal, SessionId, Settlement,
    Subscription,
};

/// A publish, borrowed from the read buffer.
#[derive(Clone, Copy, Debug)]
pub struct Publish<'a> {
    /// Channel number.
    pub channel: u16,
    /// The sequence number, if the channel is in confirm mode. The host passes it to
    /// [`crate::Session::confirm`] with each outcome.
    ///
    /// It increases by one per publish and is never reused for a channel number within a session,
    /// so outcomes for a closed channel cannot affect a later channel with that number.
    pub sequence: Option<u64>,
    /// Exchange.
    pub exchange: &'a [u8],
    /// Routing key.
    pub routing_key: &'a [u8],
    /// The property list, starting at the flags word. It is known to be well-formed.
    pub properties: &'a [u8],
    /// Body.
    pub body: &'a [u8],
}

/// The immediate result of passing a publish to the host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PublishStatus {
    /// The message was routed. If it has a sequence number, the host will report this number of
    /// outcomes.
    Routed(u32),
    /// The message matched no queue.
    Unroutable,
    /// The message matched no queue, but an exchange remembers it for later bindings. It is returned if
    /// mandatory. The number of outcomes is as for [`Self::Routed`].
    Remembered(u32),
    /// The publish was refused.
    Refused(Refusal),
    /// The host cannot accept the publish now; retry it later.
    Busy,
    /// The node may not route at present, and the wait for that to change has timed out.
    Unavailable(String),
}

/// The result of checking a declaration against the local routing table before proposing it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DeclareCheck {
    /// The declaration changes nothing and has this outcome. The table is current, so the session
    /// can reply without a proposal.
    Equivalent(CommandOutcome),
    /// The declaration will change the table.
    New,
    /// The declaration is refused.
    Refused(Refusal),
}

/// An asynchronous operation, which the host completes by calling [`crate::Session::reply`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HostRequest {
    /// Proposes a metadata command. Reply: [`HostReply::Outcome`].
    Propose(Command),
    /// Fetches a queue's message and consumer counts. Reply: [`HostReply::Counts`].
    Count(QueueRef),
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
    },
    /// Cancels a consumer. Reply: [`HostReply::Done`]. If this auto-deletes the queue, the reply
    /// waits until all nodes have applied the deletion.
    Cancel {
        /// The consumer's number.
        consumer: u32,
    },
    /// basic.get. The host calls [`crate::Session::deliver_get`] with the message, or replies with
    /// [`HostReply::Empty`].
    Get {
        /// The consumer number that tracks the channel's unacked gets from this queue.
        consumer: u32,
        /// The queue.
        queue: QueueRef,
        /// Whether the message needs no acknowledgement.
        no_ack: bool,
    },
    /// queue.purge. Reply: [`HostReply::MessageCount`].
    Purge(QueueRef),
    /// Waits until all preceding consumer releases have been processed, including their
    /// consequences. Reply: [`HostReply::Done`].
    ///
    /// On channel 0 it means that the client has closed the connection: the host first deletes
    /// everything that is exclusive to the session.
    Fence,
    /// Gets the open questions answered; see [`Host::has_open_questions`]. Reply:
    /// [`HostReply::Done`].
    Authorize,
    /// tx.commit: sends the channel's staged publishes to their queues. Reply: [`HostReply::Done`]
    /// once all queues have accepted them, or a refusal.
    Commit,
    /// Waits until this exclusive queue is deleted or its owner's node is known to be alive. Reply:
    /// [`HostReply::Done`].
    AwaitLock(String),
    /// Waits until the nodes on which this queue or exchange depends are known to be serving, or
    /// until the objects of those that have failed are deleted. Reply: [`HostReply::Done`].
    AwaitCleanup(Destination),
    /// Checks whether a direct reply-to address exists. Reply: [`HostReply::Counts`] or a refusal.
    FindReplyAddress(String),
    /// queue.delete. Reply: [`HostReply::MessageCount`] with the number of deleted messages, or a
    /// refusal.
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
    /// basic.get found no message. A message that was found is passed to
    /// [`crate::Session::deliver_get`] instead.
    Empty,
    /// The request was refused.
    Refused(Refusal),
}

/// A message returned by basic.get.
#[derive(Clone, Copy, Debug)]
pub struct GetDelivery<'a> {
    /// The message's position in its queue, used to settle it.
    pub position: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// Ready messages that remain.
    pub remaining: u64,
    /// The message.
    pub message: Message<'a>,
}

/// The services that a session needs from its node. No method may block.
pub trait Host {
    /// This session's id.
    fn session(&self) -> SessionId;
    /// Returns monotonic time in milliseconds since an arbitrary origin.
    fn now_ms(&self) -> u64;
    /// Returns a unique string of 22 characters for server-generated queue names and consumer tags.
    fn unique_name_suffix(&mut self) -> String;
    /// Checks a user name and password. Returns `None` if the check continues asynchronously; the
    /// host then calls [`crate::Session::complete_login`]. The error text is for the log only: the
    /// client sees a generic refusal.
    fn authenticate(&mut self, user: &[u8], password: &[u8]) -> Option<Result<(), String>>;
    /// Checks whether to offer SASL EXTERNAL to the user named by the client's certificate. The
    /// error text is for the log.
    fn authenticate_external(&mut self, user: &str) -> Result<(), String>;
    /// Checks a SASL EXTERNAL login. The result is that of [`Host::authenticate`].
    fn authenticate_certificate(&mut self, user: &str) -> Option<Result<(), String>> {
        Some(self.authenticate_external(user))
    }
    /// Starts to check the secret of connection.update-secret. Returns false if the secret does not
    /// matter. Otherwise the host replies to request `id` of channel 0, with [`HostReply::Done`] or
    /// a refusal.
    fn update_secret(&mut self, _id: u64, _secret: &[u8]) -> bool {
        false
    }
    /// Puts into effect the login or new secret that has just been accepted. Returns the user's
    /// name if the host decides it, as it does for a token.
    fn adopt_identity(&mut self) -> Option<&str> {
        None
    }
    /// Returns whether a permission check has failed only because the host must first ask an
    /// authorization backend. While this is true, no refusal is final.
    fn has_open_questions(&self) -> bool {
        false
    }
    /// Checks that the user may open the virtual host. The refusal's text is sent with code 530.
    fn open_vhost(&mut self, user: &str, vhost: &str) -> Result<(), Refusal>;
    /// Checks that another channel may be opened in addition to the `open` existing ones. The
    /// refusal's text is sent with code 530.
    fn open_channel(&mut self, open: usize) -> Result<(), Refusal>;
    /// Notifies the host that a channel has opened.
    fn channel_opened(&mut self, _channel: u16) {}
    /// Notifies the host that a channel has closed while the connection stays open.
    fn channel_closed(&mut self, _channel: u16) {}
    /// Notifies the host that a queue has accepted a consumer.
    fn consumer_started(&mut self, _consumer: &crate::ConsumerStatus<'_>) {}
    /// Notifies the host that the client or the server has cancelled a consumer.
    fn consumer_cancelled(&mut self, _consumer: u32) {}
    /// Notifies the host of a message that is written for a consumer or a get.
    fn delivered(&mut self, _consumer: u32, _channel: u16, _redelivered: bool, _: &Message<'_>) {}

    /// Returns whether there is memory to buffer publishes that arrive frame by frame. If not,
    /// their frames stay in the read buffer.
    fn can_buffer_content(&self) -> bool {
        true
    }
    /// Returns whether routing table lookups can be trusted now. They cannot while the local table
    /// may lack changes that were already confirmed to clients. The session then retries the method
    /// later, and the host returns a refusal once the wait times out.
    fn may_look_up(&mut self) -> Result<bool, Refusal>;
    /// Checks an exchange.declare against the local routing table.
    fn check_exchange(&self, command: &DeclareExchange) -> DeclareCheck;
    /// Handles a passive exchange.declare. Returns 403 for the default exchange and for a name on
    /// which the user has no permission, whether or not the exchange exists. Otherwise returns 404
    /// if it does not exist.
    fn find_exchange(&self, name: &str) -> Result<(), Refusal>;
    /// Returns 403 unless the user may delete the exchange, whether or not it exists.
    fn check_exchange_deletion(&self, name: &str) -> Result<(), Refusal>;
    /// Checks a queue.declare against the local routing table.
    fn check_queue(&self, command: &DeclareQueue) -> DeclareCheck;
    /// Notifies the host of an equivalent queue redeclaration, for which no command is proposed.
    fn queue_declared(&mut self) {}
    /// Notifies the host that the server is closing a channel with this reply code and text.
    fn channel_failed(&mut self, _channel: u16, _code: u16, _text: &str) {}
    /// Returns 403 unless the user has some permission on the queue, whether or not it exists. This
    /// hides a queue's existence from users without permissions.
    fn check_any_permission(&self, queue: &str) -> Result<(), Refusal>;
    /// Returns 403 unless the user has read permission on the queue, whether or not it exists.
    fn check_read_permission(&self, queue: &str) -> Result<(), Refusal>;
    /// Returns 403 unless the user has configure permission on the queue, whether or not it exists.
    fn check_configure_permission(&self, queue: &str) -> Result<(), Refusal>;
    /// Returns 406 unless the queue accepts a consumer with these arguments (raw field table
    /// entries).
    fn check_consumer(&self, queue: &str, arguments: &[u8]) -> Result<(), Refusal>;
    /// Looks up a queue in the session's virtual host. Returns 404 if it does not exist, and 405 if
    /// it is exclusive to another connection.
    fn find_queue(&self, name: &str) -> Result<QueueRef, Refusal>;
    /// Returns whether the queue is exclusive to a connection on another node, which may have
    /// failed.
    fn is_locked_elsewhere(&self, queue: &str) -> bool;
    /// Returns whether the queue or exchange exists, and the failure of another node could delete
    /// it.
    fn depends_on_other_nodes(&self, _object: &Destination) -> bool {
        false
    }
    /// Returns whether the queue expires when unused. Its leader must then be notified of every
    /// declare.
    fn may_expire(&self, queue: &str) -> bool;
    /// Returns whether every node that may route has applied the local state of this exchange,
    /// including its absence.
    fn is_exchange_known_everywhere(&self, exchange: &str) -> bool;
    /// Returns whether every node that may route has applied the local state of this queue,
    /// including its absence.
    fn is_queue_known_everywhere(&self, queue: &str) -> bool;
    /// Checks a queue.bind or exchange.bind against the local routing table.
    fn check_bind(&self, command: &Binding) -> DeclareCheck;
    /// Checks a queue.unbind or exchange.unbind against the local routing table.
    fn check_unbind(&self, command: &Binding) -> DeclareCheck;
    /// Chooses the shard or node for a queue that is about to be declared. The result replaces the
    /// location in `queue`.
    fn choose_queue_location(
        &mut self,
        queue: &DeclareQueue,
    ) -> warren_model::command::QueueLocation;

    /// Returns whether the user may publish messages with another user's name in `user_id`.
    fn may_impersonate(&self) -> bool;
    /// Routes a publish and sends it to its queues.
    fn publish(&mut self, publish: &Publish<'_>) -> PublishStatus;
    /// Checks and routes a transactional publish, and keeps it until [`HostRequest::Commit`].
    fn stage(&mut self, publish: &Publish<'_>) -> PublishStatus;
    /// Drops a channel's staged publishes.
    fn roll_back(&mut self, channel: u16);
    /// Creates a direct reply-to address, which exists until the consumer is cancelled or released.
    fn open_reply_address(&mut self, consumer: u32) -> Result<String, Refusal>;
    /// Rechecks the user's permissions. Returns the consumers whose queues the user may no longer
    /// read, or 530 if the user has lost access to the virtual host.
    fn review_access(&self) -> Result<Vec<u32>, Refusal>;
    /// Starts an asynchronous request for a channel. The host passes `id` back with the reply.
    fn request(&mut self, channel: u16, id: u64, request: HostRequest);
    /// Settles the message at `position` that was delivered to `consumer`.
    fn settle(&mut self, consumer: u32, position: u64, settlement: Settlement);
    /// Allows the queue leader to send `bytes` more bytes to the consumer.
    fn credit(&mut self, consumer: u32, bytes: u32);
    /// Grants the consumer `count` permits under the channel-wide prefetch limit.
    fn grant(&mut self, consumer: u32, count: u32);
    /// Sets whether deliveries to the consumer require prefetch permits.
    fn set_needs_permits(&mut self, consumer: u32, needs_permits: bool);
    /// Removes a consumer whose channel has closed, and requeues its unacked messages.
    fn release(&mut self, consumer: u32);
    /// Discards the state of a cancelled consumer that has no unacked messages. Its number is never
    /// reused.
    fn forget(&mut self, consumer: u32);
}
