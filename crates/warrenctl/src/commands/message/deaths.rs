//! Adds the reason and the source queue of dead letters to the tables of `message peek`.

use serde_json::Value;

use crate::cli::Format;
use crate::commands::Context;

/// Each added column, and its field in an entry of the `x-death` header.
const COLUMNS: [(&str, &str); 2] = [("death_reason", "reason"), ("death_queue", "queue")];

/// Copies the latest death of each message into its row, and returns `columns` with the added ones.
/// The formats that scripts read stay as they are, and so does a list without dead letters.
pub(super) fn add_columns<'a>(
    context: &Context,
    messages: &mut Value,
    columns: &[&'a str],
) -> Vec<&'a str> {
    let mut columns = columns.to_vec();
    let is_requested = |chosen: &String| COLUMNS.iter().any(|(column, _)| column == chosen);
    if context.columns.iter().any(is_requested) {
        columns.extend(COLUMNS.map(|(column, _)| column));
    } else if !matches!(context.format, Format::Table | Format::Wide) || context.quiet {
        return columns;
    }
    for row in messages.as_array_mut().into_iter().flatten() {
        let death = row["properties"]["headers"]["x-death"][0].clone();
        for (column, field) in COLUMNS {
            if let Some(value) = death.get(field) {
                row[column] = value.clone();
                if !columns.contains(&column) {
                    columns.push(column);
                }
            }
        }
    }
    columns
}
