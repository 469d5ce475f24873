//! Errors in starting or using a transport.

use crate::InvalidHello;
use std::{io, net::SocketAddr, time::Duration};
use warren_model::NodeId;

/// An error in starting a transport.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// This node's name or address is invalid.
    #[error("invalid node name or address: {0}")]
    Hello(InvalidHello),
    /// The UDP socket could not be bound.
    #[error("failed to listen for other nodes on UDP {address}: {source}")]
    Bind {
        /// The requested address.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// A limit or timeout is out of range.
    #[error("invalid transport configuration: {0}")]
    Config(ConfigError),
}

/// A limit or timeout that is out of range.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The heartbeat interval does not fit the idle timeout.
    #[error(
        "heartbeat interval {heartbeat:?} must be greater than zero and at most half the idle timeout {idle_timeout:?}"
    )]
    Heartbeat {
        /// The heartbeat interval.
        heartbeat: Duration,
        /// The idle timeout.
        idle_timeout: Duration,
    },
    /// The idle timeout is too long.
    #[error("idle timeout {0:?} must not exceed one hour")]
    IdleTimeout(Duration),
    /// The maximum frame size is out of range.
    #[error("maximum frame size of {0} bytes must be between 1 KiB and 4 GiB")]
    FrameSize(usize),
    /// The stream window is out of range.
    #[error("stream window of {0} bytes must be between 64 KiB and 128 MiB")]
    StreamWindow(u32),
    /// The redial delays do not form a range.
    #[error(
        "minimum redial delay {min:?} must be greater than zero and at most the maximum {max:?}"
    )]
    RedialDelay {
        /// The initial delay.
        min: Duration,
        /// The maximum delay.
        max: Duration,
    },
    /// The shard threads need more ports than follow the first.
    #[error("the thread ports from {0} exceed 65535")]
    ThreadPorts(u16),
    /// QUIC has rejected a parameter.
    #[error(transparent)]
    Quic(quinn::ConfigError),
}

/// An error in queueing a frame for a peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendFrameError {
    /// There is currently no link to the node. If it is a configured peer, the transport keeps
    /// dialling.
    #[error("no link to node {node}")]
    NoLink {
        /// The destination node.
        node: NodeId,
    },
    /// The frame exceeds the maximum frame size.
    #[error("frame of {bytes} bytes for node {node} exceeds the limit of {limit} bytes")]
    TooLarge {
        /// The destination node.
        node: NodeId,
        /// The frame's size on the wire.
        bytes: usize,
        /// The maximum frame size.
        limit: usize,
    },
    /// The send queue is full because the peer is not reading. The link is being closed.
    #[error("node {node} is not reading: {queued} bytes are queued; closing the link")]
    Stalled {
        /// The destination node.
        node: NodeId,
        /// The number of bytes queued on the stream.
        queued: usize,
    },
}

/// The reason a request received no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// There was no link to the node, or the frame could not be queued; the request was not sent.
    #[error("the node is unreachable")]
    Unreachable,
    /// The link went down after the request was queued. The peer may have received it.
    #[error("the link was lost before the reply arrived")]
    LinkLost,
    /// No reply arrived within the timeout. The peer may have received the request.
    #[error("timed out waiting for the reply")]
    TimedOut,
    /// The peer received the request and dropped it without replying.
    #[error("the node dropped the request without replying")]
    Refused,
}
