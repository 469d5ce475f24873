//! Implements `definitions export --for-rabbitmq`: edits exported definitions so that RabbitMQ can
//! import them, and reports each change.

use serde_json::Value;

/// Queue settings that only Warren supports. They are policy keys, or queue arguments when prefixed
/// with `x-`.
const WARREN_ONLY_KEYS: [&str; 6] = [
    "delivery-rate",
    "delivery-burst",
    "expiry",
    "delayed-retry-multiplier",
    "deduplicate-by",
    "group-by",
];
/// Queue settings introduced in RabbitMQ 4.3.
const RABBITMQ_4_3_KEYS: [&str; 4] = [
    "delayed-retry-type",
    "delayed-retry-min",
    "delayed-retry-max",
    "consumer-disconnected-timeout",
];
/// Policy keys that RabbitMQ accepts only with its deduplication plugin.
const DEDUPLICATION_KEYS: [&str; 3] = ["x-message-deduplication", "x-cache-size", "x-cache-ttl"];
/// Exchange types and the RabbitMQ plugins that provide them.
const PLUGINS: [(&str, &str); 6] = [
    ("x-delayed-message", "rabbitmq_delayed_message_exchange"),
    ("x-consistent-hash", "rabbitmq_consistent_hash_exchange"),
    ("x-modulus-hash", "rabbitmq_sharding"),
    ("x-random", "rabbitmq_random_exchange"),
    ("x-recent-history", "rabbitmq_recent_history_exchange"),
    ("x-lvc", "rabbitmq_lvc_exchange"),
];

/// Removes everything that RabbitMQ would reject. Returns notes on the removals and on features
/// that need a plugin or a recent version.
pub fn adapt(definitions: &mut Value) -> Vec<String> {
    let mut notes = Vec::new();
    let mut each = |list: &str, adapt_row: fn(&mut Value, &mut Vec<String>) -> bool| {
        if let Some(Value::Array(rows)) = definitions.get_mut(list) {
            rows.retain_mut(|row| adapt_row(row, &mut notes));
        }
    };
    each("users", adapt_user);
    each("policies", |row, notes| {
        adapt_policy(
            &describe_object("policy", row),
            &mut row["definition"],
            notes,
        )
    });
    each("parameters", |row, notes| {
        let name = describe_object("operator policy", row);
        row["component"] != "operator_policy"
            || adapt_policy(&name, &mut row["value"]["definition"], notes)
    });
    each("queues", adapt_queue);
    each("exchanges", adapt_exchange);
    notes
}

/// Clears an Argon2id password hash, which would make RabbitMQ reject the whole file.
fn adapt_user(row: &mut Value, notes: &mut Vec<String>) -> bool {
    if row["hashing_algorithm"] == "argon2id" {
        if row["password_hash"] != "" {
            notes.push(format!(
                "user {} has no password in this export; set it with rabbitmqctl change_password",
                row["name"]
            ));
        }
        row["password_hash"] = "".into();
        row["hashing_algorithm"] = "rabbit_password_hashing_sha256".into();
    }
    true
}

/// Removes Warren-only keys from a policy and returns whether to keep it. RabbitMQ rejects unknown
/// keys and empty policies.
fn adapt_policy(name: &str, definition: &mut Value, notes: &mut Vec<String>) -> bool {
    let Some(keys) = definition.as_object_mut() else {
        return true;
    };
    for key in WARREN_ONLY_KEYS
        .iter()
        .filter(|key| keys.remove(**key).is_some())
    {
        notes.push(format!("{name}: omitted {key}, which only Warren supports"));
    }
    for key in RABBITMQ_4_3_KEYS
        .iter()
        .filter(|key| keys.contains_key(**key))
    {
        notes.push(format!("{name}: {key} needs RabbitMQ 4.3"));
    }
    if DEDUPLICATION_KEYS.iter().any(|key| keys.contains_key(*key)) {
        notes.push(format!(
            "{name} needs the plugin rabbitmq_message_deduplication"
        ));
    }
    if keys.is_empty() {
        notes.push(format!("{name} has no remaining keys and was omitted"));
    }
    !keys.is_empty()
}

/// Reports unsupported queue arguments but keeps them: RabbitMQ stores unknown arguments, and
/// clients will continue to declare them.
fn adapt_queue(row: &mut Value, notes: &mut Vec<String>) -> bool {
    let warren_only =
        WARREN_ONLY_KEYS.map(|key| (key, "is specific to Warren and has no effect in RabbitMQ"));
    let recent = RABBITMQ_4_3_KEYS.map(|key| (key, "needs RabbitMQ 4.3"));
    for (key, note) in warren_only.into_iter().chain(recent) {
        if row["arguments"].get(format!("x-{key}")).is_some() {
            notes.push(format!("{}: x-{key} {note}", describe_object("queue", row)));
        }
    }
    true
}

fn adapt_exchange(row: &mut Value, notes: &mut Vec<String>) -> bool {
    if let Some((_, plugin)) = PLUGINS.iter().find(|(kind, _)| row["type"] == *kind) {
        let name = describe_object("exchange", row);
        notes.push(format!("{name} needs the plugin {plugin}"));
    }
    true
}

fn describe_object(kind: &str, row: &Value) -> String {
    let vhost = row.get("vhost").map(|vhost| format!(" in vhost {vhost}"));
    format!("{kind} {}{}", row["name"], vhost.unwrap_or_default())
}
