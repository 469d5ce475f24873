//! The events that report the start and the end of a connection of any protocol.

use super::ConnectionHandles;
use super::registry::ConnectionInfo;
use crate::cluster::Cluster;
use crate::events::{ClientObject, Event, Report};
use warren_model::SessionId;
use warren_protocol::{OwnedValue, Table, Value};

/// Reports a connection that has no channels or consumers to report.
#[derive(Default)]
pub(super) struct ConnectionReporter {
    /// Whether the connection is registered with the event task.
    is_reporting: bool,
}

impl ConnectionReporter {
    /// Starts or stops reporting if the event exchange has gained its first binding or lost its
    /// last. `is_new` is true if the connection has opened just now.
    pub(super) fn follow_bindings(
        &mut self,
        handles: &ConnectionHandles,
        id: SessionId,
        is_new: bool,
    ) {
        let events = &handles.cluster.events;
        if !events.is_wanted() {
            self.end(handles, id);
        } else if !self.is_reporting
            && let Some(entry) = handles.registry.get(id.number)
        {
            self.is_reporting = true;
            let [created, closed] = connection_events(&handles.cluster, id, &entry.info);
            events.report(Report::Opened {
                session: id,
                object: ClientObject::Connection,
                created: is_new.then_some(created),
                closed,
            });
        }
    }

    pub(super) fn end(&mut self, handles: &ConnectionHandles, id: SessionId) {
        if std::mem::take(&mut self.is_reporting) {
            handles.cluster.events.report(Report::SessionEnded(id));
        }
    }
}

/// Returns the events for a connection's start and for its end.
pub(super) fn connection_events(
    cluster: &Cluster,
    id: SessionId,
    info: &ConnectionInfo,
) -> [Event; 2] {
    let node = cluster.local.config.name.as_str();
    ["connection.created", "connection.closed"]
        .map(|key| describe(key, id, info).with("node", node))
}

fn describe(key: &'static str, id: SessionId, info: &ConnectionInfo) -> Event {
    let mut event = Event::new(key)
        .with("vhost", info.vhost.as_str())
        .with("user", info.user.as_str())
        .by(&info.user)
        .with("pid", id.to_string())
        .with("name", info.name.as_str())
        .with("type", "network")
        .with("protocol", info.protocol.name())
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
