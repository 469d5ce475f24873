//! Reports the start and the end of a connection and of its objects to the event exchange.
//!
//! A connection reports nothing while nothing is bound to the event exchange. When the first binding
//! appears, it registers the objects that are already open, so that their end is reported too.

use super::ConnectionHandles;
use super::registry::{ConnectionInfo, RegistryEntry};
use std::sync::Arc;
use warren_amqp091::{OwnedValue, Table, Value};
use warren_model::SessionId;
use warren_node_core::events::{ClientObject, Event, Report};

/// The state that a connection keeps for its events.
pub(super) struct ConnectionEvents {
    handles: Arc<ConnectionHandles>,
    id: SessionId,
    /// `None` during the handshake, and for sessions inside the broker, which are not reported.
    connection: Option<Arc<RegistryEntry>>,
    /// Whether the connection is registered with the event task.
    is_reporting: bool,
}

impl ConnectionEvents {
    pub(super) fn new(handles: Arc<ConnectionHandles>, id: SessionId) -> Self {
        Self {
            handles,
            id,
            connection: None,
            is_reporting: false,
        }
    }

    /// Makes a connection that has completed its handshake subject to [`Self::follow_bindings`].
    pub(super) fn enable(&mut self) {
        let entry = self.handles.registry.get(self.id.number);
        self.connection = entry.filter(|entry| entry.info.local.is_some());
    }

    /// Starts or stops reporting if the event exchange has gained its first binding or lost its
    /// last. `is_new` is true if the connection has opened just now. Returns true if reporting has
    /// started, so that the caller must register the connection's objects.
    #[inline]
    pub(super) fn follow_bindings(&mut self, is_new: bool) -> bool {
        if !self.handles.cluster.events.is_wanted() || self.connection.is_none() {
            self.end();
            return false;
        }
        let starts = !std::mem::replace(&mut self.is_reporting, true);
        if starts {
            self.report_opened(ClientObject::Connection, is_new, |info| {
                let node = self.handles.cluster.local.config.name.as_str();
                ["connection.created", "connection.closed"]
                    .map(|key| describe(key, self.id, info).with("node", node))
            });
        }
        starts
    }

    /// Registers an object. `events` returns the events for its creation and its end.
    pub(super) fn report_opened(
        &self,
        object: ClientObject,
        is_new: bool,
        events: impl FnOnce(&ConnectionInfo) -> [Event; 2],
    ) {
        if let (true, Some(connection)) = (self.is_reporting, &self.connection) {
            let [created, closed] = events(&connection.info);
            self.handles.cluster.events.report(Report::Opened {
                session: self.id,
                object,
                created: is_new.then_some(created),
                closed,
            });
        }
    }

    /// Reports the end of an object, unless it was never registered or has been reported already.
    pub(super) fn report_closed(&self, object: ClientObject) {
        if self.is_reporting {
            self.handles
                .cluster
                .events
                .report(Report::Closed(self.id, object));
        }
    }

    /// Reports the end of all objects that are still open.
    pub(super) fn end(&mut self) {
        if std::mem::take(&mut self.is_reporting) {
            self.handles
                .cluster
                .events
                .report(Report::SessionEnded(self.id));
        }
    }
}

fn describe(key: &'static str, id: SessionId, info: &ConnectionInfo) -> Event {
    let mut event = Event::new(key)
        .with("vhost", info.vhost.as_str())
        .with("user", info.user.as_str())
        .by(&info.user)
        .with("pid", id.to_string())
        .with("name", info.name.as_str())
        .with("type", "network")
        .with("protocol", info.protocol_name())
        .with("auth_mechanism", info.mechanism.as_str())
        .with("timeout", i32::from(info.heartbeat_s))
        .with("frame_max", i64::from(info.frame_max))
        .with("channel_max", i32::from(info.channel_max))
        .with("connected_at", info.connected_at.cast_signed())
        .with("ssl", info.tls.is_some())
        .with_table("client_properties", &info.client_properties);
    if let Some(peer) = info.peer {
        event = event.with_peer(peer);
    }
    if let Some(local) = info.local {
        event = event.with_local(local);
    }
    if let Some(container_id) = &info.container_id {
        event = event.with("container_id", container_id.as_str());
    }
    let properties = Table::parse(&info.client_properties).unwrap_or_default();
    if let Some(Value::LongStr(name)) = properties.get("connection_name") {
        event = event.with("user_provided_name", name);
    }
    let tls = info.tls.iter().flat_map(|tls| {
        [
            ("ssl_protocol", Some(&tls.protocol)),
            ("ssl_cipher", Some(&tls.cipher)),
            ("peer_cert_subject", tls.subject.as_ref()),
            ("peer_cert_issuer", tls.issuer.as_ref()),
            ("peer_cert_validity", tls.validity.as_ref()),
        ]
    });
    tls.filter_map(|(name, text)| Some((name, OwnedValue::from(text?.as_str()))))
        .fold(event, |event, (name, text)| event.with(name, text))
}
