//! Detects a silent peer, independently of congestion control.
//!
//! With a full window, quinn sends only loss probes, and doubles the pause between them. A running peer
//! behind a congested path can therefore miss QUIC's idle timeout. Instead, a link ends when no
//! datagram arrives for it, and each side sends *beacons* unless its packets are acknowledged promptly.
//!
//! A beacon is a packet that ends after its connection id. It fits into any queue, and the peer's quinn
//! counts and discards it. Beacons are not authenticated, so QUIC's own idle timeout remains, as a
//! longer limit for a link that carries nothing else.
//!
//! quinn's backoff leaves only about three loss probes before the idle timeout. Copies of them do not
//! help, because QUIC ignores duplicates. A slower growth of the window costs throughput on lossy paths.
//!
//! # Cost
//! Each send looks up its destination. Each link reads its statistics once per keep-alive interval.

use crate::network::restart::ID_LEN;
use crate::network::silence::Silence;
use parking_lot::Mutex;
use quinn::udp::Transmit;
use quinn::{AsyncUdpSocket, Connection};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// QUIC's idle timeout for a watched connection, as a multiple of the configured one.
pub(super) const IDLE_TIMEOUT_FACTOR: u32 = 4;

/// The first byte and the connection id of the last packet for an address.
type BeaconSlot = Mutex<Option<[u8; 1 + ID_LEN]>>;

/// The liveness checks of one socket's links.
#[derive(Debug)]
pub(crate) struct Liveness {
    interval: Duration,
    timeout: Duration,
    beacons: Mutex<BTreeMap<SocketAddr, Arc<BeaconSlot>>>,
}

impl Liveness {
    pub(super) fn new(interval: Duration, timeout: Duration) -> Self {
        Self {
            interval,
            timeout,
            beacons: Mutex::default(),
        }
    }

    /// Notes the connection id of an outgoing packet with a short header. quinn does not expose it.
    pub(super) fn record(&self, transmit: &Transmit<'_>) {
        if let Some(slot) = self.beacons.lock().get(&transmit.destination) {
            *slot.lock() = transmit.contents.first_chunk().copied();
        }
    }

    /// Sends the beacons of `connection`, and returns once its peer has been silent for the timeout.
    pub(super) async fn watch(
        &self,
        socket: &dyn AsyncUdpSocket,
        connection: &Connection,
        silence: &Silence,
    ) {
        let (src_ip, destination) = (connection.local_ip(), connection.remote_address());
        let slot = self.slot(destination);
        let mut stats = connection.stats();
        let mut silent_for = silence.measure(stats.udp_rx.datagrams);
        while silent_for < self.timeout {
            let step = self.interval.min(self.timeout - silent_for);
            silence.listen(step).await;
            let earlier = std::mem::replace(&mut stats, connection.stats());
            silent_for = silence.measure(stats.udp_rx.datagrams);
            // Only a new acknowledgement changes the round-trip time.
            let is_heard = stats.path.rtt != earlier.path.rtt && stats.path.rtt < self.interval / 4;
            let beacon = slot.lock().filter(|_| !is_heard);
            if let Some(beacon) = beacon {
                // A failed send is equivalent to packet loss.
                let _ = socket.try_send(&Transmit {
                    destination,
                    ecn: None,
                    contents: &beacon,
                    segment_size: None,
                    src_ip,
                });
            }
        }
    }

    /// Returns the slot of `peer`, and frees the slots of closed connections.
    fn slot(&self, peer: SocketAddr) -> Arc<BeaconSlot> {
        let mut beacons = self.beacons.lock();
        beacons.retain(|_, slot| Arc::strong_count(slot) > 1);
        beacons.entry(peer).or_default().clone()
    }
}
