//! Tables with aligned columns, which can be fitted to the width of a terminal.

use serde_json::Value;
use unicode_width::UnicodeWidthStr as _;

use super::{cell, cell_with_units, field};

/// The width that default tables fit.
const WIDTH_MAX: usize = 120;
/// No column is shortened to less than this.
const SHORTENED_MIN: usize = 8;
/// Bounds each end of a shortened cell, whose characters may have no width.
const KEPT_CHARS_MAX: usize = 4 * WIDTH_MAX;
const GAP: &str = "  ";

/// A table that is printed with its columns aligned.
#[derive(Debug)]
pub struct Table {
    columns: Vec<String>,
    numeric: Vec<bool>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with one row per JSON object. Each column names a field of the objects, and
    /// is right-aligned if all its cells are numbers.
    pub fn from_objects(columns: &[&str], objects: &[Value]) -> Self {
        Self::new(columns, objects, cell_with_units)
    }

    /// Like [`Self::from_objects`], but numbers have no units and are not rounded. A script can
    /// therefore read the fields by position.
    pub fn exact(columns: &[&str], objects: &[Value]) -> Self {
        Self::new(columns, objects, |_, value| cell(value))
    }

    fn new(columns: &[&str], objects: &[Value], format: fn(&str, &Value) -> String) -> Self {
        let is_numeric = |column: &&str| {
            let mut values = objects.iter().map(|object| field(object, column));
            values.all(|value| value.is_some_and(Value::is_number))
        };
        let row = |object| {
            let cell =
                |column: &&str| format(column, field(object, column).unwrap_or(&Value::Null));
            columns.iter().map(cell).collect()
        };
        Self {
            columns: columns.iter().map(ToString::to_string).collect(),
            numeric: columns.iter().map(is_numeric).collect(),
            rows: objects.iter().map(row).collect(),
        }
    }

    /// Shortens the cells of the widest text columns until the table fits [`WIDTH_MAX`]. Returns
    /// whether any cell was shortened. Headings, numbers and ids always stay whole.
    pub fn fit(&mut self) -> bool {
        let natural = self.widths();
        let mut widths = natural.clone();
        let total = widths.iter().sum::<usize>() + GAP.len() * widths.len().saturating_sub(1);
        let mut excess = total.saturating_sub(WIDTH_MAX);
        let can_shrink = |column: usize, width: usize| {
            !self.numeric[column]
                && self.columns[column] != "id"
                && width > self.columns[column].width().max(SHORTENED_MIN)
        };
        // This bounds the loop below, however long a cell is.
        for width in widths.iter_mut().filter(|width| **width > WIDTH_MAX) {
            excess -= *width - WIDTH_MAX;
            *width = WIDTH_MAX;
        }
        for _ in 0..excess {
            let shrinkable = (0..widths.len()).filter(|&column| can_shrink(column, widths[column]));
            match shrinkable.max_by_key(|&column| widths[column]) {
                Some(widest) => widths[widest] -= 1,
                None => break,
            }
        }
        for row in &mut self.rows {
            for (cell, width) in row.iter_mut().zip(&widths) {
                shorten(cell, *width);
            }
        }
        widths != natural
    }

    fn widths(&self) -> Vec<usize> {
        let width = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            let cells = cells.chain(self.columns.get(column));
            cells.map(|cell| cell.width()).max().unwrap_or(0)
        };
        (0..self.columns.len()).map(width).collect()
    }
}

/// Replaces the middle of a cell with an ellipsis, because names often differ only at their ends.
fn shorten(cell: &mut String, width: usize) {
    if cell.width() <= width {
        return;
    }
    // Whole slices are measured, because a sequence such as an emoji is not the sum of its parts.
    let starts = || cell.char_indices().map(|(at, _)| at);
    let head_ends = starts()
        .take(KEPT_CHARS_MAX)
        .take_while(|&end| cell[..end].width() <= width / 2);
    let head = &cell[..head_ends.last().unwrap_or(0)];
    let tail_starts = starts()
        .rev()
        .take(KEPT_CHARS_MAX)
        .take_while(|&start| head.width() + cell[start..].width() < width);
    *cell = format!(
        "{head}…{}",
        &cell[tail_starts.last().unwrap_or(cell.len())..]
    );
}

impl std::fmt::Display for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let widths = self.widths();
        for row in std::iter::once(&self.columns).chain(&self.rows) {
            let mut line = String::new();
            for ((cell, width), numeric) in row.iter().zip(&widths).zip(&self.numeric) {
                let padding = " ".repeat(width - cell.width());
                let (before, after) = if *numeric && !self.rows.is_empty() {
                    (padding.as_str(), "")
                } else {
                    ("", padding.as_str())
                };
                line.push_str(&format!("{before}{cell}{after}{GAP}"));
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn widest_cells_are_shortened_in_the_middle_until_table_fits() {
        let long = |letter: &str, end: &str| format!("{}{end}", letter.repeat(300));
        let rows = [
            json!({"name": long("é", ".1"), "node": "node1", "note": long("x", ""), "n": u64::MAX}),
            json!({"name": long("é", ".2"), "node": "node1", "note": "short", "n": 1}),
        ];
        let mut table = Table::from_objects(&["name", "node", "note", "n"], &rows);
        assert!(table.fit());
        let text = table.to_string();
        let widths: Vec<usize> = text.lines().map(|line| line.width()).collect();
        assert_eq!(widths, [WIDTH_MAX; 3], "{text}");
        for whole in [
            "é…é",
            "é.1  node1",
            "é.2  node1  short",
            &u64::MAX.to_string(),
        ] {
            assert!(text.contains(whole), "{whole} in {text}");
        }
        assert!(!table.fit(), "a table that fits is left alone");
    }
}
