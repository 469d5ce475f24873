//! Output formatting: aligned tables, indented trees, JSON, CSV and tab-separated values.
//!
//! Table columns are named after their JSON fields, so that every value can also be found in
//! `--output json`. Cells never wrap, and control characters are escaped. A closed standard output
//! is not an error; see `stdout_closed`.

pub mod handoff;
mod quantities;
mod table;

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;
use serde_json::{Map, Value, json};
use unicode_width::UnicodeWidthStr as _;

use crate::cli::Format;
use crate::escape;
use crate::failure::Failure;
pub use quantities::{SIZE_FIELDS, cell_with_units, format_duration, format_size};
pub use table::Table;

/// The width at which sentences are wrapped.
const PROSE_WIDTH: usize = 100;

/// Set once a write to standard output has failed with a broken pipe.
static STDOUT_CLOSED: AtomicBool = AtomicBool::new(false);

/// Returns whether the reader has closed standard output. Commands that run until interrupted use
/// this to stop.
pub fn stdout_closed() -> bool {
    STDOUT_CLOSED.load(Ordering::Relaxed)
}

/// Formats a value as a table cell: booleans as `yes` or `no`, null and empty collections as `-`,
/// and other collections as compact JSON.
pub fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::Number(number) => number.to_string(),
        Value::String(text) if text.is_empty() => "\"\"".to_owned(),
        Value::String(text) => text.chars().flat_map(escaped).collect(),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Object(fields) if fields.is_empty() => "-".to_owned(),
        Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// Like [`cell`], for a field of a typed response.
pub fn cell_of(value: &impl Serialize) -> String {
    cell(&json!(value))
}

/// Converts typed rows to the objects from which tables are built.
pub fn to_rows(rows: &[impl Serialize]) -> Vec<Value> {
    rows.iter().map(|row| json!(row)).collect()
}

fn escaped(c: char) -> Vec<char> {
    if c.is_control() {
        c.escape_default().collect()
    } else {
        vec![c]
    }
}

/// Formats a count with a regular noun: `1 queue`, `2 queues`.
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a count with the words that agree with it: `1 shard has`, `2 shards have`.
pub fn count_as(number: usize, singular: &str, plural: &str) -> String {
    format!("{number} {}", if number == 1 { singular } else { plural })
}

/// Wraps `text` into lines that start with `prefix` or are indented to match it. A command between
/// backticks stays on one line, so that it can be copied.
pub fn wrap(prefix: &str, text: &str) -> String {
    let mut is_in_command = false;
    let words = text.split(|c| {
        is_in_command ^= c == '`';
        c == ' ' && !is_in_command
    });
    let indent = prefix.width();
    let (mut out, mut column) = (prefix.to_owned(), indent);
    for (index, word) in words.enumerate() {
        let width = word.width();
        if index > 0 && column + 1 + width > PROSE_WIDTH {
            out.push_str(&format!("\n{:indent$}", ""));
            column = indent;
        } else if index > 0 {
            out.push(' ');
            column += 1;
        }
        out.push_str(word);
        column += width;
    }
    out + "\n"
}

/// Formats arbitrary JSON as an indented tree.
pub fn format_tree(value: &Value) -> String {
    let mut text = String::new();
    write_tree(value, "", 0, &mut text);
    text
}

/// Writes the field at `path`, whose names are joined by dots.
fn write_tree(value: &Value, path: &str, depth: usize, text: &mut String) {
    let indent = "  ".repeat(depth);
    match value {
        Value::Object(fields) => write_fields(fields, path, depth, text),
        Value::Array(items) => match flat_columns(items) {
            Some(columns) => {
                let table = match quantities::is_user_data(path) {
                    true => Table::exact(&columns, items),
                    false => Table::from_objects(&columns, items),
                };
                for line in table.to_string().lines() {
                    text.push_str(&format!("{indent}{line}\n"));
                }
            }
            None => {
                for (number, item) in items.iter().enumerate() {
                    if number > 0 && item.is_object() {
                        text.push('\n');
                    }
                    write_tree(item, path, depth, text);
                }
            }
        },
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            text.push_str(&format!("{indent}{}\n", cell(value)))
        }
    }
}

