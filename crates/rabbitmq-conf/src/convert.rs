//! Converts RabbitMQ's settings to Warren's keys, and renders the result.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use toml::{Table, Value};

use crate::parse::{Setting, Settings};
use crate::reasons;
use crate::restrictions::Restriction;
use crate::{Error, Plugins, Variables};
use warren_model::units::Quantity;

/// Settings whose text is copied, each with Warren's key. Of several for one key, the first counts.
const TEXTS: [(&str, &str); 11] = [
    ("anonymous_login_user", "auth.anonymous_user"),
    ("anonymous_login_pass", "auth.anonymous_password"),
    ("cluster_name", "cluster.name"),
    ("default_user", "default.user"),
    ("default_pass", "default.password"),
    ("default_vhost", "default.vhost"),
    ("event_exchange.vhost", "default.event_vhost"),
    ("definitions.local.path", "definitions.file"),
    ("load_definitions", "definitions.file"),
    ("management.load_definitions", "definitions.file"),
    ("management.path_prefix", "http.path_prefix"),
];

/// Integer settings, each with Warren's key, its range and whether it also accepts 0.
const INTEGERS: [(&str, &str, RangeInclusive<i64>, bool); 6] = [
    (
        "stream.frame_max",
        "stream.frame_max",
        8192..=512 << 20,
        false,
    ),
    ("heartbeat", "limits.heartbeat_s", 1..=65_535, true),
    ("channel_max", "limits.channel_max", 1..=65_535, true),
    ("frame_max", "limits.frame_max", 8192..=0xffff_ffff, true),
    (
        "initial_frame_max",
        "limits.initial_frame_max",
        4096..=131_072,
        false,
    ),
    (
        "max_message_size",
        "limits.message_bytes_max",
        1..=512 << 20,
        false,
    ),
];

/// The outputs of RabbitMQ's log, starting with the one that is most like Warren's.
const LOG_OUTPUTS: [&str; 3] = ["log.console", "log.default", "log.file"];

const NO_SETTINGS: &str = "The input has no settings, so the result has only RabbitMQ's listeners.";
const ERLANG_FLAGS: &str = "The flags for the Erlang runtime in RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS and similar variables are ignored.";
const LOCAL_GUEST: &str =
    "The default password works only from localhost, unless loopback_users.guest is false.";
const MQTT_STATE: &str = "MQTT's retained messages, wills and clean sessions do not move. Persistent sessions move with the definitions.";
const DOUBLE_QUOTES: &str =
    "Check the values that have double quotes: as in RabbitMQ, the quotes are part of the value.";

