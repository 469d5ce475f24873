//! [`LossProbes`], which repeats a connection's last loss probe until it sends something else.
//!
//! With a full window, quinn sends only loss probes, and doubles the pause between them. About three
//! fit into the idle timeout, and a congested path can drop them all. A larger window is no remedy:
//! it admits full-sized packets, which rarely fit into a short queue and postpone the next probe.
//! A copy of the probe is small, changes no timer, and is discarded if the original has arrived.
//!
//! After a jump in the round-trip time, even the first probe can come too late. A large last packet
//! therefore also serves as a probe, once the keep-alive is overdue.
//!
//! # Cost
//! Each send looks up its destination and copies at most one packet. An idle connection needs neither
//! copies nor a timer. If only a copy arrives, its delay counts towards one sample of the round-trip time.

use crate::network::MTU_MIN;
use parking_lot::Mutex;
use quinn::udp::{EcnCodepoint, Transmit};
use quinn::{AsyncUdpSocket, Connection};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// The pause before each copy of a large packet. It exceeds the keep-alive interval, so that an open
/// window sends a keep-alive first.
const LARGE_PACKET_INTERVALS: u32 = 3;

/// The loss probes of one socket's connections.
#[derive(Debug)]
pub(crate) struct LossProbes {
    interval: Duration,
    peers: Mutex<BTreeMap<SocketAddr, Arc<ProbeSlot>>>,
}

/// The last packet for an address, if it can serve as a probe.
#[derive(Debug, Default)]
struct ProbeSlot {
    probe: Mutex<Option<Probe>>,
    filled: Notify,
}

#[derive(Debug)]
struct Probe {
    packet: Vec<u8>,
    /// quinn stops using ECN if a packet arrives without its mark.
    ecn: Option<EcnCodepoint>,
    repeat_at: Instant,
}

impl LossProbes {
    pub(crate) fn new(keep_alive: Duration) -> Self {
        Self {
            interval: keep_alive / 2,
            peers: Mutex::default(),
        }
    }

    /// Notes a transmission of QUIC, which replaces the probe for its destination.
    pub(crate) fn record(&self, transmit: &Transmit<'_>) {
        let peers = self.peers.lock();
        let Some(slot) = peers.get(&transmit.destination) else {
            return;
        };
        let mut probe = slot.probe.lock();
        *probe = last_probe(transmit).map(|packet| Probe {
            packet: packet.to_vec(),
            ecn: transmit.ecn,
            repeat_at: self.next_repeat(packet),
        });
        if probe.is_some() {
            slot.filled.notify_waiters();
        }
    }

    /// Repeats the probes of `connection` on `socket`.
    pub(crate) async fn repeat(
        &self,
        socket: &dyn AsyncUdpSocket,
        connection: &Connection,
    ) -> Infallible {
        let (src_ip, destination) = (connection.local_ip(), connection.remote_address());
        let slot = self.slot(destination);
        loop {
            let filled = slot.filled.notified();
            let repeat_at = slot.probe.lock().as_ref().map(|probe| probe.repeat_at);
            match repeat_at {
                // A small probe may replace a large one, and is then due earlier.
                Some(time) => sleep_until(time.min(Instant::now() + self.interval)).await,
                None => filled.await,
            }
            if let Some(probe) = slot.probe.lock().as_mut()
                && probe.repeat_at <= Instant::now()
            {
                probe.repeat_at = self.next_repeat(&probe.packet);
                // A failed send is equivalent to packet loss.
                let _ = socket.try_send(&Transmit {
                    destination,
                    ecn: probe.ecn,
                    contents: &probe.packet,
                    segment_size: None,
                    src_ip,
                });
            }
        }
    }

    fn next_repeat(&self, packet: &[u8]) -> Instant {
        match packet.len() > usize::from(MTU_MIN) {
            true => Instant::now() + self.interval * LARGE_PACKET_INTERVALS,
            false => Instant::now() + self.interval,
        }
    }

    /// Returns the slot of `peer`, and frees the slots of closed connections.
    fn slot(&self, peer: SocketAddr) -> Arc<ProbeSlot> {
        let mut peers = self.peers.lock();
        peers.retain(|_, slot| Arc::strong_count(slot) > 1);
        peers.entry(peer).or_default().clone()
    }
}

/// Returns the last packet, if its size suggests a sender with a backlog. Packets are encrypted, so the
/// size is the only evidence. A mistake costs at most two copies before the next keep-alive.
fn last_probe<'a>(transmit: &Transmit<'a>) -> Option<&'a [u8]> {
    let (contents, probe_bytes) = (transmit.contents, usize::from(MTU_MIN));
    match transmit.segment_size {
        Some(size) => (contents.chunks(size).next_back())
            .filter(|last| size <= probe_bytes || last.len() > probe_bytes),
        None => (contents.len() >= probe_bytes).then_some(contents),
    }
}
