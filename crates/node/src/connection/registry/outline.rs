//! [`ConnectionOutline`], which lets a list choose its page without waking a connection.

use super::{ConnectionInfo, RegistryEntry};
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering;
use warren_protocol::{Table, Value};

/// The names of a connection, and its number of channels.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectionOutline {
    /// See [`ConnectionInfo::number`].
    pub number: u64,
    /// See [`ConnectionInfo::name`].
    pub name: String,
    /// The client property `connection_name`.
    pub client_name: Option<String>,
    /// The open channels, if this is an AMQP 0-9-1 connection.
    pub channels: u64,
}

impl ConnectionInfo {
    pub(crate) fn outline(&self) -> ConnectionOutline {
        let properties = Table::parse(&self.client_properties).unwrap_or_default();
        let client_name = match properties.get("connection_name") {
            Some(Value::LongStr(name)) => Some(String::from_utf8_lossy(name).into_owned()),
            Some(_) | None => None,
        };
        ConnectionOutline {
            number: self.number,
            name: self.name.clone(),
            client_name,
            channels: self.live.as_ref().map_or(0, |live| live.channel_count),
        }
    }
}

impl RegistryEntry {
    pub(crate) fn outline(&self) -> ConnectionOutline {
        ConnectionOutline {
            channels: self.channels.load(Ordering::Relaxed),
            ..self.info.outline()
        }
    }
}
