//! Transport configuration and its validation.

use crate::{ConfigError, Hello, RoundTripMax, ShardThreads, Timing, Tls};
use std::{net::SocketAddr, time::Duration};
use tokio::runtime::Handle;

/// The name and address of a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerAddress {
    /// The name that the peer must present.
    pub name: String,
    /// The peer's `host:port`, resolved on every dial.
    pub address: String,
}

/// The configuration of a transport.
#[derive(Clone, Debug)]
pub struct Config {
    /// Local UDP address, for dialling and accepting.
    pub bind: SocketAddr,
    /// The identity that this node sends to peers.
    pub hello: Hello,
    /// This node's certificate and the cluster's CA.
    pub tls: Tls,
    /// The peers to connect to. An entry for this node is ignored.
    pub peers: Vec<PeerAddress>,
    /// The interval between QUIC keep-alives on an idle link.
    pub heartbeat: Duration,
    /// The time without incoming packets after which a link is considered down. This detects killed
    /// processes, which send no close.
    pub idle_timeout: Duration,
    /// The round-trip time that this node's timers allow for. A peer must have the same.
    pub round_trip_max: RoundTripMax,
    /// The threads that get an endpoint for thread links. With `None`, all traffic uses the main
    /// links.
    pub threads: Option<ShardThreads>,
    /// The UDP port of the first thread, which the others follow. With 0, the system chooses.
    pub first_thread_port: u16,
    /// Whether packets are passed to the kernel in batches, as long as the network delivers those.
    pub segmentation_offload: bool,
    /// The runtime that reports stalls of the main runtime to the peers. With `None`, no stall is
    /// reported.
    pub standby: Option<Handle>,
    /// The seed for QUIC's random number generator, for simulation. `None` uses system randomness.
    pub rng_seed: Option<[u8; 32]>,
    /// Resource limits.
    pub limits: TransportLimits,
}

impl Config {
    /// Creates a configuration with default timeouts and limits.
    pub fn new(bind: SocketAddr, hello: Hello, tls: Tls, peers: Vec<PeerAddress>) -> Self {
        let timing = Timing::default();
        Self {
            bind,
            hello,
            tls,
            peers,
            heartbeat: timing.keep_alive,
            idle_timeout: timing.link_timeout,
            round_trip_max: RoundTripMax::default(),
            threads: None,
            first_thread_port: 0,
            segmentation_offload: true,
            standby: None,
            rng_seed: None,
            limits: TransportLimits::default(),
        }
    }

    /// Sets the timers for a network with this round-trip time.
    #[must_use]
    pub fn with_round_trip_max(self, round_trip_max: RoundTripMax) -> Self {
        let timing = Timing::new(round_trip_max);
        Self {
            heartbeat: timing.keep_alive,
            idle_timeout: timing.link_timeout,
            round_trip_max,
            ..self
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        if self.heartbeat.is_zero() || self.heartbeat * 2 > self.idle_timeout {
            return Err(ConfigError::Heartbeat {
                heartbeat: self.heartbeat,
                idle_timeout: self.idle_timeout,
            });
        }
        if self.idle_timeout > Duration::from_secs(3_600) {
            return Err(ConfigError::IdleTimeout(self.idle_timeout));
        }
        self.limits.validate()
    }
}

/// Limits on frame sizes, buffers, handshakes and redial delays.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransportLimits {
    /// The maximum frame size, including head, bulk and the 17-byte prefix. Must be equal on all
    /// nodes.
    pub frame_bytes_max: usize,
    /// The maximum number of bytes queued on one stream. Beyond this, the peer is considered
    /// stalled and the link is closed.
    pub queued_bytes_max: usize,
    /// The flow-control window of each stream. The window divided by the round-trip time bounds the
    /// stream's throughput. The window also bounds the delay of an urgent packet, which may wait
    /// behind in-flight data in the receiver's socket buffer.
    pub stream_window_bytes: u32,
    /// The maximum number of concurrent incoming handshakes. At the limit, a new connection evicts
    /// the oldest handshake of the host that has the most.
    pub handshakes_max: usize,
    /// The initial delay before redialling. It doubles after each attempt.
    pub redial_min: Duration,
    /// The maximum delay before redialling.
    pub redial_max: Duration,
}

impl Default for TransportLimits {
    fn default() -> Self {
        Self {
            frame_bytes_max: 768 << 20,
            queued_bytes_max: 512 << 20,
            stream_window_bytes: 2 << 20,
            handshakes_max: 64,
            redial_min: Duration::from_millis(50),
            redial_max: Duration::from_secs(1),
        }
    }
}

impl TransportLimits {
    fn validate(&self) -> Result<(), ConfigError> {
        if self.frame_bytes_max > u32::MAX as usize || self.frame_bytes_max < 1_024 {
            return Err(ConfigError::FrameSize(self.frame_bytes_max));
        }
        if !(64 << 10..=128 << 20).contains(&self.stream_window_bytes) {
            return Err(ConfigError::StreamWindow(self.stream_window_bytes));
        }
        if self.redial_min.is_zero() || self.redial_min > self.redial_max {
            return Err(ConfigError::RedialDelay {
                min: self.redial_min,
                max: self.redial_max,
            });
        }
        Ok(())
    }
}
