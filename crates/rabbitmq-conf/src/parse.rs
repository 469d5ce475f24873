//! Parses the `key = value` lines of `rabbitmq.conf`.

use crate::erlang::{self, Parameter};
use crate::{Conversion, Error, files};
use std::path::Path;

/// Maximum number of settings and `include` lines in all files together.
const LINES_MAX: usize = 2000;
/// Maximum number of files. This also ends a cycle of `include` lines.
const FILES_MAX: usize = 200;
pub(crate) const VALUE_BYTES_MAX: usize = 64 << 10;
const NO_CLUSTERING: &str =
    "each node runs alone unless cluster.peers, cluster.peers_dns or rabbitmq.conf names its peers";

/// One line of the file.
#[derive(Clone, Debug)]
pub(crate) struct Setting {
    pub(crate) key: String,
    pub(crate) value: String,
    /// The file and line number.
    pub(crate) location: String,
}

impl Setting {
    /// Returns the error for a value that RabbitMQ would refuse too.
    pub(crate) fn invalid(&self, expected: &str) -> Error {
        let Self {
            key,
            value,
            location,
        } = self;
        Error::invalid(location, format!("{key} = {value}: expected {expected}"))
    }

    pub(crate) fn flag(&self) -> Result<bool, Error> {
        match self.value.to_ascii_lowercase().as_str() {
            "true" | "on" => Ok(true),
            "false" | "off" => Ok(false),
            _ => Err(self.invalid("true or false")),
        }
    }

    pub(crate) fn port(&self) -> Result<u16, Error> {
        self.value
            .parse()
            .map_err(|_| self.invalid("a port number"))
    }

    /// Whether the key is `prefix`, or starts with it and a dot.
    pub(crate) fn is_under(&self, prefix: &str) -> bool {
        let rest = self.key.strip_prefix(prefix);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }
}

/// The settings of `rabbitmq.conf` files. As in RabbitMQ, the last value of a key counts.
#[derive(Debug, Default)]
pub struct Settings {
    /// Those that have not been converted yet, in file order.
    pub(crate) remaining: Vec<Setting>,
    /// The contents of files in Erlang's format, which override `rabbitmq.conf`.
    pub(crate) parameters: Vec<Parameter>,
    /// The keys whose Erlang terms `rabbitmq.conf` cannot express.
    pub(crate) untranslated: Vec<Setting>,
    /// Whether the Prometheus plugin is enabled even if nothing mentions it.
    pub(crate) has_prometheus: bool,
    /// Other input that has no effect, as `what (where): why`.
    pub(crate) ignored: Vec<String>,
    /// Why the certificates of the WebSocket plugins must not be used.
    pub(crate) websocket_certificate_refusal: Option<String>,
    ignores_erlang_clustering: bool,
    lines_read: usize,
    files_read: usize,
}

impl Settings {
    /// Adds the settings of a file, and of the files that it includes.
    ///
    /// # Errors
    /// If a file is unreadable, malformed or too large.
    pub fn add_file(&mut self, path: &Path) -> Result<(), Error> {
        self.count_file(path)?;
        self.add_text(path, &files::read(path)?)
    }

    pub(crate) fn count_file(&mut self, path: &Path) -> Result<(), Error> {
        self.files_read += 1;
        if self.files_read > FILES_MAX {
            let problem = format!("more than {FILES_MAX} files; check whether one includes itself");
            return Err(Error::invalid(&path.to_string_lossy(), problem));
        }
        Ok(())
    }

    /// Like [`Self::add_file`], for the `text` of the file at `path`.
    ///
    /// # Errors
    /// If the text is malformed, or a file that it names cannot be used.
    pub fn add_text(&mut self, path: &Path, text: &str) -> Result<(), Error> {
        if text.trim_start().starts_with(['[', '%']) {
            return self.add_terms(&path.to_string_lossy(), text);
        }
        let lines = text.replace("\r\n", "\n");
        let mut lines = (1..).zip(lines.split(['\n', '\r']).map(str::trim));
        while let Some((number, line)) = lines.next() {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let location = format!("{}:{number}", path.display());
            let Some((key, value)) = parse_line(line) else {
                return Err(Error::invalid(&location, "expected key = value"));
            };
            let value = match value.strip_prefix(MULTI_LINE) {
                Some(first) => multi_line_value(first, lines.by_ref().map(|(_, line)| line))
                    .ok_or_else(|| {
                        Error::invalid(&location, format!("expected a closing {MULTI_LINE}"))
                    })?,
                None => value.to_owned(),
            };
            let setting = Setting {
                key: key.to_owned(),
                value,
                location,
            };
            self.add_line(setting, path.parent().unwrap_or(Path::new("")))?;
        }
        Ok(())
    }

    /// Adds the `text` of a file in Erlang's format.
    pub(crate) fn add_terms(&mut self, location: &str, text: &str) -> Result<(), Error> {
        let parameters = erlang::parse_file(location, text)?;
        self.count_parameters(location, &parameters)?;
        self.parameters.extend(parameters);
        Ok(())
    }

    pub(crate) fn count_parameters(
        &mut self,
        location: &str,
        parameters: &[Parameter],
    ) -> Result<(), Error> {
        let sizes = parameters
            .iter()
            .map(|each| each.settings.as_ref().map_or(1, Vec::len));
        self.lines_read += sizes.sum::<usize>();
        if self.lines_read > LINES_MAX {
            return Err(Error::invalid(
                location,
                format!("more than {LINES_MAX} settings"),
            ));
        }
        Ok(())
    }