/// A Warren configuration, and the settings that it does not express.
#[derive(Default)]
pub struct Conversion {
    pub(crate) settings: Settings,
    /// `None` if there is no list of plugins.
    pub(crate) plugins: Option<Plugins>,
    /// Whether the input had no settings.
    is_empty: bool,
    /// The first setting that refers to a variable which is not set.
    unresolved: Option<Setting>,
    /// The setting by which RabbitMQ would find other nodes, if it cannot be converted.
    pub(crate) discovery: Option<Setting>,
    /// The settings that keep clients out, and that were not converted.
    pub(crate) restrictions: Vec<Restriction>,
    /// The directories that were chosen for RabbitMQ's data, each after the name of its variable or
    /// setting. The most important one comes first.
    pub data_dirs: Vec<(&'static str, PathBuf)>,
    /// Whether `metrics.listen` is set only because RabbitMQ's image enables its plugin.
    pub has_default_metrics: bool,
    pub(crate) config: Table,
    /// Whether `[client_tls]` comes from a WebSocket plugin. It then opens no other listener.
    pub(crate) has_websocket_certificate: bool,
    /// Settings that ask for what Warren does anyway.
    unnecessary: Vec<Setting>,
    /// Settings without an equivalent, each with the reason.
    skipped: Vec<(Setting, String)>,
    /// What the operator must do or know before using the result.
    pub(crate) notes: Vec<&'static str>,
}

impl Conversion {
    /// Converts the settings. Without a list of plugins, a plugin counts as enabled if it has a
    /// setting.
    ///
    /// # Errors
    /// If a value is invalid.
    pub fn of(
        mut settings: Settings,
        plugins: Option<Plugins>,
        variables: Variables<'_>,
    ) -> Result<Self, Error> {
        let is_empty = settings.remaining.is_empty() && settings.parameters.is_empty();
        let unresolved = settings.interpolate(variables)?;
        // Erlang terms have no references, so they are added afterwards.
        for parameter in std::mem::take(&mut settings.parameters) {
            settings.apply(parameter);
        }
        let mut conversion = Self {
            settings,
            plugins,
            is_empty,
            unresolved: unresolved.first().cloned(),
            ..Self::default()
        };
        conversion.settings.add_listener_variables(variables);
        if !conversion.settings.add_erlang_arguments(variables)? {
            conversion.notes.push(ERLANG_FLAGS);
        }
        conversion.is_empty &= conversion.settings.remaining.is_empty();
        conversion.settings.add_unsupported_variables(variables);
        conversion.data_dirs = conversion.settings.take_data_dirs(variables);
        conversion.skip_untranslated();
        conversion.skip_unknown_values(unresolved, "refers to a variable that is not set");
        let encrypted = conversion
            .settings
            .take_if(|s| s.value.starts_with("encrypted:"));
        conversion.skip_unknown_values(encrypted, "is encrypted");
        conversion.convert_default_user()?;
        conversion.convert_default_limits()?;
        conversion.convert_network()?;
        for (from, to) in TEXTS {
            if let Some(setting) = conversion.settings.take(from) {
                conversion.convert_text(setting, to);
            }
        }
        conversion.convert_integers()?;
        conversion.convert_watermarks()?;
        conversion.restrict_anonymous_login();
        conversion.convert_logins()?;
        conversion.convert_auth()?;
        conversion.convert_log()?;
        conversion.convert_interceptors();
        conversion.convert_queue_defaults()?;
        conversion.find_restrictions();
        for setting in std::mem::take(&mut conversion.settings.remaining) {
            if reasons::is_unnecessary(&setting) {
                conversion.unnecessary.push(setting);
            } else {
                let reason = reasons::reason(&setting)
                    .unwrap_or("Warren has no such setting; check the spelling");
                conversion.skip(setting, reason);
            }
        }
        Ok(conversion)
    }

    /// Whether the limits and log options among `settings` have valid values. They concern neither
    /// data nor access, so an invalid Erlang term for one of them does not stop the node.
    pub(crate) fn is_valid_tuning(settings: &[Setting]) -> bool {
        let mut trial = Self::default();
        trial.settings.remaining = settings.to_vec();
        trial.convert_integers().is_ok()
            && trial.convert_watermarks().is_ok()
            && trial.convert_log().is_ok()
            && trial.convert_queue_defaults().is_ok()
    }

    /// Checks that every `$(NAME)` had a value, as RabbitMQ does when it starts.
    ///
    /// # Errors
    /// Names the first setting for which that is not so.
    pub fn check_references(&self) -> Result<(), Error> {
        self.unresolved
            .as_ref()
            .map_or(Ok(()), |Setting { key, location, .. }| {
                Err(Error::invalid(
                    location,
                    format!("{key} refers to a variable that is not set"),
                ))
            })
    }

    /// Checks that the result does not turn the nodes of a cluster into separate brokers.
    ///
    /// # Errors
    /// If RabbitMQ would find its peers in a way that was not converted.
    pub fn check_discovery(&self) -> Result<(), Error> {
        self.discovery.as_ref().map_or(Ok(()), |Setting { key, location, .. }| {
            let problem = format!("{key} cannot be converted, so each node would run alone; set cluster.peers or cluster.peers_dns, or WARREN_CLUSTER_PEERS=[] for a single node");
            Err(Error::invalid(location, problem))
        })
    }

