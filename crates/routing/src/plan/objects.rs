//! Copies the table's objects as definitions, and compares definitions.
//!
//! A file cannot express the width of a number or the order of a table, in which clients differ. The
//! comparisons ignore both, or a client's declaration would count as drift.

use crate::changes::proposed;
use crate::record::{self, BindingKey, put_sized};
use crate::{BindingCopy, Table, arguments};
use warren_amqp091::{Table as FieldTable, TableBuilder, Value};
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination};
use warren_model::{Definition, SessionId};

impl Table {
    /// Returns the definition of a queue or an exchange.
    pub(super) fn end_definition(&self, vhost: &str, end: &Destination) -> Option<Definition> {
        let vhost = self.find_vhost(vhost)?;
        Some(match end {
            Destination::Queue(name) => {
                let slot = self.find_queue(vhost, name.as_bytes())?;
                Definition::Queue(self.queue_declaration(slot, &self.queues[slot].arguments))
            }
            Destination::Exchange(name) => {
                let slot = self.find_exchange(vhost, name.as_bytes())?;
                Definition::Exchange(
                    self.exchange_declaration(slot, &self.exchanges[slot].arguments),
                )
            }
        })
    }
}

impl From<&BindingCopy> for Binding {
    fn from(copy: &BindingCopy) -> Self {
        Self {
            vhost: copy.vhost.to_string(),
            source: copy.source.to_string(),
            destination: match copy.to_exchange {
                true => Destination::Exchange(copy.destination.to_string()),
                false => Destination::Queue(copy.destination.to_string()),
            },
            key: copy.key.to_vec(),
            arguments: copy.arguments.to_vec(),
            session: SessionId::default(),
        }
    }
}

/// Returns the key and the value of a definition's record. The value of an update has the arguments
/// before and after it.
pub(super) fn to_record(definition: &Definition) -> (Vec<u8>, Vec<u8>) {
    let Definition::Arguments(update) = definition else {
        return proposed::to_record(definition).unwrap_or_default();
    };
    // This stands for the other fields of the record, whose size counts too.
    let mut value = vec![0; 64];
    put_sized(&mut value, &update.expected);
    put_sized(&mut value, &update.arguments);
    let key = match &update.target {
        Destination::Queue(name) => record::queue_key(&update.vhost, name),
        Destination::Exchange(name) => record::exchange_key(&update.vhost, name),
    };
    (key, value)
}

/// Returns the record key of an object, in a form that equivalent bindings share.
pub(super) fn comparable_key(definition: &Definition) -> Vec<u8> {
    if let Definition::Binding(binding) = definition {
        return binding_key(binding);
    }
    to_record(definition).0
}

/// Like [`comparable_key`], for an existing binding.
pub(super) fn key_of_copy(copy: &BindingCopy) -> Vec<u8> {
    record::binding_key(&BindingKey {
        vhost: (&*copy.vhost).into(),
        source: (&*copy.source).into(),
        to_exchange: copy.to_exchange,
        destination: (&*copy.destination).into(),
        key: (&*copy.key).into(),
        arguments: comparable(FieldTable::parse(&copy.arguments).unwrap_or_default()).into(),
    })
}

fn binding_key(binding: &Binding) -> Vec<u8> {
    let (Destination::Queue(name) | Destination::Exchange(name)) = &binding.destination;
    record::binding_key(&BindingKey {
        vhost: binding.vhost.as_str().into(),
        source: binding.source.as_str().into(),
        to_exchange: matches!(binding.destination, Destination::Exchange(_)),
        destination: name.as_str().into(),
        key: binding.key.as_slice().into(),
        arguments: comparable(FieldTable::parse(&binding.arguments).unwrap_or_default()).into(),
    })
}

pub(super) fn is_equivalent(a: &Definition, b: &Definition) -> bool {
    map_arguments(a, comparable) == map_arguments(b, comparable)
}

/// Returns a copy of a definition whose arguments are sorted by name.
pub(super) fn sorted(definition: &Definition) -> Definition {
    map_arguments(definition, arguments::canonical)
}

fn map_arguments(definition: &Definition, map: fn(FieldTable<'_>) -> Vec<u8>) -> Definition {
    let mut copy = definition.clone();
    if let Definition::Exchange(DeclareExchange { arguments, .. })
    | Definition::Queue(DeclareQueue { arguments, .. })
    | Definition::Binding(Binding { arguments, .. })
    | Definition::Policy(warren_model::command::Policy {
        definition: arguments,
        ..
    }) = &mut copy
        && let Ok(table) = FieldTable::parse(arguments)
    {
        *arguments = map(table);
    }
    copy
}

/// Sorts a table and widens its numbers.
fn comparable(table: FieldTable<'_>) -> Vec<u8> {
    let mut entries: Vec<_> = table.iter().collect();
    entries.sort_by(|(a, _), (b, _)| a.as_bytes().cmp(b.as_bytes()));
    let mut builder = TableBuilder::new();
    for (key, value) in entries {
        put_widened(&mut builder, key.as_bytes(), &value);
    }
    builder.into_bytes()
}

/// Writes a value. An array or a table becomes its length, in a type that no widened number has,
/// followed by its items.
fn put_widened(builder: &mut TableBuilder, key: &[u8], value: &Value<'_>) {
    if let Value::Array(items) = value {
        builder.put_value(key, &Value::U32(items.iter().count() as u32));
        items
            .iter()
            .for_each(|item| put_widened(builder, b"", &item));
    } else if let Value::Table(table) = value {
        builder.put_value(key, &Value::L64(table.iter().map(|_| 1).sum()));
        table
            .iter()
            .for_each(|(name, item)| put_widened(builder, name.as_bytes(), &item));
    } else {
        let integer = value.as_integer().and_then(|n| i64::try_from(n).ok());
        let widened = integer
            .map(Value::I64)
            .or_else(|| arguments::as_float(value).map(Value::F64));
        builder.put_value(key, widened.as_ref().unwrap_or(value));
    }
}
