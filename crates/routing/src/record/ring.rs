//! The records of the inputs of shard placement. An absent zone or pin is stored as an empty name.

use super::encode::{self, put_sized};
use super::{VERSION, kind};
use crate::table::ring::{RingState, ShardOptions};
use warren_model::ring::{NodeProfile, RingSettings, ShardRecovery};
use warren_model::{NodeId, ShardId};

/// One input of shard placement.
pub(crate) enum RingRecord {
    Profile(NodeId, NodeProfile),
    Settings(RingSettings),
    Options(ShardId, ShardOptions),
    Absent(NodeId),
    Lagging(NodeId),
    KeepsExchanges(NodeId),
    Recovery(ShardId, ShardRecovery),
    FormerMember { name: String, address: String },
}

impl RingRecord {
    /// Returns the record's key and value.
    pub(crate) fn encode(&self) -> (Vec<u8>, Vec<u8>) {
        let mut value = vec![VERSION];
        let key = match self {
            Self::Profile(node, NodeProfile { zone, weight }) => {
                value.extend_from_slice(&weight.to_be_bytes());
                put_sized(&mut value, zone.as_deref().unwrap_or("").as_bytes());
                [&[kind::NODE_PROFILE][..], &node.0.to_be_bytes()].concat()
            }
            Self::Settings(settings) => {
                value.push(settings.replicas);
                value.extend_from_slice(&settings.shards_per_node.to_be_bytes());
                value.extend_from_slice(&settings.initial_shards.to_be_bytes());
                vec![kind::RING_SETTINGS]
            }
            Self::Options(shard, ShardOptions { pool, pinned_to }) => {
                value.push(pool.code());
                put_sized(&mut value, pinned_to.as_deref().unwrap_or("").as_bytes());
                [&[kind::SHARD_OPTIONS][..], &shard.0.to_be_bytes()].concat()
            }
            Self::KeepsExchanges(node) => {
                [&[kind::KEEPS_EXCHANGES][..], &node.0.to_be_bytes()].concat()
            }
            Self::Lagging(node) => [&[kind::LAGGING_NODE][..], &node.0.to_be_bytes()].concat(),
            Self::Absent(node) => [&[kind::ABSENT_NODE][..], &node.0.to_be_bytes()].concat(),
            Self::Recovery(shard, ShardRecovery { epoch, survivor }) => {
                value.extend_from_slice(&epoch.0.to_be_bytes());
                value.push(survivor.is_some().into());
                value.extend(survivor.iter().flat_map(|node| node.0.to_be_bytes()));
                [&[kind::SHARD_RECOVERY][..], &shard.0.to_be_bytes()].concat()
            }
            Self::FormerMember { name, address } => {
                put_sized(&mut value, address.as_bytes());
                encode::key(kind::FORMER_MEMBER, &[name])
            }
        };
        (key, value)
    }

    /// Returns the record's kind and fields, for operators.
    pub(super) fn describe(self) -> (&'static str, Vec<(&'static str, String)>) {
        match self {
            Self::Profile(node, profile) => (
                "node_profile",
                vec![
                    ("node", node.to_string()),
                    ("zone", profile.zone.unwrap_or_default()),
                    ("weight", profile.weight.to_string()),
                ],
            ),
            Self::Settings(settings) => (
                "ring_settings",
                vec![
                    ("replicas", settings.replicas.to_string()),
                    ("shards_per_node", settings.shards_per_node.to_string()),
                    ("initial_shards", settings.initial_shards.to_string()),
                ],
            ),
            Self::KeepsExchanges(node) => ("keeps_exchanges", vec![("node", node.to_string())]),
            Self::Lagging(node) => ("lagging_node", vec![("node", node.to_string())]),
            Self::Absent(node) => ("absent_node", vec![("node", node.to_string())]),
            Self::FormerMember { name, address } => {
                ("former_member", vec![("name", name), ("address", address)])
            }
            Self::Options(shard, options) => (
                "shard_options",
                vec![
                    ("shard", shard.0.to_string()),
                    ("pool", options.pool.code().to_string()),
                    ("pinned_to", options.pinned_to.unwrap_or_default()),
                ],
            ),
            Self::Recovery(shard, ShardRecovery { epoch, survivor }) => (
                "shard_recovery",
                vec![
                    ("shard", shard.0.to_string()),
                    ("epoch", epoch.0.to_string()),
                    (
                        "survivor",
                        survivor.map_or_else(String::new, |node| node.to_string()),
                    ),
                ],
            ),
        }
    }
}

impl RingState {
    /// Returns the records that have no method of their own below, sorted by key.
    pub(crate) fn records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let profiles = self.profiles.iter();
        let profiles = profiles.map(|(node, profile)| RingRecord::Profile(*node, profile.clone()));
        let options = self.options.iter();
        let options = options.map(|(shard, options)| RingRecord::Options(*shard, options.clone()));
        let all = profiles.chain(self.settings.map(RingRecord::Settings));
        let absent = self.absent.iter().copied().map(RingRecord::Absent);
        let recoveries = self.recoveries.iter();
        let recoveries = recoveries.map(|(shard, last)| RingRecord::Recovery(*shard, *last));
        all.chain(options)
            .chain(absent)
            .chain(recoveries)
            .map(|record| record.encode())
    }

    /// Returns the records of former members, sorted by key.
    pub(crate) fn former_member_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let all = self.former_members.clone().into_iter();
        all.map(|(name, address)| RingRecord::FormerMember { name, address }.encode())
    }

    /// Returns the records of lagging members, sorted by key.
    pub(crate) fn lagging_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        self.lagging
            .iter()
            .map(|node| RingRecord::Lagging(*node).encode())
    }

    /// Returns the records of the members that keep non-durable exchanges, sorted by key.
    pub(crate) fn exchange_keeper_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        self.exchange_keepers
            .iter()
            .map(|node| RingRecord::KeepsExchanges(*node).encode())
    }

    /// Adds a stored record. Returns whether it is a duplicate.
    pub(crate) fn load(&mut self, record: RingRecord) -> bool {
        match record {
            RingRecord::Profile(node, profile) => self.profiles.insert(node, profile).is_some(),
            RingRecord::Settings(settings) => self.settings.replace(settings).is_some(),
            RingRecord::Options(shard, options) => self.options.insert(shard, options).is_some(),
            RingRecord::Absent(node) => !self.absent.insert(node),
            RingRecord::KeepsExchanges(node) => !self.exchange_keepers.insert(node),
            RingRecord::Lagging(node) => !self.lagging.insert(node),
            RingRecord::Recovery(shard, last) => self.recoveries.insert(shard, last).is_some(),
            RingRecord::FormerMember { name, address } => {
                self.former_members.insert(name, address).is_some()
            }
        }
    }
}
