//! Admin queries and operations, used by the HTTP API.
//!
//! Sessions and workers update [`warren_node_core::stats`] as they run. [`observe`] and [`queues::counts`]
//! collect data from all nodes on demand, and [`history`] does so periodically.

pub(crate) mod apply;
pub mod backup;
pub mod browse;
mod connections;
pub(crate) mod history;
mod links;
mod local_objects;
pub(crate) mod nodes;
pub(crate) mod observe;
pub(crate) mod queues;
pub(crate) mod replay;
pub mod restore;
pub mod retained;
pub(crate) mod table_diff;
pub mod traffic;
pub(crate) mod undo;
pub(crate) mod vhost_bytes;
pub(crate) mod vhosts;

use history::History;
use nodes::certificates::Certificate;
use nodes::integrity::IntegrityFindings;
use parking_lot::RwLock;
use std::sync::Arc;
use warren_consensus::Shards;
use warren_node_clients::registry::Registry;
use warren_node_core::alarms::Alarms;
use warren_node_core::auth::AccessControl;
use warren_node_core::cluster::Cluster;
use warren_node_core::publish::PublishHandles;
use warren_node_core::stats::Counters;
use warren_node_shards::placement::PlacementView;
use warren_node_shards::worker::WorkerInboxes;
use warren_storage::Storage;

/// Admin queries about a node and its cluster.
pub struct Admin {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) publish: Arc<PublishHandles>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) workers: WorkerInboxes,
    pub(crate) placement: Arc<PlacementView>,
    pub(crate) backups: backup::Backups,
    pub(crate) history: History,
    pub(crate) vhost_bytes: vhost_bytes::VhostBytes,
    pub(crate) integrity: IntegrityFindings,
    pub(crate) links: Arc<warren_links::Supervisor>,
    pub(crate) certificates: RwLock<Vec<Certificate>>,
    pub(crate) authorities: RwLock<Vec<Certificate>>,
}
