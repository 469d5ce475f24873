//! The three ways in which a management request names a binding: a body, a query and a location.

use super::body::Fields;
use super::error::RequestError;
use super::route::{Purpose, Scope};
use crate::address::{encode_segment, single_line, unescape};
use warren_amqp10::Value;
use warren_model::command::{Binding, Destination};
use warren_session_host::Action;

/// The names of a binding's source, destination queue, destination exchange, key and arguments.
type PartNames = [&'static str; 5];

const BODY_FIELDS: PartNames = [
    "source",
    "destination_queue",
    "destination_exchange",
    "binding_key",
    "arguments",
];
const PARAMETERS: PartNames = ["src", "dstq", "dste", "key", "args"];
/// The number of hexadecimal digits in the hash of a binding's arguments.
const HASH_DIGITS: usize = 32;

impl Scope<'_> {
    pub(super) fn bind(self, body: Value<'_>) -> Result<Action, RequestError> {
        let fields = Fields::parse(body, &BODY_FIELDS)?;
        let ends = self.binding(BODY_FIELDS, |name| fields.text(name))?;
        let arguments = fields.arguments()?;
        Ok(Action::Bind(Binding { arguments, ..ends }))
    }

    pub(super) fn list_bindings(self, query: &str) -> Result<(Action, Purpose), RequestError> {
        let query = query.replace('+', " ");
        let ends = self.binding(PARAMETERS, |name| parameter(&query, '&', name))?;
        Ok((
            Action::ListBindings(ends.clone()),
            Purpose::ListBindings(ends),
        ))
    }

    /// Handles the last segment of a [`location`].
    pub(super) fn unbind(self, segment: &str) -> Result<(Action, Purpose), RequestError> {
        let ends = self.binding(PARAMETERS, |name| parameter(segment, ';', name))?;
        let hash = parameter(segment, ';', "args")?.ok_or_else(|| missing("args"))?;
        if hash.is_empty() {
            return Ok((Action::Unbind(ends), Purpose::Change));
        }
        let list = Action::ListBindings(ends.clone());
        Ok((list, Purpose::FindBinding(ends, hash)))
    }

    /// Builds a binding without arguments from the parts that `get` finds.
    fn binding(
        self,
        [source, queue, exchange, key, _]: PartNames,
        get: impl Fn(&str) -> Result<Option<String>, RequestError>,
    ) -> Result<Binding, RequestError> {
        let destination = match (get(queue)?, get(exchange)?) {
            (Some(name), None) => Destination::Queue(single_line(name)?),
            (None, Some(name)) => Destination::Exchange(single_line(name)?),
            (None, None) | (Some(_), Some(_)) => {
                let text = format!("a binding needs either '{queue}' or '{exchange}'");
                return Err(RequestError::bad_request(text));
            }
        };
        Ok(Binding {
            vhost: self.vhost.to_owned(),
            source: single_line(get(source)?.ok_or_else(|| missing(source))?)?,
            destination,
            key: get(key)?.ok_or_else(|| missing(key))?.into_bytes(),
            arguments: Vec::new(),
            session: self.session,
        })
    }
}

/// Returns the path that deletes the binding between `ends` with these arguments.
pub(super) fn location(ends: &Binding, arguments: &[u8]) -> String {
    let (kind, destination) = match &ends.destination {
        Destination::Queue(name) => ("dstq", name),
        Destination::Exchange(name) => ("dste", name),
    };
    let [source, destination, key] =
        [ends.source.as_bytes(), destination.as_bytes(), &ends.key].map(encode_segment);
    let hash = hash_of(arguments);
    format!("/bindings/src={source};{kind}={destination};key={key};args={hash}")
}

/// Returns the action that removes the binding whose arguments are among `found` and have `hash`.
pub(super) fn unbind_by_hash(ends: Binding, found: Vec<Vec<u8>>, hash: &str) -> Action {
    match found.into_iter().find(|table| hash_of(table) == hash) {
        Some(arguments) => Action::Unbind(Binding { arguments, ..ends }),
        // Another node may not have applied the binding's removal yet.
        None => Action::Barrier,
    }
}

fn hash_of(arguments: &[u8]) -> String {
    if arguments.is_empty() {
        return String::new();
    }
    blake3::hash(arguments).to_hex()[..HASH_DIGITS].to_owned()
}

fn parameter(list: &str, separator: char, name: &str) -> Result<Option<String>, RequestError> {
    let mut pairs = list.split(separator).filter_map(|p| p.split_once('='));
    match pairs.find(|(key, _)| *key == name) {
        Some((_, value)) => Ok(Some(unescape(value.as_bytes())?.into_owned())),
        None => Ok(None),
    }
}

fn missing(part: &str) -> RequestError {
    RequestError::bad_request(format!("a binding needs '{part}'"))
}
