//! [`ConnectionOutline`], which is what the registry knows without waking a connection.

use super::{ConnectionInfo, Registry, RegistryEntry};
use serde::{Deserialize, Serialize};
use warren_amqp091::{Table, Value};
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::stats::connection::ConsumerInfo;
use warren_node_core::stats::protocol::ClientProtocol;

/// Larger arguments are omitted, because a stream subscription's filter values can take 64 KiB.
const ARGUMENT_BYTES_MAX: usize = 1024;

/// The names of a connection and of its objects, without statistics.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectionOutline {
    /// See [`ConnectionInfo::number`].
    pub number: u64,
    /// See [`ConnectionInfo::name`].
    pub name: String,
    /// The client property `connection_name`, or an MQTT client's id.
    pub client_name: Option<String>,
    /// User.
    pub user: String,
    /// Virtual host.
    pub vhost: String,
    /// The protocol.
    pub protocol: ClientProtocol,
    /// The open channels, if requested.
    pub channel_numbers: Vec<u16>,
    /// The consumers, if requested.
    pub consumers: Vec<ConsumerOutline>,
    /// The id and stream of each stream protocol publisher, if consumers were requested.
    pub publishers: Vec<(u32, String)>,
}

/// The fields of a [`ConsumerInfo`] that identify a consumer, and its fixed options.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerOutline {
    /// See [`ConsumerInfo::number`].
    pub number: Option<u32>,
    /// See [`ConsumerInfo::channel`].
    pub channel: u16,
    /// Consumer tag.
    pub tag: String,
    /// Queue id.
    pub queue: u64,
    /// Whether the consumer acknowledges messages.
    pub acks: bool,
    /// See [`ConsumerInfo::arguments`].
    pub arguments: Vec<u8>,
}

impl From<&ConsumerInfo> for ConsumerOutline {
    fn from(info: &ConsumerInfo) -> Self {
        Self {
            number: info.number,
            channel: info.channel,
            tag: info.tag.clone(),
            queue: info.queue,
            acks: info.acks,
            arguments: match info.arguments.len() <= ARGUMENT_BYTES_MAX {
                true => info.arguments.clone(),
                false => Vec::new(),
            },
        }
    }
}

impl ConnectionInfo {
    /// Returns the protocol's name in the HTTP API, such as `AMQP 0-9-1` or `Web MQTT 5-0`.
    pub fn protocol_name(&self) -> &str {
        self.protocol_version
            .as_deref()
            .unwrap_or(self.protocol.name())
    }

    /// Returns the client property `connection_name`, or an MQTT client's id, shortened to the length
    /// of other names.
    pub fn client_name(&self) -> Option<String> {
        let name = self.full_client_name()?;
        Some(name[..name.floor_char_boundary(u8::MAX.into())].to_owned())
    }

    fn full_client_name(&self) -> Option<String> {
        let properties = Table::parse(&self.client_properties).unwrap_or_default();
        let key = match self.protocol == ClientProtocol::Mqtt {
            true => "client_id",
            false => "connection_name",
        };
        match properties.get(key) {
            Some(Value::LongStr(name)) => Some(String::from_utf8_lossy(name).into_owned()),
            Some(_) | None => None,
        }
    }

    pub(crate) fn outline(&self) -> ConnectionOutline {
        let channels = self.live.iter().flat_map(|live| &live.channels);
        let consumers = self.live.iter().flat_map(|live| &live.consumers);
        let publishers = self.live.iter().flat_map(|live| &live.stream_publishers);
        ConnectionOutline {
            number: self.number,
            name: self.name.clone(),
            client_name: self.full_client_name(),
            user: self.user.clone(),
            vhost: self.vhost.clone(),
            protocol: self.protocol,
            channel_numbers: channels.map(|channel| channel.number).collect(),
            consumers: consumers.map(ConsumerOutline::from).collect(),
            publishers: publishers
                .map(|p| (p.id.into(), p.stream.clone()))
                .collect(),
        }
    }
}

impl Registry {
    pub fn outline(&self, entry: &RegistryEntry, detail: ConnectionDetail) -> ConnectionOutline {
        let mut outline = entry.info.outline();
        self.objects.read().fill(&mut outline, detail);
        outline
    }
}
