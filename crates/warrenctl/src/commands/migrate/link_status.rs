//! The status of a migration's links, as this cluster reports it.

use std::collections::{BTreeMap, BTreeSet};

use warren_api_types::links::{self, FederationLink, Shovel};

use super::copies::QueueName;
use super::links::{is_own, shovel_name};
use super::list;
use crate::client::Client;
use crate::failure::Failure;

/// The status of a queue's link.
#[derive(Clone, Default, Debug)]
pub(super) struct LinkStatus {
    pub(super) state: Option<String>,
    pub(super) error: Option<String>,
    /// Whether the link has stopped retrying. Its error may then be out of date.
    pub(super) is_halted: bool,
    /// `flow` while the copy refuses messages, and `blocked` during a resource alarm.
    pub(super) blocked_status: String,
    pub(super) pending: u64,
    pub(super) forwarded: u64,
}

impl LinkStatus {
    fn new(state: String, error: Option<String>, status: links::LinkStatus) -> Self {
        Self {
            state: Some(state),
            error,
            is_halted: status.halted == Some(true),
            blocked_status: status.blocked_status,
            pending: status.pending,
            forwarded: status.forwarded,
        }
    }

    /// Whether the link holds messages that it could not forward before it is removed. The source
    /// may drop them at its delivery limit, or may have lost them already.
    pub(super) fn holds_stalled_messages(&self) -> bool {
        let is_refused = matches!(self.blocked_status.as_str(), "flow" | "blocked");
        self.pending > 0 && (is_refused || self.error.is_some())
    }
}

/// The statuses of all of the migration's links.
pub(super) struct LinkStatuses {
    /// By virtual host and the shovel's name.
    shovels: BTreeMap<QueueName, LinkStatus>,
    federation: BTreeMap<QueueName, LinkStatus>,
}

impl LinkStatuses {
    pub(super) fn read(client: &Client) -> Result<Self, Failure> {
        let shovels = list::<Shovel>(client, "/api/shovels", &[])?.into_iter();
        let shovels = shovels.filter(|row| is_own(&row.name)).map(|row| {
            let key = (row.status.vhost.clone(), row.name);
            (key, LinkStatus::new(row.state, row.reason, row.status))
        });
        let federation = list::<FederationLink>(client, "/api/federation-links", &[])?.into_iter();
        let federation = federation.filter(|row| is_own(&row.upstream)).map(|row| {
            let key = (row.status.vhost.clone(), row.queue.unwrap_or_default());
            (key, LinkStatus::new(row.state, row.error, row.status))
        });
        Ok(Self {
            shovels: shovels.collect(),
            federation: federation.collect(),
        })
    }

    pub(super) fn of_shovel(&self, vhost: &str, queue: &str) -> Option<&LinkStatus> {
        self.shovels.get(&(vhost.to_owned(), shovel_name(queue)))
    }

    pub(super) fn of_federation(&self, vhost: &str, queue: &str) -> Option<&LinkStatus> {
        self.federation.get(&(vhost.to_owned(), queue.to_owned()))
    }

    /// Returns the queues whose links hold messages that they cannot forward, even if the queue has
    /// been deleted. A shovel gives a hash in place of a very long name. `ignored_shovels` are keyed
    /// by virtual host and the shovel's name.
    pub(super) fn stalled_queues(
        &self,
        ignored_shovels: &BTreeSet<QueueName>,
    ) -> BTreeSet<QueueName> {
        let is_stalled = |(_, status): &(&QueueName, &LinkStatus)| status.holds_stalled_messages();
        let shovels = self
            .shovels
            .iter()
            .filter(|(key, _)| !ignored_shovels.contains(*key));
        let shovels = shovels.filter(is_stalled).map(|((vhost, name), _)| {
            let queue = name.split_once(':').map_or("", |(_, queue)| queue);
            (vhost.clone(), queue.to_owned())
        });
        let federation = self.federation.iter().filter(is_stalled);
        shovels
            .chain(federation.map(|(name, _)| name.clone()))
            .collect()
    }
}
