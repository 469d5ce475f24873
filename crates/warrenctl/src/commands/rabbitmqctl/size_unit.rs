//! The `--unit` option, which prints sizes in one unit instead of the largest that each reaches.

use clap::Args;
use serde_json::Value;
use warren_model::units::Quantity;

use crate::output::SIZE_FIELDS;

/// The option that selects a unit.
#[derive(Debug, Default, Args)]
pub struct UnitOption {
    /// Unit of sizes, such as bytes, mb or gib; JSON always has bytes.
    #[arg(long, value_parser = parse)]
    unit: Option<Unit>,
}

#[derive(Clone, Debug)]
struct Unit {
    name: String,
    bytes: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a unit such as bytes, mb, mib, gb or gib")]
struct UnknownUnit;

impl UnitOption {
    /// Returns a node's fields with their sizes in the selected unit.
    pub(super) fn convert(&self, mut node: Value) -> Value {
        for field in SIZE_FIELDS {
            if let (Some(unit), Some(size)) = (&self.unit, node[field].as_f64()) {
                let decimals = if unit.bytes == 1 { 0 } else { 4 };
                node[field] =
                    format!("{:.decimals$} {}", size / unit.bytes as f64, unit.name).into();
            }
        }
        node
    }
}

fn parse(text: &str) -> Result<Unit, UnknownUnit> {
    let name = text.to_ascii_lowercase();
    // Unlike in a configuration file, a single letter is a decimal unit.
    let symbol = match name.as_str() {
        "bytes" => "b",
        "k" | "kilobytes" => "kb",
        "m" | "megabytes" => "mb",
        "g" | "gigabytes" => "gb",
        "t" | "terabytes" => "tb",
        "p" | "petabytes" => "pb",
        other if other.starts_with(char::is_alphabetic) => other,
        _ => return Err(UnknownUnit),
    };
    let bytes = Quantity::new(&format!("1{symbol}"))
        .bytes()
        .ok_or(UnknownUnit)?;
    Ok(Unit { name, bytes })
}
