//! The interface between a session and the node that hosts it.
//!
//! No method of [`Host`] blocks. Each operation that must wait names the method of
//! [`Session`](crate::Session) with which the host completes it.

use crate::{Pairs, PublishedEntry, ResponseCode, Start};
use warren_model::QueueRef;
use warren_session_host::{Identity, NoLease};

/// Identifies a stream. A stream that is deleted and created again gets a new key.
pub type StreamKey = QueueRef;

/// Identifies a subscription within its session. Unlike the id, a key is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SubscriptionKey {
    /// The id that the client chose.
    pub id: u8,
    /// Distinguishes subscriptions that have had the same id.
    pub serial: u64,
}

/// The permission that an operation on a stream requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// Read.
    Read,
    /// Write.
    Write,
    /// Either of them.
    ReadOrWrite,
}

/// Something that a frame needs a permission for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resource<'a> {
    /// A virtual host.
    Vhost(&'a str),
    /// A stream.
    Stream(&'a str, Permission),
    /// The exchange of a super stream.
    SuperStream(&'a str, Permission),
}

/// Selects the messages that a subscription receives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Filter {
    /// The filter values that match. There is at least one.
    pub values: Vec<Vec<u8>>,
    /// Whether messages without a filter value match too.
    pub match_unfiltered: bool,
}

/// What a consumer group expects of one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupRole {
    /// Another member has the turn.
    Waiting,
    /// The member has the turn.
    Active,
    /// The member has the turn, and must give it up.
    Outgoing,
}

/// An operation that the host completes with [`Session::reply`](crate::Session::reply).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// Creates a stream. The host checks the permission.
    Create {
        /// The stream's name.
        name: String,
        /// Its arguments, without the prefix `x-`.
        arguments: Pairs,
    },
    /// Deletes the stream with this name. The host checks the permission.
    Delete(String),
    /// Creates a super stream. The host checks the permissions.
    CreateSuperStream {
        /// The exchange's name.
        name: String,
        /// The name and binding key of each partition.
        partitions: Pairs,
        /// The partitions' arguments, without the prefix `x-`.
        arguments: Pairs,
    },
    /// Deletes the super stream with this name. The host checks the permissions.
    DeleteSuperStream(String),
    /// Fetches the highest publishing id of the named publisher. Reply: [`Reply::Number`].
    PublisherSequence(StreamKey, String),
    /// Stores an offset under a name.
    StoreOffset(StreamKey, String, u64),
    /// Fetches the offset stored under a name. Reply: [`Reply::Number`].
    StoredOffset(StreamKey, String),
    /// Finds the offset at which a subscription would start. Reply: [`Reply::Number`].
    Resolve(StreamKey, Start),
    /// Fetches a stream's offsets. Reply: [`Reply::Stats`].
    Stats(StreamKey),
}

/// The result of a successful [`Request`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The request has no result.
    Done,
    /// An offset or a publishing id.
    Number(u64),
    /// A stream's offsets, or `None` if it is empty.
    Stats(Option<StreamStats>),
}

/// The offsets of a stream that has messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamStats {
    /// The oldest message.
    pub first_offset: u64,
    /// The first message of the newest chunk.
    pub last_chunk_offset: u64,
    /// The newest message.
    pub last_offset: u64,
}

/// The services that a session needs from its node.
pub trait Host {
    /// Returns the login services. Asynchronous results are passed to
    /// [`complete_login`](crate::Session::complete_login).
    fn identity(&mut self) -> &mut impl Identity;
    /// Returns monotonic time in milliseconds since an arbitrary origin.
    fn now_ms(&self) -> u64;

    /// Returns whether the node's definitions are current. If not, the session retries later. An
    /// error closes the connection.
    fn may_look_up(&mut self) -> Result<bool, NoLease>;
    /// Returns whether the user's permissions on these resources are known. If not, the host asks
    /// its authorization backend, and calls [`input`](crate::Session::input) again afterwards.
    fn knows_permissions(&mut self, resources: &[Resource<'_>]) -> bool;
    /// Checks the user's permission on the exchange of a super stream.
    fn check_super_stream(&self, name: &str, permission: Permission) -> Result<(), ResponseCode>;
    /// Checks the user's permission on a stream, and then looks the stream up.
    fn find_stream(&self, name: &str, permission: Permission) -> Result<StreamKey, ResponseCode>;
    /// Asks for a call of [`stream_deleted`](crate::Session::stream_deleted) when a stream is
    /// deleted.
    fn watch_stream(&mut self, stream: StreamKey);
    /// Returns the partitions of a super stream, in order.
    fn partitions(&self, super_stream: &str) -> Result<Vec<String>, ResponseCode>;
    /// Returns the partitions of a super stream that a routing key selects.
    fn route(&self, super_stream: &str, key: &str) -> Result<Vec<String>, ResponseCode>;
    /// Starts a request. The host passes `ticket` back with the reply.
    fn request(&mut self, ticket: u64, request: Request);

    /// Returns whether publishes to a stream are accepted now. If not, the session retries later. A
    /// publisher that `is_deduplicated` should wait rather than be refused.
    fn may_publish(&self, stream: StreamKey, is_deduplicated: bool) -> bool;
    /// Returns whether the virtual host's rates admit these entries now. If not, the session retries later.
    /// Without entries, it returns whether the wait for earlier ones has ended.
    fn pay_for(&mut self, _entries: &[PublishedEntry<'_>]) -> bool {
        true
    }
    /// Appends entries to a stream, deduplicated by `reference` unless that is empty. Completed by
    /// [`confirm`](crate::Session::confirm).
    fn publish(
        &mut self,
        ticket: u64,
        stream: StreamKey,
        reference: &str,
        entries: &[PublishedEntry<'_>],
    );

    /// Starts reading a stream for a subscription. Completed by
    /// [`subscribed`](crate::Session::subscribed), after which the host calls
    /// [`deliver`](crate::Session::deliver).
    fn start_reading(
        &mut self,
        key: SubscriptionKey,
        stream: StreamKey,
        start: Start,
        filter: Option<Filter>,
    );
    /// Stops reading for a subscription, and cancels a start that has not completed.
    fn stop_reading(&mut self, key: SubscriptionKey);

    /// Adds a subscription to the group `name` of a stream, which may be a partition of a super
    /// stream. Completed by [`subscribed`](crate::Session::subscribed), after which the host calls
    /// [`set_role`](crate::Session::set_role).
    fn join_group(
        &mut self,
        key: SubscriptionKey,
        stream: StreamKey,
        name: &str,
        partition: Option<u32>,
    );
    /// Gives up a member's turn, once the offsets that the connection has stored are visible.
    /// Completed by [`stepped_down`](crate::Session::stepped_down).
    fn step_down(&mut self, key: SubscriptionKey);
    /// Removes a member from its group, once the offsets that the connection has stored are
    /// visible.
    fn leave_group(&mut self, key: SubscriptionKey);
}
