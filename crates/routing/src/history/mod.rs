//! The history of an exchange that remembers messages for later bindings.
//!
//! The messages are in a *history queue*: a replicated queue without a name, which is created and
//! deleted with its exchange. It is a destination of every message that passes through the
//! exchange, so no body enters the metadata log. Only lookups by id find it.
//!
//! A new binding receives no live messages until [`replay`] has given it the history.
//!
//! The [`stores`] of a virtual host are history queues too.

pub(crate) mod replay;
pub(crate) mod stores;

use crate::arguments::format_value;
use crate::command::apply::{ApplyOutput, TableEvent};
use crate::exchange::{BadProperties, Message};
use crate::record;
use crate::table::Table;
use crate::table::bindings::ListHead;
use crate::table::hash::StableHasher;
use crate::table::queue::Queue;
use crate::table::view::QueueView;
use std::collections::BTreeSet;
use warren_amqp091::Value;
use warren_model::command::{DeclareExchange, QueueLocation};
use warren_model::ring::Pool;
use warren_model::{QueueId, QueueSettings, Refusal, ShardId};

/// The header that keeps a message out of a recent history.
const NO_STORE: &[u8] = b"x-recent-history-no-store";
/// Maximum body bytes of a recent history, which a replay holds in memory.
pub(crate) const RECENT_BYTES_MAX: u64 = 64 << 20;

/// The messages that an exchange remembers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retention {
    /// This many of the latest messages.
    Recent(u32),
    /// The latest message for each of this many routing keys.
    LastValues(u32),
}

/// An exchange's history queue, and its bindings that lack the history. The exchange's matcher does
/// not contain those bindings.
#[derive(Clone, Debug)]
pub(crate) struct History {
    pub id: QueueId,
    /// The history queue's slot.
    pub slot: u32,
    retention: Retention,
    /// Bindings that wait for a round to begin.
    waiting: BTreeSet<u32>,
    /// The bindings that wait for a round, and hold publishes meanwhile.
    holding: BTreeSet<u32>,
    /// The bindings of the current round.
    replaying: BTreeSet<u32>,
    /// The number of the current round, if `replaying` is not empty.
    round: u64,
}

impl History {
    pub fn holds_publishes(&self) -> bool {
        !self.replaying.is_empty() || !self.holding.is_empty()
    }

    /// Returns whether the message enters the history.
    pub fn remembers(&self, message: &Message<'_>) -> Result<bool, BadProperties> {
        Ok(match self.retention {
            Retention::Recent(_) => message.parsed()?.header(NO_STORE) != Some(&Value::Bool(true)),
            Retention::LastValues(_) => true,
        })
    }
}

/// Reads an optional exchange argument that must be an integer from 1 to `max`.
pub(crate) fn limit_argument(
    arguments: warren_amqp091::Table<'_>,
    name: &str,
    max: u32,
) -> Result<Option<u32>, Refusal> {
    let Some(value) = arguments.get(name) else {
        return Ok(None);
    };
    let requirement = match value.as_integer() {
        Some(number) if number > max.into() => format!("at most {max}"),
        Some(number @ 1..) => return Ok(Some(number as u32)),
        Some(_) | None => "a positive integer".to_owned(),
    };
    Err(Refusal::precondition_failed(format!(
        "Invalid argument {}, '{name}' must be {requirement}",
        format_value(&value)
    )))
}

impl Table {
    /// Returns whether the queue is the history queue of an exchange, or a store.
    pub fn is_history(&self, queue: QueueId) -> bool {
        self.histories.contains_key(&queue) || self.store_of(queue).is_some()
    }