/// Writes an object. The rate in a counter's `_details` follows the counter on its line.
fn write_fields(fields: &Map<String, Value>, parent: &str, depth: usize, text: &mut String) {
    let indent = "  ".repeat(depth);
    let rate_of = |counter: &str| {
        let details = fields.get(&format!("{counter}_details"))?.as_object()?;
        let is_counter = fields.get(counter)?.is_number() && !quantities::is_user_data(parent);
        details
            .get("rate")
            .filter(|_| is_counter && details.len() == 1)
    };
    let in_cells = fields.iter().filter(|(_, field)| fits_in_cell(field));
    let width = in_cells.map(|(key, _)| key.width()).max().unwrap_or(0);
    for (key, field) in fields {
        if key.strip_suffix("_details").and_then(rate_of).is_some() {
            continue;
        }
        let (path, name) = (
            format!("{parent}.{key}"),
            String::from_iter(key.chars().flat_map(escaped)),
        );
        if !fits_in_cell(field) {
            text.push_str(&format!("{indent}{name}\n"));
            write_tree(field, &path, depth + 1, text);
            continue;
        }
        let padding = " ".repeat(width.saturating_sub(name.width()));
        let value = cell_with_units(&path, field);
        let rate = rate_of(key).map_or_else(String::new, |rate| {
            format!(
                " ({})",
                cell_with_units(&format!("{path}_details.rate"), rate)
            )
        });
        text.push_str(&format!("{indent}{name}{padding}  {value}{rate}\n"));
    }
}

/// Returns whether a value fits in one cell: a scalar, an empty object or an array of scalars.
fn fits_in_cell(value: &Value) -> bool {
    match value {
        Value::Array(items) => items
            .iter()
            .all(|item| !item.is_array() && !item.is_object()),
        Value::Object(fields) => fields.is_empty(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
    }
}

/// Returns the table columns for an array of objects, or `None` if any field other than `arguments`
/// does not fit in a cell.
fn flat_columns(items: &[Value]) -> Option<Vec<&str>> {
    let mut columns: Vec<&str> = Vec::new();
    for item in items {
        for (key, field) in item.as_object()? {
            if !fits_in_cell(field) && key != "arguments" {
                return None;
            }
            if !columns.contains(&key.as_str()) {
                columns.push(key);
            }
        }
    }
    (!columns.is_empty()).then_some(columns)
}

/// Prints a list with the given `columns`. JSON output is restricted to them only if
/// `columns_selected` is set.
pub fn print_list(
    format: Format,
    rows: &[Value],
    columns: &[&str],
    columns_selected: bool,
    headings: bool,
) -> Result<(), Failure> {
    let text = match format {
        Format::Json if !columns_selected => format!("{:#}\n", Value::Array(rows.to_vec())),
        Format::Json => {
            let narrowed = rows.iter().map(|row| {
                let fields = columns.iter().map(|column| {
                    let value = field(row, column).cloned().unwrap_or_default();
                    ((*column).to_owned(), value)
                });
                Value::Object(fields.collect())
            });
            format!("{:#}\n", Value::Array(narrowed.collect()))
        }
        Format::Table | Format::Wide if headings => Table::from_objects(columns, rows).to_string(),
        Format::Table | Format::Wide => {
            let table = Table::exact(columns, rows).to_string();
            table.split_inclusive('\n').skip(1).collect()
        }
        Format::Csv => csv(columns, rows, !headings),
        Format::Tabs => tabs(columns, rows, headings),
    };
    write(&text)
}

/// Looks up a field by name or by a dotted path such as `queue.name`.
pub fn field<'a>(row: &'a Value, path: &str) -> Option<&'a Value> {
    row.get(path)
        .or_else(|| path.split('.').try_fold(row, |value, key| value.get(key)))
}

/// Returns the column name of a `--sort` value, without the leading minus sign.
pub fn sort_column(by: &str) -> &str {
    by.trim_prefix('-')
}

/// Sorts rows by a column: numbers by value, everything else as text. A leading minus sign reverses
/// the order.
pub fn sort(rows: &mut [Value], by: &str) {
    let (reverse, column) = (by.starts_with('-'), sort_column(by));
    rows.sort_by(|a, b| {
        let (a, b) = (field(a, column), field(b, column));
        let numbers = (a.and_then(Value::as_f64), b.and_then(Value::as_f64));
        let order = match numbers {
            (Some(a), Some(b)) => a.total_cmp(&b),
            (None, None) => raw_text(a).cmp(&raw_text(b)),
            (a, b) => a.is_some().cmp(&b.is_some()),
        };
        if reverse { order.reverse() } else { order }
    });
}