    pub(crate) fn is_skipped(&self, key: &str) -> bool {
        self.skipped.iter().any(|(setting, _)| setting.key == key)
    }

    /// Whether a setting that is `prefix` or below it was skipped.
    pub(crate) fn has_skipped_under(&self, prefix: &str) -> bool {
        self.skipped
            .iter()
            .any(|(setting, _)| setting.is_under(prefix))
    }

    /// Returns the value of one of Warren's keys.
    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        let (section, field) = key.split_once('.')?;
        self.config.get(section)?.get(field)
    }

    /// Sets one of Warren's keys.
    pub(crate) fn set(&mut self, key: &str, value: impl Into<Value>) {
        let (section, field) = key.split_once('.').unwrap_or_default();
        if let Value::Table(section) = self.config.entry(section).or_insert(Table::new().into()) {
            section.insert(field.to_owned(), value.into());
        }
    }

    /// Sets `key` from `setting`, unless an earlier setting gave it another value.
    pub(crate) fn set_once(&mut self, setting: Setting, key: &str, value: impl Into<Value>) {
        let value = value.into();
        if self.get(key).is_some_and(|earlier| *earlier != value) {
            let reason = format!("Warren has only one {key}, and another setting takes precedence");
            return self.skip(setting, reason);
        }
        self.set(key, value);
    }

    pub(crate) fn skip(&mut self, setting: Setting, reason: impl Into<String>) {
        self.skipped.push((setting, reason.into()));
    }

    /// Converts the interceptors, which RabbitMQ enables by the presence of `overwrite`.
    fn convert_interceptors(&mut self) {
        for name in ["timestamp", "routing_node"] {
            let key = format!("message_interceptors.incoming.set_header_{name}.overwrite");
            if let Some(setting) = self.settings.take(&key) {
                let overwrites = setting.value.eq_ignore_ascii_case("true");
                let mode = if overwrites { "always" } else { "if-missing" };
                self.set(&format!("interceptors.{name}"), mode);
            }
        }
    }

    /// Skips settings whose value is unknown because of `cause`.
    fn skip_unknown_values(&mut self, settings: Vec<Setting>, cause: &str) {
        for setting in settings {
            let texts = TEXTS.iter().map(|(from, to)| (*from, *to));
            let mut keys = texts.chain(INTEGERS.iter().map(|(from, to, ..)| (*from, *to)));
            let variable = match keys.find(|(from, _)| *from == setting.key) {
                Some((_, key)) => key.replace('.', "_").to_ascii_uppercase(),
                None => "<SECTION>_<KEY>".to_owned(),
            };
            let reason = format!("the value {cause}; set WARREN_{variable} instead");
            self.skip(setting, reason);
        }
    }

    pub(crate) fn convert_text(&mut self, setting: Setting, key: &str) {
        if setting.value.is_empty() {
            return self.skip(setting, "the value is empty");
        }
        if setting.value.starts_with('"') && !self.notes.contains(&DOUBLE_QUOTES) {
            self.notes.push(DOUBLE_QUOTES);
        }
        let value = setting.value.clone();
        self.set_once(setting, key, value);
    }

    fn convert_integers(&mut self) -> Result<(), Error> {
        for (from, to, range, accepts_zero) in INTEGERS {
            let Some(setting) = self.settings.take(from) else {
                continue;
            };
            let number: i64 = setting
                .value
                .parse()
                .map_err(|_| setting.invalid("an integer"))?;
            if range.contains(&number) || (accepts_zero && number == 0) {
                self.set(to, number);
            } else {
                let (low, high) = range.into_inner();
                self.skip(setting, format!("{to} must be from {low} to {high}"));
            }
        }
        Ok(())
    }

