//! Enforces the connection and channel limits of virtual hosts and users.
//!
//! A session is counted when it opens its virtual host, and so is each of its channels. It is
//! removed from the counts before its client learns of the close. [`broadcast_usage`] sends changed
//! counts to peers, but only for vhosts and users that have limits. A limit is checked against the
//! local count plus the latest report from each peer.
//!
//! Invariant: this node's own connections never exceed a limit, however many open concurrently.
//! Peer reports lag by about ten milliseconds, so connections opened simultaneously on several
//! nodes may together exceed a limit. Connections on unlinked nodes are not counted.
//!
//! Cost: a lock and a few lookups when a connection or channel opens or closes; nothing per
//! message.

use crate::auth::AccessControl;
use crate::cluster::broadcast::StateBroadcaster;
use crate::cluster::wire::{NodeMessage, Usage};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use warren_model::command::{UserLimit, VhostLimit};
use warren_model::{NodeId, Refusal};
use warren_routing::Table;

/// Minimum time between broadcasts. Changes within this interval are coalesced.
const BROADCAST_INTERVAL: Duration = Duration::from_millis(10);

/// The lifetime of a session that the HTTP API opens for its user, which decides whether it counts
/// towards the connection and channel limits. The API has its own limits on both kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiSession {
    /// It ends with its request and never counts, so that a full virtual host can still be managed.
    OneRequest,
    /// Its client can keep it open, so it counts unless the user is an administrator.
    ManyRequests,
}

/// The vhost and user connection limits that apply to a new connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectionLimits {
    vhost: Option<u64>,
    user: Option<u64>,
}

impl ConnectionLimits {
    pub fn lookup(table: &Table, vhost: &str, user: &str) -> Self {
        Self {
            vhost: table.effective_vhost_limit(vhost, VhostLimit::MaxConnections),
            user: table.effective_user_limit(user, UserLimit::MaxConnections),
        }
    }
}

/// A connection's entry in the usage counts. It must be released with [`UsageTracker::close`].
#[derive(Debug)]
pub struct CountedConnection {
    vhost: String,
    user: String,
    channels: u64,
}

impl CountedConnection {
    /// Returns the number of channels counted for this connection.
    pub fn channels(&self) -> u64 {
        self.channels
    }
}

/// A limit on a number of objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CountLimit {
    VhostConnections,
    VhostQueues,
    UserConnections,
    UserChannels,
}

impl CountLimit {
    /// Whether it applies to a virtual host instead of a user.
    pub fn is_of_vhost(self) -> bool {
        matches!(self, Self::VhostConnections | Self::VhostQueues)
    }
}

/// The cluster-wide usage of one limit, as this node would check it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitUsage {
    pub limit: CountLimit,
    /// The virtual host or user.
    pub owner: String,
    pub used: u64,
    pub max: u64,
}

/// Connection and channel counts of this node and its peers.
#[derive(Debug, Default)]
pub struct UsageTracker {
    counts: Mutex<UsageCounts>,
    changed: Notify,
    broadcaster: StateBroadcaster<Usage>,
}

#[derive(Debug, Default)]
struct UsageCounts {
    /// This node's connections by virtual host.
    vhosts: BTreeMap<String, u64>,
    /// This node's connections and channels by user.
    users: BTreeMap<String, (u64, u64)>,
    peers: BTreeMap<NodeId, Usage>,
    /// The connections that a limit has refused on this node.
    refused_connections: u64,
}

impl UsageCounts {
    fn connections_of_vhost(&self, vhost: &str) -> u64 {
        let others = self.peers.values().map(|usage| {
            let found = usage.vhosts.binary_search_by_key(&vhost, |(name, _)| name);
            found.map_or(0, |at| usage.vhosts[at].1)
        });
        self.vhosts.get(vhost).copied().unwrap_or(0) + others.sum::<u64>()
    }

    /// Returns a user's cluster-wide numbers of connections and channels.
    fn of_user(&self, user: &str) -> (u64, u64) {
        let own = self.users.get(user).copied().unwrap_or_default();
        let others = self.peers.values().filter_map(|usage| {
            let found = usage.users.binary_search_by_key(&user, |(name, ..)| name);
            Some(&usage.users[found.ok()?])
        });
        others.fold(own, |(connections, channels), (_, more, of_them)| {
            (connections + more, channels + of_them)
        })
    }
}

