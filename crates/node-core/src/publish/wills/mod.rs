//! Publishes the wills of MQTT connections that have ended, and removes the records of dead nodes'
//! connections.
//!
//! The metadata leader does that for the whole cluster. Every node measures the delays, so that a new
//! leader continues them. A will is published at least once: its record is deleted afterwards.
//!
//! Cost: a few map operations per changed record. A change of the members reviews all records.

mod sender;

use super::PublishHandles;
use crate::auth::principal::Principal;
use crate::cluster::Cluster;
use crate::tasks;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use warren_model::message::Message;
use warren_model::mqtt::native::routed_topic;
use warren_model::mqtt_client::Will;
use warren_model::{Refusal, SessionId};
use warren_routing::{Publish, Route, Table};

/// The most wills that one session publishes, and the most records reviewed under one lock.
const BATCH_MAX: usize = 512;
/// How often a node checks whether it must publish the wills that are due.
const TAKEOVER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The records that have changed since the task has reviewed them.
#[derive(Default)]
pub struct ClientChanges {
    unreviewed: Mutex<Unreviewed>,
    changed: Notify,
}

#[derive(Default)]
struct Unreviewed {
    sessions: Vec<SessionId>,
    is_all: bool,
    /// The wills whose attempts have ended, and the time before they may be tried again.
    attempted: Vec<(SessionId, Duration)>,
}

/// The connections that have ended and still have records.
#[derive(Default)]
struct Schedule {
    ended: BTreeMap<SessionId, Ended>,
    by_time: BTreeSet<(Instant, SessionId)>,
}

#[derive(Clone, Copy)]
struct Ended {
    since: Instant,
    /// `None` while an attempt is running.
    due: Option<Instant>,
}

impl ClientChanges {
    pub fn record(&self, session: SessionId) {
        self.unreviewed.lock().sessions.push(session);
        self.changed.notify_one();
    }

    pub fn record_all(&self) {
        self.unreviewed.lock().is_all = true;
        self.changed.notify_one();
    }

    fn record_attempt(&self, session: SessionId, pause: Duration) {
        self.unreviewed.lock().attempted.push((session, pause));
        self.changed.notify_one();
    }
}

/// Checks at CONNECT that `principal` may publish a will. An internal user's permissions are checked again
/// when it is published.
pub fn check(
    cluster: &Cluster,
    principal: &Principal,
    vhost: &str,
    will: &Will,
) -> Result<(), Refusal> {
    let message = Message::read(&will.record, 0)
        .map_err(|error| Refusal::internal_error(error.to_string()))?;
    let (table, keys) = (cluster.metadata().table().read(), [message.routing_key]);
    principal.check_publish(
        &table,
        vhost,
        &String::from_utf8_lossy(message.exchange),
        &keys,
    )?;
    let publish = Publish {
        vhost,
        exchange: message.exchange,
        routing_keys: &keys,
        properties: message.properties,
        mqtt_topic: routed_topic(message.native, message.routing_key),
    };
    principal.check_published_levels(&table, &publish)?;
    if principal.is_internal() || !cluster.settings().queue_write_checks {
        return Ok(());
    }
    let mut route = Route::of_all_candidates();
    table
        .route(&publish, &mut route)
        .map_err(|error| error.refusal())?;
    let mut queues = route
        .queues
        .iter()
        .filter_map(|target| table.queue_by_id(target.id));
    queues.try_for_each(|queue| {
        principal.check(
            &table,
            vhost,
            warren_auth::Access::Write,
            "queue",
            queue.name,
        )
    })
}

/// Follows the records for as long as the node runs.
pub async fn run(handles: Arc<PublishHandles>) {
    let (cluster, changes, mut schedule) = (&handles.cluster, &handles.wills, Schedule::default());
    changes.record_all();
    while !cluster.local.is_stopping() {
        let unreviewed = std::mem::take(&mut *changes.unreviewed.lock());
        schedule.update(cluster, unreviewed).await;
        let metadata = cluster.metadata();
        while metadata.leader() == Some(cluster.id())
            && metadata.may_route()
            && let Some(due) = schedule.take_due()
        {
            tasks::spawn(sender::send(handles.clone(), due));
        }
        let changed = changes.changed.notified();
        match schedule.by_time.first().map(|(due, _)| *due) {
            Some(due) if due > Instant::now() => drop(timeout_at(due, changed).await),
            Some(_) => drop(timeout_at(Instant::now() + TAKEOVER_POLL_INTERVAL, changed).await),
            None => changed.await,
        }
    }
}

impl Schedule {
    async fn update(&mut self, cluster: &Cluster, mut unreviewed: Unreviewed) {
        let table = cluster.metadata().table();
        if unreviewed.is_all {
            unreviewed.sessions.extend(self.ended.keys());
            unreviewed.sessions.extend(table.read().mqtt_sessions());
        }
        for (session, pause) in unreviewed.attempted {
            if let Some(ended) = self.ended.get_mut(&session) {
                let due = *ended.due.get_or_insert(Instant::now() + pause);
                self.by_time.insert((due, session));
            }
        }
        for sessions in unreviewed.sessions.chunks(BATCH_MAX) {
            {
                let table = table.read();
                sessions
                    .iter()
                    .for_each(|session| self.review(&table, *session));
            }
            tokio::task::yield_now().await;
        }
    }

    fn review(&mut self, table: &Table, session: SessionId) {
        let known = self.ended.remove(&session);
        if let Some(due) = known.and_then(|ended| ended.due) {
            self.by_time.remove(&(due, session));
        }
        let client = table.mqtt_client(session);
        let Some(client) = client.filter(|client| table.has_mqtt_client_ended(session, client))
        else {
            return;
        };
        let since = known.map_or_else(Instant::now, |ended| ended.since);
        let delay = Duration::from_secs(client.will.as_ref().map_or(0, |will| will.delay_s.into()));
        let due = known
            .is_none_or(|ended| ended.due.is_some())
            .then_some(since + delay);
        self.by_time.extend(due.map(|due| (due, session)));
        self.ended.insert(session, Ended { since, due });
    }

    /// Returns a batch of the records that are due, and marks them as being attempted.
    fn take_due(&mut self) -> Option<Vec<SessionId>> {
        let (now, mut batch) = (Instant::now(), Vec::new());
        while batch.len() < BATCH_MAX
            && let Some(&(due, session)) = self.by_time.first()
            && due <= now
        {
            self.by_time.pop_first();
            self.ended
                .entry(session)
                .and_modify(|ended| ended.due = None);
            batch.push(session);
        }
        (!batch.is_empty()).then_some(batch)
    }
}
