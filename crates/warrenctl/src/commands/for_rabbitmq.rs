//! `warrenctl definitions export --for-rabbitmq`: an export without what RabbitMQ refuses.

use serde_json::Value;

/// Rules of queues that only Warren has: keys of policies, and with `x-` before them arguments.
const OWN: [&str; 2] = ["expiry", "delayed-retry-multiplier"];
/// Rules that came with RabbitMQ 4.3.
const RECENT: [&str; 4] = [
    "delayed-retry-type",
    "delayed-retry-min",
    "delayed-retry-max",
    "consumer-disconnected-timeout",
];
/// Types of exchanges, and the plugins that RabbitMQ has them in.
const PLUGINS: [(&str, &str); 2] = [
    ("x-delayed-message", "rabbitmq_delayed_message_exchange"),
    ("x-consistent-hash", "rabbitmq_consistent_hash_exchange"),
];

/// Leaves out what RabbitMQ refuses. Returns notes on that, and on what not every RabbitMQ has.
pub fn adapt(definitions: &mut Value) -> Vec<String> {
    let mut notes = Vec::new();
    let mut each = |list: &str, keeps: fn(&mut Value, &mut Vec<String>) -> bool| {
        if let Some(Value::Array(rows)) = definitions.get_mut(list) {
            rows.retain_mut(|row| keeps(row, &mut notes));
        }
    };
    each("users", user);
    each("policies", |row, notes| {
        policy(&called("policy", row), &mut row["definition"], notes)
    });
    each("parameters", |row, notes| {
        let name = called("operator policy", row);
        row["component"] != "operator_policy"
            || policy(&name, &mut row["value"]["definition"], notes)
    });
    each("queues", queue);
    each("exchanges", exchange);
    notes
}

/// RabbitMQ refuses a file that has an Argon2id hash.
fn user(user: &mut Value, notes: &mut Vec<String>) -> bool {
    if user["hashing_algorithm"] == "argon2id" {
        if user["password_hash"] != "" {
            notes.push(format!(
                "user {} has no password in this export: set it with rabbitmqctl change_password",
                user["name"]
            ));
        }
        user["password_hash"] = "".into();
        user["hashing_algorithm"] = "rabbit_password_hashing_sha256".into();
    }
    true
}

/// RabbitMQ refuses a policy with a key that it does not know, and one without keys.
fn policy(name: &str, definition: &mut Value, notes: &mut Vec<String>) -> bool {
    let Some(keys) = definition.as_object_mut() else {
        return true;
    };
    for key in OWN.iter().filter(|key| keys.remove(**key).is_some()) {
        notes.push(format!("{name}: {key} is Warren's own, and is left out"));
    }
    for key in RECENT.iter().filter(|key| keys.contains_key(**key)) {
        notes.push(format!("{name}: {key} needs RabbitMQ 4.3"));
    }
    if keys.is_empty() {
        notes.push(format!("{name} has no other key, and is left out"));
    }
    !keys.is_empty()
}

/// Arguments stay: RabbitMQ keeps unknown ones, and clients go on declaring them.
fn queue(queue: &mut Value, notes: &mut Vec<String>) -> bool {
    let own = OWN.map(|key| (key, "is Warren's own, and has no effect in RabbitMQ"));
    let recent = RECENT.map(|key| (key, "needs RabbitMQ 4.3"));
    for (key, what) in own.into_iter().chain(recent) {
        if queue["arguments"].get(format!("x-{key}")).is_some() {
            notes.push(format!("{}: x-{key} {what}", called("queue", queue)));
        }
    }
    true
}

fn exchange(exchange: &mut Value, notes: &mut Vec<String>) -> bool {
    if let Some((_, plugin)) = PLUGINS.iter().find(|(kind, _)| exchange["type"] == *kind) {
        let name = called("exchange", exchange);
        notes.push(format!("{name} needs the plugin {plugin}"));
    }
    true
}

fn called(kind: &str, row: &Value) -> String {
    let vhost = row.get("vhost").map(|vhost| format!(" in vhost {vhost}"));
    format!("{kind} {}{}", row["name"], vhost.unwrap_or_default())
}
