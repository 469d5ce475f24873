//! Formats the sizes, durations and rates in tables and trees. A field's name gives its unit.

use serde_json::Value;

use super::cell;

/// The fields of a node that count bytes.
pub const SIZE_FIELDS: [&str; 6] = [
    "mem_used",
    "mem_limit",
    "queued_bytes",
    "queued_bytes_limit",
    "disk_free",
    "disk_free_limit",
];

/// The fields whose contents users choose. The names in them imply no unit.
const USER_FIELDS: [&str; 11] = [
    "amqp10",
    "arguments",
    "client_properties",
    "definition",
    "effective_policy_definition",
    "filter",
    "headers",
    "previous_arguments",
    "properties",
    "rules",
    "value",
];

#[derive(Clone, Copy)]
enum Unit {
    Milliseconds,
    Bytes,
    BytesPerSecond,
    PerSecond,
    Fraction,
}

/// Formats a field as a table cell. `path` has the names of the field and of its parents, joined by
/// dots.
pub fn cell_with_units(path: &str, value: &Value) -> String {
    match (unit_of(path), value.as_u64(), value.as_f64()) {
        (Some(Unit::Milliseconds), Some(ms), _) => format_duration(ms),
        (Some(Unit::Bytes), Some(bytes), _) => format_size(bytes),
        (Some(Unit::BytesPerSecond), _, Some(rate @ 0.0..)) => {
            format!("{}/s", format_size(rate.ceil() as u64))
        }
        (Some(Unit::PerSecond), _, Some(rate)) => format!("{rate:.1}/s"),
        (Some(Unit::Fraction), _, Some(fraction)) => format!("{fraction:.2}"),
        _ => cell(value),
    }
}

/// Returns whether users choose the contents of the field at `path`.
pub(super) fn is_user_data(path: &str) -> bool {
    path.split('.').any(|name| USER_FIELDS.contains(&name))
}

fn unit_of(path: &str) -> Option<Unit> {
    let mut names = path.rsplit('.');
    let (name, parent) = (names.next()?, names.next());
    Some(match (parent, name) {
        _ if path == "value.max-bytes" => Unit::Bytes,
        _ if path == "value.max-publish-byte-rate" => Unit::BytesPerSecond,
        _ if is_user_data(path) => return None,
        (_, "uptime") => Unit::Milliseconds,
        (_, "bytes_in_rate" | "bytes_out_rate") => Unit::BytesPerSecond,
        (Some(parent), "rate") if parent.strip_suffix("_details").is_some_and(is_size) => {
            Unit::BytesPerSecond
        }
        _ if name == "rate" || name.ends_with("_rate") => Unit::PerSecond,
        (_, "consumer_capacity" | "consumer_utilisation") => Unit::Fraction,
        _ if is_size(name) => Unit::Bytes,
        _ => return None,
    })
}

fn is_size(name: &str) -> bool {
    SIZE_FIELDS.contains(&name)
        || matches!(name, "memory" | "memory_ceiling" | "recv_oct" | "send_oct")
        || name.split('_').any(|word| word == "bytes")
}

/// Formats milliseconds using the two most significant units.
pub fn format_duration(ms: u64) -> String {
    let seconds = ms / 1000;
    let units = [
        (seconds / 86_400, "d"),
        (seconds / 3600 % 24, "h"),
        (seconds / 60 % 60, "min"),
        (seconds % 60, "s"),
    ];
    let first = units.iter().position(|(count, _)| *count > 0);
    let shown = units.iter().skip(first.unwrap_or(units.len() - 1)).take(2);
    let shown: Vec<String> = shown
        .map(|(count, unit)| format!("{count} {unit}"))
        .collect();
    shown.join(" ")
}

/// Formats a byte count in the largest binary unit that it reaches.
pub fn format_size(bytes: u64) -> String {
    const UNITS: [(u64, &str); 4] = [
        (1 << 40, "TiB"),
        (1 << 30, "GiB"),
        (1 << 20, "MiB"),
        (1 << 10, "KiB"),
    ];
    match UNITS.iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{}.{} {name}", bytes / unit, bytes % unit * 10 / unit),
        None => format!("{bytes} B"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn field_name_selects_unit() {
        for (path, value, expected) in [
            ("message_bytes_ready", json!(3 << 20), "3.0 MiB"),
            ("recv_oct", json!(1536), "1.5 KiB"),
            ("recv_oct_details.rate", json!(2048.4), "2.0 KiB/s"),
            ("bytes_in_rate", json!(0.3), "1 B/s"),
            ("messages_details.rate", json!(-1.0 / 3.0), "-0.3/s"),
            ("consumer_capacity", json!(2.0 / 3.0), "0.67"),
            ("value.max-bytes", json!(2048), "2.0 KiB"),
            ("value.max-publish-byte-rate", json!(-1), "-1"),
            ("publish_rate", Value::Null, "-"),
        ] {
            assert_eq!(cell_with_units(path, &value), expected, "{path}");
        }
    }

    #[test]
    fn values_of_users_stay_exact() {
        assert_eq!(
            cell_with_units("properties.headers.rate", &json!(0.125)),
            "0.125"
        );
        assert_eq!(cell_with_units("arguments.bytes", &json!(1025)), "1025");
    }
}
