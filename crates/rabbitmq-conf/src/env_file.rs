//! Reads `rabbitmq-env.conf`.
//!
//! RabbitMQ runs that file in a shell. Warren reads its assignments and runs nothing, so it refuses
//! a file in which a command could decide one of the variables that it uses.

use crate::parse::VALUE_BYTES_MAX;
use crate::{Error, Variables, files};
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::path::Path;
use std::str::Chars;

const PREFIX: &str = "RABBITMQ_";
const ASSIGNMENTS_MAX: usize = 500;
/// The variables that Warren uses. RabbitMQ accepts each with and without the prefix.
const USED: [&str; 17] = [
    "ADVANCED_CONFIG_FILE",
    "CONFIG_FILE",
    "CONFIG_FILES",
    "DEFAULT_PASS",
    "DEFAULT_USER",
    "DEFAULT_VHOST",
    "ENABLED_PLUGINS",
    "ENABLED_PLUGINS_FILE",
    "MNESIA_BASE",
    "MNESIA_DIR",
    "NODE_IP_ADDRESS",
    "NODE_PORT",
    "QUORUM_DIR",
    "SERVER_ADDITIONAL_ERL_ARGS",
    "SERVER_ERL_ARGS",
    "SERVER_START_ARGS",
    "STREAM_DIR",
];
/// Outside the file these names need the prefix, because they usually belong to another program.
const AMBIGUOUS: [&str; 3] = ["CONFIG_FILE", "CONFIG_FILES", "NODE_PORT"];
/// Commands that have no effect on variables.
const HARMLESS: [&str; 7] = [":", "echo", "mkdir", "set", "true", "ulimit", "umask"];

/// The variables of `rabbitmq-env.conf`. A value is `None` if only a shell can compute it.
#[derive(Debug, Default)]
pub struct EnvFile(BTreeMap<String, Option<String>>);

impl EnvFile {
    /// Reads the file that `RABBITMQ_CONF_ENV_FILE` names, or else the one in `dir`, if it exists.
    ///
    /// # Errors
    /// If the file is unreadable, or needs a shell.
    pub fn find(dir: Option<&Path>, process: Variables<'_>) -> Result<Self, Error> {
        match files::find(dir, "rabbitmq-env.conf", process("RABBITMQ_CONF_ENV_FILE"))? {
            Some(path) => Self::parse(&path.to_string_lossy(), &files::read(&path)?, process),
            None => Ok(Self::default()),
        }
    }

    /// Whether the file is missing or assigns nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a variable of the `process`, or else of the file.
    pub fn variable(&self, name: &str, process: Variables<'_>) -> Option<String> {
        let Some(short) = name
            .strip_prefix(PREFIX)
            .filter(|short| USED.contains(short))
        else {
            return process(name).or_else(|| self.get(name));
        };
        let unprefixed = process(short).filter(|_| !AMBIGUOUS.contains(&short));
        let values = [process(name), self.get(name), unprefixed, self.get(short)];
        let given = values.into_iter().flatten().find(|value| !value.is_empty());
        given.or_else(|| process(name))
    }

    fn get(&self, name: &str) -> Option<String> {
        self.0.get(name)?.clone()
    }

