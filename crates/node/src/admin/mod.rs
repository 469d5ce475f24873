//! Admin queries and operations, used by the HTTP API.
//!
//! Sessions and workers update [`crate::stats`] as they run. [`observe`] and [`queues::counts`]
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

use crate::alarms::Alarms;
use crate::auth::AccessControl;
use crate::cluster::Cluster;
use crate::connection::registry::Registry;
use crate::placement::PlacementView;
use crate::publish::PublishHandles;
use crate::stats::Counters;
use crate::worker::WorkerInboxes;
use history::History;
use nodes::certificates::Certificate;
use nodes::integrity::IntegrityFindings;
use parking_lot::RwLock;
use std::sync::Arc;
use warren_consensus::Shards;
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
