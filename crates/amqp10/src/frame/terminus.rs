//! The two ends of a link (part 3, section 3.5).

use super::composite::composite;
use super::field::Field;
use super::{DeliveryState, Symbols};
use crate::encode::Encoder;
use crate::value::{DecodeError, Elements, Value};

composite! {
    /// The terminus from which a link's messages come.
    pub struct Source<'a>(0x28, "source") {
        /// The address of the node.
        Optional address: Option<&'a str>,
        /// The state that survives a restart: 0 none, 1 configuration, 2 also unsettled deliveries.
        Optional durable: u32,
        /// The event that starts `timeout`, by default `session-end`. Any symbol is accepted.
        Optional expiry_policy: Option<&'a str> as symbol,
        /// The number of seconds for which an expiring terminus is kept.
        Optional timeout: u32,
        /// Whether the node is created for this link.
        Optional dynamic: bool,
        /// A map that describes the node to create.
        Optional dynamic_node_properties: Elements<'a>,
        /// `move` or `copy`.
        Optional distribution_mode: Option<&'a str> as symbol,
        /// A map from symbols to described values, which select messages.
        Optional filter: Elements<'a>,
        /// The outcome of a delivery that is settled without one.
        Optional default_outcome: Option<DeliveryState<'a>>,
        /// The descriptors of the permitted outcomes.
        Optional outcomes: Symbols<'a>,
        /// The extensions that the terminus supports or requests.
        Optional capabilities: Symbols<'a>,
    }
}

composite! {
    /// The terminus to which a link's messages go.
    pub struct Target<'a>(0x29, "target") {
        /// The address of the node.
        Optional address: Option<&'a str>,
        /// The state that survives a restart: 0 none, 1 configuration, 2 also unsettled deliveries.
        Optional durable: u32,
        /// The event that starts `timeout`, by default `session-end`. Any symbol is accepted.
        Optional expiry_policy: Option<&'a str> as symbol,
        /// The number of seconds for which an expiring terminus is kept.
        Optional timeout: u32,
        /// Whether the node is created for this link.
        Optional dynamic: bool,
        /// A map that describes the node to create.
        Optional dynamic_node_properties: Elements<'a>,
        /// The extensions that the terminus supports or requests.
        Optional capabilities: Symbols<'a>,
    }
}

composite! {
    /// The target of a link that controls transactions.
    pub struct Coordinator<'a>(0x30, "coordinator") {
        /// The extensions that the terminus supports or requests.
        Optional capabilities: Symbols<'a>,
    }
}

/// The `target` field of an attach.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum AttachTarget<'a> {
    /// A node that receives messages.
    Node(Target<'a>),
    /// A transaction coordinator.
    Coordinator(Coordinator<'a>),
}

impl<'a> Field<'a> for AttachTarget<'a> {
    fn read(value: Value<'a>) -> Result<Option<Self>, DecodeError> {
        Ok(match Target::read(value)? {
            Some(target) => Some(Self::Node(target)),
            None => Coordinator::read(value)?.map(Self::Coordinator),
        })
    }

    fn write(&self, encoder: &mut Encoder<'_>) {
        match self {
            Self::Node(target) => target.write(encoder),
            Self::Coordinator(coordinator) => coordinator.write(encoder),
        }
    }
}
