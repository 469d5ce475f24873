//! The identity and description of a link.

use crate::authority::Authority;
use crate::definition::DefinitionError;
use crate::definition::shovel::Shovel;
use crate::definition::upstream::Upstream;
use crate::host::Host;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use warren_model::NodeId;
use warren_model::command::{ParameterKey, QueueLocation};
use warren_model::link::{SHOVEL, UPSTREAM};
use warren_routing::LinkState;

/// The purpose of a link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkKind {
    /// A shovel.
    Shovel,
    /// A federated exchange.
    Exchange,
    /// A federated queue.
    Queue,
}

impl LinkKind {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Shovel, Self::Exchange, Self::Queue];

    /// Returns the name used in logs, metrics and the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Shovel => "shovel",
            Self::Exchange => "exchange",
            Self::Queue => "queue",
        }
    }
}

/// The identity of a link. Field names are part of the wire format between nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct LinkId {
    /// The virtual host of the parameter.
    pub vhost: String,
    /// The kind.
    pub kind: LinkKind,
    /// The name of the shovel, or of the federated exchange or queue.
    pub name: String,
    /// The name of the upstream. Empty for a shovel.
    pub upstream: String,
    /// The name of the exchange or queue on the upstream. Empty for a shovel.
    pub upstream_name: String,
}

impl LinkId {
    /// Returns the identity of a shovel.
    pub fn shovel(vhost: &str, name: &str) -> Self {
        Self {
            vhost: vhost.to_owned(),
            kind: LinkKind::Shovel,
            name: name.to_owned(),
            upstream: String::new(),
            upstream_name: String::new(),
        }
    }

    /// Returns the key of the parameter that defines the link's connections.
    pub fn parameter(&self) -> ParameterKey {
        let (component, name) = match self.kind {
            LinkKind::Shovel => (SHOVEL, &self.name),
            LinkKind::Exchange | LinkKind::Queue => (UPSTREAM, &self.upstream),
        };
        ParameterKey {
            vhost: self.vhost.clone(),
            component: component.to_owned(),
            name: name.clone(),
        }
    }

    /// Returns a stable hash, which the HTTP API shows as a federation link's id.
    pub fn short(&self) -> u32 {
        let mut hasher = blake3::Hasher::new();
        for part in [
            &self.vhost,
            self.kind.name(),
            &self.name,
            &self.upstream,
            &self.upstream_name,
        ] {
            hasher
                .update(&(part.len() as u64).to_be_bytes())
                .update(part.as_bytes());
        }
        let [a, b, c, d, ..] = *hasher.finalize().as_bytes();
        u32::from_be_bytes([a, b, c, d])
    }
}

/// A link that the routing table defines.
#[derive(Clone, PartialEq, Debug)]
pub struct Link {
    /// Where it runs.
    pub runner: Runner,
    /// The revision of its parameter; 0 if that was never started.
    pub revision: u64,
    /// Its parsed parameter. Imports and older releases may have stored an invalid parameter.
    pub definition: Result<Definition, DefinitionError>,
    /// Whose rights it has in this cluster.
    pub authority: Arc<Authority>,
}

/// The node that runs a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Runner {
    /// No node, until an operator resumes it.
    Paused,
    /// The owner of its parameter, if any node is up.
    Owner(Option<NodeId>),
    /// The leader of the federated queue, which knows when its consumers are idle.
    QueueLeader(QueueLocation),
}

impl Runner {
    pub(super) fn new(state: Option<LinkState>, queue: Option<QueueLocation>) -> Self {
        match (state.filter(|state| !state.paused), queue) {
            (None, _) => Self::Paused,
            (Some(state), None) => Self::Owner(state.owner),
            (Some(_), Some(location)) => Self::QueueLeader(location),
        }
    }

    /// Returns the node that should run the link now.
    pub fn node(self, host: &dyn Host) -> Option<NodeId> {
        match self {
            Self::Paused => None,
            Self::Owner(node) => node,
            Self::QueueLeader(location) => host.queue_leader(location),
        }
    }
}

/// The parsed parameter of a link.
#[derive(Clone, PartialEq, Debug)]
pub enum Definition {
    /// A shovel.
    Shovel(Arc<Shovel>),
    /// A federation link.
    Federated(Arc<Federated>),
}

/// An upstream as one policy uses it.
#[derive(PartialEq, Debug)]
pub struct Federated {
    /// The upstream, with the overrides of its set.
    pub upstream: Upstream,
    /// The policy's name.
    pub policy: String,
}
