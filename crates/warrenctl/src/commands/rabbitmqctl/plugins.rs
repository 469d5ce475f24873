//! The commands of rabbitmq-plugins. Warren has no plugins, but it has the features of several.
//!
//! Most of those are always on. The others are listeners, which the node opens at its start if
//! `enabled_plugins` names them. A command succeeds only if the requested state holds, or will hold
//! when a stopped node starts.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::IpAddr;

use clap::{Args, Subcommand};
use regex::Regex;
use serde_json::json;
use warren_api_types::listeners::plugin_of;
use warren_rabbitmq_conf::Plugins as PluginSet;

use super::{Context, probes};
use crate::failure::Failure;
use crate::local_node::paths;
use crate::tool_name::{is_rabbitmq_tool, runs_as};

/// What a missing `enabled_plugins` stands for.
const DEFAULTS: [&str; 2] = ["rabbitmq_management", "rabbitmq_prometheus"];

/// The commands for plugins.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub enum Plugins {
    /// List the RabbitMQ plugins whose features Warren has.
    #[command(after_help = "Example: warrenctl list --enabled --minimal")]
    List(List),
    /// Check that the features of RabbitMQ plugins are on.
    #[command(after_help = "Example: warrenctl is_enabled rabbitmq_stream")]
    IsEnabled(Selection),
    /// Turn on the features of RabbitMQ plugins.
    #[command(after_help = "Example: warrenctl enable --offline rabbitmq_stream")]
    Enable(Enable),
    /// Turn off the listeners of RabbitMQ plugins.
    #[command(after_help = "Example: warrenctl disable --offline rabbitmq_prometheus")]
    Disable(Selection),
    /// Turn on the features of RabbitMQ plugins, and turn off the listeners of all others.
    #[command(after_help = "Example: warrenctl set --offline rabbitmq_management rabbitmq_stream")]
    Set(Set),
}

/// Arguments of `list`.
#[derive(Debug, Args)]
pub struct List {
    /// Regular expression for the plugin names.
    #[arg(default_value = ".*")]
    pattern: Regex,
    /// List only enabled plugins.
    #[arg(long, short = 'E', alias = "implicitly-enabled", short_alias = 'e')]
    enabled: bool,
    /// Print only the names.
    #[arg(long, short)]
    minimal: bool,
}

/// The plugins that a command applies to.
#[derive(Debug, Args)]
pub struct Selection {
    /// Plugin names.
    #[arg(required = true)]
    names: Vec<String>,
    #[command(flatten)]
    mode: Mode,
}

/// Arguments of `enable`.
#[derive(Debug, Args)]
pub struct Enable {
    /// Plugin names.
    #[arg(required_unless_present = "all")]
    names: Vec<String>,
    /// Enable every plugin that `list` shows.
    #[arg(long, conflicts_with = "names")]
    all: bool,
    #[command(flatten)]
    mode: Mode,
}

/// Arguments of `set`.
#[derive(Debug, Args)]
pub struct Set {
    /// Plugin names.
    names: Vec<String>,
    #[command(flatten)]
    mode: Mode,
}

/// Whether a command contacts the node.
#[derive(Debug, Args)]
struct Mode {
    /// Use only the enabled_plugins file, without contacting the node.
    #[arg(long)]
    offline: bool,
    /// Fail if the node is not running.
    #[arg(long, conflicts_with = "offline")]
    online: bool,
}

/// What a command does with the plugins that it names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Enable,
    Disable,
    EnableOnly,
}

/// The listeners that are configured, and those that are open.
struct State {
    configured: BTreeSet<String>,
    /// The plugins of the node's listeners, if it has responded.
    running: Option<Vec<&'static str>>,
    /// Whether the node serves HTTP to other hosts, if it has responded.
    has_remote_http: Option<bool>,
}

/// Runs one of these commands.
pub fn run(context: &Context, command: &Plugins) -> Result<(), Failure> {
    match command {
        Plugins::List(options) => list(context, options),
        Plugins::IsEnabled(selection) => {
            let state = State::read(context, selection.mode.offline, !selection.mode.offline)?;
            if let Some(name) = selection.names.iter().find(|name| !state.is_on(name)) {
                return Err(Failure::Unhealthy(format!("plugin {name} is not enabled")));
            }
            context.print_status(&format!("enabled: {}", selection.names.join(", ")));
            Ok(())
        }
        Plugins::Enable(Enable {
            all: true, mode, ..
        }) => {
            let names = Vec::from_iter(PluginSet::supported().map(String::from));
            apply(context, Change::Enable, &names, mode)
        }
        Plugins::Enable(Enable { names, mode, .. }) => apply(context, Change::Enable, names, mode),
        Plugins::Disable(Selection { names, mode }) => apply(context, Change::Disable, names, mode),
        // Somebody who types `warrenctl set` expects help, not an empty file.
        Plugins::Set(Set { names, .. }) if names.is_empty() && !is_rabbitmq_tool() => Err(
            Failure::Usage("name the plugins to keep; see `warrenctl set --help`".to_owned()),
        ),
        Plugins::Set(Set { names, mode }) => apply(context, Change::EnableOnly, names, mode),
    }
}

