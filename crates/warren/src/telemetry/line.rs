//! One line of the operator log: captures a tracing event, and renders it as text or JSON.

use parking_lot::RwLock;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use tracing::field::{Field, Visit};
use tracing::{Event, Metadata};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use warren_model::{NodeId, redact};

/// Longer text is cut off, because clients choose some of it.
const TEXT_BYTES_MAX: usize = 4096;
/// Maximum number of node names. Further nodes are shown by their ids.
const NAMES_MAX: usize = 1024;

/// A captured event.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) metadata: &'static Metadata<'static>,
    timestamp: String,
    pub(super) fields: Vec<(&'static str, FieldValue)>,
}

/// The value of a field.
#[derive(Debug)]
pub(super) enum FieldValue {
    /// A string, which the text format quotes. It is never searched for node ids.
    Quoted(String),
    /// The `Display` or `Debug` output of a value, or the message.
    Formatted(String),
    /// A number or a boolean.
    Scalar(Value),
}

/// The names that replace node ids in formatted values.
#[derive(Debug, Default)]
pub(super) struct NodeNames(RwLock<BTreeMap<NodeId, NodeSpellings>>);

#[derive(Debug)]
struct NodeSpellings {
    name: String,
    /// The id's `Display` and `Debug` output.
    ids: [String; 2],
}

impl NodeNames {
    pub(super) fn insert(&self, node: NodeId, name: &str) {
        let mut names = self.0.write();
        if names.len() < NAMES_MAX || names.contains_key(&node) {
            let (name, ids) = (name.to_owned(), [node.to_string(), format!("{node:?}")]);
            names.insert(node, NodeSpellings { name, ids });
        }
    }

    fn replace_ids(&self, mut text: String) -> String {
        for NodeSpellings { name, ids } in self.0.read().values() {
            for id in ids {
                if text.contains(id) {
                    text = text.replace(id, name);
                }
            }
        }
        text
    }
}

impl Line {
    pub(super) fn capture(event: &Event<'_>, names: &NodeNames) -> Self {
        let mut timestamp = String::new();
        // Writing to a string cannot fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));
        let mut visitor = FieldVisitor {
            names,
            fields: Vec::new(),
        };
        event.record(&mut visitor);
        Self {
            metadata: event.metadata(),
            timestamp,
            fields: visitor.fields,
        }
    }

    /// Marks the line as the last of `count` similar lines that were not written.
    pub(super) fn with_repeat_count(mut self, count: u64) -> Self {
        self.fields
            .push(("repeated", FieldValue::Scalar(count.into())));
        self
    }

    /// Renders the line with a final newline. Control characters are escaped, so that a client can
    /// neither forge a line nor control a terminal.
    pub(super) fn to_text(&self) -> String {
        let (level, target) = (self.metadata.level().as_str(), self.metadata.target());
        let mut text = format!("{} {level:>5} {target}:", self.timestamp);
        for (name, value) in &self.fields {
            text.push(' ');
            if *name != "message" {
                text.extend([name, "="]);
            }
            // Writing to a string cannot fail.
            let _ = match value {
                FieldValue::Quoted(value) => write!(text, "{value:?}"),
                FieldValue::Scalar(value) => write!(text, "{value}"),
                FieldValue::Formatted(value) => value.chars().try_for_each(|character| {
                    if character.is_control() {
                        write!(text, "{}", character.escape_debug())
                    } else {
                        text.write_char(character)
                    }
                }),
            };
        }
        text + "\n"
    }

    /// Renders the line as one JSON object with a final newline.
    pub(super) fn to_json(&self) -> String {
        let fields = self.fields.iter().map(|(name, value)| {
            let value = match value {
                FieldValue::Quoted(text) | FieldValue::Formatted(text) => json!(text),
                FieldValue::Scalar(value) => value.clone(),
            };
            ((*name).to_owned(), value)
        });
        let line = json!({
            "timestamp": self.timestamp,
            "level": self.metadata.level().as_str(),
            "fields": fields.collect::<Map<String, Value>>(),
            "target": self.metadata.target(),
        });
        format!("{line}\n")
    }
}

struct FieldVisitor<'a> {
    names: &'a NodeNames,
    fields: Vec<(&'static str, FieldValue)>,
}

impl FieldVisitor<'_> {
    fn push_scalar(&mut self, field: &Field, value: impl Into<Value>) {
        self.fields
            .push((field.name(), FieldValue::Scalar(value.into())));
    }
}

impl Visit for FieldVisitor<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = self.names.replace_ids(format!("{value:?}"));
        self.fields
            .push((field.name(), FieldValue::Formatted(sanitized(&text))));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.fields
            .push((field.name(), FieldValue::Quoted(sanitized(value))));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push_scalar(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push_scalar(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push_scalar(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push_scalar(field, value);
    }
}

/// Removes tokens, which a client may put into any name, and limits the length.
fn sanitized(text: &str) -> String {
    let text = &*redact::tokens(text);
    match text.floor_char_boundary(TEXT_BYTES_MAX) {
        end if end < text.len() => format!("{}...", &text[..end]),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::sync::Arc;
    use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

    struct Capture(Arc<Mutex<Vec<Line>>>, NodeNames);

    impl<S: tracing::Subscriber> Layer<S> for Capture {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            self.0.lock().push(Line::capture(event, &self.1));
        }
    }

    /// Returns the lines that `log` emits. Node 7 is named `seven`.
    pub(in crate::telemetry) fn capture(log: impl FnOnce()) -> Vec<Line> {
        let (lines, names) = (Arc::new(Mutex::new(Vec::new())), NodeNames::default());
        names.insert(NodeId(7), "seven");
        let subscriber = tracing_subscriber::registry().with(Capture(lines.clone(), names));
        crate::telemetry::with_subscriber(subscriber, log);
        std::mem::take(&mut *lines.lock())
    }

    #[test]
    fn node_ids_become_names_except_in_strings() {
        let (known, unknown) = (NodeId(7), NodeId(8));
        let lines = capture(|| {
            tracing::warn!(target: "t", voters = ?[known], %unknown, id = known.to_string(), "no link to {known}");
        });
        let text = lines[0].to_text();
        assert_eq!(
            text.split_once(' ').unwrap().1,
            " WARN t: no link to seven voters=[seven] unknown=0000000000000008 id=\"0000000000000007\"\n"
        );
    }

    #[test]
    fn client_text_is_escaped_and_bounded() {
        let (forged, long) = ("a\nb\x1b", "\u{fc}".repeat(TEXT_BYTES_MAX));
        let lines = capture(|| tracing::info!(%forged, quoted = forged, long, count = 3, "m"));
        let text = lines[0].to_text();
        assert!(text.contains(r#"m forged=a\nb\u{1b} quoted="a\nb\u{1b}" long="#));
        assert!(text.len() < TEXT_BYTES_MAX + 200);
        let json: Value = serde_json::from_str(&lines[0].to_json()).unwrap();
        assert_eq!(
            (&json["level"], &json["fields"]["count"]),
            (&json!("INFO"), &json!(3))
        );
        assert_eq!(json["fields"]["forged"], forged);
    }
}