    fn convert_queue_defaults(&mut self) -> Result<(), Error> {
        if let Some(setting) = self.settings.take("consumer_timeout") {
            let timeout_ms = match setting.value.as_str() {
                // Erlang arguments disable the timeout with an atom.
                "undefined" | "false" | "infinity" => Some(0),
                number => number.parse::<i64>().ok().filter(|number| *number >= 0),
            };
            let timeout_ms =
                timeout_ms.ok_or_else(|| setting.invalid("a number of milliseconds"))?;
            self.set("limits.consumer_timeout_ms", timeout_ms);
        }
        if let Some(setting) = self.settings.take("default_queue_type") {
            match setting
                .value
                .trim_start_matches("rabbit_")
                .trim_end_matches("_queue")
            {
                kind @ ("classic" | "quorum" | "stream") => {
                    self.set("limits.default_queue_type", kind)
                }
                _ => self.skip(setting, "the types are classic, quorum and stream"),
            }
        }
        Ok(())
    }

    fn convert_watermarks(&mut self) -> Result<(), Error> {
        const MEMORY: &str = "limits.memory_watermark";
        const ALWAYS_BLOCKED: &str = "limits.memory_watermark must be above 0; to block publishers, run `warrenctl set_vm_memory_high_watermark 0`";
        let bytes = |setting: &Setting| {
            Quantity::new(&setting.value)
                .bytes()
                .ok_or_else(|| setting.invalid("a size such as 2GB"))
        };
        if let Some(setting) = self.settings.take("vm_memory_high_watermark.absolute") {
            match bytes(&setting)? {
                0 => self.skip(setting, ALWAYS_BLOCKED),
                // A plain number would be a fraction.
                bytes if bytes.to_string() == setting.value => {
                    self.set(MEMORY, format!("{bytes}B"))
                }
                _ => self.set(MEMORY, setting.value),
            }
        }
        if let Some(setting) = self.settings.take("vm_memory_high_watermark.relative") {
            let fraction = setting.value.parse::<f64>().ok();
            match fraction.filter(|fraction| (0.0..=1.0).contains(fraction)) {
                None => return Err(setting.invalid("a fraction from 0 to 1, such as 0.6")),
                Some(0.0) => self.skip(setting, ALWAYS_BLOCKED),
                Some(fraction) => self.set_once(setting, MEMORY, fraction),
            }
        }
        if let Some(setting) = self.settings.take("disk_free_limit.absolute") {
            bytes(&setting)?;
            self.set("limits.disk_free_bytes_min", setting.value);
        }
        if let Some(setting) = self.settings.take("disk_free_limit.relative") {
            let factor = setting.value.parse::<f64>().ok();
            let factor = factor.filter(|factor| factor.is_finite() && *factor >= 0.0);
            let factor = factor.ok_or_else(|| setting.invalid("a factor such as 1.5"))?;
            self.set_once(
                setting,
                "limits.disk_free_bytes_min",
                format!("{factor}x memory"),
            );
        }
        Ok(())
    }

    fn convert_logins(&mut self) -> Result<(), Error> {
        let settings = self.settings.take_under("loopback_users");
        // RabbitMQ replaces its default list as soon as any user is listed.
        let mut users = Vec::new();
        for setting in &settings {
            match setting.key.split_once('.') {
                Some((_, user)) if setting.value.eq_ignore_ascii_case("true") => {
                    users.push(user.replace("\\.", "."))
                }
                None if setting.value != "none" => return Err(setting.invalid("none")),
                Some(_) | None => {}
            }
        }
        if settings
            .iter()
            .any(|setting| setting.key == "loopback_users")
        {
            users.clear();
        }
        if !settings.is_empty() {
            if self.exposes_default_password(&settings) {
                users.push("guest".to_owned());
                self.notes.push(LOCAL_GUEST);
            }
            self.set("limits.loopback_users", users);
        }
        let is_demo = |s: &Setting| s.is_under("auth_mechanisms") && s.value == "RABBIT-CR-DEMO";
        if !self.settings.take_if(is_demo).is_empty() {
            self.set("limits.rabbit_cr_demo", true);
        }
        Ok(())
    }

