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
pub(crate) struct Places {
    max: usize,
    taken: Mutex<Taken>,
}

#[derive(Default)]
struct Taken {
    last: u64,
    /// By number, so the oldest come first.
    places: BTreeMap<u64, Holder>,
}

struct Holder {
    host: IpAddr,
    /// Dropped with the place.
    _alive: oneshot::Sender<()>,
}

/// One place; dropping it gives it back.
pub(crate) struct Place {
    places: Arc<Places>,
    number: u64,
    kept: oneshot::Receiver<()>,
}

impl Places {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            max: max.max(1),
            taken: Mutex::default(),
        })
    }

    /// A place for a connection from that address.
    pub(crate) fn take(self: &Arc<Self>, address: IpAddr) -> Place {
        let (alive, kept) = oneshot::channel();
        let mut taken = self.taken.lock();
        if taken.places.len() >= self.max
            && let Some(number) = taken.to_give_way()
        {
            taken.places.remove(&number);
        }
        taken.last += 1;
        let number = taken.last;
        taken.places.insert(
            number,
            Holder {
                host: host(address),
                _alive: alive,
            },
        );
        Place {
            places: self.clone(),
            number,
            kept,
        }
    }
}

impl Taken {
    /// The oldest place of the host that has most; of two with as many, the one who has had one for
    /// longer.
    fn to_give_way(&self) -> Option<u64> {
        let mut hosts: BTreeMap<IpAddr, (usize, Reverse<u64>)> = BTreeMap::new();
        for (number, holder) in &self.places {
            let of_host = hosts.entry(holder.host).or_insert((0, Reverse(*number)));
            of_host.0 += 1;
        }
        hosts.into_values().max().map(|(_, Reverse(oldest))| oldest)
    }
}

impl Place {
    /// Returns when the place has been given to somebody else.
    pub(crate) async fn lost(&mut self) {
        // Nothing is ever sent: the sender is dropped.
        let _ = (&mut self.kept).await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.taken.lock().places.remove(&self.number);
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
    fn lost(places: &mut [Place]) -> Vec<usize> {
        let gone = |place: &mut Place| {
            let closed = Err(oneshot::error::TryRecvError::Closed);
            place.kept.try_recv() == closed
        };
        let each = places.iter_mut().enumerate();
        each.filter_map(|(i, place)| gone(place).then_some(i))
            .collect()
    }

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn whoever_has_most_gives_way_and_its_oldest_first() {
        let places = Places::new(4);
        let hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.2", "10.0.0.1"];
        let mut taken: Vec<Place> = hosts.map(|a| places.take(address(a))).into();
        assert!(lost(&mut taken).is_empty());
        taken.push(places.take(address("10.0.0.3")));
        assert_eq!(
            lost(&mut taken),
            [0],
            "as many each: the one that came first"
        );
        taken.push(places.take(address("10.0.0.1")));
        assert_eq!(lost(&mut taken), [0, 1]);
        taken.push(places.take(address("10.0.0.1")));
        assert_eq!(lost(&mut taken), [0, 1, 3], "its own");
    }

    #[test]
    fn what_is_given_back_is_free() {
        let places = Places::new(2);
        let mut first = [places.take(address("10.0.0.1"))];
        for _ in 0..5 {
            drop(places.take(address("10.0.0.2")));
        }
        assert!(lost(&mut first).is_empty());
        assert_eq!(places.taken.lock().places.len(), 1);
    }

    #[test]
    fn a_network_of_ipv6_is_one_host() {
        assert_eq!(
            host(address("2001:db8:1:2:3::4")),
            address("2001:db8:1:2::")
        );
        assert_ne!(host(address("2001:db8:1:3::4")), address("2001:db8:1:2::"));
        assert_eq!(host(address("::ffff:10.0.0.1")), address("10.0.0.1"));
    }
}
