//! Reads `rabbitmq-env.conf`.
//!
//! RabbitMQ runs that file in a shell. Warren reads its assignments and runs nothing, so it refuses
//! a file that computes a variable about data or access, or computes code that could assign one.

use crate::arguments::{RUNTIME_VARIABLES, has_settings};
use crate::parse::VALUE_BYTES_MAX;
use crate::{Error, Variables, files};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::path::Path;
use std::str::Chars;

const PREFIX: &str = "RABBITMQ_";
const ASSIGNMENTS_MAX: usize = 500;
/// Maximum number of included files and `eval` commands. This also ends a cycle.
const INCLUDES_MAX: usize = 32;
/// Stands for a part of a value that only a shell can compute. No variable can contain it.
const COMPUTED: char = '\0';
const NOT_RUN: &str = "Warren does not run this file; use plain assignments";
/// The commands whose arguments are assignments.
const DECLARATIONS: [&str; 4] = ["declare", "export", "readonly", "typeset"];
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
    warnings: BTreeSet<String>,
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

    /// Returns a log line for each part of the file that has no effect, but may be meant to.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.warnings.iter().cloned()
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
        let text = join_lines(text);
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
            let defaulted = defaulted_name(rest.clone()).filter(|_| command == ":");
            let name = read_name(&mut rest);
            if is_used(&name) && is_spaced_assignment(rest.clone()) {
                self.warn(location, &name, "remove the spaces around =");
            }
            let is_assignment = !name.is_empty()
                && !matches!(command.as_str(), "echo" | "printf")
                && rest.next_if_eq(&'=').is_some();
            let value = self.read_word(&mut rest, process);
            if is_assignment || defaulted.is_some() {
                let name = defaulted.unwrap_or(name);
                self.assign(location, name, value, is_conditional)?;
                continue;
            }
            let word = name + &value;
            if let Some(code) = computed_code(&command, &word) {
                return Err(needs_shell(location, code));
            }
            depth = depth_after(depth, &command, &word);
            match (command.as_str(), word.as_str()) {
                ("", "if" | "elif" | "then" | "else" | "do") => {}
                ("", _) if value.starts_with("+=") => {
                    self.declare(location, &word, is_conditional, process)?
                }
                _ if DECLARATIONS.contains(&command.as_str()) => {
                    // A shell splits the value of an unquoted variable into words.
                    for part in word.split(|c: char| next == '$' && c.is_whitespace()) {
                        self.declare(location, part, is_conditional, process)?;
                    }
                }
                _ if word.ends_with(['{', ')']) => command.clear(),
                ("", "eval") => self.eval(location, &mut rest, is_conditional, process)?,
                ("", _) => command = word,
                ("." | "source", path) => {
                    self.include(location, path, is_conditional, process)?;
                    ":".clone_into(&mut command);
                }
                ("unset", _) => self.assign(location, word, String::new(), is_conditional)?,
                ("read" | "for", _) => self.assign(location, word, COMPUTED.into(), false)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Applies an expanded word of the form `NAME=value` or `NAME+=value`.
    fn declare(
        &mut self,
        location: &str,
        word: &str,
        is_conditional: bool,
        process: Variables<'_>,
    ) -> Result<(), Error> {
        let Some((name, value)) = word.split_once('=') else {
            return Ok(());
        };
        let (name, start) = match name.strip_suffix('+') {
            Some(name) => (
                name,
                self.values.get(name).cloned().or_else(|| process(name)),
            ),
            None => (name, None),
        };
        let value =
            Some(start.unwrap_or_default() + value).filter(|value| value.len() <= VALUE_BYTES_MAX);
        self.assign(
            location,
            name.to_owned(),
            value.unwrap_or_else(|| COMPUTED.into()),
            is_conditional,
        )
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
            has_arguments(&name)
                && is_usable(&name, text)
                && !text.split_whitespace().any(has_settings)
        };
        let is_known =
            !is_conditional || (is_tuning(&value) && self.values.get(&name).is_none_or(is_tuning));
        self.values
            .insert(name, if is_known { value } else { COMPUTED.into() });
        Ok(())
    }

    /// Consumes the arguments of `eval`, and reads them as commands.
    fn eval(
        &mut self,
        location: &str,
        rest: &mut Peekable<Chars<'_>>,
        is_conditional: bool,
        process: Variables<'_>,
    ) -> Result<(), Error> {
        self.count_include(location)?;
        let mut text = String::new();
        while rest.next_if(|c| is_blank(*c)).is_some() && rest.peek() != Some(&'#') {
            text += &self.read_word(rest, process);
            text.push(' ');
            if text.len() > VALUE_BYTES_MAX {
                let problem = format!("eval has more than {VALUE_BYTES_MAX} bytes");
                return Err(Error::invalid(location, problem));
            }
        }
        if text.contains(COMPUTED) {
            return Err(needs_shell(location, "the text of eval"));
        }
        self.add_text(location, &text, is_conditional, process)
    }

    fn include(
        &mut self,
        location: &str,
        name: &str,
        is_optional: bool,
        process: Variables<'_>,
    ) -> Result<(), Error> {
        self.count_include(location)?;
        // A shell looks in its working directory, but RabbitMQ's may have been another one.
        let candidates = [name.into(), Path::new(location).with_file_name(name)];
        let found = candidates
            .iter()
            .find(|path| !files::is_missing(path) && !path.is_dir());
        if let Some(path) = found {
            let text = files::read(path)?;
            self.add_text(&path.to_string_lossy(), &text, is_optional, process)?;
        } else if !is_optional || Path::new(name).is_relative() {
            self.warn(location, name, "there is no such file");
        }
        Ok(())
    }

    fn count_include(&mut self, location: &str) -> Result<(), Error> {
        self.includes += 1;
        if self.includes > INCLUDES_MAX {
            let problem = format!("more than {INCLUDES_MAX} included files and eval commands");
            return Err(Error::invalid(location, problem));
        }
        Ok(())
    }

    fn warn(&mut self, location: &str, subject: &str, reason: &str) {
        self.warnings
            .insert(format!("ignoring {subject} ({location}): {reason}"));
    }

    /// Checks that each variable about data or access has a known value.
    fn check_values(&mut self, location: &str, process: Variables<'_>) -> Result<(), Error> {
        let unknown = self
            .values
            .iter()
            .filter(|(name, value)| is_used(name) && !is_usable(name, value));
        let unknown: Vec<String> = unknown.map(|(name, _)| name.clone()).collect();
        for name in unknown {
            let short = name.trim_start_matches(PREFIX);
            let prefix = if USED.contains(&short) { PREFIX } else { "" };
            if short == "DEFAULT_VHOST" {
                self.warn(location, &name, NOT_RUN);
            } else if process(&format!("{prefix}{short}")).is_none_or(|value| value.is_empty()) {
                let problem = format!(
                    "{name} depends on a shell, and Warren does not run this file; assign a plain value, or set {prefix}{short} in the environment"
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
                // RabbitMQ's user had another home directory.
                (None, '~') if word.is_empty() && names_home(rest.clone()) => word.push(COMPUTED),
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
        match modifier.strip_prefix(":-").or(modifier.strip_prefix(":=")) {
            Some(text) if text.contains(['$', '`', '"', '\'']) => None,
            Some(text) if value.is_empty() => Some(text.to_owned()),
            Some(_) => Some(value),
            None => modifier.is_empty().then_some(value),
        }
    }
}

/// Normalizes line endings, and joins continued lines. A backslash does not continue a comment.
fn join_lines(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let lines = text.split_inclusive('\n').map(|line| {
        let continued = line.strip_suffix("\\\n");
        continued
            .filter(|_| !line.trim_start().starts_with('#'))
            .unwrap_or(line)
    });
    lines.collect()
}

/// Describes a `word` of `command` if only a shell can tell which variables it assigns.
fn computed_code(command: &str, word: &str) -> Option<&'static str> {
    match command {
        "" => word.chars().eq([COMPUTED]).then_some("a command"),
        "." | "source" => (word.contains([COMPUTED, '*', '?', '<']) || word == "/dev/stdin")
            .then_some("an included file"),
        _ => {
            let name = word.split_once('=').map_or(word, |(name, _)| name);
            (DECLARATIONS.contains(&command) && name.contains(COMPUTED))
                .then_some("the name of a variable")
        }
    }
}

fn needs_shell(location: &str, code: &str) -> Error {
    let problem = format!(
        "{code} depends on a shell, and could move the data or restrict access; {NOT_RUN}, or put the variables in the environment and set RABBITMQ_CONF_ENV_FILE=/dev/null"
    );
    Error::invalid(location, problem)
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
    let is_runtime_flag =
        |word: &str| has_arguments(name) && word.starts_with(['+', '-']) && !has_settings(word);
    let words = value.split_whitespace();
    let mut pairs = std::iter::once("").chain(words.clone()).zip(words);
    pairs.all(|(previous, word)| !word.contains(COMPUTED) || is_runtime_flag(previous))
}

fn is_used(name: &str) -> bool {
    USED.contains(&name.trim_start_matches(PREFIX)) || RUNTIME_VARIABLES.contains(&name)
}

fn has_arguments(name: &str) -> bool {
    name.ends_with("_ARGS") || RUNTIME_VARIABLES.contains(&name)
}

/// Returns the variable that the next word assigns, if that word is `${NAME:=text}`.
fn defaulted_name(mut rest: Peekable<Chars<'_>>) -> Option<String> {
    rest.next_if_eq(&'"');
    rest.next_if_eq(&'$')?;
    rest.next_if_eq(&'{')?;
    let name = read_name(&mut rest);
    rest.next_if_eq(&':');
    rest.next_if_eq(&'=').map(|_| name)
}

/// Whether ` = value` or `= value` follows a name. A shell assigns the value in neither case.
fn is_spaced_assignment(mut rest: Peekable<Chars<'_>>) -> bool {
    let has_sign = rest.next_if_eq(&'=').is_some();
    if !rest.next().is_some_and(is_blank) {
        return false;
    }
    let next = rest.find(|c| !is_blank(*c));
    next.is_some_and(|c| c == '=' || (has_sign && c != '#' && !is_separator(c)))
}

/// Whether a `~` before `rest` stands for a home directory. A password may start with one too.
fn names_home(mut rest: Peekable<Chars<'_>>) -> bool {
    let user = read_name(&mut rest);
    user == "rabbitmq" || (user.is_empty() && rest.peek() == Some(&'/'))
}

fn is_blank(character: char) -> bool {
    matches!(character, ' ' | '\t')
}

fn is_separator(character: char) -> bool {
    character.is_whitespace() || ";&|".contains(character)
}

fn read_name(rest: &mut Peekable<Chars<'_>>) -> String {
    std::iter::from_fn(|| rest.next_if(|c| c.is_ascii_alphanumeric() || *c == '_')).collect()
}