    /// Whether `loopback_users` would let the default password work remotely, although it names
    /// only other users.
    fn exposes_default_password(&self, loopback_users: &[Setting]) -> bool {
        let user = self.get("default.user").and_then(Value::as_str);
        let is_of_other_user = |setting: &Setting| {
            setting
                .key
                .split_once('.')
                .is_some_and(|(_, name)| name != "guest" && Some(name) != user)
        };
        self.get("default.password").is_none()
            && self.get("default.implicit_user").is_none()
            && loopback_users.iter().all(is_of_other_user)
    }

    fn convert_log(&mut self) -> Result<(), Error> {
        for output in LOG_OUTPUTS {
            if let Some(setting) = self.settings.take(&format!("{output}.level")) {
                let level = match setting.value.to_ascii_lowercase().as_str() {
                    "debug" => Some("debug"),
                    "info" | "notice" => Some("info"),
                    "warning" | "warn" => Some("warn"),
                    "error" | "critical" | "alert" | "emergency" => Some("error"),
                    "none" => None,
                    _ => return Err(setting.invalid("a log level such as info")),
                };
                match level {
                    Some(level) => self.set_once(setting, "log.level", level),
                    None => self.skip(setting, "Warren always logs errors"),
                }
            }
            if let Some(setting) = self.settings.take(&format!("{output}.formatter")) {
                let format = match setting.value.to_ascii_lowercase().as_str() {
                    "json" => "json",
                    "plaintext" => "text",
                    _ => return Err(setting.invalid("json or plaintext")),
                };
                self.set_once(setting, "log.format", format);
            }
        }
        Ok(())
    }

    /// Renders the configuration, followed by the report as a comment.
    pub fn to_toml(&self) -> String {
        let mut text = format!(
            "# Converted from RabbitMQ. Validate it with `warren --check --config FILE`.\n\n{}",
            self.config
        );
        let report = self.report();
        if !report.is_empty() {
            text.push('\n');
        }
        for line in report {
            // A file name must not end the comment.
            text += &format!("# {}\n", line.replace(char::is_control, " "));
        }
        text
    }

    /// Returns a log line for each setting or plugin that has no effect, and for each note.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let skipped = self
            .without_equivalent()
            .map(|line| format!("ignoring {line}"));
        skipped.chain(self.notes.iter().map(|note| (*note).to_owned()))
    }

    fn without_equivalent(&self) -> impl Iterator<Item = String> {
        let skipped = self.skipped.iter();
        let skipped = skipped.map(|(s, reason)| format!("{} ({}): {reason}", s.key, s.location));
        let plugins = self.plugins.iter().flat_map(Plugins::unsupported);
        skipped.chain(self.settings.ignored.iter().cloned()).chain(
            plugins.map(|name| format!("{name} (enabled_plugins): Warren has no such plugin")),
        )
    }

    /// Returns the lines that list what was not converted, and the notes.
    pub fn report(&self) -> Vec<String> {
        let skipped = self.without_equivalent();
        let unnecessary = self.unnecessary.iter().map(|setting| setting.key.clone());
        let notes = self
            .notes
            .iter()
            .chain(self.is_empty.then_some(&NO_SETTINGS))
            .chain(self.uses_mqtt().then_some(&MQTT_STATE));
        let notes = notes.map(|note| (*note).to_owned());
        let notes = notes.chain(self.data_dirs.iter().map(|(name, dir)| {
            format!(
                "{name} is {}. To use the same disk, set node.data_dir to a new directory on it.",
                dir.display()
            )
        }));
        let parts: [(&str, Vec<String>); 3] = [
            ("No equivalent:", skipped.collect()),
            (
                "Not needed, because Warren does this anyway:",
                unnecessary.collect(),
            ),
            ("Before you start:", notes.collect()),
        ];
        let mut lines = Vec::new();
        for (heading, items) in parts.into_iter().filter(|(_, items)| !items.is_empty()) {
            lines.push(heading.to_owned());
            lines.extend(items.iter().map(|item| format!("  {item}")));
        }
        lines
    }
}
