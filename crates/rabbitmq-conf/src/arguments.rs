//! Reads the settings among the Erlang runtime's arguments, and in the files that those name.

use crate::erlang::{self, Parameter};
use crate::term::Term;
use crate::{Error, Settings, Variables, files};
use std::path::PathBuf;

/// The variables that the runtime reads itself. Unlike RabbitMQ's, they have a shell's quotes.
pub(crate) const RUNTIME_VARIABLES: [&str; 3] = ["ERL_ZFLAGS", "ERL_FLAGS", "ERL_AFLAGS"];
const SERVER_VARIABLES: [&str; 3] = [
    "RABBITMQ_SERVER_START_ARGS",
    "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
    "RABBITMQ_SERVER_ERL_ARGS",
];

#[derive(Default)]
struct Arguments {
    /// Of several for one key, the first counts.
    parameters: Vec<Parameter>,
    has_runtime_flags: bool,
}

impl Settings {
    /// Adds arguments such as `-rabbitmq_stream advertised_host localhost`, unless a file has the
    /// same key. Returns false if there are also others, such as flags of the runtime.
    pub(crate) fn add_erlang_arguments(&mut self, variables: Variables<'_>) -> Result<bool, Error> {
        let mut arguments = Arguments::default();
        for name in RUNTIME_VARIABLES {
            let words = split_quoted(&variables(name).unwrap_or_default());
            self.read_arguments(name, &words, &mut arguments)?;
        }
        for name in SERVER_VARIABLES {
            let text = variables(name).unwrap_or_default();
            let words: Vec<_> = text.split_whitespace().map(String::from).collect();
            self.read_arguments(name, &words, &mut arguments)?;
        }
        // The files of `-config` rank lowest, and a later one overrides an earlier one.
        let of_files = std::mem::take(&mut self.parameters).into_iter().rev();
        for parameter in arguments.parameters.into_iter().chain(of_files) {
            if !self.has_under(&parameter.name.key) {
                self.apply(parameter);
            }
        }
        Ok(!arguments.has_runtime_flags)
    }

    fn read_arguments(
        &mut self,
        location: &str,
        words: &[String],
        arguments: &mut Arguments,
    ) -> Result<(), Error> {
        let (mut words, mut flag) = (words.iter(), "");
        while let Some(word) = words.next() {
            if word.starts_with(['-', '+']) {
                flag = word;
            } else if let Some(start) = flag.strip_prefix('-').and_then(erlang::prefix) {
                let term = words.next().and_then(|value| Term::parse(value).ok());
                if term.is_none() {
                    // The words after a malformed term may be parts of a password.
                    flag = "";
                }
                let (key, term) = (format!("{start}{word}"), term.unwrap_or(Term::Opaque));
                let mut parameters = Vec::new();
                erlang::translate(&key, &term, location, &mut parameters);
                self.count_parameters(location, &parameters)?;
                arguments.parameters.extend(parameters);
            } else if flag == "-config" {
                let stem = word.trim_matches(['"', '\'']).trim_end_matches(".config");
                let path = format!("{stem}.config");
                if let Some(text) = self.read_argument_file(&path, location)? {
                    self.add_terms(&path, &text)?;
                }
            } else if flag == "-args_file"
                && let Some(text) = self.read_argument_file(word, location)?
            {
                self.read_arguments(word, &split_quoted(&text), arguments)?;
            }
            arguments.has_runtime_flags |= !has_settings(flag);
        }
        Ok(())
    }

    fn read_argument_file(&mut self, name: &str, location: &str) -> Result<Option<String>, Error> {
        let path = PathBuf::from(name);
        self.count_file(&path)?;
        if files::is_missing(&path) {
            self.ignored
                .push(format!("{name} ({location}): there is no such file"));
            return Ok(None);
        }
        files::read(&path).map(Some)
    }
}

/// Whether the words after `flag` are settings, or name files with settings.
pub(crate) fn has_settings(flag: &str) -> bool {
    matches!(flag, "-config" | "-args_file")
        || flag.strip_prefix('-').and_then(erlang::prefix).is_some()
}

/// Splits `text` at unquoted spaces, and removes quotes, escapes and comments.
fn split_quoted(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut rest = text.chars();
    while let Some(next) = rest.next() {
        match (quote, next) {
            (Some(open), _) if open == next => quote = None,
            (None, '"' | '\'') => {
                quote = Some(next);
                word.get_or_insert_default();
            }
            (None | Some('"'), '\\') => word.get_or_insert_default().extend(rest.next()),
            (None, '#') if word.is_none() => {
                rest.find(|c| "\r\n".contains(*c));
            }
            (None, _) if next.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(next),
        }
    }
    words.extend(word);
    words
}
