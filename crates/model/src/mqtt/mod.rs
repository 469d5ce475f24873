//! The parts of MQTT that the routing table, the queues and the sessions share.
//!
//! A session consists of ordinary [`queues`], and a subscription is a binding whose key is the
//! translation of its filter; see [`topic`]. A message has the [`native`] part that restores it for
//! other MQTT clients.

pub mod native;
pub mod queues;
mod settings;
mod store;
pub mod topic;

pub use settings::MqttSettings;
pub use store::{CreateStore, Store, StoreLimits};

/// The quality of service of a message or a subscription.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Qos {
    /// QoS 0.
    #[default]
    AtMostOnce = 0,
    /// QoS 1.
    AtLeastOnce = 1,
    /// QoS 2.
    ExactlyOnce = 2,
}

impl Qos {
    /// Returns the level with this number.
    pub fn from_number(number: u8) -> Option<Self> {
        match number {
            0 => Some(Self::AtMostOnce),
            1 => Some(Self::AtLeastOnce),
            2 => Some(Self::ExactlyOnce),
            _ => None,
        }
    }
}
