//! Reads `rabbitmq-env.conf`.
//!
//! RabbitMQ runs that file in a shell. Warren reads its assignments and runs nothing, so it refuses
//! a file in which a command could decide one of the variables that it uses.

use crate::parse::VALUE_BYTES_MAX;
use crate::{Error, Variables, erlang, files};
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::path::Path;
use std::str::Chars;

const PREFIX: &str = "RABBITMQ_";
const ASSIGNMENTS_MAX: usize = 500;
const INCLUDES_MAX: usize = 8;
/// Stands for a part of a value that only a shell can compute. No variable can contain it.
const COMPUTED: char = '\0';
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

/// The variables of `rabbitmq-env.conf`.
#[derive(Debug, Default)]
pub struct EnvFile {
    values: BTreeMap<String, String>,
    assignments: usize,
    includes: usize,
}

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
        self.values.is_empty()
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
        self.values
            .get(name)
            .filter(|value| is_usable(name, value))
            .cloned()
    }

    pub(crate) fn parse(location: &str, text: &str, process: Variables<'_>) -> Result<Self, Error> {
        let mut file = Self::default();
        file.add_text(location, text, false, process)?;
        file.check_values(location, process).map(|()| file)
    }

    fn add_text(
        &mut self,
        location: &str,
        text: &str,
        is_optional: bool,
        process: Variables<'_>,
    ) -> Result<(), Error> {
        let text = text
            .replace("\r\n", "\n")
            .replace('\r', "\n")
            .replace("\\\n", "");
        let mut rest = text.chars().peekable();
        // A command may be skipped if it is in a block, or if it follows `&&` or `||`.
        let (mut depth, mut is_chained) = (usize::from(is_optional), false);
        let (mut command, mut follows_word) = (String::new(), false);
        while let Some(&next) = rest.peek() {
            if next == '#' {
                while rest.next_if(|c| *c != '\n').is_some() {}
                continue;
            } else if is_separator(next) {
                if ";&|\n".contains(next) {
                    is_chained = "&|".contains(next) || (is_chained && !follows_word);
                    follows_word = false;
                    command.clear();
                }
                rest.next();
                continue;
            }
            follows_word = true;
            let is_conditional = depth > 0 || is_chained;
            let name = read_name(&mut rest);
            let is_assignment = !name.is_empty() && rest.next_if_eq(&'=').is_some();
            let value = self.read_word(&mut rest, process);
            if is_assignment {
                self.assign(location, name, value, is_conditional)?;
                continue;
            }
            let word = name + &value;
            depth = depth_after(depth, &command, &word);
            match (command.as_str(), word.as_str()) {
                ("", "if" | "elif" | "then" | "else" | "do") => {}
                _ if word.ends_with(['{', ')']) => command.clear(),
                ("", _) => command = word,
                ("." | "source", path) if path.starts_with('/') && !path.contains(COMPUTED) => {
                    self.include(path, is_conditional, process)?;
                    ":".clone_into(&mut command);
                }
                ("." | "source" | "eval", _) => {
                    return Err(Error::invalid(
                        location,
                        "Warren does not run this file; replace eval by plain assignments, and include other files by their absolute paths",
                    ));
                }
                ("unset", _) => self.assign(location, word, String::new(), is_conditional)?,
                ("read" | "for", _) => self.assign(location, word, COMPUTED.into(), false)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn assign(
        &mut self,
        location: &str,
        name: String,
        value: String,
        is_conditional: bool,
    ) -> Result<(), Error> {
        self.assignments += 1;
        if self.assignments > ASSIGNMENTS_MAX {
            return Err(Error::invalid(
                location,
                format!("more than {ASSIGNMENTS_MAX} assignments"),
            ));
        }
        // The condition does not matter if both outcomes only tune the Erlang runtime.
        let is_tuning = |text: &String| {
            name.ends_with("_ARGS")
                && is_usable(&name, text)
                && !text.split_whitespace().any(is_application)
        };
        let is_known =
            !is_conditional || (is_tuning(&value) && self.values.get(&name).is_none_or(is_tuning));
        self.values
            .insert(name, if is_known { value } else { COMPUTED.into() });
        Ok(())
    }

    fn include(
        &mut self,
        path: &str,
        is_optional: bool,
        process: Variables<'_>,
    ) -> Result<(), Error> {
        self.includes += 1;
        if self.includes > INCLUDES_MAX {
            return Err(Error::invalid(
                path,
                format!("more than {INCLUDES_MAX} included files"),
            ));
        }
        if is_optional && matches!(Path::new(path).try_exists(), Ok(false)) {
            return Ok(());
        }
        self.add_text(path, &files::read(Path::new(path))?, is_optional, process)
    }

    /// Checks that each variable that Warren uses has a known value.
    fn check_values(&self, location: &str, process: Variables<'_>) -> Result<(), Error> {
        for (name, value) in &self.values {
            let short = name.trim_start_matches(PREFIX);
            if !is_usable(name, value)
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
    fn read_word(&self, rest: &mut Peekable<Chars<'_>>, process: Variables<'_>) -> String {
        let (mut word, mut quote) = (String::new(), None);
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
                    word.push(COMPUTED);
                }
                (None | Some('"'), '$') => match self.expand(rest, process) {
                    Some(value) if word.len() <= VALUE_BYTES_MAX => word += &value,
                    _ => word.push(COMPUTED),
                },
                _ => word.push(next),
            }
        }
        if quote.is_none() && word.len() <= VALUE_BYTES_MAX {
            word
        } else {
            COMPUTED.into()
        }
    }

    /// Consumes what follows a `$`, and returns the value of `$NAME`, `${NAME}` or `${NAME:-text}`.
    fn expand(&self, rest: &mut Peekable<Chars<'_>>, process: Variables<'_>) -> Option<String> {
        if rest.next_if_eq(&'(').is_some() {
            let mut depth = 1;
            while depth > 0 {
                let next = rest.next()?;
                depth += i32::from(next == '(') - i32::from(next == ')');
            }
            return None;
        }
        let has_braces = rest.next_if_eq(&'{').is_some();
        let (name, mut modifier) = (read_name(rest), String::new());
        if has_braces {
            modifier.extend(rest.take_while(|c| *c != '}'));
        } else if name.is_empty() {
            return Some("$".to_owned());
        }
        let value = match self.values.get(&name) {
            Some(value) => value.clone(),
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

/// Returns the number of open blocks after a `word` of `command`, which is empty for the first word.
/// `exit`, a subshell and a here-document count as blocks that last to the end of the file.
fn depth_after(depth: usize, command: &str, word: &str) -> usize {
    match (command, word) {
        ("", "if" | "case" | "do" | "exit" | "return") => depth + 1,
        ("", "fi" | "esac" | "done" | "}") => depth.saturating_sub(1),
        _ => {
            depth + usize::from(word.ends_with('{') || word.starts_with('(') || word.contains("<<"))
        }
    }
}

/// Whether the value is known, except for arguments of the runtime's flags, as in `+S $(nproc)`.
fn is_usable(name: &str, value: &str) -> bool {
    let is_runtime_flag = |word: &str| {
        name.ends_with("_ARGS") && word.starts_with(['+', '-']) && !is_application(word)
    };
    let words = value.split_whitespace();
    let mut pairs = std::iter::once("").chain(words.clone()).zip(words);
    pairs.all(|(previous, word)| !word.contains(COMPUTED) || is_runtime_flag(previous))
}

fn is_application(flag: &str) -> bool {
    flag.strip_prefix('-').and_then(erlang::prefix).is_some()
}

fn is_separator(character: char) -> bool {
    character.is_whitespace() || ";&|".contains(character)
}

fn read_name(rest: &mut Peekable<Chars<'_>>) -> String {
    std::iter::from_fn(|| rest.next_if(|c| c.is_ascii_alphanumeric() || *c == '_')).collect()
}
