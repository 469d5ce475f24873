//! The `hash-ring` invariant: consistent hashing is a pure function of the bindings.
//!
//! With the same bindings, each key maps to the same queue on every node and at all times. When
//! bindings change, keys move only to added bindings or away from removed ones.

use std::collections::BTreeMap;
use warren_model::command::Destination;
use warren_routing::{Publish, Route, Table};

/// Number of sample keys.
const KEYS: usize = 64;
const VHOST: &str = "/";

/// Destinations with their weights, sorted.
type Members = Vec<(String, Vec<u8>)>;
/// The destination queue of each sample key.
type KeyMapping = Vec<String>;

/// The key mappings observed for each exchange and set of bindings.
#[derive(Debug, Default)]
pub struct HashRing {
    maps: BTreeMap<(String, Members), KeyMapping>,
    latest: BTreeMap<String, Members>,
    compared: u64,
}

impl HashRing {
    /// The invariant's name.
    pub const NAME: &str = "hash-ring";

    /// Checks all consistent-hash exchanges in a table.
    pub(crate) fn check(&mut self, node: &str, table: &Table) -> Result<(), String> {
        for exchange in table
            .exchanges(VHOST)
            .filter(|exchange| exchange.kind == "x-consistent-hash")
        {
            let bindings = table.bindings_of_source(VHOST, exchange.name);
            let mut members: Members = bindings
                .map(|binding| match binding.destination {
                    Destination::Queue(name) | Destination::Exchange(name) => {
                        (name, binding.key.to_vec())
                    }
                })
                .collect();
            members.sort();
            if members.is_empty() {
                continue;
            }
            self.check_mapping(
                node,
                exchange.name,
                members,
                route_sample_keys(table, exchange.name),
            )?;
        }
        Ok(())
    }

    /// Returns how many times a mapping was compared with an earlier one.
    #[must_use]
    pub fn compared(&self) -> u64 {
        self.compared
    }

    fn check_mapping(
        &mut self,
        node: &str,
        exchange: &str,
        members: Members,
        map: KeyMapping,
    ) -> Result<(), String> {
        let name = (exchange.to_owned(), members.clone());
        if let Some(earlier) = self.maps.get(&name) {
            self.compared += 1;
            if let Some(key) = (0..KEYS).find(|key| earlier[*key] != map[*key]) {
                return Err(format!(
                    "on {node}, exchange '{exchange}' routes key '{}' to '{}', but with the same bindings it previously went to '{}'",
                    key_name(key),
                    map[key],
                    earlier[key]
                ));
            }
        } else if let Some(before) = self.latest.get(exchange)
            && let Some(earlier) = self.maps.get(&(exchange.to_owned(), before.clone()))
        {
            self.compared += 1;
            // A queue whose weights changed counts as removed and added.
            let is_unchanged = |queue: &String| {
                members
                    .iter()
                    .filter(|(name, _)| name == queue)
                    .eq(before.iter().filter(|(name, _)| name == queue))
            };
            if let Some(key) = (0..KEYS).find(|key| {
                earlier[*key] != map[*key]
                    && is_unchanged(&earlier[*key])
                    && is_unchanged(&map[*key])
            }) {
                return Err(format!(
                    "on {node}, a change of other bindings of exchange '{exchange}' moved key '{}' from '{}' to '{}'",
                    key_name(key),
                    earlier[key],
                    map[key]
                ));
            }
        }
        self.maps.insert(name, map);
        self.latest.insert(exchange.to_owned(), members);
        Ok(())
    }
}

fn key_name(key: usize) -> String {
    format!("key{key}")
}

fn route_sample_keys(table: &Table, exchange: &str) -> KeyMapping {
    let mut route = Route::default();
    let of = |key| {
        let key = key_name(key);
        let publish = Publish {
            vhost: VHOST,
            exchange: exchange.as_bytes(),
            routing_keys: &[key.as_bytes()],
            mqtt_topic: None,
            properties: &[],
        };
        match table.route(&publish, &mut route) {
            Ok(()) => route
                .queues
                .iter()
                .filter_map(|target| table.queue_by_id(target.id))
                .map(|queue| queue.name)
                .collect::<Vec<_>>()
                .join("+"),
            Err(error) => error.to_string(),
        }
    };
    (0..KEYS).map(of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(names: &[&str]) -> Members {
        names
            .iter()
            .map(|name| ((*name).to_owned(), b"1".to_vec()))
            .collect()
    }

    fn map(queue: impl Fn(usize) -> &'static str) -> KeyMapping {
        (0..KEYS).map(|key| queue(key).to_owned()).collect()
    }

    #[test]
    fn keys_move_only_with_bindings() {
        let mut ring = HashRing::default();
        let two = map(|key| if key % 2 == 0 { "a" } else { "b" });
        ring.check_mapping("n1", "x", members(&["a", "b"]), two.clone())
            .unwrap();
        let three = map(|key| {
            if key % 3 == 0 {
                "c"
            } else if key % 2 == 0 {
                "a"
            } else {
                "b"
            }
        });
        ring.check_mapping("n1", "x", members(&["a", "b", "c"]), three)
            .unwrap();
        assert!(
            ring.check_mapping("n2", "x", members(&["a", "b"]), map(|_| "a"))
                .unwrap_err()
                .contains("same bindings")
        );
        let swapped = map(|key| if key % 2 == 0 { "b" } else { "a" });
        assert!(
            ring.check_mapping("n1", "x", members(&["a", "b", "d"]), swapped)
                .unwrap_err()
                .contains("other bindings")
        );
    }
}