fn list(context: &Context, options: &List) -> Result<(), Failure> {
    let mut names = BTreeSet::from_iter(PluginSet::supported());
    names.retain(|name| options.pattern.is_match(name));
    if names.is_empty() {
        let problem = format!("no plugin matches '{}'", options.pattern);
        if !runs_as("rabbitmq-plugins") {
            let noun = listable_noun(options.pattern.as_str()).unwrap_or_else(|| "NOUN".to_owned());
            return Err(Failure::Usage(format!(
                "`list` lists plugins, and {problem}; try `warrenctl {noun} list`"
            )));
        }
        context.print_status(&problem);
    }
    let state = State::read(context, false, false)?;
    let (mut rows, mut text) = (Vec::new(), String::new());
    for name in names {
        let is_running = state.is_running(name) == Some(true);
        let (enabled, mark) = match (is_running, state.is_configured(name)) {
            (true, _) => ("enabled", "[E*] "),
            (false, true) => ("enabled", "[E ] "),
            (false, false) if options.enabled => continue,
            (false, false) => ("not_enabled", "[  ] "),
        };
        rows.push(json!({"name": name, "enabled": enabled, "running": is_running}));
        text.extend([if options.minimal { "" } else { mark }, name, "\n"]);
    }
    context.print_text(&json!({"plugins": rows}), || text)
}

/// Returns the noun for a plural in rabbitmqadmin's syntax, such as `queue` for `list queues`.
fn listable_noun(plural: &str) -> Option<String> {
    let name = plural.replace('_', "-").replace("ies", "y");
    let root = crate::cli::command();
    let noun = root.find_subcommand(name.trim_end_matches('s'))?;
    noun.find_subcommand("list")
        .map(|_| noun.get_name().to_owned())
}

fn apply(context: &Context, change: Change, names: &[String], mode: &Mode) -> Result<(), Failure> {
    let mut state = State::read(context, mode.offline, mode.online)?;
    let (before, is_wanted) = (state.configured.clone(), change != Change::Disable);
    let mut is_pending = names
        .iter()
        .any(|name| state.is_running(name) == Some(!is_wanted));
    if change == Change::EnableOnly {
        state.configured.clear();
        is_pending |= PluginSet::supported().any(|other| {
            let is_kept = names.iter().any(|name| opens(name, protocol_of(other)));
            !is_kept && !is_always_on(other) && state.is_running(other) == Some(true)
        });
    }
    for name in names {
        state.configure(name, is_wanted)?;
    }
    let had_http = opens_http(&before);
    is_pending |=
        opens_http(&state.configured) != had_http && state.has_remote_http == Some(had_http);
    if state.configured != before || is_pending {
        write_file(&state.configured)?;
    }
    if is_pending {
        let is_new = |name: &String| name.ends_with("mqtt") || name.ends_with("stomp");
        let exception = match is_wanted && names.iter().any(is_new) {
            true => {
                "; a cluster that was upgraded from 1.0 also needs the protocol's listen key, such as mqtt.listen"
            }
            false => "",
        };
        return Err(Failure::Unavailable(format!(
            "enabled_plugins has the change, but listeners open and close only when the node starts; restart it{exception}"
        )));
    }
    let verb = if is_wanted { "enabled" } else { "disabled" };
    context.print_status(&format!("{verb}: {}", names.join(", ")));
    Ok(())
}

impl State {
    fn read(context: &Context, is_offline: bool, needs_node: bool) -> Result<Self, Failure> {
        let listeners = match (!is_offline).then(|| probes::own_listeners(context)) {
            Some(Err(Failure::Unavailable(_))) if !needs_node => {
                context.print_status("the node does not respond; using only enabled_plugins");
                None
            }
            listeners => listeners.transpose()?,
        };
        let plugin = |listener: &serde_json::Value| plugin_of(listener["protocol"].as_str()?);
        Ok(Self {
            has_remote_http: listeners.as_ref().map(|all| all.iter().any(is_remote_http)),
            configured: read_file()?,
            running: listeners.map(|all| all.iter().filter_map(plugin).collect()),
        })
    }

