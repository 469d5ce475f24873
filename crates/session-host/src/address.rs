//! The addresses that are STOMP's destinations and version 1 of RabbitMQ's AMQP 1.0 addresses, and
//! the declarations that they imply.
//!
//! Only `%2F` is decoded. Every name and key has at most [`NAME_MAX`] bytes, as AMQP 0-9-1 requires.

use crate::{Action, Operation, QueueDeclaration};
use std::borrow::Cow;
use warren_model::command::{Binding, Destination};

/// Maximum length in bytes of a name or routing key.
pub const NAME_MAX: usize = 255;

/// The queue or exchange that an address names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Address<'a> {
    /// `/amq/queue/NAME`: a queue that is never declared.
    Queue(Cow<'a, str>),
    /// `/queue/NAME` or `NAME`: a queue that is declared on use.
    DeclaredQueue(Cow<'a, str>),
    /// `/exchange/NAME/KEY`, `/exchange/NAME`, or `/queue` for the default exchange.
    Exchange {
        /// The exchange's name.
        name: Cow<'a, str>,
        /// The routing key or binding key.
        key: Option<Cow<'a, str>>,
    },
    /// `/topic/KEY`: a key on the protocol's topic exchange.
    Topic(Cow<'a, str>),
}

/// The reason why an address is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AddressError {
    /// The address has none of the formats, or an empty segment.
    UnknownFormat,
    /// A name or key exceeds [`NAME_MAX`].
    TooLong,
    /// The name of a queue to declare has a line break. AMQP 0-9-1 removes those from names, so it
    /// could not delete the queue.
    LineBreak,
}

impl<'a> Address<'a> {
    /// Parses an address. It allocates only for escapes.
    ///
    /// # Errors
    /// Fails if the address is invalid.
    pub fn parse(address: &'a str) -> Result<Self, AddressError> {
        let mut segments = address.split('/');
        let segments: [Option<&str>; 5] = std::array::from_fn(|_| segments.next());
        let exchange = |name, key| Self::Exchange { name, key };
        Ok(match segments {
            [Some(queue), None, ..] | [Some(""), Some("queue"), Some(queue), None, _] => {
                if queue.contains(['\r', '\n']) {
                    return Err(AddressError::LineBreak);
                }
                Self::DeclaredQueue(Self::decode(queue)?)
            }
            [Some(""), Some("amq"), Some("queue"), Some(queue), None] => {
                Self::Queue(Self::decode(queue)?)
            }
            [Some(""), Some("queue"), None, ..] => exchange(Cow::Borrowed(""), None),
            [
                Some(""),
                Some("exchange"),
                Some(name),
                None | Some(""),
                None,
            ] => exchange(Self::decode(name)?, None),
            [Some(""), Some("exchange"), Some(name), Some(key), None] => {
                exchange(Self::decode(name)?, Some(Self::decode(key)?))
            }
            [Some(""), Some("topic"), Some(key), None, _] => Self::Topic(Self::decode(key)?),
            _ => return Err(AddressError::UnknownFormat),
        })
    }

    /// Decodes one segment of an address.
    ///
    /// # Errors
    /// Fails if the segment is empty or too long.
    pub fn decode(segment: &'a str) -> Result<Cow<'a, str>, AddressError> {
        let name = match segment.contains("%2F") {
            true => Cow::Owned(segment.replace("%2F", "/")),
            false => Cow::Borrowed(segment),
        };
        match name.len() {
            0 => Err(AddressError::UnknownFormat),
            1..=NAME_MAX => Ok(name),
            _ => Err(AddressError::TooLong),
        }
    }
}

impl QueueDeclaration {
    /// Returns the actions that declare this queue and bind it to `exchange`. A missing exchange
    /// leaves no queue behind.
    pub fn bound_to(self: Box<Self>, exchange: String, key: String) -> [Action; 3] {
        let binding = Binding {
            vhost: self.command.vhost.clone(),
            source: exchange.clone(),
            destination: Destination::Queue(self.command.name.clone()),
            key: key.into_bytes(),
            arguments: Vec::new(),
            session: self.command.session,
        };
        [
            Action::FindExchange(exchange),
            Action::DeclareQueue(self),
            Action::Bind(binding),
        ]
    }
}

impl Operation {
    /// Runs `setup`, and completes with the description of a queue from which the session may
    /// consume. The permission is checked first, so that a refusal neither reveals nor leaves a queue.
    pub fn before_consuming(queue: &str, setup: impl IntoIterator<Item = Action>) -> Self {
        let first = [Action::CheckRead(queue.to_owned())].into_iter();
        let last = [Action::CheckConsume(queue.to_owned())];
        Self::new(first.chain(setup).chain(last))
    }
}
