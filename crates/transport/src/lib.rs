//! Peer links between cluster nodes: QUIC with mutual TLS, with one main connection per pair of
//! nodes and one stream per traffic class.
//!
//! The main types are [`Transport`], which sends [`Frame`]s, and the [`Handler`] trait, which
//! receives them. Within the workspace this crate may depend only on `warren-model`.
//!
//! # Opening a link
//!
//! [`Transport::start`] binds one UDP socket for both dialling and accepting. Of two nodes, the one
//! with the greater name dials. If the other has no link, it opens a short connection to request a
//! dial-back, so a link comes up even if only one node is configured with the other's address.
//!
//! The dialler proves its address with a QUIC retry, and its name with its certificate. Both sides
//! exchange and validate a [`Hello`]. The dialler then opens one bidirectional stream per
//! [`TrafficClass`], and [`Handler::link_up`] is called. Frames flow in both directions until
//! either side closes the link or the idle timeout expires.
//!
//! # Invariants
//!
//! - Handler calls for one peer are ordered: `link_up`, then messages and requests, then
//!   `link_down`. A new link's `link_up` follows the old link's `link_down`, so a peer never has
//!   two links at once.
//! - Messages of one class arrive once and in the order they were sent, or the link goes down. They
//!   are never resent on a later link. Queued frames are lost when a link fails, and `link_down`
//!   notifies the sender.
//! - Every request completes: with a reply, a refusal, the loss of its link or a timeout.
//! - Bulk streams cannot block urgent ones. Streams have strict priorities, and the connection's
//!   flow-control windows are the sum of the stream windows, so a full stream does not affect the
//!   others.
//! - A length announced by a peer causes no allocation. Buffers grow only as bytes arrive.
//!
//! # Cost
//!
//! A frame of up to 16 KiB is copied once on sending, into a chunk of up to 64 KiB that is passed
//! to QUIC whole. Larger payloads are sent without copying. Received bytes are copied once into a
//! read buffer from which frames are sliced. A frame keeps its read buffer alive, so a receiver
//! should copy small frames that it stores for long.
//!
//! # Runtime
//!
//! The main links run on the tokio runtime on which [`Transport::start`] was called, regardless of
//! where other methods are called. Use a dedicated runtime to keep them alive while other runtimes
//! are busy. [`Transport::request_for_shard`] moves replication to additional connections between
//! the [`ShardThreads`] of two nodes.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod config;
mod error;
mod handler;
mod handshake;
mod link;
mod network;
mod peers;
mod refusals;
mod round_trip;
mod stalls;
mod threads;
mod timing;
mod tls;
mod transport;
mod watchdog;

pub use config::{Config, PeerAddress, TransportLimits};
pub use error::{ConfigError, RequestError, SendFrameError, StartError};
pub use handler::{AdmitError, Handler, ReplyTo};
pub use handshake::claim::MemberClaim;
pub use handshake::hello::{Hello, InvalidHello};
pub use handshake::probe::{ProbeResult, ServiceState, probe_peers};
pub use handshake::succession::{
    is_created_since_1_1, lineage, new_cluster, shares_lineage, successor_cluster,
};
pub use link::frame::{Frame, TrafficClass};
pub use link::traffic::{ClassTraffic, TrafficVolume};
pub use link::{PeerConnectionId, PeerConnectionInfo};
#[cfg(feature = "turmoil")]
pub use network::sim::SimNetwork;
pub use network::{Network, TokioNetwork};
pub use refusals::RefusedPeer;
pub use round_trip::RoundTripMax;
pub use threads::ShardThreads;
pub use timing::Timing;
pub use tls::{SERVER_NAME, Tls, TlsError, crypto_provider};
pub use transport::Transport;
pub use warren_model::{Incarnation, NodeId};
