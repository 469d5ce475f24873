//! The rules for names in paths, parameters and bodies, with the API's error type.

use crate::error::Error;
use warren_definitions::names;
pub(crate) use warren_definitions::names::{NAME_BYTES_MAX, exchange_name};
use warren_routing::Pattern;

/// Rejects a name that does not fit in an AMQP short string. `label` names it in the error.
pub(crate) fn check_name(label: &str, name: &str) -> Result<(), Error> {
    Ok(names::check_name(label, name)?)
}

/// Compiles the regular expression that a request has in the field `key`.
pub(crate) fn parse_pattern(key: &str, text: &str) -> Result<Pattern, Error> {
    Ok(names::parse_pattern(key, text)?)
}