    fn configure(&mut self, name: &str, is_wanted: bool) -> Result<(), Failure> {
        match (is_always_on(name), protocol_of(name), is_wanted) {
            (true, _, true) => {
                if PluginSet::opens_http(name)
                    && !opens_http(&self.configured)
                    && paths::enabled_plugins().is_some()
                {
                    self.configured.insert(name.to_owned());
                }
            }
            (true, _, false) => {
                return Err(Failure::Data(format!(
                    "the features of {name} are built in and cannot be disabled"
                )));
            }
            (false, None, true) => {
                return Err(Failure::Data(format!(
                    "Warren has no equivalent of the plugin {name}; `rabbitmq-plugins list` shows those that it has"
                )));
            }
            // Warren's own configuration may have opened the listener.
            (false, Some(_), true)
                if self.is_running(name) == Some(true) && paths::enabled_plugins().is_none() => {}
            (false, Some(_), true) => {
                self.configured.insert(name.to_owned());
            }
            (false, None, false) => {
                self.configured.remove(name);
            }
            (false, Some(protocol), false) if name == format!("rabbitmq_{protocol}") => {
                // The other plugins with this listener depend on this one.
                self.configured
                    .retain(|other| !opens(other, Some(protocol)));
            }
            (false, Some(protocol), false) => {
                return Err(Failure::Data(format!(
                    "{name} is part of rabbitmq_{protocol}; disable that instead"
                )));
            }
        }
        Ok(())
    }

    fn is_on(&self, name: &str) -> bool {
        self.is_running(name)
            .unwrap_or_else(|| self.is_configured(name))
    }

    fn is_configured(&self, name: &str) -> bool {
        is_always_on(name)
            || self
                .configured
                .iter()
                .any(|other| opens(other, protocol_of(name)))
    }

    fn is_running(&self, name: &str) -> Option<bool> {
        let mut running = self.running.as_ref()?.iter();
        let has_listener = running.any(|plugin| protocol_of(plugin) == protocol_of(name));
        Some(has_listener || is_always_on(name))
    }
}

fn opens_http(names: &BTreeSet<String>) -> bool {
    names.iter().any(|name| PluginSet::opens_http(name))
}

fn is_remote_http(listener: &serde_json::Value) -> bool {
    let address = listener["ip_address"].as_str().unwrap_or_default();
    matches!(listener["protocol"].as_str(), Some("http" | "https"))
        && !address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn is_always_on(name: &str) -> bool {
    PluginSet::supported().any(|known| known == name) && protocol_of(name).is_none()
}

/// If the plugin opens a listener, returns the word that its name shares with the protocol's.
fn protocol_of(name: &str) -> Option<&'static str> {
    let name = PluginSet::supported().find(|known| *known == name)?;
    [
        "prometheus",
        "stream",
        "web_mqtt",
        "web_stomp",
        "mqtt",
        "stomp",
    ]
    .into_iter()
    .find(|word| name.contains(word))
}

/// Whether the plugin opens the listener of `protocol`. A WebSocket plugin also opens the plain one.
fn opens(name: &str, protocol: Option<&str>) -> bool {
    let pair = protocol_of(name).zip(protocol);
    pair.is_some_and(|(own, protocol)| own.ends_with(protocol))
}

fn read_file() -> Result<BTreeSet<String>, Failure> {
    let Some(path) = paths::enabled_plugins() else {
        return Ok(BTreeSet::new());
    };
    let shown = path.display().to_string();
    match warren_text::read_file(&path) {
        Ok(text) => PluginSet::parse(&shown, &text)
            .map(|plugins| plugins.0)
            .map_err(|error| Failure::Data(error.to_string())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(DEFAULTS.map(String::from).into()),
        Err(error) => Err(Failure::Data(format!("failed to read {shown}: {error}"))),
    }
}

/// Writes in place, because the file may be a mount point.
fn write_file(names: &BTreeSet<String>) -> Result<(), Failure> {
    let path = paths::enabled_plugins().ok_or_else(|| {
        Failure::Data("no node on this machine reads an enabled_plugins file; change a key such as stream.listen, mqtt.listen or metrics.listen in the node's configuration".to_owned())
    })?;
    let names = Vec::from_iter(names.iter().map(String::as_str)).join(",");
    std::fs::write(&path, format!("[{names}].\n"))
        .map_err(|error| Failure::Data(format!("failed to write {}: {error}", path.display())))
}
