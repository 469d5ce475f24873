//! Converts between AMQP field tables and JSON, with the API's error type.

use crate::error::Error;
use serde_json::{Map, Value};
pub(crate) use warren_definitions::arguments::{from_text, to_json};

/// Encodes a JSON object as raw field table entries.
pub(crate) fn to_table(fields: &Map<String, Value>) -> Result<Vec<u8>, Error> {
    Ok(warren_definitions::arguments::to_table(fields)?)
}
