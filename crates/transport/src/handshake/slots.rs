//! Limits the number of concurrent incoming handshakes, each of which costs memory and CPU.
//!
//! The accept loop acquires a slot for every connection whose address has been validated. This
//! always succeeds: if no slot is free, the host that holds the most slots loses its oldest.
//!
//! A handshake takes only a few round trips, so the oldest is probably stalled. A host that opens
//! connections and abandons them therefore cannot lock out other nodes, even those on the same
//! host.

use parking_lot::Mutex;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};
use tokio::sync::oneshot;

/// The handshake slots of a transport.
pub(crate) struct HandshakeSlots {
    max: usize,
    taken: Mutex<OccupiedSlots>,
}

#[derive(Default)]
struct OccupiedSlots {
    last: u64,
    /// Keyed by sequence number, so the oldest slot comes first.
    slots: BTreeMap<u64, SlotOccupant>,
}

struct SlotOccupant {
    host: IpAddr,
    /// Dropping this sender signals eviction.
    _alive: oneshot::Sender<()>,
}

/// One handshake slot. Dropping it releases the slot.
pub(crate) struct HandshakeSlot {
    slots: Arc<HandshakeSlots>,
    number: u64,
    eviction: oneshot::Receiver<()>,
}

impl HandshakeSlots {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            max: max.max(1),
            taken: Mutex::default(),
        })
    }

    /// Acquires a slot for a connection from `address`, evicting another connection if necessary.
    pub(crate) fn acquire(self: &Arc<Self>, address: IpAddr) -> HandshakeSlot {
        let (alive, eviction) = oneshot::channel();
        let mut taken = self.taken.lock();
        if taken.slots.len() >= self.max
            && let Some(number) = taken.eviction_candidate()
        {
            taken.slots.remove(&number);
        }
        taken.last += 1;
        let number = taken.last;
        taken.slots.insert(
            number,
            SlotOccupant {
                host: host(address),
                _alive: alive,
            },
        );
        HandshakeSlot {
            slots: self.clone(),
            number,
            eviction,
        }
    }
}

impl OccupiedSlots {
    /// Returns the oldest slot of the host that holds the most. Ties go to the host with the oldest
    /// slot.
    fn eviction_candidate(&self) -> Option<u64> {
        let mut hosts: BTreeMap<IpAddr, (usize, Reverse<u64>)> = BTreeMap::new();
        for (number, occupant) in &self.slots {
            let of_host = hosts.entry(occupant.host).or_insert((0, Reverse(*number)));
            of_host.0 += 1;
        }
        hosts.into_values().max().map(|(_, Reverse(oldest))| oldest)
    }
}

impl HandshakeSlot {
    /// Completes when another connection has taken this slot.
    pub(crate) async fn evicted(&mut self) {
        // No value is ever sent. Eviction drops the sender.
        let _ = (&mut self.eviction).await;
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.slots.taken.lock().slots.remove(&self.number);
    }
}

/// Maps an address to the host that it is counted against. An IPv6 /64 network (RFC 4291) counts as
/// one host.
fn host(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        v4 @ IpAddr::V4(_) => v4,
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the indexes of the slots that have been evicted.
    fn evicted(slots: &mut [HandshakeSlot]) -> Vec<usize> {
        let is_evicted = |slot: &mut HandshakeSlot| {
            let closed = Err(oneshot::error::TryRecvError::Closed);
            slot.eviction.try_recv() == closed
        };
        let each = slots.iter_mut().enumerate();
        each.filter_map(|(i, slot)| is_evicted(slot).then_some(i))
            .collect()
    }

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn host_with_most_slots_loses_its_oldest() {
        let slots = HandshakeSlots::new(4);
        let hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.2", "10.0.0.1"];
        let mut taken: Vec<HandshakeSlot> = hosts.map(|a| slots.acquire(address(a))).into();
        assert!(evicted(&mut taken).is_empty());
        taken.push(slots.acquire(address("10.0.0.3")));
        assert_eq!(
            evicted(&mut taken),
            [0],
            "on a tie, the oldest slot is evicted"
        );
        taken.push(slots.acquire(address("10.0.0.1")));
        assert_eq!(evicted(&mut taken), [0, 1]);
        taken.push(slots.acquire(address("10.0.0.1")));
        assert_eq!(
            evicted(&mut taken),
            [0, 1, 3],
            "a host can evict its own slot"
        );
    }

    #[test]
    fn dropped_slot_is_released() {
        let slots = HandshakeSlots::new(2);
        let mut first = [slots.acquire(address("10.0.0.1"))];
        for _ in 0..5 {
            drop(slots.acquire(address("10.0.0.2")));
        }
        assert!(evicted(&mut first).is_empty());
        assert_eq!(slots.taken.lock().slots.len(), 1);
    }

    #[test]
    fn ipv6_subnet_counts_as_one_host() {
        assert_eq!(
            host(address("2001:db8:1:2:3::4")),
            address("2001:db8:1:2::")
        );
        assert_ne!(host(address("2001:db8:1:3::4")), address("2001:db8:1:2::"));
        assert_eq!(host(address("::ffff:10.0.0.1")), address("10.0.0.1"));
    }
}
