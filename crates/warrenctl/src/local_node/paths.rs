//! Finds the files of the node on this machine, from the same settings as the server.

use std::path::PathBuf;

/// The configuration of the packages and the image.
const INSTALLED_CONFIG: &str = "/etc/warren/warren.toml";
/// The server's default data directory, in the working directory of the packages and the image.
const INSTALLED_DATA_DIR: &str = "/var/lib/warren/warren-data";

/// Returns the node's data directory. The server's default is relative, so it counts only for the
/// installed configuration: the working directory must not decide which broker gets a command.
pub fn data_dir() -> Option<PathBuf> {
    let is_installed =
        variable("WARREN_CONFIG").is_none_or(|path| path.as_os_str() == INSTALLED_CONFIG);
    let default =
        || Some(PathBuf::from(INSTALLED_DATA_DIR)).filter(|dir| is_installed && dir.is_dir());
    setting("node", "data_dir").or_else(default)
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
        let config: toml::Table = toml::from_str(&warren_text::read_file(&path).ok()?).ok()?;
        Some(config.get(section)?.get(key)?.as_str()?.into())
    })
}

fn variable(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(PathBuf::from)
}
