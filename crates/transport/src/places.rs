//! Places for connections that are not links yet.
//!
//! Each costs memory and a handshake, so there are only so many. A peer that has answered from its
//! address gets one, always: when none is free, the host that has most of them loses its oldest. A
//! link opens within a few round trips, so the oldest has fallen silent, and a host that opens
//! connections and leaves them so keeps nobody out, from the same host neither.

use parking_lot::Mutex;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};
use tokio::sync::oneshot;

/// All places of a transport.
pub(crate) struct HandshakeSlots {
    max: usize,
    taken: Mutex<OccupiedSlots>,
}

#[derive(Default)]
struct OccupiedSlots {
    last: u64,
    /// By number, so the oldest come first.
    slots: BTreeMap<u64, SlotOccupant>,
}

struct SlotOccupant {
    host: IpAddr,
    /// Dropped with the place.
    _alive: oneshot::Sender<()>,
}

/// One place; dropping it gives it back.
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

    /// A place for a connection from that address.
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
    /// The oldest place of the host that has most; of two with as many, the one who has had one for
    /// longer.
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
    /// Returns when the place has been given to somebody else.
    pub(crate) async fn evicted(&mut self) {
        // Nothing is ever sent: the sender is dropped.
        let _ = (&mut self.eviction).await;
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.slots.taken.lock().slots.remove(&self.number);
    }
}

/// The host that an address counts for: a whole network of IPv6's smallest size (RFC 4291) belongs
/// to one.
fn host(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        v4 @ IpAddr::V4(_) => v4,
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which of these have lost their places.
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
            "as many each: the one that came first"
        );
        taken.push(slots.acquire(address("10.0.0.1")));
        assert_eq!(evicted(&mut taken), [0, 1]);
        taken.push(slots.acquire(address("10.0.0.1")));
        assert_eq!(evicted(&mut taken), [0, 1, 3], "its own");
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
