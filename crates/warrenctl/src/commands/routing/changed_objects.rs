//! Formats the objects of a routing change: `+` marks a creation, `-` a deletion and `~` an update.

use serde_json::Value;
use warren_api_types::changes::{ChangedObject, RoutingChange};

use crate::output::{cell, cell_of};

/// Returns one line for a change: its first object, and the number of others.
pub(super) fn summarize(change: &RoutingChange) -> String {
    let is_subject =
        |object: &&ChangedObject| change.action.starts_with(&object.kind) && object.cause.is_none();
    let Some(first) = change
        .objects
        .iter()
        .find(is_subject)
        .or(change.objects.first())
    else {
        let counts = change.summary.iter().flat_map(|summary| &summary.counts);
        return Vec::from_iter(counts.map(|(kind, count)| format!("{kind}: {count}"))).join(", ");
    };
    match change.objects.len() as u64 - 1 + change.more_objects {
        0 => format!("{} {}", first.kind, first.name),
        others => format!("{} {} and {others} more", first.kind, first.name),
    }
}

/// Returns a heading for each object, followed by its fields.
pub fn describe(objects: &[ChangedObject]) -> String {
    let lines = objects
        .iter()
        .flat_map(|object| std::iter::once(heading(object)).chain(fields(object)));
    lines.map(|line| line + "\n").collect()
}

/// Returns the line for an object that an undo leaves out.
pub(super) fn describe_skipped(object: &ChangedObject) -> String {
    format!("skipped: {}\n", label(object))
}

fn heading(object: &ChangedObject) -> String {
    let mark = match (object.before.is_null(), object.after.is_null()) {
        (true, _) => '+',
        (_, true) => '-',
        (false, false) => '~',
    };
    format!("{mark} {}", label(object))
}

fn label(object: &ChangedObject) -> String {
    let mut text = format!("{} {}", cell_of(&object.kind), cell_of(&object.name));
    let vhost = object
        .vhost
        .iter()
        .filter(|_| !object.kind.starts_with("vhost"));
    text.extend(vhost.map(|vhost| format!(" in vhost {}", cell_of(vhost))));
    text.extend(
        object
            .cause
            .iter()
            .map(|cause| format!(" ({})", cell_of(cause))),
    );
    text
}

/// Lists the fields that have changed, and the others unless they are unset or in the heading.
fn fields(object: &ChangedObject) -> Vec<String> {
    let ChangedObject { before, after, .. } = object;
    let mut all = before.as_object().cloned().unwrap_or_default();
    all.extend(after.as_object().cloned().unwrap_or_default());
    let is_update = !before.is_null() && !after.is_null();
    let mut lines = Vec::new();
    for (name, value) in &all {
        let is_unset = *value == false || cell(value) == cell(&Value::Null);
        let is_in_heading = matches!(name.as_str(), "source" | "destination" | "routing_key")
            || (name == "destination_type" && value == "queue");
        if is_update && before[name] != after[name] {
            lines.push(format!(
                "    {name}: {} => {}",
                cell(&before[name]),
                cell(&after[name])
            ));
        } else if !is_unset && !is_in_heading {
            lines.push(format!("    {name}: {}", cell(value)));
        }
    }
    if is_update && object.secret_changed {
        let secret = if object.kind == "user" {
            "password"
        } else {
            "value"
        };
        lines.push(format!("    {secret}: changed, not recorded"));
    }
    lines
}
