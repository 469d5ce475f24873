//! Examines and edits the definition of a queue. Fields that are not edited keep their exact text.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde::de::Error as _;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Error, Result};
use warren_definitions::QueueLifetime;
use warren_model::queue_settings::RESTORED_COPY;

const TYPE: &str = "x-queue-type";
/// The field with the AMQP encoding of the arguments, if JSON cannot represent them.
const EXACT_ARGUMENTS: &str = "arguments_table";
const PREVIOUS_ARGUMENTS: &str = "previous_arguments_table";
/// The arguments by which a queue removes or forwards messages on its own.
const REMOVING_ARGUMENTS: [&str; 11] = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-delivery-limit",
    "x-expires",
    "x-expiry",
    "x-max-age",
    "x-max-length",
    "x-max-length-bytes",
    "x-message-ttl",
    "x-overflow",
];

type Fields = BTreeMap<String, Box<RawValue>>;

pub(super) struct QueueRow {
    fields: Fields,
    arguments: Fields,
}

impl QueueRow {
    pub(super) fn parse(row: &RawValue) -> Result<Self> {
        let fields: Fields = serde_json::from_str(row.get())?;
        let arguments =
            serde_json::from_str(fields.get("arguments").map_or("{}", |text| text.get()))?;
        Ok(Self { fields, arguments })
    }

    /// Whether the queue is meant to last only as long as its subscriber.
    pub(super) fn is_temporary(&self) -> bool {
        let text = |field| self.fields.get(field).map_or("", |text| text.get());
        let lifetime = QueueLifetime {
            is_durable: text("durable") != "false",
            is_exclusive: false,
            is_auto_delete: text("auto_delete") == "true",
            is_server_named: text("name").starts_with("\"amq.gen-"),
            expires: self.arguments.contains_key("x-expires"),
            // A persistent session outlasts its connection, so its client expects to resume it.
            is_subscription: false,
        };
        lifetime.belongs_to_client()
    }

    pub(super) fn rename(&mut self, name: &str) -> Result<()> {
        set(&mut self.fields, "name", name)
    }

    /// Makes it a queue that keeps its messages until someone takes them.
    pub(super) fn make_inert(&mut self) -> Result<()> {
        self.fields.remove(EXACT_ARGUMENTS);
        self.fields.remove(PREVIOUS_ARGUMENTS);
        self.arguments
            .retain(|name, _| !REMOVING_ARGUMENTS.contains(&name.as_str()));
        set(&mut self.fields, "auto_delete", false)?;
        set(&mut self.arguments, RESTORED_COPY.0, RESTORED_COPY.1)
    }

    /// Keeps a default type from applying. In a backup, a queue without a type is classic.
    pub(super) fn make_type_explicit(&mut self) -> Result<()> {
        if self.arguments.contains_key(TYPE) {
            return Ok(());
        }
        if let Some(exact) = self.fields.get(EXACT_ARGUMENTS) {
            let text: String = serde_json::from_str(exact.get())?;
            let mut entries = STANDARD.decode(text).map_err(Error::custom)?;
            entries.extend(b"\x0cx-queue-typeS\0\0\0\x07classic");
            set(&mut self.fields, EXACT_ARGUMENTS, STANDARD.encode(entries))?;
        }
        set(&mut self.arguments, TYPE, "classic")
    }

    pub(super) fn into_json(mut self) -> Result<Box<RawValue>> {
        set(&mut self.fields, "arguments", &self.arguments)?;
        to_raw_value(&self.fields)
    }
}

fn set(fields: &mut Fields, name: &str, value: impl Serialize) -> Result<()> {
    fields.insert(name.to_owned(), to_raw_value(&value)?);
    Ok(())
}
