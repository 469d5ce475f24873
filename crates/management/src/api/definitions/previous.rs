//! Carries the previous arguments of updated queues and exchanges through a backup. Applications
//! that still declare them would otherwise be refused after a restore.

use crate::error::Error;
use crate::server::extract::JsonBody;
use crate::server::listing::FieldSink;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::collections::BTreeMap;
use warren_model::Definition;
use warren_model::command::Destination;
use warren_model::update::ArgumentUpdate;
use warren_routing::Table;

/// The field that holds their AMQP encoding, in base64.
const FIELD: &str = "previous_arguments_table";

/// Adds an object's previous arguments to its row, if it has any.
pub(super) fn put_field(
    table: &Table,
    vhost: &str,
    object: &Destination,
    fields: &mut impl FieldSink,
) {
    if let Some(arguments) = table.previous_arguments(vhost, object) {
        fields.put(FIELD, || STANDARD.encode(arguments));
    }
}

/// The previous arguments in an import, by virtual host and object.
pub(super) struct PreviousArguments(BTreeMap<(String, Destination), Vec<u8>>);

impl PreviousArguments {
    /// `vhost` is the virtual host into which the whole file is imported, if there is one.
    pub(super) fn parse(file: &JsonBody, vhost: Option<&str>) -> Result<Self, Error> {
        let mut found = BTreeMap::new();
        for list in ["queues", "exchanges"] {
            let rows = file
                .0
                .get(list)
                .and_then(Value::as_array)
                .into_iter()
                .flatten();
            for (position, row) in rows.enumerate().filter(|(_, row)| !row[FIELD].is_null()) {
                let arguments = row[FIELD]
                    .as_str()
                    .and_then(|text| STANDARD.decode(text).ok())
                    .filter(|raw| warren_amqp091::Table::parse(raw).is_ok())
                    .ok_or_else(|| {
                        Error::bad_request(format!(
                            "{list}[{position}]: {FIELD} is not a field table in base64"
                        ))
                    })?;
                let name = row["name"].as_str().unwrap_or_default().to_owned();
                let object = match list {
                    "queues" => Destination::Queue(name),
                    _ => Destination::Exchange(name),
                };
                let vhost = vhost.or(row["vhost"].as_str()).unwrap_or_default();
                found.insert((vhost.to_owned(), object), arguments);
            }
        }
        Ok(Self(found))
    }

    /// Repeats the last update of each object that the import creates. Existing objects stay as they are.
    pub(super) fn append_to(mut self, table: &Table, definitions: &mut Vec<Definition>) {
        if self.0.is_empty() {
            return;
        }
        let updates = Vec::from_iter(
            definitions
                .iter()
                .filter_map(|definition| self.take(table, definition)),
        );
        definitions.extend(updates.into_iter().map(Box::new).map(Definition::Arguments));
    }

    fn take(&mut self, table: &Table, definition: &Definition) -> Option<ArgumentUpdate> {
        let (vhost, target, arguments) = if let Definition::Queue(new) = definition
            && table.queue(&new.vhost, &new.name).is_none()
        {
            (
                &new.vhost,
                Destination::Queue(new.name.clone()),
                &new.arguments,
            )
        } else if let Definition::Exchange(new) = definition
            && table.exchange(&new.vhost, &new.name).is_none()
        {
            (
                &new.vhost,
                Destination::Exchange(new.name.clone()),
                &new.arguments,
            )
        } else {
            return None;
        };
        let ((vhost, target), expected) = self.0.remove_entry(&(vhost.clone(), target))?;
        Some(ArgumentUpdate {
            vhost,
            target,
            expected,
            arguments: arguments.clone(),
        })
    }
}
