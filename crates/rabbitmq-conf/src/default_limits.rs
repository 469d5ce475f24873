//! Converts `default_limits.vhosts.ID.*` to `default.vhost_limits`.

use crate::Error;
use crate::convert::Conversion;
use crate::parse::Setting;
use std::collections::BTreeMap;
use toml::{Table, Value};

const PREFIX: &str = "default_limits.vhosts.";
const NO_PATTERN: &str = "the pattern of these limits has no usable value";

impl Conversion {
    /// Converts the limits of new virtual hosts. RabbitMQ tries the entries in the order of their ids as text.
    pub(crate) fn convert_default_limits(&mut self) -> Result<(), Error> {
        let mut entries: BTreeMap<String, Table> = BTreeMap::new();
        for setting in self.settings.take_if(|s| split_key(s).is_some()) {
            let Some((id, name)) = split_key(&setting) else {
                continue;
            };
            // Without its pattern, the entry would limit every virtual host.
            if self.is_skipped(&format!("{PREFIX}{id}.pattern")) {
                self.skip(setting, NO_PATTERN);
                continue;
            }
            let value: Value = match (name, setting.value.parse::<i64>()) {
                ("pattern", _) => setting.value.as_str().into(),
                (_, Ok(limit)) => limit.into(),
                (_, Err(_)) => return Err(setting.invalid("an integer")),
            };
            let entry = entries.entry(id.to_owned()).or_default();
            entry.insert(name.replace('_', "-"), value);
        }
        if !entries.is_empty() {
            self.set(
                "default.vhost_limits",
                Vec::from_iter(entries.into_values()),
            );
        }
        Ok(())
    }
}

/// Returns the id of a setting's entry, and the name of its field.
fn split_key(setting: &Setting) -> Option<(&str, &str)> {
    let split = setting.key.strip_prefix(PREFIX)?.split_once('.');
    split.filter(|(_, name)| ["pattern", "max_connections", "max_queues"].contains(name))
}
