//! The options with which `message peek`, `move`, `return` and `delete` select ready messages.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use serde_json::{Map, Value, json};

use crate::commands::{Context, arguments};
use crate::failure::Failure;
use crate::units;

/// The conditions on a message.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct MessageSelection {
    /// Select only messages with this message-id property.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    message_id: Option<String>,
    /// Select only messages with this correlation-id property.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    correlation_id: Option<String>,
    /// Select only messages with this header or application property; may be repeated.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<(String, Value)>,
    /// Select only messages with exactly this routing key.
    #[arg(long, visible_alias = "routing-key")]
    key: Option<String>,
    /// Select only messages whose body contains TEXT; case-sensitive.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    body_contains: Option<String>,
    /// Select only messages that entered this queue at least DURATION ago.
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    older_than: Option<Duration>,
    /// Select only messages that entered this queue at most DURATION ago.
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    newer_than: Option<Duration>,
    /// Select the one message that `message peek` shows with this id.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    id: Option<String>,
}

impl MessageSelection {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Says that `--key` is not a pattern if it looks like one, as the `--key` of `trace` is.
    pub(super) fn mention_wildcards(&self, context: &Context) {
        let mut words = self.key.iter().flat_map(|key| key.split('.'));
        if words.any(|word| matches!(word, "*" | "#")) {
            context
                .print_status("--key selects exactly this routing key; * and # are not wildcards");
        }
    }

    /// Adds the conditions to a request body.
    pub(super) fn add_to(&self, mut body: Value) -> Result<Value, Failure> {
        let mut headers = Map::new();
        for (name, value) in &self.headers {
            if headers.insert(name.clone(), value.clone()).is_some() {
                return Err(Failure::Usage(format!(
                    "--header names '{name}' twice; run the command once for each value"
                )));
            }
        }
        let ms = |age: Option<Duration>| json!(age.as_ref().map(Duration::as_millis));
        for (name, value) in [
            ("id", json!(self.id)),
            ("message_id", json!(self.message_id)),
            ("correlation_id", json!(self.correlation_id)),
            ("routing_key", json!(self.key)),
            ("headers", Value::Object(headers)),
            ("body_contains", json!(self.body_contains)),
            ("min_age_ms", ms(self.older_than)),
            ("max_age_ms", ms(self.newer_than)),
        ] {
            if !value.is_null() {
                body[name] = value;
            }
        }
        Ok(body)
    }
}

/// Like [`arguments::pair`], but keeps a number as text if JSON would change its spelling. Otherwise
/// `version=1.10` would select the messages of version 1.1.
fn header(text: &str) -> Result<(String, Value), String> {
    let (name, value) = arguments::pair(text)?;
    let (typed, spelled) = (&text[name.len() + 1..], value.to_string());
    if value.is_number() && spelled != typed {
        return Ok((name, typed.into()));
    }
    Ok((name, value))
}
