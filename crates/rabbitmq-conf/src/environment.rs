//! The settings that come from the environment: `$(NAME)` in values, and RabbitMQ's variables.

use crate::parse::{Setting, Settings, VALUE_BYTES_MAX};
use crate::term::Term;
use crate::{EnvFile, Error, erlang};
use std::path::PathBuf;

/// Returns the value of an environment variable.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Maximum references that are followed for one value. This also ends a cycle.
const REFERENCES_MAX: usize = 32;
/// The variables and settings that move RabbitMQ's data, starting with those that move all of it.
/// The base comes first, because the directory within it is often named after the host.
const DATA_DIRS: [&str; 8] = [
    "RABBITMQ_MNESIA_BASE",
    "RABBITMQ_MNESIA_DIR",
    "data_dir",
    "mnesia_dir",
    "RABBITMQ_QUORUM_DIR",
    "raft.data_dir",
    "RABBITMQ_STREAM_DIR",
    "stream.data_dir",
];
/// The endings of the TLS variables that RabbitMQ's image once had, and now refuses.
const TLS_VARIABLES: [&str; 6] = [
    "CERTFILE",
    "KEYFILE",
    "CACERTFILE",
    "VERIFY",
    "FAIL_IF_NO_PEER_CERT",
    "DEPTH",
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

    /// Adds the first user and virtual host of `rabbitmq-env.conf`. The server reads the same
    /// variables of the process itself.
    pub fn add_env_file(&mut self, file: &EnvFile) {
        for key in ["default_user", "default_pass", "default_vhost"] {
            let name = format!("RABBITMQ_{}", key.to_ascii_uppercase());
            if let Some(value) = file.variable(&name, &|_| None) {
                erlang::translate(
                    key,
                    &Term::Text(value),
                    "rabbitmq-env.conf",
                    &mut self.parameters,
                );
            }
        }
    }

    /// Adds the variables that have no equivalent, so that they are reported like settings.
    pub(crate) fn add_unsupported_variables(&mut self, variables: Variables<'_>) {
        let tls = ["SSL", "MANAGEMENT_SSL"].into_iter();
        let tls = tls.flat_map(|start| TLS_VARIABLES.map(|end| format!("RABBITMQ_{start}_{end}")));
        let others = [
            "RABBITMQ_ERLANG_COOKIE",
            "RABBITMQ_VM_MEMORY_HIGH_WATERMARK",
        ];
        for key in tls.chain(others.map(String::from)) {
            if let Some(value) = variables(&key).filter(|value| !value.is_empty()) {
                let location = "the environment".to_owned();
                self.remaining.push(Setting {
                    key,
                    value,
                    location,
                });
            }
        }
    }

    /// Returns the directories that were chosen for RabbitMQ's data, each after its setting's name.
    pub(crate) fn take_data_dirs(
        &mut self,
        variables: Variables<'_>,
    ) -> Vec<(&'static str, PathBuf)> {
        let dirs = DATA_DIRS.into_iter().filter_map(|name| {
            let variable = variables(name).filter(|_| name.starts_with("RABBITMQ_"));
            let dir = variable.or_else(|| Some(self.take(name)?.value))?;
            (!dir.is_empty()).then(|| (name, PathBuf::from(dir)))
        });
        dirs.collect()
    }
}
