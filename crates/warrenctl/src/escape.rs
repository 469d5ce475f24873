//! Keeps names and other text that clients chose from acting on a terminal or a spreadsheet.

use std::fmt::Write as _;

/// Escapes the control characters in finished output, except tabs and line endings. The escapes use
/// JSON's syntax, so JSON output keeps its meaning.
pub fn for_terminal(text: &str) -> String {
    // Without an early exit, this loop is vectorized.
    let is_plain = |byte| matches!(byte, b' '..=b'~' | b'\n');
    if text.bytes().fold(true, |all, byte| all & is_plain(byte)) {
        return text.to_owned();
    }
    let mut safe = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        let is_layout = matches!(c, '\n' | '\t') || c == '\r' && chars.peek() == Some(&'\n');
        if c.is_control() && !is_layout {
            // Writing to a string cannot fail.
            let _ = write!(safe, "\\u{:04x}", u32::from(c));
        } else {
            safe.push(c);
        }
    }
    safe
}

/// Prefixes a CSV cell with an apostrophe if a spreadsheet would evaluate it as a formula.
pub fn for_spreadsheet(cell: &str) -> String {
    let is_formula = cell.starts_with(['\t', '\r'])
        || cell.trim_start().starts_with(['=', '+', '-', '@']) && cell.parse::<f64>().is_err();
    if is_formula {
        format!("'{cell}")
    } else {
        cell.to_owned()
    }
}
