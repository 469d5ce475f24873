//! The digest of the records that a backup depends on. While it is unchanged, a continuous backup does
//! not copy the table.
//!
//! It omits what changes often and is in no backup. A kind of record counts unless it is listed here,
//! because a needless copy is harmless and a missed change is not.

use crate::record::{Record, kind};
use crate::sweep::EndKind;
use crate::table::Table;
use crate::table::digest::Digest;

impl Table {
    /// Returns a digest that changes with the definitions and queues of a backup. Equal tables have
    /// equal digests.
    pub fn backup_digest(&self) -> [u8; 32] {
        self.backup_digest.to_bytes()
    }

    /// Adds a record to the digests that cover it, or removes it. A binding's queue must be stored.
    pub(crate) fn update_digests(
        &mut self,
        key: &[u8],
        value: &[u8],
        update: fn(&mut Digest, Digest),
    ) {
        let record = Digest::of(key, value);
        update(&mut self.digest, record);
        if self.is_backed_up(key, value) {
            update(&mut self.backup_digest, record);
        }
    }

    fn is_backed_up(&self, key: &[u8], value: &[u8]) -> bool {
        match key.first().copied() {
            Some(kind::QUEUE | kind::BINDING) => !self.is_exclusive_record(key, value),
            Some(
                kind::CLUSTER
                | kind::EPOCH
                | kind::NODE
                | kind::NODE_PROFILE
                | kind::DRAINING
                | kind::ABSENT_NODE
                | kind::LAGGING_NODE
                | kind::SHARD
                | kind::PLACEMENT
                | kind::SHARD_OPTIONS
                | kind::CONSUMER_GROUP
                | kind::MQTT_CLIENT
                | kind::DECLARER
                | kind::EXPOSURE,
            ) => false,
            Some(_) | None => true,
        }
    }

    /// Whether a record is an exclusive queue, or a binding of one.
    fn is_exclusive_record(&self, key: &[u8], value: &[u8]) -> bool {
        match Record::decode(key, value) {
            Ok(Record::Queue { queue, .. }) => queue.exclusive.is_some(),
            Ok(Record::Binding(binding)) if !binding.to_exchange => self
                .stored_vhost(&binding.vhost)
                .and_then(|vhost| self.stored_end(EndKind::Queue, vhost, &binding.destination))
                .is_some_and(|slot| self.queues[slot].exclusive.is_some()),
            Ok(_) | Err(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::apply::ApplyOutput;
    use warren_model::command::{Binding, DeclareQueue, Destination, QueueLocation};
    use warren_model::{Command, SessionId, ShardId};

    #[test]
    fn digest_follows_the_bindings_of_durable_queues_and_survives_a_restore() {
        let (mut table, session) = (Table::new(), SessionId::default());
        let mut apply = |command| {
            table.apply(table.index() + 1, &[command], &mut ApplyOutput::default());
            let restored = Table::restore(table.records(), table.index()).unwrap();
            assert_eq!(restored.backup_digest(), table.backup_digest());
            table.backup_digest()
        };
        apply(Command::BootstrapCluster {
            cluster: 1,
            shards: 1,
        });
        let declared = apply(Command::DeclareQueue(DeclareQueue {
            vhost: "/".into(),
            name: "q".into(),
            durable: true,
            exclusive: false,
            auto_delete: false,
            server_named: false,
            arguments: Vec::new(),
            session,
            location: QueueLocation::Shard(ShardId(0)),
        }));
        let binding = Binding {
            vhost: "/".into(),
            source: "amq.direct".into(),
            destination: Destination::Queue("q".into()),
            key: "k".into(),
            arguments: Vec::new(),
            session,
        };
        assert_ne!(apply(Command::Bind(binding.clone())), declared);
        assert_eq!(apply(Command::Barrier), apply(Command::Barrier));
        assert_eq!(apply(Command::Unbind(binding)), declared);
    }
}
