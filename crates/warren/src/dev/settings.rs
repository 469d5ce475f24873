//! The configuration of a development node: its own defaults, and the keys that `--set` may change.

use super::listeners;
use crate::config::{ConfigError, ConfigFile, Environment};
use crate::threads;
use std::str::FromStr;

const FLAG: &str = "--set";
/// Enough for a test, and few enough for many nodes on a machine with many cores.
const THREADS_MAX: usize = 2;

/// The defaults that differ from those of a deployed node.
const DEFAULTS: [(&str, &str); 5] = [
    ("node.name", "dev"),
    // No peer dials this node, so it leaves the default port to other nodes.
    ("cluster.listen", "127.0.0.1:0"),
    // Each shard would add an election and its syncs to the start.
    ("cluster.shards", "1"),
    ("limits.disk_free_bytes_min", "0"),
    // On a terminal, the lines about the start would hide the URLs.
    ("log.level", "warn"),
];

/// The keys that may be set, besides the listeners' addresses. None of them leads to stored data,
/// to peers or to a public address. A final `*` stands for all keys of a section.
const ADJUSTABLE: [&str; 23] = [
    "authorization.*",
    "cluster.name",
    "cluster.shards",
    "default.vhost_limits",
    "default.event_vhost",
    "default.password",
    "default.user",
    "default.vhost",
    "http.metrics_objects_max",
    "http.path_prefix",
    "interceptors.*",
    "limits.*",
    "links.allowed_hosts",
    "links.start_imported",
    "log.*",
    "metrics.require_login",
    "mqtt.*",
    "node.name",
    "runtime.threads",
    "stomp.*",
    "stream.frame_max",
    "web_mqtt.*",
    "web_stomp.*",
];

/// The one key among those that would have no effect. Logins are delayed only to protect Argon2id,
/// which this node does not use.
const LOGIN_DELAY_KEY: &str = "limits.login_failures_per_minute";

/// The argument of `--set`.
#[derive(Clone, Debug)]
pub(crate) struct Setting {
    key: String,
    value: String,
}

/// The argument of `--set` lacks its key or its value.
#[derive(Debug, thiserror::Error)]
#[error("expected a key and a value, as in log.level=info")]
pub(crate) struct MalformedSetting;

impl FromStr for Setting {
    type Err = MalformedSetting;

    fn from_str(text: &str) -> Result<Self, MalformedSetting> {
        match text.split_once('=') {
            None | Some(("", _) | (_, "")) => Err(MalformedSetting),
            Some((key, value)) => Ok(Self {
                key: key.trim().to_owned(),
                value: value.to_owned(),
            }),
        }
    }
}

/// Returns the node's configuration. The caller still has to choose its ports and its data directory.
pub(super) fn load(settings: &[Setting]) -> Result<ConfigFile, ConfigError> {
    let threads = threads::available().min(THREADS_MAX).to_string();
    let mut pairs: Vec<(&str, &str)> = DEFAULTS.to_vec();
    pairs.push(("runtime.threads", &threads));
    for Setting { key, value } in settings {
        check_adjustable(key)?;
        pairs.push((key, value));
    }
    ConfigFile::from_pairs(&pairs, FLAG)
}

fn check_adjustable(key: &str) -> Result<(), ConfigError> {
    let mut allowed: Vec<&str> = listeners::keys().chain(ADJUSTABLE).collect();
    let covers = |pattern: &&str| match pattern.strip_suffix('*') {
        Some(section) => key.starts_with(section),
        None => key == *pattern,
    };
    let problem = if key == LOGIN_DELAY_KEY {
        "--dev does not delay logins; for this key, run a node with --config".to_owned()
    } else if allowed.iter().any(covers) {
        return Ok(());
    } else {
        allowed.sort_unstable();
        let allowed = allowed.join(", ");
        format!("--dev accepts only {allowed}; for other keys, run a node with --config")
    };
    Err(ConfigError::Key {
        origin: FLAG.to_owned(),
        key: key.to_owned(),
        problem,
    })
}

/// Logs the variables that would configure a deployed node. Their values may be secret.
pub(super) fn warn_of_ignored_variables(environment: &Environment) {
    let variables = environment.configuration_variables().join(",");
    if !variables.is_empty() {
        tracing::warn!(
            variables,
            "--dev ignores environment variables; change a key with --set KEY=VALUE"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_adjustable_key_exists() {
        let keys = listeners::keys().chain(ADJUSTABLE);
        for key in keys.filter(|key| !key.ends_with('*')) {
            if let Err(error) = load(&[format!("{key}=1").parse().unwrap()]) {
                assert!(!error.to_string().contains("unknown key"), "{error}");
            }
        }
    }
}
