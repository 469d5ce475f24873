//! The settings that come from the environment: `$(NAME)` in values, and RabbitMQ's variables.

use crate::Error;
use crate::parse::{Setting, Settings, VALUE_BYTES_MAX};

/// Returns the value of an environment variable.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Maximum references that are followed for one value. This also ends a cycle.
const REFERENCES_MAX: usize = 32;
const ERLANG_ARGUMENTS: &str = "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS";
/// Erlang applications, each with the prefix of its keys in `rabbitmq.conf`.
const APPLICATIONS: [(&str, &str); 3] = [
    ("-rabbit", ""),
    ("-rabbitmq_management", "management."),
    ("-rabbitmq_stream", "stream."),
];

/// Why a value cannot be expanded.
enum ExpansionError {
    /// No setting or variable has the name. That may be part of a password, so it is not reported.
    Unset,
    TooLarge,
}

impl Settings {
    /// Replaces each `$(NAME)` with the setting or else the variable of that name. Removes and
    /// returns the settings that refer to neither.
    pub(crate) fn interpolate(&mut self, variables: Variables<'_>) -> Result<Vec<Setting>, Error> {
        let (mut resolved, mut unresolved) = (Vec::new(), Vec::new());
        for setting in &self.remaining {
            match self.expand(&setting.value, variables, &mut 0) {
                Ok(value) => resolved.push(Setting {
                    value,
                    ..setting.clone()
                }),
                Err(ExpansionError::Unset) => unresolved.push(setting.clone()),
                Err(ExpansionError::TooLarge) => {
                    let problem = format!(
                        "{} refers to itself, has more than {REFERENCES_MAX} references, or expands to more than {VALUE_BYTES_MAX} bytes",
                        setting.key
                    );
                    return Err(Error::invalid(&setting.location, problem));
                }
            }
        }
        self.remaining = resolved;
        Ok(unresolved)
    }

    fn expand(
        &self,
        mut rest: &str,
        variables: Variables<'_>,
        references: &mut usize,
    ) -> Result<String, ExpansionError> {
        let mut value = String::new();
        while let Some((before, reference)) = rest.split_once("$(")
            && let Some((name, after)) = reference.split_once(')')
        {
            *references += 1;
            if *references > REFERENCES_MAX {
                return Err(ExpansionError::TooLarge);
            }
            value += before;
            value += &match self.get(name.trim()) {
                Some(other) => self.expand(&other.value, variables, references)?,
                None => variables(name.trim()).ok_or(ExpansionError::Unset)?,
            };
            rest = after;
        }
        value += rest;
        (value.len() <= VALUE_BYTES_MAX)
            .then_some(value)
            .ok_or(ExpansionError::TooLarge)
    }

    /// Adds the AMQP listener that the variables describe, unless a file has one.
    pub(crate) fn add_listener_variables(&mut self, variables: Variables<'_>) {
        const NAMES: [&str; 2] = ["RABBITMQ_NODE_IP_ADDRESS", "RABBITMQ_NODE_PORT"];
        let is_given = |value: &String| !value.is_empty() && value != "auto";
        let value = match NAMES.map(|name| variables(name).filter(is_given)) {
            [None, None] => return,
            [None, Some(port)] => port,
            [Some(ip), port] => format!("{ip}:{}", port.as_deref().unwrap_or("5672")),
        };
        if !self.has_under("listeners.tcp") {
            let (key, location) = ("listeners.tcp.default".to_owned(), NAMES.join(" and "));
            self.remaining.push(Setting {
                key,
                value,
                location,
            });
        }
    }

    /// Adds arguments such as `-rabbitmq_stream advertised_host localhost`, unless a file has the
    /// same key. Returns false if there are also others, such as lists or flags of the runtime.
    pub(crate) fn add_erlang_arguments(&mut self, variables: Variables<'_>) -> bool {
        let text = variables(ERLANG_ARGUMENTS).unwrap_or_default();
        let (mut words, mut prefix, mut is_complete) = (text.split_whitespace(), None, true);
        while let Some(word) = words.next() {
            if word.starts_with(['-', '+']) {
                prefix = APPLICATIONS
                    .iter()
                    .find(|(flag, _)| *flag == word)
                    .map(|row| row.1);
                is_complete &= prefix.is_some();
            } else if let Some(start) = prefix
                && let Some(value) = words.next().and_then(erlang_scalar)
            {
                let (key, location) = (format!("{start}{word}"), ERLANG_ARGUMENTS.to_owned());
                if !self.has_under(&key) {
                    self.remaining.push(Setting {
                        key,
                        value: value.to_owned(),
                        location,
                    });
                }
            } else {
                (prefix, is_complete) = (None, false);
            }
        }
        is_complete
    }
}

/// Returns an atom, number, string, binary or empty list as `rabbitmq.conf` spells it.
fn erlang_scalar(term: &str) -> Option<&str> {
    if term == "[]" {
        return Some("none");
    }
    let quotes = [("<<\"", "\">>"), ("\"", "\""), ("'", "'"), ("", "")];
    let text =
        (quotes.iter()).find_map(|(open, close)| term.strip_prefix(open)?.strip_suffix(close));
    text.filter(|text| !text.contains(['[', '{', '"', '\'']))
}