impl UsageTracker {
    /// Counts a new connection, or refuses it if a limit is reached. Returns `None` without
    /// counting it if it is not `permitted`; as in RabbitMQ, limits are checked before permissions.
    pub fn open(
        &self,
        vhost: &str,
        user: &str,
        limits: ConnectionLimits,
        permitted: bool,
    ) -> Result<Option<CountedConnection>, Refusal> {
        let mut counts = self.counts.lock();
        if let Some(limit) = limits.vhost
            && counts.connections_of_vhost(vhost) >= limit
        {
            counts.refused_connections += 1;
            return Err(not_allowed(format!(
                "access to vhost '{vhost}' refused for user '{user}': connection limit ({limit}) is reached"
            )));
        }
        if let Some(limit) = limits.user
            && counts.of_user(user).0 >= limit
        {
            counts.refused_connections += 1;
            return Err(not_allowed(format!(
                "connection refused for user '{user}': user connection limit ({limit}) is reached"
            )));
        }
        if !permitted {
            return Ok(None);
        }
        *counts.vhosts.entry(vhost.to_owned()).or_default() += 1;
        counts.users.entry(user.to_owned()).or_default().0 += 1;
        Ok(Some(CountedConnection {
            vhost: vhost.to_owned(),
            user: user.to_owned(),
            channels: 0,
        }))
    }

    /// Counts a new channel on a connection that already has `open` channels, or refuses it if the
    /// user's limit is reached.
    pub fn open_channel(
        &self,
        connection: &mut CountedConnection,
        open: u64,
        bound: Option<u64>,
    ) -> Result<(), Refusal> {
        let mut counts = self.counts.lock();
        set_channels(&mut counts, connection, open);
        if let Some(limit) = bound
            && counts.of_user(&connection.user).1 >= limit
        {
            return Err(not_allowed(format!(
                "number of channels opened for user '{}' has reached the maximum allowed user limit of ({limit})",
                connection.user
            )));
        }
        set_channels(&mut counts, connection, open + 1);
        Ok(())
    }

    /// Sets a connection's channel count and returns whether it changed.
    pub fn count_channels(&self, connection: &mut CountedConnection, open: u64) -> bool {
        if connection.channels == open {
            return false;
        }
        set_channels(&mut self.counts.lock(), connection, open);
        true
    }

    /// Removes a connection and its channels from the counts.
    pub fn close(&self, mut connection: CountedConnection) {
        let mut counts = self.counts.lock();
        set_channels(&mut counts, &mut connection, 0);
        if let Some(connections) = counts.vhosts.get_mut(&connection.vhost) {
            *connections -= 1;
            if *connections == 0 {
                counts.vhosts.remove(&connection.vhost);
            }
        }
        if let Some((connections, _)) = counts.users.get_mut(&connection.user) {
            *connections -= 1;
            if *connections == 0 {
                counts.users.remove(&connection.user);
            }
        }
    }

    /// Returns the number of connections that a limit has refused on this node.
    pub fn refused_connections(&self) -> u64 {
        self.counts.lock().refused_connections
    }

    /// Stores a peer's usage report. `None` means that its link was lost.
    pub fn set_peer_usage(&self, from: NodeId, usage: Option<Usage>) {
        let others = &mut self.counts.lock().peers;
        match usage {
            Some(usage) => others.insert(from, usage),
            None => others.remove(&from),
        };
    }

    /// Wakes the broadcast task because counts or limits may have changed.
    pub fn notify_changed(&self) {
        self.changed.notify_one();
    }

    /// Returns this node's counts for the vhosts and users that have limits.
    fn limited(&self, table: &Table) -> Usage {
        let counts = self.counts.lock();
        let vhosts = table.all_vhost_limits().filter_map(|(vhost, _)| {
            table.effective_vhost_limit(vhost, VhostLimit::MaxConnections)?;
            Some((vhost.to_owned(), *counts.vhosts.get(vhost)?))
        });
        let users = table.all_user_limits().filter_map(|(user, _)| {
            let (connections, channels) = counts.users.get(user)?;
            Some((user.to_owned(), *connections, *channels))
        });
        Usage {
            vhosts: vhosts.collect(),
            users: users.collect(),
        }
    }
}

fn set_channels(counts: &mut UsageCounts, connection: &mut CountedConnection, channels: u64) {
    if let Some((_, all)) = counts.users.get_mut(&connection.user) {
        *all = *all - connection.channels + channels;
    }
    connection.channels = channels;
}

fn not_allowed(text: String) -> Refusal {
    Refusal::new(530, text)
}

impl AccessControl {
    /// Schedules a usage broadcast after connections or channels opened or closed.
    pub fn usage_changed(&self) {
        if self.cluster.metadata().table().read().has_limits() {
            self.usage.notify_changed();
        }
    }