    /// Returns the history queues of all exchanges. Each has the name and the durability of its exchange.
    pub fn history_queues(&self) -> impl Iterator<Item = crate::QueueView<'_>> {
        self.histories.keys().filter_map(|id| self.queue_by_id(*id))
    }

    /// Returns whether the exchange exists and remembers messages for later bindings.
    pub fn has_history(&self, vhost: &str, exchange: &str) -> bool {
        self.history_by_name(vhost, exchange).is_some()
    }

    /// Returns the history queue of an exchange, if it has one.
    pub fn history_queue(&self, vhost: &str, exchange: &str) -> Option<QueueView<'_>> {
        Some(self.queue_view(self.history_by_name(vhost, exchange)?.slot))
    }

    fn history_by_name(&self, vhost: &str, exchange: &str) -> Option<&History> {
        let slot = self.find_exchange(self.find_vhost(vhost)?, exchange.as_bytes())?;
        self.exchanges[slot].history.as_deref()
    }

    fn history_by_id(&self, id: QueueId) -> Option<&History> {
        self.exchanges[*self.histories.get(&id)?].history.as_deref()
    }

    /// Returns the settings of a history queue. Policies do not apply to it.
    pub(crate) fn history_settings(&self, id: QueueId) -> Option<QueueSettings> {
        let Some(&History { retention, .. }) = self.history_by_id(id) else {
            return self.store_settings(id);
        };
        let (Retention::Recent(length) | Retention::LastValues(length)) = retention;
        let keeps_last_values = matches!(retention, Retention::LastValues(_));
        Some(QueueSettings {
            length_max: Some(length.into()),
            bytes_max: (!keeps_last_values).then_some(RECENT_BYTES_MAX),
            keeps_last_values,
            ..QueueSettings::default()
        })
    }

    /// Gives a declared exchange a history queue with this id, if it needs one and has none.
    pub(crate) fn create_history(
        &mut self,
        id: QueueId,
        DeclareExchange { vhost, name, .. }: &DeclareExchange,
        applied: &mut ApplyOutput,
    ) {
        let shard = self.history_shard(vhost, name);
        if self.index_history(vhost, name, id, shard).is_some() {
            self.put(
                applied,
                record::history_key(vhost, name),
                record::history_value(id, shard),
            );
        }
    }

    /// Chooses the shard of a new history queue.
    fn history_shard(&self, vhost: &str, name: &str) -> ShardId {
        let mut hash = StableHasher::new();
        hash.write(vhost.as_bytes());
        hash.write(name.as_bytes());
        // The other pools have fewer replicas than the default.
        let shards = self.pools().remove(&Pool::General);
        shards.map_or(ShardId(0), |shards| {
            shards[(hash.finish() % shards.len() as u64) as usize]
        })
    }

    /// Adds a history queue to the indexes. Returns `None` unless the exchange exists, needs one
    /// and has none.
    pub(crate) fn index_history(
        &mut self,
        vhost: &str,
        name: &str,
        id: QueueId,
        shard: ShardId,
    ) -> Option<()> {
        let source = self.find_exchange(self.find_vhost(vhost)?, name.as_bytes())?;
        let exchange = &self.exchanges[source];
        let retention = exchange.matcher.retention()?;
        if exchange.history.is_some() || self.find_queue_id(id).is_some() {
            return None;
        }
        let slot = self.index_unnamed_queue(Queue {
            id,
            place: QueueLocation::Shard(shard),
            vhost: exchange.vhost,
            name: exchange.name.clone(),
            durable: exchange.durable,
            auto_delete: false,
            exclusive: None,
            arguments: Box::default(),
            group_size: 0,
            incoming: ListHead::default(),
        });
        self.histories.insert(id, source);
        self.exchanges[source].history = Some(Box::new(History {
            id,
            slot,
            retention,
            waiting: BTreeSet::new(),
            holding: BTreeSet::new(),
            replaying: BTreeSet::new(),
            round: 0,
        }));
        Some(())
    }

    /// Deletes the history of an exchange that has lost its bindings and is being deleted.
    pub(crate) fn delete_history(&mut self, source: u32, applied: &mut ApplyOutput) {
        let Some(history) = self.exchanges[source].history.take() else {
            return;
        };
        let (key, value) = self.history_record(&history);
        self.erase(applied, key, &value);
        self.erase_exemption(history.id, applied);
        self.histories.remove(&history.id);
        self.unindex_unnamed_queue(history.slot);
        applied
            .events
            .push(TableEvent::HistoryDeleted { id: history.id });
    }

    fn history_record(&self, history: &History) -> (Vec<u8>, Vec<u8>) {
        let queue = &self.queues[history.slot];
        let QueueLocation::Shard(shard) = queue.place else {
            unreachable!("a history queue is replicated");
        };
        let key = record::history_key(self.vhost_name(queue.vhost), &queue.name);
        (key, record::history_value(queue.id, shard))
    }

    /// Returns the records of all histories and pending replays, sorted by key.
    pub(crate) fn history_records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = Vec::new();
        for history in self
            .histories
            .keys()
            .filter_map(|id| self.history_by_id(*id))
        {
            records.push(self.history_record(history));
            for (number, round) in history.pending() {
                records.push((self.replay_key(number), record::number_value(round)));
            }
        }
        records.sort_unstable();
        records
    }
}
