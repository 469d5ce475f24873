//! Reads `definitions.json` one row at a time, and selects the rows of a virtual host or a queue.
//!
//! Rows stay text, because parsing and printing could change a floating-point argument.

use crate::frame::{MissingQueue, QueueInfo, QueueKind, SelectedKind};
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use std::collections::BTreeSet;
use std::fmt;
use std::io::{BufReader, Read};

/// A list of the definitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum List {
    /// Users.
    Users,
    /// Virtual hosts.
    Vhosts,
    /// Permissions.
    Permissions,
    /// Topic permissions.
    TopicPermissions,
    /// Global parameters.
    GlobalParameters,
    /// Parameters, including operator policies, limits, shovels and upstreams.
    Parameters,
    /// Policies.
    Policies,
    /// Exchanges.
    Exchanges,
    /// Queues and streams.
    Queues,
    /// Bindings.
    Bindings,
}

/// One definition, with the fields that identify it. A field that it lacks is empty.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Row {
    /// The whole definition.
    #[serde(skip)]
    pub json: Box<RawValue>,
    /// The object's name.
    pub name: String,
    /// The virtual host that contains the object.
    pub vhost: String,
    /// The user of a permission.
    pub user: String,
    /// The component of a parameter.
    pub component: String,
    /// Set if a shovel or upstream has stored progress.
    pub progress: Option<IgnoredAny>,
    /// The exchange that a binding routes from.
    pub source: String,
    /// The queue or exchange that a binding routes to.
    pub destination: String,
    /// The kind of that destination: `queue` or `exchange`.
    pub destination_type: String,
}

/// The part of a cluster that a backup or a restore covers. The default is all of it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Scope {
    /// Only this virtual host, without users and global parameters.
    pub vhost: Option<String>,
    /// Only this queue of that virtual host, with its bindings and their exchanges.
    pub queue: Option<String>,
}

impl Scope {
    /// Whether the messages of `queue` are in the scope.
    pub fn has_queue(&self, queue: &QueueInfo) -> bool {
        let has_name = matches!(queue.kind, QueueKind::Queue | QueueKind::Stream(_));
        self.selects(&queue.vhost, has_name.then_some(&queue.name))
    }

    /// Whether a queue that a backup lacks is in the scope.
    pub fn has_missing(&self, queue: &MissingQueue) -> bool {
        let has_name = matches!(queue.kind, SelectedKind::Queue | SelectedKind::Stream);
        self.selects(&queue.vhost, has_name.then_some(&queue.name))
    }

    fn selects(&self, vhost: &str, queue: Option<&String>) -> bool {
        self.vhost.as_ref().is_none_or(|only| only == vhost)
            && self.queue.as_ref().is_none_or(|only| Some(only) == queue)
    }

    /// Returns a document with only those of `definitions` that are in the scope.
    pub fn narrow(&self, definitions: Vec<u8>) -> serde_json::Result<Vec<u8>> {
        if self.vhost.is_none() {
            return Ok(definitions);
        }
        // The version marks an export, whose arguments an import does not translate.
        let (mut text, mut open_list) = (br#"{"rabbit_version":"","users":["#.to_vec(), None);
        let read = |visit: RowSink<'_, serde_json::Error>| read_rows(&definitions[..], visit)?;
        self.select(read, &mut |list, row| {
            match open_list.replace(list) == Some(list) {
                true => text.push(b','),
                false => text.extend(format!("],{}:[", serde_json::json!(list)).bytes()),
            }
            text.extend(row.json.get().bytes());
            Ok(())
        })?;
        text.extend(b"]}");
        Ok(text)
    }

    /// Passes the rows in the scope to `visit`. `read` makes one pass over all rows.
    pub(crate) fn select<E>(
        &self,
        read: impl Fn(RowSink<'_, E>) -> Result<(), E>,
        visit: RowSink<'_, E>,
    ) -> Result<(), E> {
        let mut sources = BTreeSet::new();
        if self.queue.is_some() {
            read(&mut |list, row| {
                if list == List::Bindings && self.has_row(list, &row, &sources) {
                    sources.insert(row.source);
                }
                Ok(())
            })?;
        }
        read(&mut |list, row| match self.has_row(list, &row, &sources) {
            true => visit(list, row),
            false => Ok(()),
        })
    }

    /// `sources` are the exchanges that the selected queue is bound to.
    fn has_row(&self, list: List, row: &Row, sources: &BTreeSet<String>) -> bool {
        let Some(vhost) = &self.vhost else {
            return true;
        };
        match (list, &self.queue) {
            (List::Users | List::GlobalParameters, _) => false,
            (List::Vhosts, _) => row.name == *vhost,
            _ if row.vhost != *vhost => false,
            (_, None) => true,
            (List::Queues, Some(queue)) => row.name == *queue,
            (List::Bindings, Some(queue)) => {
                row.destination == *queue && row.destination_type == "queue"
            }
            (List::Exchanges, Some(_)) => sources.contains(&row.name),
            (
                List::Permissions | List::TopicPermissions | List::Parameters | List::Policies,
                Some(_),
            ) => false,
        }
    }
}

pub(crate) type RowSink<'a, E> = &'a mut dyn FnMut(List, Row) -> Result<(), E>;

/// Passes each row of a document to `visit`. The inner result is the first error of `visit`.
pub(crate) fn read_rows<E>(
    input: impl Read,
    visit: RowSink<'_, E>,
) -> serde_json::Result<Result<(), E>> {
    let mut visited = Ok(());
    let mut parser = serde_json::Deserializer::from_reader(BufReader::new(input));
    let parsed = parser.deserialize_map(DocumentVisitor(&mut |list, row| {
        visit(list, row).map_err(|error| visited = Err(error))
    }));
    if visited.is_ok() {
        parsed?;
        parser.end()?;
    }
    Ok(visited)
}

struct DocumentVisitor<'a>(RowSink<'a, ()>);

impl<'de> Visitor<'de> for DocumentVisitor<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object with lists of definitions")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = fields.next_key::<serde_json::Value>()? {
            if let Ok(list) = List::deserialize(name) {
                fields.next_value_seed(ListVisitor(list, self.0))?;
            } else {
                fields.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }
}

struct ListVisitor<'a>(List, RowSink<'a, ()>);

impl<'de> DeserializeSeed<'de> for ListVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for ListVisitor<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list of definitions")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut rows: A) -> Result<(), A::Error> {
        while let Some(json) = rows.next_element::<Box<RawValue>>()? {
            let names: Row = serde_json::from_str(json.get()).map_err(de::Error::custom)?;
            (self.1)(self.0, Row { json, ..names }).map_err(|()| de::Error::custom("stopped"))?;
        }
        Ok(())
    }
}