    /// Returns the usage of every limit on connections, channels and queues.
    pub fn limit_usages(&self) -> Vec<LimitUsage> {
        use CountLimit::{UserChannels, UserConnections, VhostConnections, VhostQueues};
        let table = self.cluster.metadata().table().read();
        let (counts, mut usages) = (self.usage.counts.lock(), Vec::new());
        let mut add = |limit, owner: &str, used, max: Option<u64>| {
            usages.extend(max.map(|max| LimitUsage {
                limit,
                owner: owner.to_owned(),
                used,
                max,
            }));
        };
        for (vhost, _) in table.all_vhost_limits() {
            let max = |limit| table.effective_vhost_limit(vhost, limit);
            let (connections, queues) = (
                counts.connections_of_vhost(vhost),
                table.queue_count_of(vhost) as u64,
            );
            add(
                VhostConnections,
                vhost,
                connections,
                max(VhostLimit::MaxConnections),
            );
            add(VhostQueues, vhost, queues, max(VhostLimit::MaxQueues));
        }
        for (user, _) in table.all_user_limits() {
            let max = |limit| table.effective_user_limit(user, limit);
            let (connections, channels) = counts.of_user(user);
            add(
                UserConnections,
                user,
                connections,
                max(UserLimit::MaxConnections),
            );
            add(UserChannels, user, channels, max(UserLimit::MaxChannels));
        }
        usages
    }

    /// Sends this node's usage to a newly linked peer.
    pub fn send_usage_to(&self, peer: NodeId) {
        let to_peer = |usage: &Usage| {
            self.cluster
                .send_to_node(peer, NodeMessage::Usage(usage.clone()))
        };
        self.usage.broadcaster.resend(to_peer);
    }

    fn limited_usage(&self) -> Usage {
        self.usage.limited(&self.cluster.metadata().table().read())
    }
}

/// Broadcasts usage changes to peers until the node stops.
pub async fn broadcast_usage(access: Arc<AccessControl>) {
    loop {
        access.usage.changed.notified().await;
        if access.cluster.local.is_stopping() {
            return;
        }
        let to_all = |usage: &Usage| {
            access
                .cluster
                .send_to_linked(&NodeMessage::Usage(usage.clone()))
        };
        let current = || access.limited_usage();
        access.usage.broadcaster.update(current, to_all);
        tokio::time::sleep(BROADCAST_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounds(vhost: Option<u64>, user: Option<u64>) -> ConnectionLimits {
        ConnectionLimits { vhost, user }
    }

    #[test]
    fn connection_limits_include_latest_peer_report() {
        let in_use = UsageTracker::default();
        let open = |bounds| in_use.open("v", "u", bounds, true);
        let none = bounds(None, None);
        let first = open(none).unwrap().unwrap();
        let two = bounds(Some(2), None);
        let second = open(two).unwrap().unwrap();
        assert_eq!(
            open(two).unwrap_err().text,
            "access to vhost 'v' refused for user 'u': connection limit (2) is reached"
        );
        in_use.close(second);
        let second = open(two).unwrap().unwrap();
        in_use.close(first);
        let report = |connections| Usage {
            vhosts: vec![("v".into(), connections)],
            users: vec![("u".into(), connections, 5)],
        };
        in_use.set_peer_usage(NodeId(2), Some(report(3)));
        assert_eq!(
            open(bounds(Some(9), Some(4))).unwrap_err().text,
            "connection refused for user 'u': user connection limit (4) is reached"
        );
        in_use.set_peer_usage(NodeId(2), Some(report(2)));
        in_use.close(open(bounds(Some(4), Some(4))).unwrap().unwrap());
        in_use.set_peer_usage(NodeId(2), None);
        assert!(open(bounds(Some(0), None)).is_err(), "0 allows none");
        // A user without permission gets the limit error first, and is not counted.
        assert!(in_use.open("v", "u", bounds(Some(1), None), false).is_err());
        assert!(in_use.open("v", "u", two, false).unwrap().is_none());
        in_use.close(second);
        let counts = in_use.counts.lock();
        assert!(counts.vhosts.is_empty() && counts.users.is_empty());
    }

    #[test]
    fn channel_limit_spans_all_connections_of_user() {
        let in_use = UsageTracker::default();
        let open = || {
            in_use
                .open("v", "u", bounds(None, None), true)
                .unwrap()
                .unwrap()
        };
        let (mut one, mut other) = (open(), open());
        in_use.open_channel(&mut one, 0, Some(3)).unwrap();
        in_use.open_channel(&mut one, 1, Some(3)).unwrap();
        in_use.open_channel(&mut other, 0, Some(3)).unwrap();
        assert_eq!(
            in_use
                .open_channel(&mut other, 1, Some(3))
                .unwrap_err()
                .text,
            "number of channels opened for user 'u' has reached the maximum allowed user limit of (3)"
        );
        // A channel that was closed in the same iteration no longer counts.
        in_use.open_channel(&mut one, 1, Some(3)).unwrap();
        assert!(in_use.count_channels(&mut one, 1));
        assert!(!in_use.count_channels(&mut one, 1));
        in_use.open_channel(&mut other, 1, Some(3)).unwrap();
        in_use.close(one);
        in_use.close(other);
        assert!(in_use.counts.lock().users.is_empty());
    }
}
