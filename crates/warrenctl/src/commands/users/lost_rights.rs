//! Reports the rights that a command takes from a user, even with `--quiet`. The API replaces a user or
//! a permission as a whole, so an omitted option removes a right.

use serde_json::{Value, json};
use warren_api_types::changes::ChangedObject;

use crate::commands::Context;
use crate::failure::Failure;
use crate::output::{self, cell, cell_of};

/// Returns the object at `path`, or null if there is none.
pub fn existing(context: &Context, path: &str) -> Result<Value, Failure> {
    match context.client.get(path, &[]) {
        Err(Failure::Data(_)) => Ok(Value::Null),
        result => result,
    }
}

/// Reports the rights that a changed object removes.
pub fn warn_about_object(object: &ChangedObject) {
    let ChangedObject {
        name,
        before,
        after,
        ..
    } = object;
    let vhost = object.vhost.as_deref().unwrap_or_default();
    match object.kind.as_str() {
        "user" => warn_about_tags(name, before, after),
        "permission" => warn_about_permission(name, vhost, before, after),
        "topic_permission" if !after.is_null() => {
            warn_about_topic_permission(name, vhost, before, after)
        }
        _ => {}
    }
}

/// Reports the tags that a user has only `before`.
pub fn warn_about_tags(user: &str, before: &Value, after: &Value) {
    let [before, after] = [before, after].map(|user| {
        let texts = user["tags"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        Vec::from_iter(texts.map(str::trim))
    });
    for tag in before.iter().filter(|tag| !after.contains(tag)) {
        warn(user, &format!("loses the tag {}", cell_of(tag)));
    }
}

/// Reports the patterns of a permission that may grant less than `before`.
pub fn warn_about_permission(user: &str, vhost: &str, before: &Value, after: &Value) {
    warn_about_patterns(
        user,
        &format!("in vhost '{}'", cell_of(&vhost)),
        before,
        after,
    );
}

/// Like [`warn_about_permission`]. A user without a topic permission may use any routing key.
pub fn warn_about_topic_permission(user: &str, vhost: &str, before: &Value, after: &Value) {
    let unrestricted = json!({"write": ".*", "read": ".*"});
    let before = if before.is_null() {
        &unrestricted
    } else {
        before
    };
    let place = format!(
        "to the topics of exchange '{}' in vhost '{}'",
        cell(&after["exchange"]),
        cell_of(&vhost)
    );
    warn_about_patterns(user, &place, before, after);
}

fn warn_about_patterns(user: &str, place: &str, before: &Value, after: &Value) {
    for right in ["configure", "write", "read"] {
        let [old, new] = [before, after].map(|side| side[right].as_str().unwrap_or_default());
        let effect = match (old, new) {
            ("" | "^$", _) | (_, ".*") => continue,
            _ if old == new => continue,
            (_, "" | "^$") => "loses",
            _ => "may lose some",
        };
        let [old, new] = [old, new].map(|pattern| cell_of(&pattern));
        warn(
            user,
            &format!("{effect} {right} access {place}: {old} => {new}"),
        );
    }
}

fn warn(user: &str, effect: &str) {
    output::write_status(&format!("warning: user '{}' {effect}", cell_of(&user)));
}
