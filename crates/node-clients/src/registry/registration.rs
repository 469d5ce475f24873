//! The handles with which a connection's task keeps the registry current. Each undoes its changes
//! when it is dropped.

use super::index::Key;
use super::totals::{ClientGauges, VhostTraffic};
use super::{ConnectionTraffic, Registry, RegistryEntry};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::Instant;
use warren_model::QueueId;
use warren_node_core::stats::protocol::ClientProtocol;

/// The most channels or links that a connection visits after each iteration, to sum its gauges.
const VISITED_MAX: u64 = 32;

/// An open connection's entry, and its share of the totals.
pub(crate) struct Registration {
    registry: Arc<Registry>,
    entry: Arc<RegistryEntry>,
    traffic: Arc<Mutex<VhostTraffic>>,
    reported: ConnectionTraffic,
    gauges: ClientGauges,
    are_gauges_stale: bool,
    /// Whether the current iteration has answered a request for the status.
    was_asked: bool,
}

impl Registration {
    pub(super) fn new(registry: Arc<Registry>, entry: Arc<RegistryEntry>) -> Self {
        let traffic = {
            let (mut state, info) = (registry.state.write(), &entry.info);
            state.entries.insert(info.number, entry.clone());
            for key in Key::of(info) {
                state.index.add(key, info.number);
            }
            state.traffic.entry(info.vhost.clone()).or_default().clone()
        };
        Self {
            registry,
            entry,
            traffic,
            reported: ConnectionTraffic::default(),
            gauges: ClientGauges::default(),
            are_gauges_stale: false,
            was_asked: false,
        }
    }

    pub(crate) fn vhost(&self) -> &str {
        &self.entry.info.vhost
    }

    pub(crate) fn report_traffic(&mut self, total: ConnectionTraffic) {
        let before = std::mem::replace(&mut self.reported, total);
        if before == total {
            return;
        }
        let now = Instant::now();
        {
            let mut meter = self.entry.meter.lock();
            meter.tick(now);
            meter.total = total;
        }
        let mut traffic = self.traffic.lock();
        traffic.received.add(total.received - before.received, now);
        traffic.sent.add(total.sent - before.sent, now);
    }

    /// Reports the state after an iteration. A connection with many channels or links only marks its
    /// gauges as stale, and is asked when they are read.
    pub(crate) fn report_iteration(&mut self, channels: u64, sum: impl FnOnce() -> ClientGauges) {
        let visited = match self.entry.info.protocol {
            ClientProtocol::Amqp091 => {
                self.set_channels(channels);
                channels
            }
            ClientProtocol::Amqp10
            | ClientProtocol::Stream
            | ClientProtocol::Mqtt
            | ClientProtocol::Stomp => channels + self.gauges.publishers + self.gauges.consumers,
        };
        let is_due = std::mem::take(&mut self.was_asked) || visited <= VISITED_MAX;
        if is_due {
            self.set_gauges(sum());
        }
        self.set_stale(!is_due);
    }

    /// Reports, after [`Self::report_iteration`], whether deliveries are unacknowledged. A connection
    /// with stale gauges is assumed to have some.
    pub(crate) fn report_deliveries(&self, holds_any: impl FnOnce() -> bool) {
        let may_hold = self.are_gauges_stale || holds_any();
        self.entry.may_hold_deliveries.store(may_hold, Relaxed);
    }

    /// Reports the gauges before a request for the status is answered.
    pub(crate) fn report_on_request(&mut self, gauges: ClientGauges) {
        self.set_gauges(gauges);
        self.set_stale(false);
        self.was_asked = true;
    }

    fn set_channels(&self, channels: u64) {
        let before = self.entry.channels.load(Relaxed);
        if before != channels {
            self.entry.channels.store(channels, Relaxed);
            self.registry
                .channels
                .fetch_add(channels.wrapping_sub(before), Relaxed);
        }
    }

    fn set_gauges(&mut self, gauges: ClientGauges) {
        let before = std::mem::replace(&mut self.gauges, gauges);
        if before != gauges {
            self.registry.gauges.lock()[self.entry.info.protocol as usize].replace(before, gauges);
        }
    }

    fn set_stale(&mut self, is_stale: bool) {
        if std::mem::replace(&mut self.are_gauges_stale, is_stale) != is_stale {
            let index = &mut self.registry.state.write().index;
            match is_stale {
                true => index.add(Key::StaleGauges, self.entry.info.number),
                false => index.remove(&Key::StaleGauges, self.entry.info.number),
            }
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.set_channels(0);
        self.set_gauges(ClientGauges::default());
        self.set_stale(false);
        let (mut state, info) = (self.registry.state.write(), &self.entry.info);
        state.entries.remove(&info.number);
        for key in Key::of(info) {
            state.index.remove(&key, info.number);
        }
        let vhost = Key::Vhost(info.vhost.clone());
        if state.index.numbers(&vhost).next().is_none() {
            state.traffic.remove(&info.vhost);
        }
        let mut traffic = self.traffic.lock();
        traffic.received.closed += self.reported.received;
        traffic.sent.closed += self.reported.sent;
    }
}

/// Lists a connection among those that [use](warren_node_core::stats::connection_filter::UsedQueues) a queue.
pub(crate) struct QueueUse {
    registry: Arc<Registry>,
    connection: u64,
    queue: QueueId,
}

impl QueueUse {
    pub(crate) fn new(registry: &Arc<Registry>, connection: u64, queue: QueueId) -> Self {
        let index = &mut registry.state.write().index;
        index.add(Key::Queue(queue.0), connection);
        index.add(Key::AnyQueue, connection);
        Self {
            registry: registry.clone(),
            connection,
            queue,
        }
    }
}

impl Drop for QueueUse {
    fn drop(&mut self) {
        let index = &mut self.registry.state.write().index;
        index.remove(&Key::Queue(self.queue.0), self.connection);
        index.remove(&Key::AnyQueue, self.connection);
    }
}
