//! Enforces the publish rates of virtual hosts, and the [reserve] of those that are blocked.
//!
//! [`PublishQuotas`] has the node's [`RateQuota`] for each virtual host with a rate, and [`share_usage`]
//! reports their use to the peers. Each session asks its [`Throttle`] before it publishes.
//!
//! Invariant: a rate only delays the publishes and handshakes of its own virtual host. It refuses none, unless
//! the caller has a deadline.
//!
//! Cost: two atomic loads per publish without a rate, and a lock with one. An unused rate causes no work.

pub mod reserve;
mod throttle;

pub use throttle::Throttle;

use crate::alarms::Alarms;
use crate::cluster::Cluster;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::messaging::Messenger;
use crate::cluster::wire::{NodeMessage, PublishUsage};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use warren_admission::{Cost, PublishRate, REPORT_INTERVAL, RateQuota, UsageReport};
use warren_model::NodeId;
use warren_model::command::VhostLimit;
use warren_routing::Table;

/// A waiting HTTP publish keeps memory that the requests of all virtual hosts share.
const SLEEPING_BYTES_MAX: u64 = 4 << 20;

type SharedQuota = Arc<Mutex<RateQuota>>;

/// The quotas of all virtual hosts on this node.
pub struct PublishQuotas {
    cluster: Arc<Cluster>,
    messenger: Arc<Messenger>,
    alarms: Arc<Alarms>,
    /// Counts the changes of limits, from 1.
    version: AtomicU64,
    /// Each is created on first use. The routing table is read under this lock.
    rates: Mutex<BTreeMap<String, SharedQuota>>,
    /// The virtual hosts whose use the peers do not know yet.
    unreported: Mutex<Vec<(String, SharedQuota)>>,
    /// The buckets of the reserve, which are not shared with the peers.
    reserves: Mutex<BTreeMap<String, RateQuota>>,
    /// The size of each virtual host's publishes that wait outside a connection.
    sleeping_bytes: Mutex<BTreeMap<String, u64>>,
    changed: Notify,
}