    /// Adds a line of a file in `dir`, to which `include` and `$(<FILE)` are relative.
    fn add_line(&mut self, mut setting: Setting, dir: &Path) -> Result<(), Error> {
        let file = setting
            .value
            .strip_prefix("$(<")
            .and_then(|rest| rest.strip_suffix(')'));
        if let Some(file) = file {
            let text = files::read(&dir.join(file.trim()))?;
            setting.value = text.trim_end_matches(['\r', '\n']).to_owned();
        }
        self.lines_read += 1;
        let invalid = |problem: String| Err(Error::invalid(&setting.location, problem));
        if self.lines_read > LINES_MAX {
            return invalid(format!(
                "more than {LINES_MAX} settings; check whether a file includes itself"
            ));
        } else if setting.value.len() > VALUE_BYTES_MAX {
            return invalid(format!("the value is longer than {VALUE_BYTES_MAX} bytes"));
        } else if setting.value.contains(char::REPLACEMENT_CHARACTER) {
            return invalid("the value is not valid UTF-8 or UTF-16".into());
        }
        if setting.key == INCLUDE {
            let included = files::matching(dir, &setting.value)?;
            return included.iter().try_for_each(|path| self.add_file(path));
        }
        self.remaining.retain(|earlier| earlier.key != setting.key);
        self.remaining.push(setting);
        Ok(())
    }

    /// Replaces the settings below the parameter's key.
    pub(crate) fn apply(&mut self, Parameter { name, settings }: Parameter) {
        let Setting { key, location, .. } = &name;
        match settings {
            _ if self.ignores_erlang_clustering && name.is_under("cluster_formation") => {
                self.ignored
                    .push(format!("{key} ({location}): {NO_CLUSTERING}"));
            }
            Some(settings) if !Conversion::is_valid_tuning(&settings) => {
                self.ignored
                    .push(format!("{key} ({location}): the value is invalid"));
            }
            Some(settings) => {
                self.take_under(&name.key);
                self.remaining.extend(settings);
            }
            None => self.untranslated.push(name),
        }
    }

    /// Reports peer discovery in Erlang terms instead of converting it. Earlier releases did not
    /// read those terms, so the node may already have data as a single broker.
    pub fn ignore_erlang_clustering(&mut self) {
        self.ignores_erlang_clustering = true;
    }

    /// Keeps the certificates of the WebSocket plugins out of `[client_tls]`, and reports `reason`.
    pub fn refuse_websocket_certificates(&mut self, reason: String) {
        self.websocket_certificate_refusal = Some(reason);
    }

    /// Enables the Prometheus plugin in the absence of a list of plugins.
    pub fn enable_prometheus(&mut self) {
        self.has_prometheus = true;
    }

    /// Whether a setting is `prefix` or below it.
    pub(crate) fn has_under(&self, prefix: &str) -> bool {
        self.remaining
            .iter()
            .any(|setting| setting.is_under(prefix))
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Setting> {
        self.remaining.iter().find(|setting| setting.key == key)
    }

    /// Removes and returns the setting `key`.
    pub(crate) fn take(&mut self, key: &str) -> Option<Setting> {
        self.take_if(|setting| setting.key == key).pop()
    }

    /// Removes and returns the settings that are `prefix` or below it.
    pub(crate) fn take_under(&mut self, prefix: &str) -> Vec<Setting> {
        self.take_if(|setting| setting.is_under(prefix))
    }

    pub(crate) fn take_if(&mut self, matches: impl Fn(&Setting) -> bool) -> Vec<Setting> {
        self.remaining
            .extract_if(.., |setting| matches(setting))
            .collect()
    }
}

/// Opens and closes a value of several lines, such as an LDAP query.
const MULTI_LINE: &str = "'''";
/// The directive that reads other files.
const INCLUDE: &str = "include";

/// Splits a line into its key and value. `#` starts a comment, except within single quotes.
fn parse_line(line: &str) -> Option<(&str, &str)> {
    if let Some((INCLUDE, pattern)) = line.split_once([' ', '\t']) {
        return Some((INCLUDE, pattern.split('#').next()?.trim()));
    }
    let (key, value) = line.split_once('=')?;
    let (key, value) = (key.trim_end(), value.trim_start());
    let is_key = |c: char| c.is_alphanumeric() || "_-.\\@".contains(c);
    let quoted = value
        .strip_prefix('\'')
        .and_then(|rest| rest.split_once('\''));
    let is_end = |rest: &str| rest.is_empty() || rest.trim_start().starts_with('#');
    let value = match quoted {
        _ if value.starts_with(MULTI_LINE) => value,
        Some((value, rest)) if is_end(rest) => value,
        _ => value.split('#').next()?.trim_end(),
    };
    (!key.is_empty() && key.chars().all(is_key)).then_some((key, value))
}

/// Joins the lines up to the closing quotes. Returns `None` if there are none.
fn multi_line_value<'a>(first: &'a str, rest: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut value = String::new();
    for line in std::iter::once(first).chain(rest) {
        if let Some((last, _)) = line.split_once(MULTI_LINE) {
            return Some((value + last).trim().to_owned());
        }
        value.extend([line, "\n"]);
    }
    None
}