fn raw_text(value: Option<&Value>) -> String {
    match value {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    }
}

/// Formats rows as RFC 4180 CSV. Arrays and objects are written as JSON.
fn csv(columns: &[&str], rows: &[Value], quiet: bool) -> String {
    let heading: Vec<String> = columns.iter().map(ToString::to_string).collect();
    let mut out = if quiet {
        String::new()
    } else {
        csv_line(&heading)
    };
    for row in rows {
        let cells = columns.iter().map(|column| raw_text(field(row, column)));
        out.push_str(&csv_line(&cells.collect::<Vec<_>>()));
    }
    out
}

/// Formats one CSV record, including its line ending.
fn csv_line(cells: &[String]) -> String {
    // The library writes an empty record as `""`, but scripts that read one column expect a blank
    // line.
    if cells.len() <= 1 && cells.iter().all(String::is_empty) {
        return "\r\n".to_owned();
    }
    let mut writer = csv::WriterBuilder::new()
        .terminator(csv::Terminator::CRLF)
        .from_writer(Vec::new());
    // Writing a single record to memory cannot fail.
    let _ = writer.write_record(cells.iter().map(|cell| escape::for_spreadsheet(cell)));
    String::from_utf8_lossy(&writer.into_inner().unwrap_or_default()).into_owned()
}

/// Formats rows as tab-separated lines. Control characters are escaped, and missing values are
/// empty.
fn tabs(columns: &[&str], rows: &[Value], headings: bool) -> String {
    let mut out = String::new();
    if headings {
        out.push_str(&format!("{}\n", columns.join("\t")));
    }
    for row in rows {
        let cells: Vec<String> = columns
            .iter()
            .map(|column| {
                raw_text(field(row, column))
                    .chars()
                    .flat_map(escaped)
                    .collect()
            })
            .collect();
        out.push_str(&format!("{}\n", cells.join("\t")));
    }
    out
}

/// Prints `value` as JSON or CSV. For the table formats, prints the text returned by `table`.
pub fn print(format: Format, value: &Value, table: impl FnOnce() -> String) -> Result<(), Failure> {
    let text = match format {
        Format::Json => format!("{value:#}\n"),
        Format::Table | Format::Wide | Format::Tabs => table(),
        Format::Csv => match value {
            Value::Object(fields) => {
                let pairs = fields.iter().map(|(name, value)| {
                    Value::Object(
                        [
                            ("field".to_owned(), name.as_str().into()),
                            ("value".to_owned(), value.clone()),
                        ]
                        .into_iter()
                        .collect(),
                    )
                });
                csv(&["field", "value"], &pairs.collect::<Vec<_>>(), false)
            }
            Value::Array(rows) => csv(&flat_columns(rows).unwrap_or_default(), rows, false),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                csv_line(&[raw_text(Some(value))])
            }
        },
    };
    write(&text)
}

/// Writes a line to standard error, with control characters escaped.
pub fn write_status(message: &str) {
    // A closed standard error must not fail the command.
    let _ = writeln!(io::stderr().lock(), "{}", escape::for_terminal(message));
}

/// Writes to standard output, with control characters escaped.
pub fn write(text: &str) -> Result<(), Failure> {
    write_unescaped(&escape::for_terminal(text))
}

/// Clears the terminal and moves the cursor to its top.
pub fn clear_screen() -> Result<(), Failure> {
    write_unescaped("\x1b[H\x1b[2J")
}