impl PublishQuotas {
    pub fn new(cluster: Arc<Cluster>, messenger: Arc<Messenger>, alarms: Arc<Alarms>) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            messenger,
            alarms,
            version: AtomicU64::new(1),
            rates: Mutex::default(),
            unreported: Mutex::default(),
            reserves: Mutex::default(),
            sleeping_bytes: Mutex::default(),
            changed: Notify::new(),
        })
    }

    /// Applies the routing table's limits to all later publishes.
    pub fn notify_limits_changed(&self) {
        self.version.fetch_add(1, Ordering::Release);
        self.changed.notify_one();
    }

    /// Charges the publishes of a peer.
    pub fn apply_peer_usage(&self, peer: NodeId, usage: &[PublishUsage]) {
        let cost = |[messages, bytes]: [u64; 2]| Cost { messages, bytes };
        for of_vhost in usage {
            let (used, debt) = (cost(of_vhost.used), cost(of_vhost.debt));
            if let Some(quota) = self.current_quota(&of_vhost.vhost) {
                let report = UsageReport { used, debt };
                quota.lock().apply_report(peer, report, self.now());
            }
        }
    }

    /// Returns, for each virtual host with a rate, the time during which its publishes have waited here.
    pub fn throttled_times(&self) -> Vec<(String, Duration)> {
        let (rates, now) = (self.rates.lock(), self.now());
        let table = self.cluster.metadata().table().read();
        let time = |vhost| Some(rates.get(vhost)?.lock().throttled_time(now));
        let vhosts = table.all_vhost_limits().map(|(vhost, _)| vhost);
        vhosts
            .filter(|vhost| rate_of(&table, vhost).is_some())
            .map(|vhost| (vhost.to_owned(), time(vhost).unwrap_or_default()))
            .collect()
    }

    /// See [`RateQuota::handshake_wait`].
    pub fn handshake_wait(&self, vhost: &str) -> Duration {
        let quota = self.rates.lock().get(vhost).cloned();
        quota.map_or(Duration::ZERO, |quota| {
            quota.lock().handshake_wait(self.now())
        })
    }

    /// Returns whether another publish of a virtual host may [sleep](Self::sleep_until).
    pub(super) fn may_sleep(&self, vhost: &str) -> bool {
        let sleeping = self.sleeping_bytes.lock();
        sleeping
            .get(vhost)
            .is_none_or(|bytes| *bytes < SLEEPING_BYTES_MAX)
    }

    /// Waits for the turn of a publish of this size that has no connection.
    pub(super) async fn sleep_until(&self, vhost: &str, bytes: u64, due: tokio::time::Instant) {
        *self
            .sleeping_bytes
            .lock()
            .entry(vhost.to_owned())
            .or_default() += bytes;
        let _counted = SleepingPublish(self, vhost, bytes);
        tokio::time::sleep_until(due).await;
    }

    /// Returns the quota of a virtual host that has a rate. Wakes the sessions if that has changed.
    fn current_quota(&self, vhost: &str) -> Option<SharedQuota> {
        let mut rates = self.rates.lock();
        let rate = rate_of(&self.cluster.metadata().table().read(), vhost);
        let Some(quota) = rates.get(vhost).cloned() else {
            let quota = Arc::new(Mutex::new(RateQuota::new(rate?, self.now())));
            rates.insert(vhost.to_owned(), quota.clone());
            return Some(quota);
        };
        if Some(quota.lock().rate()) != rate {
            match rate {
                Some(rate) => quota.lock().set_rate(rate, self.now()),
                None => drop(rates.remove(vhost)),
            }
            drop(rates);
            self.messenger
                .broadcast_to_sessions(|| InboxMessage::AlarmsChanged);
        }
        rate.map(|_| quota)
    }

    /// Runs `charge`, and schedules the report of what it has charged.
    fn charge<R>(
        &self,
        vhost: &str,
        shared: &SharedQuota,
        charge: impl FnOnce(&mut RateQuota) -> R,
    ) -> R {
        let mut quota = shared.lock();
        let is_scheduled = quota.has_unreported();
        let result = charge(&mut quota);
        if !is_scheduled && quota.has_unreported() {
            let entry = (vhost.to_owned(), shared.clone());
            self.unreported.lock().push(entry);
            self.changed.notify_one();
        }
        result
    }

    /// Ends the waits for rates that have changed, and forgets deleted virtual hosts.
    fn follow_limits(&self) {
        let vhosts = Vec::from_iter(self.rates.lock().keys().cloned());
        for vhost in vhosts {
            self.current_quota(&vhost);
        }
        let table = self.cluster.metadata().table().read();
        let mut reserves = self.reserves.lock();
        reserves.retain(|vhost, _| table.vhost_exists(vhost));
    }

    /// Reports the new usage to the peers. Returns whether there was any.
    fn send_reports(&self) -> bool {
        let unreported = std::mem::take(&mut *self.unreported.lock());
        let usage = Vec::from_iter(unreported.into_iter().map(|(vhost, quota)| {
            let UsageReport { used, debt } = quota.lock().take_report(self.now());
            let [used, debt] = [used, debt].map(|cost| [cost.messages, cost.bytes]);
            PublishUsage { vhost, used, debt }
        }));
        let has_usage = !usage.is_empty();
        if has_usage {
            // Only a cluster whose nodes all know this message can have a rate.
            self.cluster
                .send_to_linked(&NodeMessage::PublishUsage(usage));
        }
        has_usage
    }

    fn now(&self) -> Duration {
        self.cluster.local.started.elapsed()
    }
}

/// Removes a publish from the sleeping bytes of its virtual host, even if its request is cancelled.
struct SleepingPublish<'a>(&'a PublishQuotas, &'a str, u64);

impl Drop for SleepingPublish<'_> {
    fn drop(&mut self) {
        let Self(quotas, vhost, bytes) = *self;
        let mut sleeping = quotas.sleeping_bytes.lock();
        if let Some(total) = sleeping.get_mut(vhost) {
            *total -= bytes;
            if *total == 0 {
                sleeping.remove(vhost);
            }
        }
    }
}

fn rate_of(table: &Table, vhost: &str) -> Option<PublishRate> {
    let limit = |limit| NonZeroU64::new(table.effective_vhost_limit(vhost, limit)?);
    let rate = PublishRate {
        messages: limit(VhostLimit::MaxPublishRate),
        bytes: limit(VhostLimit::MaxPublishByteRate),
    };
    (rate != PublishRate::default()).then_some(rate)
}

/// Follows the limits and reports the usage, until the node stops.
pub async fn share_usage(quotas: Arc<PublishQuotas>) {
    let mut followed = 0;
    while !quotas.cluster.local.is_stopping() {
        let version = quotas.version.load(Ordering::Acquire);
        if std::mem::replace(&mut followed, version) != version {
            quotas.follow_limits();
        }
        // This also spaces the passes over all quotas during a series of changes.
        if quotas.send_reports() || !quotas.rates.lock().is_empty() {
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
        quotas.changed.notified().await;
    }
}
