//! The two syntaxes of a definitions file. Both are parsed to the JSON that the API accepts.
//!
//! `warrenctl` and `warren --dev` share this crate, so a file means the same to both. It does no
//! I/O.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::path::Path;

use serde::de::{self, Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use serde_saphyr::{Options, Spanned, UserMessageFormatter};

/// Maximum YAML events and nodes, including those that aliases repeat. A binding has about 15.
const YAML_NODES_MAX: usize = 20_000_000;
/// Maximum bytes in all YAML scalars.
const YAML_TEXT_BYTES_MAX: usize = 512 << 20;

/// The syntax of a definitions file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// JSON, as RabbitMQ exports it.
    Json,
    /// YAML with the same structure.
    Yaml,
}

/// A syntax error, whose message follows the file's name.
#[derive(Debug, thiserror::Error)]
pub enum SyntaxError {
    /// The JSON parser's error.
    #[error("is not JSON: {0}")]
    Json(#[from] serde_json::Error),
    /// The YAML parser's error.
    #[error("is not YAML: {}", describe_yaml_error(.0))]
    Yaml(#[from] Box<serde_saphyr::Error>),
}

fn describe_yaml_error(error: &serde_saphyr::Error) -> String {
    let text = error.render_with_formatter(&UserMessageFormatter);
    // YAML reads a topic pattern such as `*.paid` as an alias.
    match matches!(error, serde_saphyr::Error::UnknownAnchor { .. }) {
        true => format!("{text}; quote a value that starts with *"),
        false => text,
    }
}

impl Syntax {
    /// Chooses the syntax by the file's extension, or else by its first character.
    pub fn detect(path: &Path, text: &str) -> Self {
        match path
            .extension()
            .unwrap_or_default()
            .to_ascii_lowercase()
            .to_str()
        {
            Some("yaml" | "yml") => Self::Yaml,
            Some("json") => Self::Json,
            _ if text.trim_start().starts_with(['{', '[']) => Self::Json,
            _ => Self::Yaml,
        }
    }

    /// Turns the empty documents with which a rendered template may start into comments. All lines
    /// keep their numbers.
    pub fn without_empty_documents(self, mut text: String) -> String {
        if self == Self::Yaml {
            let is_empty =
                |line: &&str| matches!(line.split('#').next().map(str::trim), Some("" | "---"));
            let len: usize = text
                .split_inclusive('\n')
                .take_while(is_empty)
                .map(str::len)
                .sum();
            let comments = text[..len].replace("---", "#");
            text.replace_range(..len, &comments);
            // Templates often end each document with the start of the next one.
            if text.trim_end().ends_with("\n---") {
                text.truncate(text.trim_end().len() - "---".len());
            }
        }
        text
    }

    /// Parses a file's text.
    pub fn parse(self, text: &str) -> Result<Value, SyntaxError> {
        if self == Self::Json {
            return Ok(serde_json::from_str(text)?);
        }
        let mut file =
            serde_saphyr::from_str_with_options(text, yaml_options()).map_err(Box::new)?;
        convert_flags(&mut file);
        Ok(file)
    }

    /// Refuses an object that has a key twice, of which parsing would keep only the last.
    pub fn check_unique_keys(self, text: &str) -> Result<(), serde_json::Error> {
        match self {
            Self::Json => serde_json::from_str(text).map(|UniqueKeys| ()),
            // The YAML parser has checked this.
            Self::Yaml => Ok(()),
        }
    }

    /// Returns the line at which the value of the top-level key `key` starts.
    pub fn value_line(self, text: &str, key: &str) -> Option<u64> {
        if self == Self::Yaml {
            let values: HashMap<String, Spanned<IgnoredAny>> =
                serde_saphyr::from_str_with_options(text, yaml_options()).ok()?;
            return Some(values.get(key)?.referenced.line());
        }
        let values: HashMap<String, &RawValue> = serde_json::from_str(text).ok()?;
        let start = values.get(key)?.get().as_ptr().addr() - text.as_ptr().addr();
        Some(text[..start].matches('\n').count() as u64 + 1)
    }

    /// Returns the line at which each entry of the top-level list `list` starts.
    pub fn entry_lines(self, text: &str, list: &str) -> Option<Vec<u64>> {
        if self == Self::Yaml {
            return serde_saphyr::with_deserializer_from_str_with_options(
                text,
                yaml_options(),
                |yaml| yaml.deserialize_map(YamlEntryLines(list)),
            )
            .ok();
        }
        let lists: HashMap<String, &RawValue> = serde_json::from_str(text).ok()?;
        let entries: Vec<&RawValue> = serde_json::from_str(lists.get(list)?.get()).ok()?;
        let (mut counted, mut line) = (0, 1);
        let lines = entries.iter().map(|entry| {
            let start = entry.get().as_ptr().addr() - text.as_ptr().addr();
            line += text[counted..start].matches('\n').count() as u64;
            counted = start;
            line
        });
        Some(lines.collect())
    }
}

fn yaml_options() -> Options {
    serde_saphyr::options! {
        // `no`, `007` and `1_000` are plausible routing keys and header values.
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        allow_numeric_underscores: false,
        reject_unsupported_tags: true,
        // The neighboring lines may hold passwords.
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_events: YAML_NODES_MAX,
            max_nodes: YAML_NODES_MAX,
            max_aliases: YAML_NODES_MAX,
            max_merge_keys: YAML_NODES_MAX,
            max_total_scalar_bytes: YAML_TEXT_BYTES_MAX,
            // All queues of a file may share one set of arguments.
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! {
            max_total_replayed_events: YAML_NODES_MAX / 4,
        },
    }
}

/// Accepts the booleans of YAML 1.1 in the fields that can only be booleans.
fn convert_flags(file: &mut Value) {
    for list in ["exchanges", "queues"] {
        let entries = file.get_mut(list).and_then(Value::as_array_mut);
        for entry in entries.into_iter().flatten() {
            for flag in ["durable", "auto_delete", "internal"] {
                match entry[flag].as_str().map(str::to_ascii_lowercase).as_deref() {
                    Some("yes" | "on" | "true") => entry[flag] = true.into(),
                    Some("no" | "off" | "false") => entry[flag] = false.into(),
                    Some(_) | None => {}
                }
            }
        }
    }
}

/// Finds the lines of the entries of the named list.
struct YamlEntryLines<'a>(&'a str);

impl<'de> Visitor<'de> for YamlEntryLines<'_> {
    type Value = Vec<u64>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("definitions")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut lists: A) -> Result<Vec<u64>, A::Error> {
        let mut entries: Vec<Spanned<IgnoredAny>> = Vec::new();
        while let Some(name) = lists.next_key::<String>()? {
            if name == self.0 {
                entries = lists.next_value()?;
            } else {
                lists.next_value::<IgnoredAny>()?;
            }
        }
        Ok(entries
            .iter()
            .map(|entry| entry.referenced.line())
            .collect())
    }
}

/// Any JSON value in which no object has a key twice.
struct UniqueKeys;

impl<'de> Deserialize<'de> for UniqueKeys {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_any(Self)
    }
}

macro_rules! accept_scalars {
    ($($visit:ident($($scalar:ty)?)),*) => {
        $(fn $visit<E>(self $(, _: $scalar)?) -> Result<Self, E> {
            Ok(self)
        })*
    };
}

impl<'de> Visitor<'de> for UniqueKeys {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    accept_scalars! {
        visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self, A::Error> {
        let mut keys = HashSet::<String>::new();
        while let Some(key) = fields.next_key()? {
            if let Some(key) = keys.replace(key) {
                return Err(de::Error::custom(format!("duplicate key '{key}'")));
            }
            fields.next_value::<Self>()?;
        }
        Ok(self)
    }
}
