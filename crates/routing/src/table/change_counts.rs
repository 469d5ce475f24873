//! Counts the changes of a table's records, so that a costly view of one virtual host need not be
//! rebuilt after the declarations of other tenants.

use crate::record::{self, kind};
use crate::table::{Table, hash};

/// Virtual hosts share this many counters. A collision only makes a view look outdated.
const BUCKETS: usize = 32;

/// The counts, which are local to one table and never fall.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangeCounts {
    /// The changes of exchanges, queues, bindings and policies.
    topology: [u64; BUCKETS],
    /// The changes that may concern any virtual host.
    other: u64,
}

impl ChangeCounts {
    /// Counts a change of the record with this key.
    pub(crate) fn count(&mut self, key: &[u8]) {
        match key.first().copied() {
            Some(kind::EXCHANGE | kind::QUEUE | kind::BINDING | kind::DECLARER | kind::POLICY) => {
                self.topology[bucket(key)] += 1;
            }
            // These change often, and affect neither routes nor permissions.
            Some(kind::CLUSTER | kind::EPOCH | kind::MQTT_CLIENT | kind::LINK_PROGRESS) => {}
            Some(_) | None => self.other += 1,
        }
    }

    /// Returns a number that grows whenever the routes or permissions of `vhost` change.
    pub(crate) fn of(&self, vhost: &str) -> u64 {
        self.other + self.topology_of(vhost)
    }

    fn topology_of(&self, vhost: &str) -> u64 {
        self.topology[bucket(&record::queue_key(vhost, ""))]
    }
}

impl Table {
    /// Returns a number that grows with every change, except those to the objects and policies of other
    /// virtual hosts than `vhosts`, to MQTT clients and to the progress of links. It is local to this table.
    pub fn change_count<'a>(&self, vhosts: impl Iterator<Item = &'a str>) -> u64 {
        let counts = &self.change_counts;
        counts.other + vhosts.map(|vhost| counts.topology_of(vhost)).sum::<u64>()
    }
}

/// The key's first name is that of its virtual host, and ends with a zero byte.
fn bucket(key: &[u8]) -> usize {
    let vhost = key[1..].split(|byte| *byte == 0).next().unwrap_or_default();
    hash::mix(hash::bytes(vhost)) as usize % BUCKETS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_topology_of_another_vhost_leaves_a_count_unchanged() {
        let mut counts = ChangeCounts::default();
        counts.count(&record::exchange_key("/", "x"));
        counts.count(&record::policy_key("/", false, "p"));
        let others = ["a", "b", "c", "d"].map(|vhost| counts.of(vhost));
        // Some virtual hosts share their counter.
        assert!(counts.of("/") == 2 && others.contains(&0), "{others:?}");
        counts.count(&record::level_key());
        assert_eq!(counts.of("/"), 3);
    }
}
