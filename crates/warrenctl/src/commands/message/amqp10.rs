//! Puts the decoded body and fields of an AMQP 1.0 message into the columns that people read. JSON and
//! CSV keep the exact payload.

use serde_json::Value;

use crate::cli::Format;

/// The field in which the API has the decoded sections.
pub const SECTIONS: &str = "amqp10";

/// Returns a message, or an array of messages, as `format` shows it.
pub fn readable(format: Format, mut messages: Value) -> Value {
    if matches!(format, Format::Table | Format::Wide) {
        match messages.as_array_mut() {
            Some(rows) => rows.iter_mut().for_each(show_sections),
            None => show_sections(&mut messages),
        }
    }
    messages
}

fn show_sections(row: &mut Value) {
    let Some(sections) = row.get(SECTIONS).cloned() else {
        return;
    };
    // A whole payload may be the only copy of a consumed message.
    if let Some(body) = sections.get("body")
        && !(sections["body_truncated"] == true && has_whole_payload(row))
    {
        (row["payload"], row["payload_encoding"]) = (body.clone(), "decoded".into());
    }
    let mut added = sections["properties"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    added.extend(
        sections
            .get("footer")
            .map(|footer| ("footer".to_owned(), footer.clone())),
    );
    if !added.is_empty() {
        // The AMQP 0-9-1 properties keep their values.
        added.extend(row["properties"].as_object().cloned().unwrap_or_default());
        row["properties"] = added.into();
    }
}

fn has_whole_payload(row: &Value) -> bool {
    let text = row["payload"].as_str().unwrap_or_default();
    let bytes = match row["payload_encoding"] == "base64" {
        true => text.trim_end_matches('=').len() * 3 / 4,
        false => text.len(),
    };
    row["payload_bytes"] == bytes
}

/// Replaces a decoded body of more than `bytes_max` bytes with the start of its text.
pub fn truncate_body(row: &mut Value, bytes_max: usize) {
    let Some(body) = row[SECTIONS].get("body") else {
        return;
    };
    let text = body
        .as_str()
        .map_or_else(|| body.to_string(), str::to_owned);
    if text.len() > bytes_max && !has_whole_payload(row) {
        row[SECTIONS]["body"] = format!("{}…", &text[..text.floor_char_boundary(bytes_max)]).into();
        row[SECTIONS]["body_truncated"] = true.into();
    }
}