fn write_unescaped(text: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        // A reader such as `head` may close the pipe early, which is not a failure.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            STDOUT_CLOSED.store(true, Ordering::Relaxed);
            Ok(())
        }
        Err(error) => Err(Failure::Output(error.to_string())),
        Ok(()) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_right_aligns_numeric_columns() {
        let rows = [
            json!({"name": "a", "messages": 12000, "durable": true}),
            json!({"name": "orders", "messages": 7, "durable": false}),
        ];
        let table = Table::from_objects(&["name", "messages", "durable"], &rows).to_string();
        assert_eq!(
            table,
            "name    messages  durable\na          12000  yes\norders         7  no\n"
        );
    }

    #[test]
    fn units_appear_in_tables_but_not_csv() {
        let rows = [json!({"name": "n", "uptime": 11_520_000, "mem_used": 1_300_000_000})];
        let columns = ["name", "uptime", "mem_used"];
        assert_eq!(
            Table::from_objects(&columns, &rows).to_string(),
            "name      uptime  mem_used\nn     3 h 12 min   1.2 GiB\n"
        );
        assert!(format_tree(&rows[0]).contains("3 h 12 min"));
        assert!(csv(&columns, &rows, true).starts_with("n,11520000,1300000000"));
        assert_eq!(
            [0, 59_999, 90_061_000].map(format_duration),
            ["0 s", "59 s", "1 d 1 h"]
        );
        assert_eq!(
            [0, 1023, 1536].map(format_size),
            ["0 B", "1023 B", "1.5 KiB"]
        );
    }

    #[test]
    fn tree_shows_each_rate_beside_its_counter() {
        let tree = json!({
            "recv_oct": 2048, "recv_oct_details": {"rate": 100.0 / 3.0},
            "message_stats": {"ack": 7, "ack_details": {"rate": 4.0 / 3.0}},
            "arguments": {"bytes": 2048, "bytes_details": {"rate": 0.125}},
        });
        let expected = "recv_oct  2.0 KiB (34 B/s)\nmessage_stats\n  ack  7 (1.3/s)\narguments\n  bytes  2048\n  bytes_details\n    rate  0.125\n";
        assert_eq!(format_tree(&tree), expected);
    }

    #[test]
    fn rows_sort_by_number_or_text() {
        let names = |by: &str| {
            let mut rows = vec![
                json!({"name": "b", "n": 10, "q": {"m": 1}}),
                json!({"name": "a", "n": 9, "q": {"m": 2}}),
                json!({"name": "c"}),
            ];
            sort(&mut rows, by);
            let names = rows.iter().map(|row| raw_text(row.get("name")));
            names.collect::<Vec<_>>().concat()
        };
        assert_eq!(
            [names("name"), names("n"), names("-n"), names("-q.m")],
            ["abc", "cab", "bac", "abc"]
        );
    }

    #[test]
    fn csv_leaves_empty_cells_unquoted() {
        assert_eq!(csv_line(&[]), "\r\n");
        assert_eq!(csv_line(&[String::new()]), "\r\n");
        assert_eq!(csv_line(&[String::new(), String::new()]), ",\r\n");
    }

    #[test]
    fn csv_quotes_special_characters() {
        let rows = [
            json!({"a": "x,\"y\"", "b": {"c": 1}, "d": true}),
            json!({"a": "1\n2"}),
        ];
        let expected = "a,b.c,d,e\r\n\"x,\"\"y\"\"\",1,true,\r\n\"1\n2\",,,\r\n";
        assert_eq!(csv(&["a", "b.c", "d", "e"], &rows, false), expected);
        assert_eq!(csv(&["d"], &rows[..1], true), "true\r\n");
    }

    #[test]
    fn wrapping_keeps_commands_on_one_line() {
        let start = "x".repeat(80);
        assert_eq!(
            wrap("Fix: ", &format!("{start} run `warrenctl queue list` now")),
            format!("Fix: {start} run\n     `warrenctl queue list` now\n")
        );
    }

    #[test]
    fn empty_table_prints_header() {
        assert_eq!(
            Table::from_objects(&["name", "type"], &[]).to_string(),
            "name  type\n"
        );
    }

    #[test]
    fn cell_escapes_control_characters_and_marks_empty_values() {
        assert_eq!(cell(&json!("a\nb\u{1b}[0m")), "a\\nb\\u{1b}[0m");
        assert_eq!(cell(&json!("")), "\"\"");
        assert_eq!(cell(&Value::Null), "-");
        assert_eq!(cell(&json!({"x-match": "any"})), "{\"x-match\":\"any\"}");
    }

    #[test]
    fn tree_prints_flat_lists_as_tables() {
        let tree = json!({
            "vhost": "/", "ring_epoch": 4,
            "exchanges": [
                {"name": "topic", "bindings": [{"routing_key": "a.#", "matched": true}, {"routing_key": "b", "matched": false}]},
                {"name": "fan", "bindings": []},
            ],
        });
        let expected = "vhost       /\nring_epoch  4\nexchanges\n  name  topic\n  bindings\n    routing_key  matched\n    a.#          yes\n    b            no\n\n  name      fan\n  bindings  -\n";
        assert_eq!(format_tree(&tree), expected);
    }
}
