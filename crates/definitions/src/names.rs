//! The rules for names and patterns.

use crate::Invalid;
use warren_routing::Pattern;

/// Maximum length of a name, as in RabbitMQ.
pub const NAME_BYTES_MAX: usize = 255;

/// Rejects a name that does not fit in an AMQP short string. `label` names it in the error.
pub fn check_name(label: &str, name: &str) -> Result<(), Invalid> {
    if name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(Invalid::new(format!(
        "the {label} is too long: {} bytes, maximum {NAME_BYTES_MAX}",
        name.len()
    )))
}

/// Resolves an exchange name from a path or parameter: `amq.default` denotes the default exchange,
/// whose name is empty.
pub fn exchange_name(name: &str) -> &str {
    if name == "amq.default" { "" } else { name }
}

/// Compiles the regular expression that a request has in the field `key`.
pub fn parse_pattern(key: &str, text: &str) -> Result<Pattern, Invalid> {
    Pattern::new(text)
        .map_err(|error| Invalid::new(format!("{key} is not a valid regular expression: {error}")))
}
