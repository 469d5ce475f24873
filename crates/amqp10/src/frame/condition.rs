//! The standard error conditions (part 2, sections 2.8.15 to 2.8.18).

/// The peer failed.
pub const INTERNAL_ERROR: &str = "amqp:internal-error";
/// The node does not exist.
pub const NOT_FOUND: &str = "amqp:not-found";
/// A permission is missing.
pub const UNAUTHORIZED_ACCESS: &str = "amqp:unauthorized-access";
/// Data could not be decoded.
pub const DECODE_ERROR: &str = "amqp:decode-error";
/// A limit was exceeded.
pub const RESOURCE_LIMIT_EXCEEDED: &str = "amqp:resource-limit-exceeded";
/// A frame was used in a way that the standard forbids.
pub const NOT_ALLOWED: &str = "amqp:not-allowed";
/// A field has an invalid value.
pub const INVALID_FIELD: &str = "amqp:invalid-field";
/// The feature is not supported.
pub const NOT_IMPLEMENTED: &str = "amqp:not-implemented";
/// Another client has exclusive use of the node.
pub const RESOURCE_LOCKED: &str = "amqp:resource-locked";
/// A precondition of the request does not hold.
pub const PRECONDITION_FAILED: &str = "amqp:precondition-failed";
/// The node was deleted.
pub const RESOURCE_DELETED: &str = "amqp:resource-deleted";
/// The frame is not permitted in the current state.
pub const ILLEGAL_STATE: &str = "amqp:illegal-state";
/// A performative does not fit the maximum frame size.
pub const FRAME_SIZE_TOO_SMALL: &str = "amqp:frame-size-too-small";
/// An operator closed the connection.
pub const CONNECTION_FORCED: &str = "amqp:connection:forced";
/// The input is not a valid frame.
pub const FRAMING_ERROR: &str = "amqp:connection:framing-error";
/// A transfer exceeded the incoming window.
pub const WINDOW_VIOLATION: &str = "amqp:session:window-violation";
/// An attach used the handle of an attached link.
pub const HANDLE_IN_USE: &str = "amqp:session:handle-in-use";
/// A frame used a handle without a link.
pub const UNATTACHED_HANDLE: &str = "amqp:session:unattached-handle";
/// A delivery exceeded the link credit.
pub const TRANSFER_LIMIT_EXCEEDED: &str = "amqp:link:transfer-limit-exceeded";
/// A message exceeded the link's maximum size.
pub const MESSAGE_SIZE_EXCEEDED: &str = "amqp:link:message-size-exceeded";