    pub(crate) fn parse(location: &str, text: &str, process: Variables<'_>) -> Result<Self, Error> {
        let text = text.replace("\r\n", "\n").replace("\\\n", "");
        let (mut file, mut rest) = (Self::default(), text.chars().peekable());
        // After a command such as `if`, any assignment may be conditional.
        let (mut is_plain, mut is_argument, mut assignments) = (true, false, 0);
        while let Some(&next) = rest.peek() {
            if next == '#' {
                while rest.next_if(|c| *c != '\n').is_some() {}
                continue;
            } else if is_separator(next) {
                is_argument &= matches!(next, ' ' | '\t');
                is_plain &= !"&|".contains(next);
                rest.next();
                continue;
            }
            let name = read_name(&mut rest);
            let is_assignment = !name.is_empty() && rest.next_if_eq(&'=').is_some();
            let value = file.read_word(&mut rest, process);
            if is_assignment {
                assignments += 1;
                if assignments > ASSIGNMENTS_MAX {
                    return Err(Error::invalid(
                        location,
                        format!("more than {ASSIGNMENTS_MAX} assignments"),
                    ));
                }
                file.0.insert(name, value.filter(|_| is_plain));
            } else if !is_argument {
                let command = name + value.as_deref().unwrap_or_default();
                if [".", "source", "eval"].contains(&command.as_str()) {
                    return Err(Error::invalid(
                        location,
                        "Warren does not run this file, so it cannot include another; copy the assignments into it",
                    ));
                }
                is_plain &= command == "export" || HARMLESS.contains(&command.as_str());
                is_argument = !["then", "else", "do", "{"].contains(&command.as_str());
            }
        }
        file.check_values(location, process).map(|()| file)
    }

    /// Checks that each variable that Warren uses has a known value.
    fn check_values(&self, location: &str, process: Variables<'_>) -> Result<(), Error> {
        for (name, value) in &self.0 {
            let short = name.trim_start_matches(PREFIX);
            if value.is_none()
                && USED.contains(&short)
                && process(&format!("{PREFIX}{short}")).is_none()
            {
                let problem = format!(
                    "{name} depends on a shell, and Warren does not run this file; assign a plain value, or set {PREFIX}{short} in the environment"
                );
                return Err(Error::invalid(location, problem));
            }
        }
        Ok(())
    }

    /// Consumes a word, and returns it without quotes and with its variables expanded.
    fn read_word(&self, rest: &mut Peekable<Chars<'_>>, process: Variables<'_>) -> Option<String> {
        let (mut word, mut quote, mut is_known) = (String::new(), None, true);
        while let Some(next) = rest.next_if(|c| quote.is_some() || !is_separator(*c)) {
            match (quote, next) {
                (Some(open), _) if open == next => quote = None,
                (None, '"' | '\'') => quote = Some(next),
                (None, '\\') => word.extend(rest.next()),
                (Some('"'), '\\') => {
                    word.push(rest.next_if(|c| "$`\"\\".contains(*c)).unwrap_or(next))
                }
                (None | Some('"'), '`') => {
                    rest.find(|c| *c == '`');
                    is_known = false;
                }
                (None | Some('"'), '$') => match self.expand(rest, process) {
                    Some(value) if word.len() <= VALUE_BYTES_MAX => word += &value,
                    _ => is_known = false,
                },
                _ => word.push(next),
            }
        }
        (is_known && quote.is_none() && word.len() <= VALUE_BYTES_MAX).then_some(word)
    }

    /// Consumes what follows a `$`, and returns the value of `$NAME`, `${NAME}` or `${NAME:-text}`.
    fn expand(&self, rest: &mut Peekable<Chars<'_>>, process: Variables<'_>) -> Option<String> {
        if rest.next_if_eq(&'(').is_some() {
            rest.find(|c| *c == ')');
            return None;
        }
        let has_braces = rest.next_if_eq(&'{').is_some();
        let (name, mut modifier) = (read_name(rest), String::new());
        if has_braces {
            modifier.extend(rest.take_while(|c| *c != '}'));
        } else if name.is_empty() {
            return Some("$".to_owned());
        }
        let value = match self.0.get(&name) {
            Some(value) => value.clone()?,
            None => process(&name).unwrap_or_default(),
        };
        match modifier.strip_prefix(":-") {
            Some(text) if text.contains(['$', '`', '"', '\'']) => None,
            Some(text) if value.is_empty() => Some(text.to_owned()),
            Some(_) => Some(value),
            None => modifier.is_empty().then_some(value),
        }
    }
}

fn is_separator(character: char) -> bool {
    character.is_whitespace() || ";&|".contains(character)
}

fn read_name(rest: &mut Peekable<Chars<'_>>) -> String {
    std::iter::from_fn(|| rest.next_if(|c| c.is_ascii_alphanumeric() || *c == '_')).collect()
}
