//! The rules by which a log entry applies at the feature levels of earlier releases.
//!
//! No node serves below [`FeatureLevel::OLDEST_SERVED`], but a log that an earlier release wrote may still
//! hold entries from a lower level. Some nodes applied such an entry before the upgrade, and others apply it
//! afterwards. All must get the same table, so `apply` asks these predicates with the level at the entry's index.
//!
//! Invariants: no predicate ever changes, and all hold at every level that is served. Nothing else in this
//! crate names these levels. `tests/table/old_logs.rs` crosses each rule.

use warren_model::FeatureLevel;

/// Whether queues have the arguments for delayed retries and exact expiry, and classic ones a consumer timeout.
pub(crate) fn knows_common_arguments(level: FeatureLevel) -> bool {
    level >= FeatureLevel(3)
}

/// Whether `x-delayed-message` is an exchange type.
pub(crate) fn knows_delayed_exchanges(level: FeatureLevel) -> bool {
    level >= FeatureLevel(3)
}

/// Whether a policy's pattern may use look-around and backreferences.
pub(crate) fn allows_backtracking(level: FeatureLevel) -> bool {
    level >= FeatureLevel(3)
}

/// Whether a policy skips the queues whose type does not support one of its keys.
pub(crate) fn matches_keys_by_type(level: FeatureLevel) -> bool {
    level >= FeatureLevel(3)
}

/// Whether `x-consumer-disconnected-timeout` is validated and compared.
pub(crate) fn knows_disconnected_timeout(level: FeatureLevel) -> bool {
    level >= FeatureLevel(4)
}

/// Whether a policy's pattern has the syntax and the meaning of PCRE.
pub(crate) fn follows_pcre(level: FeatureLevel) -> bool {
    level >= FeatureLevel(4)
}

/// Whether `stream` is a queue type, also as the default of a virtual host.
pub(crate) fn knows_streams(level: FeatureLevel) -> bool {
    level >= FeatureLevel(8)
}

/// Whether an exchange may route by the type `kind`.
pub(crate) fn knows_exchange_type(level: FeatureLevel, kind: &str) -> bool {
    level >= FeatureLevel(8)
        || ["direct", "fanout", "topic", "headers", "x-consistent-hash"].contains(&kind)
}

/// Whether an imported exchange with a history uses up a queue id, even if the import is refused.
pub(crate) fn reserves_history_ids(level: FeatureLevel) -> bool {
    level >= FeatureLevel(8)
}

/// Whether virtual hosts have the event exchange and the firehose.
pub(crate) fn has_system_exchanges(level: FeatureLevel) -> bool {
    level >= FeatureLevel(8)
}

/// Whether a global parameter gives a further virtual host the event exchange.
pub(crate) fn knows_event_vhost(level: FeatureLevel) -> bool {
    level >= FeatureLevel(9)
}

/// Whether a redeclaration must repeat `x-group-by`.
pub(crate) fn compares_group_by(level: FeatureLevel) -> bool {
    level >= FeatureLevel(9)
}

/// Whether the address of a forgotten node is recorded.
pub(crate) fn records_former_members(level: FeatureLevel) -> bool {
    level >= FeatureLevel(9)
}

/// Whether the log index at which a virtual host was created is recorded.
pub(crate) fn records_vhost_creation(level: FeatureLevel) -> bool {
    level >= FeatureLevel(9)
}

/// Whether the revision under which a link first runs is recorded.
pub(crate) fn records_first_revision(level: FeatureLevel) -> bool {
    level >= FeatureLevel(9)
}

/// Whether a binding that an undo restores holds publishes until it has received its exchange's history.
pub(crate) fn holds_until_replayed(level: FeatureLevel) -> bool {
    level >= FeatureLevel(10)
}

/// Whether an undo accepts objects that have been declared again.
pub(crate) fn undo_accepts_redeclared(level: FeatureLevel) -> bool {
    level >= FeatureLevel(10)
}

/// Whether an incarnation that has been marked down is refused when it comes up again.
pub(crate) fn node_down_is_final(level: FeatureLevel) -> bool {
    level >= FeatureLevel(11)
}
