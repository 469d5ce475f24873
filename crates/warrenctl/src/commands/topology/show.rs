//! `warrenctl queue show` and `exchange show`: an object with its bindings, and an exchange's keys.

use serde_json::{Value, json};
use warren_api_types::traffic::{ExchangeTraffic, Observation};

use super::binding_list::describe_counts;
use crate::commands::Context;
use crate::failure::Failure;
use crate::output::{self, cell_of};

/// The number of bindings in each list. `binding list` shows all.
const BINDINGS_MAX: &str = "50";
/// The number of keys in each table. JSON has all.
const KEYS_MAX: usize = 10;
const TRAFFIC_COLUMNS: [&str; 4] = ["routing_key", "arguments", "matched", "last_matched"];

/// A list of bindings below an object.
struct BindingList {
    /// The field in JSON output.
    field: &'static str,
    title: &'static str,
    /// The path below the object's.
    path: &'static str,
    ends: &'static [&'static str],
}

/// Prints the queue at `path`.
pub fn queue(context: &Context, path: &str) -> Result<(), Failure> {
    let mut object = context.client.get(path, &[])?;
    let mut text = output::format_tree(&object);
    let list = BindingList {
        field: "bindings",
        title: "Bindings",
        path: "bindings",
        ends: &["source"],
    };
    text += &list.add_to(&mut object, context, path)?;
    text += &describe_coverage(context, &object, None)?;
    context.print_text(&object, || text)
}

/// Prints the exchange at `path`.
pub fn exchange(context: &Context, path: &str) -> Result<(), Failure> {
    let mut object = context.client.get(path, &[])?;
    let mut text = output::format_tree(&object);
    for list in [
        BindingList {
            field: "bindings",
            title: "Bindings from this exchange",
            path: "bindings/source",
            ends: &["destination_type", "destination"],
        },
        BindingList {
            field: "bindings_to",
            title: "Bindings to this exchange",
            path: "bindings/destination",
            ends: &["source"],
        },
    ] {
        text += &list.add_to(&mut object, context, path)?;
    }
    let traffic = context
        .client
        .get_typed::<ExchangeTraffic>(&format!("{path}/traffic"), &[])?;
    text += &describe_keys(context, &traffic);
    text += &describe_coverage(context, &object, Some(&traffic.observation))?;
    object["traffic"] = traffic.json;
    context.print_text(&object, || text)
}

impl BindingList {
    /// Adds the first bindings to `object`, and returns them as a table.
    fn add_to(&self, object: &mut Value, context: &Context, path: &str) -> Result<String, Failure> {
        let query = [
            ("traffic", "true"),
            ("page", "1"),
            ("page_size", BINDINGS_MAX),
        ];
        let page = context
            .client
            .get(&format!("{path}/{}", self.path), &query)?;
        let rows = page["items"].as_array().map_or(&[][..], Vec::as_slice);
        let total = page["total_count"].as_u64().unwrap_or_default();
        object[self.field] = json!(rows);
        object[format!("{}_count", self.field)] = json!(total);
        let title = match total as usize {
            0 => return Ok(String::new()),
            total if total == rows.len() => self.title.to_owned(),
            total => format!(
                "{} ({} of {total}; `warrenctl binding list` shows all)",
                self.title,
                rows.len()
            ),
        };
        let columns = [self.ends, &TRAFFIC_COLUMNS].concat();
        Ok(format!(
            "\n{title}:\n{}",
            context.table(&columns, &[], rows)
        ))
    }
}

fn describe_keys(context: &Context, traffic: &ExchangeTraffic) -> String {
    let mut text = String::new();
    for (title, keys) in [
        ("routed", &traffic.routed_keys),
        ("unroutable", &traffic.unroutable_keys),
    ] {
        if !keys.is_empty() {
            let rows = output::to_rows(&keys[..keys.len().min(KEYS_MAX)]);
            let table = context.table(&["routing_key", "messages", "last_seen"], &[], &rows);
            text += &format!("\nMost frequent {title} keys:\n{table}");
        }
    }
    let notes = [
        traffic
            .keys_refused
            .as_ref()
            .map(|reason| format!("Keys are not shown: {reason}.")),
        traffic
            .more_keys
            .then(|| "There were further keys, so the counts of keys are estimates.".to_owned()),
    ];
    text + &paragraph(notes.into_iter().flatten())
}

/// Describes the gaps in the counts of the bindings in `object`.
fn describe_coverage(
    context: &Context,
    object: &Value,
    known: Option<&Observation>,
) -> Result<String, Failure> {
    let lists = ["bindings", "bindings_to"].map(|field| object[field].as_array());
    let rows = Vec::from_iter(lists.into_iter().flatten().flatten().cloned());
    let notes = describe_counts(context, &rows, known)?;
    Ok(paragraph(notes.iter().map(|note| format!("Note: {note}."))))
}

fn paragraph(notes: impl Iterator<Item = String>) -> String {
    let lines: String = notes.map(|note| cell_of(&note) + "\n").collect();
    if lines.is_empty() {
        lines
    } else {
        format!("\n{lines}")
    }
}
