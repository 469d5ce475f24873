//! Reads a definitions file in JSON or YAML, and finds the lines of its entries for error messages.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use regex::{Captures, Regex};
use serde_json::Value;
use warren_definitions::routing_tests;
use warren_definitions_syntax::Syntax;

use crate::failure::Failure;

/// The lists that describe and test a topology.
const LISTS: [&str; 5] = [
    "exchanges",
    "queues",
    "bindings",
    "policies",
    routing_tests::LIST,
];

/// A parsed definitions file.
pub struct DefinitionsFile {
    /// The file's path, or "standard input".
    pub name: String,
    /// The contents, which are an object.
    pub json: Value,
    /// The routing tests. [`Self::read`] moves them out of `json`, because a node would build the whole
    /// topology again to repeat them.
    pub tests: Vec<Value>,
    text: String,
    syntax: Syntax,
}

impl DefinitionsFile {
    /// Reads a file that describes a whole topology. An object that is missing by accident could be
    /// pruned, so signs of an incomplete file are errors.
    pub fn read(path: Option<&PathBuf>) -> Result<Self, Failure> {
        let mut file = Self::read_for_import(path)?.require_complete()?;
        if let Some(Value::Array(tests)) = file.json.get_mut(routing_tests::LIST) {
            file.tests = std::mem::take(tests);
        }
        Ok(file)
    }

    /// Reads a file, or standard input if `path` is absent or `-`.
    pub fn read_for_import(path: Option<&PathBuf>) -> Result<Self, Failure> {
        let (name, read) = match super::file_path(path) {
            Some(path) => (path.display().to_string(), warren_text::read_file(path)),
            None => ("standard input".to_owned(), warren_text::read_stdin()),
        };
        let text =
            read.map_err(|error| Failure::Input(format!("failed to read {name}: {error}")))?;
        Self::parse(name, text)
    }

    fn parse(name: String, text: String) -> Result<Self, Failure> {
        if text.trim().is_empty() {
            return Err(Failure::Data(format!("{name}, line 1: the file is empty")));
        }
        let syntax = Syntax::detect(Path::new(&name), &text);
        let text = syntax.without_empty_documents(text);
        let json = syntax
            .parse(&text)
            .map_err(|error| Failure::Data(format!("{name} {error}")))?;
        if !json.is_object() {
            return Err(Failure::Data(format!(
                "{name}, line 1: expected a JSON or YAML object with lists such as queues and bindings"
            )));
        }
        Ok(Self {
            name,
            json,
            tests: Vec::new(),
            text,
            syntax,
        })
    }

    fn require_complete(self) -> Result<Self, Failure> {
        let name = &self.name;
        self.syntax
            .check_unique_keys(&self.text)
            .map_err(|error| Failure::Data(format!("{name}: {error}")))?;
        let last = self.json.as_object().and_then(|all| all.iter().next_back());
        let reason = match last {
            None => "the file is empty".to_owned(),
            Some((list, Value::Null)) if self.syntax == Syntax::Yaml => {
                format!(
                    "the file ends before the entries of {list}; write `{list}: []` if there are none"
                )
            }
            Some(_) => return self.require_lists(),
        };
        let line = self.text.trim_end().lines().count();
        Err(Failure::Data(format!("{name}, line {line}: {reason}")))
    }

    fn require_lists(self) -> Result<Self, Failure> {
        let is_malformed =
            |list: &&str| self.json.get(*list).is_some_and(|value| !value.is_array());
        let Some(list) = LISTS.into_iter().find(is_malformed) else {
            return Ok(self);
        };
        let line = self.syntax.value_line(&self.text, list).unwrap_or(1);
        Err(Failure::Data(format!(
            "{}, line {line}: {list} must be a list; write [] if it is empty",
            self.name
        )))
    }

    /// Adds the line to each entry that a refusal names, as in `queues[3]`.
    pub fn locate(&self, failure: Failure) -> Failure {
        if let Failure::Data(text) = &failure {
            return Failure::Data(self.with_lines(text));
        }
        failure
    }

    /// Adds the line to each entry that `message` names.
    pub fn with_lines(&self, message: &str) -> String {
        let Ok(label) = Regex::new(r"(?m)(?:^| )([a-z_]+)\[([0-9]+)\]") else {
            return message.to_owned();
        };
        let mut lines = HashMap::new();
        let located = label.replace_all(message, |found: &Captures<'_>| {
            let list = &found[1];
            let lines = lines
                .entry(list.to_owned())
                .or_insert_with(|| match self.json.get(list) {
                    Some(_) => self
                        .syntax
                        .entry_lines(&self.text, list)
                        .unwrap_or_default(),
                    None => Vec::new(),
                });
            match found[2]
                .parse()
                .ok()
                .and_then(|position: usize| lines.get(position))
            {
                Some(line) => format!("{} at line {line}", &found[0]),
                None => found[0].to_owned(),
            }
        });
        located.into_owned()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use serde_json::json;

    fn read(text: &str) -> Result<DefinitionsFile, Failure> {
        DefinitionsFile::parse("shop".into(), text.into())?.require_complete()
    }

    #[test]
    fn yaml_keeps_names_that_resemble_other_types() {
        let text = "---\r\n# Source: empty.yaml\r\n---\r\nqueues:\r\n- &first {name: no, durable: yes} # Norway\r\n- <<: *first\r\n  name: 007\r\n---\r\n";
        let queues = json!([{"name": "no", "durable": true}, {"name": "007", "durable": true}]);
        assert_eq!(read(text).unwrap().json, json!({"queues": queues}));
    }

    #[test]
    fn incomplete_file_is_refused_with_its_line() {
        for (text, line) in [
            (" \n", 1),
            ("{}", 1),
            ("{\"queues\": [],\n\"bindings\": {}}", 2),
            ("bindings: []\nqueues:\n  name: a", 3),
            ("queues: []\npolicies:\nbindings: []", 2),
            ("# nothing\n", 1),
            ("{\"queues\": [\n{\"name\": \"a\"},\n{\"na", 3),
            ("{\"queues\": [],\n\"queues\": []}", 2),
            ("queues: []\nqueues: []", 2),
            ("queues: []\nbindings:\n", 2),
            ("queues:\n- {name: a}\n- {name: b", 3),
            ("queues: []\n---\nbindings: []", 3),
        ] {
            let error = read(text).err().unwrap().to_string();
            assert!(error.contains(&format!("line {line}")), "{text}: {error}");
        }
    }

    #[test]
    fn unquoted_topic_pattern_gets_a_remedy() {
        let error = read("bindings:\n- routing_key: *.paid").err().unwrap();
        assert!(error.to_string().contains("quote a value"), "{error}");
    }

    #[test]
    fn refusal_gets_the_lines_of_its_entries() {
        for text in [
            "{\"v\": 1, \"queues\":\n[\n{\"name\":\n\"a\"},\n{\"name\": \"b\"}]}",
            "v: 1\nqueues:\n- name: a\n\n- name: b",
        ] {
            assert_eq!(
                read(text)
                    .unwrap()
                    .with_lines("queues[1]: bad; queues[0] ('queues[1]'), users[0]"),
                "queues[1] at line 5: bad; queues[0] at line 3 ('queues[1]'), users[0]"
            );
        }
    }
}
