//! Finds the files of the node on this machine, from the same settings as the server.

use std::path::PathBuf;

use crate::text;

/// The configuration of the packages and the image.
const INSTALLED_CONFIG: &str = "/etc/warren/warren.toml";

/// Returns the configured data directory. The server's default is not considered: it is relative,
/// so the working directory would decide which broker gets a command.
pub fn data_dir() -> Option<PathBuf> {
    setting("node", "data_dir")
}

/// Returns the `enabled_plugins` file that the node reads, which need not exist.
pub fn enabled_plugins() -> Option<PathBuf> {
    variable("RABBITMQ_ENABLED_PLUGINS_FILE")
        .or_else(|| Some(setting("rabbitmq", "config_dir")?.join("enabled_plugins")))
}

/// An unreadable configuration counts as none, because it is not this user's node.
fn setting(section: &str, key: &str) -> Option<PathBuf> {
    variable(&format!("WARREN_{section}_{key}").to_ascii_uppercase()).or_else(|| {
        let path = variable("WARREN_CONFIG").unwrap_or_else(|| INSTALLED_CONFIG.into());
        let config: toml::Table = toml::from_str(&text::read_file(&path).ok()?).ok()?;
        Some(config.get(section)?.get(key)?.as_str()?.into())
    })
}

fn variable(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(PathBuf::from)
}
