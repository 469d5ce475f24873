//! Finds the environment variable that overrides a key, and reports variables that match no key.

use super::schema::{self, Key, VARIABLE_PREFIX};
use super::{ConfigError, ConfigFile};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

/// The suffix of a variable that names a file with the value.
const FILE_SUFFIX: &str = "_FILE";
/// The spellings of RabbitMQ's container image, each with the key that it sets. The first counts.
const ALIASES: [(&str, &str); 4] = [
    ("WARREN_DEFAULT_PASS", "default.password"),
    ("RABBITMQ_DEFAULT_USER", "default.user"),
    ("RABBITMQ_DEFAULT_PASS", "default.password"),
    ("RABBITMQ_DEFAULT_VHOST", "default.vhost"),
];
/// Variables that the command lines of `warren` and `warrenctl` read.
const COMMAND_LINE_VARIABLES: [&str; 13] = [
    "WARREN_CONFIG",
    "WARREN_URL",
    "WARREN_USER",
    "WARREN_PASSWORD",
    "WARREN_TOKEN",
    "WARREN_CA",
    "WARREN_PROFILE",
    "WARREN_PROFILES",
    "WARREN_FROM",
    "WARREN_FROM_USER",
    "WARREN_FROM_PASSWORD",
    "WARREN_FROM_CA",
    "WARREN_FROM_AMQP",
];
/// The greatest edit distance at which a variable is suggested in place of an unknown one.
const SUGGESTION_DISTANCE_MAX: usize = 4;

/// A process's environment variables. An empty variable counts as unset, because that is what
/// templates produce for a missing value.
#[derive(Clone, Debug, Default)]
pub struct Environment(BTreeMap<String, OsString>);

/// The content of a variable that overrides a key.
pub(super) enum VariableValue {
    Text(String),
    /// The path of a file that contains the text.
    File(PathBuf),
}

impl<N: Into<OsString>, V: Into<OsString>> FromIterator<(N, V)> for Environment {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(variables: I) -> Self {
        let variables = variables
            .into_iter()
            .filter_map(|(name, value)| Some((name.into().into_string().ok()?, value.into())));
        Self(variables.collect())
    }
}

impl Environment {
    fn get(&self, name: &str) -> Option<&OsString> {
        self.0.get(name).filter(|value| !value.is_empty())
    }

    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        self.get(name).map(PathBuf::from)
    }

    /// Returns a variable even if it is empty, as `$(NAME)` in `rabbitmq.conf` requires.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        self.0.get(name)?.to_str().map(str::to_owned)
    }

    /// Returns the name and content of the variable that overrides `key`, if one is set.
    pub(super) fn lookup(&self, key: &Key) -> Result<Option<(String, VariableValue)>, ConfigError> {
        let name = key.name();
        let aliases = ALIASES.iter().filter(|(_, key)| *key == name);
        let aliases = aliases.map(|(variable, _)| (*variable).to_owned());
        for variable in std::iter::once(key.variable()).chain(aliases) {
            let file_variable = format!("{variable}{FILE_SUFFIX}");
            let problem = match (self.get(&variable), self.get(&file_variable)) {
                (None, None) => continue,
                (None, Some(path)) => {
                    return Ok(Some((file_variable, VariableValue::File(path.into()))));
                }
                (Some(value), None) => match value.to_str() {
                    Some(text) => return Ok(Some((variable, VariableValue::Text(text.into())))),
                    None => "the value is not valid UTF-8".to_owned(),
                },
                (Some(_), Some(_)) => format!("{file_variable} is set too; set only one of them"),
            };
            return Err(ConfigError::Key {
                origin: variable,
                key: name,
                problem,
            });
        }
        Ok(None)
    }

    /// Returns the names of the variables that are set to configure a node of Warren or RabbitMQ.
    pub fn configuration_variables(&self) -> Vec<&str> {
        let known: Vec<String> = schema::keys::<ConfigFile>()
            .iter()
            .map(Key::variable)
            .collect();
        let configures = |name: &&str| {
            name.starts_with("RABBITMQ_") || *name == "WARREN_CONFIG" || overrides_key(name, &known)
        };
        let names = self.0.keys().map(String::as_str);
        names
            .filter(configures)
            .filter(|name| self.get(name).is_some())
            .collect()
    }

    /// Returns a warning for each `WARREN_` variable that nothing reads. Values are not shown,
    /// because they may be secret.
    pub(super) fn warnings(&self, keys: &[Key]) -> Vec<String> {
        let known: Vec<String> = keys.iter().map(Key::variable).collect();
        let unknown = self.0.iter().filter(|(name, value)| {
            name.to_ascii_uppercase().starts_with(VARIABLE_PREFIX)
                && !value.is_empty()
                && !overrides_key(name, &known)
                && !COMMAND_LINE_VARIABLES.contains(&name.as_str())
                && !is_service_link(name, &value.to_string_lossy())
        });
        let warnings = unknown.map(|(name, _)| {
            let suggestion = closest(name, &known).map(|known| format!("; did you mean {known}?"));
            format!(
                "ignoring the environment variable {}: it matches no configuration key{}",
                name.escape_debug(),
                suggestion.unwrap_or_default()
            )
        });
        warnings.collect()
    }
}

/// Whether `name` is one of the `known` variables, an alias, or the `_FILE` form of either.
fn overrides_key(name: &str, known: &[String]) -> bool {
    let is_known = |name: &str| {
        known.iter().any(|known| known == name) || ALIASES.iter().any(|(alias, _)| *alias == name)
    };
    is_known(name) || name.strip_suffix(FILE_SUFFIX).is_some_and(is_known)
}

/// Whether Kubernetes injects this variable for a Service whose name starts with `warren`:
/// `…_SERVICE_HOST`, `…_SERVICE_PORT[_NAME]`, `…_PORT=tcp://…` and `…_PORT_5672_TCP[_ADDR]`.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_protocol = |word: &str| ["TCP", "UDP", "SCTP"].contains(&&*word.to_ascii_uppercase());
    let words: Vec<&str> = name.split('_').collect();
    let is_service = |pair: &[&str]| matches!(pair, ["SERVICE", "HOST" | "PORT"]);
    let is_port = |three: &[&str]| {
        three[0] == "PORT" && three[1].parse::<u16>().is_ok() && is_protocol(three[2])
    };
    let scheme = value.split_once("://").map(|(scheme, _)| scheme);
    words.windows(2).any(is_service)
        || words.windows(3).any(is_port)
        || (name.ends_with("_PORT") && scheme.is_some_and(is_protocol))
}

/// Returns the known variable that `name` most likely means.
fn closest<'a>(name: &str, known: &'a [String]) -> Option<&'a String> {
    let name = name.to_ascii_uppercase();
    let distance = |known: &&String| strsim::damerau_levenshtein(&name, known);
    let similar = known.iter().min_by_key(distance);
    let similar = similar.filter(|known| distance(known) <= SUGGESTION_DISTANCE_MAX);
    // Otherwise the section may have been left out, as in WARREN_CHANNEL_MAX.
    let field = format!("_{}", name.strip_prefix(VARIABLE_PREFIX)?);
    similar.or_else(|| known.iter().find(|known| known.ends_with(&field)))
}
