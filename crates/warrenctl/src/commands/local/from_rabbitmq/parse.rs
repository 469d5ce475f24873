//! Parses the `key = value` lines of `rabbitmq.conf`.

use crate::failure::Failure;

/// One line of the file.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    pub(super) key: String,
    pub(super) value: String,
    /// The file and line number.
    pub(super) location: String,
}

impl Setting {
    /// Returns the error for a value that RabbitMQ would refuse too.
    pub(super) fn invalid(&self, expected: &str) -> Failure {
        let Self {
            key,
            value,
            location,
        } = self;
        Failure::Data(format!("{location}: {key} = {value}: expected {expected}"))
    }

    pub(super) fn flag(&self) -> Result<bool, Failure> {
        match self.value.to_ascii_lowercase().as_str() {
            "true" | "on" => Ok(true),
            "false" | "off" => Ok(false),
            _ => Err(self.invalid("true or false")),
        }
    }

    pub(super) fn port(&self) -> Result<u16, Failure> {
        self.value
            .parse()
            .map_err(|_| self.invalid("a port number"))
    }

    /// Whether the key is `prefix`, or starts with it and a dot.
    pub(super) fn is_under(&self, prefix: &str) -> bool {
        let rest = self.key.strip_prefix(prefix);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }
}

/// The settings that have not been converted yet, in file order.
#[derive(Debug, Default)]
pub(super) struct Settings(pub(super) Vec<Setting>);

impl Settings {
    /// Adds the settings of a file. As in RabbitMQ, the last value of a key counts.
    pub(super) fn add_file(&mut self, name: &str, text: &str) -> Result<(), Failure> {
        let lines = text.replace("\r\n", "\n");
        let mut lines = (1..).zip(lines.split(['\n', '\r']).map(str::trim));
        while let Some((number, line)) = lines.next() {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let location = format!("{name}:{number}");
            let Some((key, value)) = parse_line(line) else {
                let problem = if line.starts_with(['[', '{', '%']) {
                    "expected key = value; the Erlang format of advanced.config and rabbitmq.config cannot be converted"
                } else {
                    "expected key = value"
                };
                return Err(Failure::Data(format!("{location}: {problem}")));
            };
            let value = if value == MULTI_LINE {
                let rest = lines.by_ref().map(|(_, line)| line);
                rest.take_while(|line| *line != MULTI_LINE)
                    .collect::<Vec<_>>()
                    .join("\n")
            } else {
                value.to_owned()
            };
            self.0
                .retain(|earlier| earlier.key != key || key == INCLUDE);
            self.0.push(Setting {
                key: key.to_owned(),
                value,
                location,
            });
        }
        Ok(())
    }

    pub(super) fn get(&self, key: &str) -> Option<&Setting> {
        self.0.iter().find(|setting| setting.key == key)
    }

    /// Removes and returns the setting `key`.
    pub(super) fn take(&mut self, key: &str) -> Option<Setting> {
        self.take_if(|setting| setting.key == key).pop()
    }

    /// Removes and returns the settings that are `prefix` or below it.
    pub(super) fn take_under(&mut self, prefix: &str) -> Vec<Setting> {
        self.take_if(|setting| setting.is_under(prefix))
    }

    pub(super) fn take_if(&mut self, matches: impl Fn(&Setting) -> bool) -> Vec<Setting> {
        self.0.extract_if(.., |setting| matches(setting)).collect()
    }
}

/// Opens and closes a value of several lines, such as an LDAP query.
const MULTI_LINE: &str = "'''";
/// The directive that reads other files. It is kept as a key, so that it is reported.
const INCLUDE: &str = "include";

/// Splits a line into its key and value. `#` starts a comment, except within single quotes.
fn parse_line(line: &str) -> Option<(&str, &str)> {
    if let Some((INCLUDE, pattern)) = line.split_once([' ', '\t']) {
        return Some((INCLUDE, pattern));
    }
    let (key, value) = line.split_once('=')?;
    let (key, value) = (key.trim_end(), value.trim_start());
    let is_key = |c: char| c.is_alphanumeric() || "_-.\\@".contains(c);
    let quoted = value
        .strip_prefix('\'')
        .and_then(|rest| rest.split_once('\''));
    let is_end = |rest: &str| rest.is_empty() || rest.trim_start().starts_with('#');
    let value = match quoted {
        Some((value, rest)) if is_end(rest) => value,
        _ => value.split('#').next()?.trim_end(),
    };
    (!key.is_empty() && key.chars().all(is_key)).then_some((key, value))
}
