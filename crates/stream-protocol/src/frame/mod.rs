//! The wire format. A frame is a 32-bit size, a 16-bit key, a 16-bit version and the command's
//! fields, all big-endian. A response has its request's key with the top bit set.

pub(crate) mod client;
pub(crate) mod deliver;
pub(crate) mod publish;
pub(crate) mod wire;

/// The command keys.
pub(crate) mod key {
    pub(crate) const DECLARE_PUBLISHER: u16 = 1;
    pub(crate) const PUBLISH: u16 = 2;
    pub(crate) const PUBLISH_CONFIRM: u16 = 3;
    pub(crate) const PUBLISH_ERROR: u16 = 4;
    pub(crate) const QUERY_PUBLISHER_SEQUENCE: u16 = 5;
    pub(crate) const DELETE_PUBLISHER: u16 = 6;
    pub(crate) const SUBSCRIBE: u16 = 7;
    pub(crate) const DELIVER: u16 = 8;
    pub(crate) const CREDIT: u16 = 9;
    pub(crate) const STORE_OFFSET: u16 = 10;
    pub(crate) const QUERY_OFFSET: u16 = 11;
    pub(crate) const UNSUBSCRIBE: u16 = 12;
    pub(crate) const CREATE: u16 = 13;
    pub(crate) const DELETE: u16 = 14;
    pub(crate) const METADATA: u16 = 15;
    pub(crate) const METADATA_UPDATE: u16 = 16;
    pub(crate) const PEER_PROPERTIES: u16 = 17;
    pub(crate) const SASL_HANDSHAKE: u16 = 18;
    pub(crate) const SASL_AUTHENTICATE: u16 = 19;
    pub(crate) const TUNE: u16 = 20;
    pub(crate) const OPEN: u16 = 21;
    pub(crate) const CLOSE: u16 = 22;
    pub(crate) const HEARTBEAT: u16 = 23;
    pub(crate) const ROUTE: u16 = 24;
    pub(crate) const PARTITIONS: u16 = 25;
    pub(crate) const CONSUMER_UPDATE: u16 = 26;
    pub(crate) const EXCHANGE_COMMAND_VERSIONS: u16 = 27;
    pub(crate) const STREAM_STATS: u16 = 28;
    pub(crate) const CREATE_SUPER_STREAM: u16 = 29;
    pub(crate) const DELETE_SUPER_STREAM: u16 = 30;
    pub(crate) const RESOLVE_OFFSET_SPEC: u16 = 31;
    /// The bit that marks a response.
    pub(crate) const RESPONSE: u16 = 0x8000;

    /// The keys that the server reports to clients, in RabbitMQ's order. The Python client expects
    /// `PUBLISH` in the second position.
    pub(crate) const ADVERTISED: [u16; 20] = [
        DECLARE_PUBLISHER,
        PUBLISH,
        QUERY_PUBLISHER_SEQUENCE,
        DELETE_PUBLISHER,
        SUBSCRIBE,
        CREDIT,
        STORE_OFFSET,
        QUERY_OFFSET,
        UNSUBSCRIBE,
        CREATE,
        DELETE,
        METADATA,
        CLOSE,
        HEARTBEAT,
        ROUTE,
        PARTITIONS,
        STREAM_STATS,
        CREATE_SUPER_STREAM,
        DELETE_SUPER_STREAM,
        RESOLVE_OFFSET_SPEC,
    ];

    /// Returns the newest version of a command that the server accepts.
    pub(crate) const fn newest_version(key: u16) -> u16 {
        if key == PUBLISH { 2 } else { 1 }
    }
}

/// The result of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResponseCode {
    /// Success.
    Ok = 1,
    /// The stream or super stream does not exist.
    StreamNotFound = 2,
    /// The connection already has a subscription with this id.
    SubscriptionIdInUse = 3,
    /// The connection has no subscription with this id.
    SubscriptionNotFound = 4,
    /// The stream or super stream already exists.
    StreamExists = 5,
    /// The stream has no leader, or was deleted.
    StreamUnavailable = 6,
    /// The SASL mechanism is not offered.
    MechanismNotSupported = 7,
    /// The credentials are wrong.
    AuthenticationFailed = 8,
    /// The SASL response is malformed.
    SaslError = 9,
    /// The virtual host does not exist, is forbidden, or has too many connections.
    VhostRefused = 12,
    /// The frame is malformed, or its key or version is unknown.
    UnknownFrame = 13,
    /// The frame exceeds the negotiated size.
    FrameTooLarge = 14,
    /// The cluster failed to complete the request.
    InternalError = 15,
    /// The user lacks a permission.
    AccessRefused = 16,
    /// An argument is invalid, or conflicts with the current state.
    PreconditionFailed = 17,
    /// The connection has no publisher with this id.
    PublisherNotFound = 18,
    /// No offset is stored under this name.
    NoOffset = 19,
    /// A secret must be renewed with the mechanism of the login.
    MechanismChanged = 20,
    /// A renewed secret must belong to the same user.
    UserChanged = 21,
}
