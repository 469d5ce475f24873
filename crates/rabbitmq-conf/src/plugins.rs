//! Reads `enabled_plugins`, which decides which of the optional listeners exist.

use crate::{Error, Variables, files};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The plugins that open the stream listener.
pub(crate) const STREAM: &[&str] = &["rabbitmq_stream", "rabbitmq_stream_management"];
/// The plugins that open the metrics listener.
pub(crate) const PROMETHEUS: &[&str] = &[
    "rabbitmq_prometheus",
    "rabbitmq_federation_prometheus",
    "rabbitmq_shovel_prometheus",
];
/// The plugins that open the MQTT listener. The second depends on the first, and adds WebSockets.
pub(crate) const MQTT: &[&str] = &["rabbitmq_mqtt", "rabbitmq_web_mqtt"];
/// The same for STOMP.
pub(crate) const STOMP: &[&str] = &["rabbitmq_stomp", "rabbitmq_web_stomp"];
/// The other plugins whose features Warren has.
const BUILT_IN: &[&str] = &[
    "rabbitmq_amqp1_0",
    "rabbitmq_auth_backend_cache",
    "rabbitmq_auth_backend_http",
    "rabbitmq_auth_backend_ldap",
    "rabbitmq_auth_backend_oauth2",
    "rabbitmq_auth_mechanism_ssl",
    "rabbitmq_consistent_hash_exchange",
    "rabbitmq_delayed_message_exchange",
    "rabbitmq_event_exchange",
    "rabbitmq_exchange_federation",
    "rabbitmq_federation",
    "rabbitmq_federation_management",
    "rabbitmq_lvc_exchange",
    "rabbitmq_management",
    "rabbitmq_management_agent",
    "rabbitmq_message_deduplication",
    "rabbitmq_queue_federation",
    "rabbitmq_random_exchange",
    "rabbitmq_recent_history_exchange",
    "rabbitmq_shovel",
    "rabbitmq_shovel_management",
    "rabbitmq_web_dispatch",
];

/// The names of the enabled plugins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plugins(pub BTreeSet<String>);

impl Plugins {
    /// Returns the plugins whose features Warren has.
    pub fn supported() -> impl Iterator<Item = &'static str> {
        [BUILT_IN, PROMETHEUS, STREAM, MQTT, STOMP]
            .into_iter()
            .flatten()
            .copied()
    }

    /// Reads `RABBITMQ_ENABLED_PLUGINS`, or the file that `RABBITMQ_ENABLED_PLUGINS_FILE` names, or
    /// else `enabled_plugins` in `dir`. Returns `None` if that file does not exist.
    ///
    /// # Errors
    /// If the file is unreadable or malformed.
    pub fn find(dir: Option<&Path>, variables: Variables<'_>) -> Result<Option<Self>, Error> {
        const LIST: &str = "RABBITMQ_ENABLED_PLUGINS";
        match variables(LIST).as_deref() {
            Some("ALL") => return Ok(Some(Self(Self::supported().map(String::from).collect()))),
            Some(names) => {
                let names = names.replace(|c: char| c.is_whitespace() || "[].\"".contains(c), ",");
                return Self::parse(LIST, &format!("[{names}]")).map(Some);
            }
            None => {}
        }
        let named = variables("RABBITMQ_ENABLED_PLUGINS_FILE").filter(|path| !path.is_empty());
        let Some(path) = named
            .map(PathBuf::from)
            .or_else(|| Some(dir?.join("enabled_plugins")))
        else {
            return Ok(None);
        };
        if !path
            .try_exists()
            .map_err(|error| Error::read(&path, error))?
        {
            return Ok(None);
        }
        Self::parse(&path.to_string_lossy(), &files::read(&path)?).map(Some)
    }

    /// Parses the `text` of the file `name`: an Erlang list of atoms, or nothing.
    ///
    /// # Errors
    /// If the text is anything else.
    pub fn parse(name: &str, text: &str) -> Result<Self, Error> {
        let lines = text
            .split(['\n', '\r'])
            .filter_map(|line| line.split('%').next());
        let text = lines.collect::<Vec<_>>().join(" ");
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let invalid = || {
            Error::invalid(
                name,
                "expected a list such as [rabbitmq_management,rabbitmq_stream].",
            )
        };
        let list = text.trim().trim_end_matches('.').trim_end();
        let items = list
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        let items = items.ok_or_else(invalid)?.split(',');
        let items = items.map(|item| item.trim().trim_matches('\'').to_owned());
        let names: BTreeSet<String> = items.filter(|item| !item.is_empty()).collect();
        let is_atom = |name: &String| {
            name.chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
        };
        names
            .iter()
            .all(is_atom)
            .then_some(Self(names))
            .ok_or_else(invalid)
    }

    pub(crate) fn has_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.0.contains(*name))
    }

    /// Whether the management plugin is enabled, or one that depends on it.
    pub(crate) fn has_management(&self) -> bool {
        self.0.iter().any(|name| Self::opens_http(name))
    }

    /// Whether the plugin makes the HTTP listener default to all interfaces.
    #[must_use]
    pub fn opens_http(name: &str) -> bool {
        name.ends_with("_management") || ["rabbitmq_top", "rabbitmq_tracing"].contains(&name)
    }

    pub(crate) fn unsupported(&self) -> impl Iterator<Item = &String> {
        self.0
            .iter()
            .filter(|name| !Self::supported().any(|known| known == *name))
    }
}
