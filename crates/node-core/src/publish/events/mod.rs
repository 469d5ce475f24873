//! The task that publishes a node's events to `amq.rabbitmq.event`, in the order of their reports.
//!
//! Events wait in a bounded backlog while the node has no lease or their queues are slow, so the
//! subsystems that report them never wait. Alarms and permissions do not apply. The task holds a
//! session only while it has work.

mod presence;

use super::obstacle::RoutingObstacle;
use super::standalone::{SessionInterrupted, StandalonePublisher};
use super::{OutgoingMessage, PublishHandles};
use crate::alarms::RECHECK_INTERVAL;
use crate::cluster::Cluster;
use crate::cluster::wire::NodeMessage;
use crate::events::{ClientObject, Event, PresenceUpdate, Report};
use presence::{Ended, Presence};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use warren_model::message::Native;
use warren_model::{Incarnation, NodeId, SessionId};
use warren_routing::{EVENT_EXCHANGE, RecordChange};

/// Events are dropped while the backlog is larger than this.
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// How long an idle session is kept, because opening and closing one adds entries to shard logs.
const LINGER: Duration = Duration::from_secs(2);
/// How long events wait for the link to a node that is up.
const LINK_WAIT_MAX: Duration = Duration::from_secs(5);
/// How often to look for orphans to report while there are any.
const ORPHAN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum reports that are handled before publishing.
const REPORTS_PER_ITERATION: usize = 256;
/// Presence updates are sent in messages of about this size.
const UPDATE_BYTES: usize = 256 << 10;

struct WaitingEvent {
    event: Event,
    at_ms: u64,
    /// Set for an event about this node's clients. If this incarnation ends, a peer reports their
    /// end, and the event is void.
    incarnation: Option<Incarnation>,
    /// The object whose end this event reports. Peers keep it until the event is published.
    ends: Option<(SessionId, ClientObject)>,
}

struct EventTask {
    handles: Arc<PublishHandles>,
    session: Option<StandalonePublisher>,
    backlog: VecDeque<WaitingEvent>,
    backlog_bytes: usize,
    /// The virtual hosts in which the first event of the backlog has already been published.
    published_in: Vec<String>,
    is_overflowing: bool,
    /// Since when events have been waiting for a link.
    unlinked_since: Option<Instant>,
    presence: Presence,
    /// The incarnation in which orphans were last checked.
    incarnation: Incarnation,
    /// Updates not yet sent to the peers.
    updates: Vec<PresenceUpdate>,
    flushes: Vec<oneshot::Sender<()>>,
}

/// Publishes the node's events for as long as it runs.
pub async fn publish_events(handles: Arc<PublishHandles>) {
    let Some(mut receiver) = handles.cluster.events.take_receiver() else {
        return;
    };
    let mut task = EventTask {
        incarnation: handles.cluster.incarnation(),
        handles,
        session: None,
        backlog: VecDeque::new(),
        backlog_bytes: 0,
        published_in: Vec::new(),
        is_overflowing: false,
        unlinked_since: None,
        presence: Presence::default(),
        updates: Vec::new(),
        flushes: Vec::new(),
    };
    let (cluster, mut reports, mut obstacle) = (task.handles.cluster.clone(), Vec::new(), None);
    loop {
        let timeout = task.timeout();
        tokio::select! {
            biased;
            step = drive(&mut task.session) => task.handle_step(step),
            _ = receiver.recv_many(&mut reports, REPORTS_PER_ITERATION) => {}
            () = wait_for(obstacle, &cluster) => {}
            () = sleep(timeout.unwrap_or_default()), if timeout.is_some() => {
                if timeout == Some(LINGER) && task.is_idle() {
                    task.session = None;
                }
            }
        }
        for report in reports.drain(..) {
            task.handle_report(report).await;
        }
        task.adopt_orphans();
        obstacle = task.publish_backlog();
        task.send_updates();
        task.finish_if_idle();
    }
}

async fn drive(session: &mut Option<StandalonePublisher>) -> Result<(), SessionInterrupted> {
    match session {
        Some(session) => session.drive().await,
        None => std::future::pending().await,
    }
}

async fn wait_for(obstacle: Option<RoutingObstacle>, cluster: &Cluster) {
    match obstacle {
        Some(obstacle) => obstacle.wait(cluster).await,
        None => std::future::pending().await,
    }
}

fn closed_update((session, object): (SessionId, ClientObject)) -> PresenceUpdate {
    PresenceUpdate::Closed(session, object)
}

impl EventTask {
    fn timeout(&self) -> Option<Duration> {
        if self.presence.has_orphans() {
            Some(ORPHAN_CHECK_INTERVAL)
        } else if !self.backlog.is_empty() {
            // A report announces a new link, but nothing announces that its wait has timed out.
            Some(RECHECK_INTERVAL)
        } else {
            self.session.is_some().then_some(LINGER)
        }
    }

    fn is_idle(&self) -> bool {
        let session = self.session.as_ref();
        self.backlog.is_empty() && session.is_none_or(|s| s.publisher.in_flight_bytes == 0)
    }

    fn handle_step(&mut self, step: Result<(), SessionInterrupted>) {
        match step {
            Ok(()) => {}
            // A stopping node must still report the connections that it closes.
            Err(SessionInterrupted::Closed(_)) if self.handles.cluster.local.is_stopping() => {}
            Err(reason) => {
                tracing::debug!(%reason, "event publisher session ended");
                self.session = None;
            }
        }
    }

    async fn handle_report(&mut self, report: Report) {
        match report {
            Report::Event(event) => self.enqueue(event, None, None),
            Report::Changes(changes, author) => {
                for event in changes.iter().flat_map(RecordChange::events) {
                    self.enqueue(Event::from_change(&event, author.as_deref()), None, None);
                    // One command can delete a million bindings.
                    tokio::task::consume_budget().await;
                }
            }
            Report::Opened {
                session,
                object,
                created,
                closed,
            } => {
                if let Some(created) = created {
                    self.enqueue(created, Some(session.incarnation), None);
                }
                self.presence.insert(session, object, closed.clone());
                self.updates
                    .push(PresenceUpdate::Opened(session, object, closed));
            }
            Report::Closed(session, object) => {
                let ended = self.presence.remove(session, object);
                self.report_ends(ended, Some(session.incarnation));
            }
            Report::SessionEnded(session) => {
                let ended = self.presence.remove_session(session);
                self.report_ends(ended, Some(session.incarnation));
            }
            Report::FromPeer(from, updates) => {
                for update in updates {
                    self.presence.apply(from, update);
                }
            }
            Report::LinkUp(peer) => {
                self.unlinked_since = None;
                let cluster = &self.handles.cluster;
                let snapshot = self
                    .presence
                    .snapshot((cluster.id(), cluster.incarnation()));
                self.send(&[peer], snapshot);
            }
            Report::MembersChanged => self.mark_orphans(),
            Report::Flush(done) => self.flushes.push(done),
        }
    }

    fn report_ends(&mut self, ended: impl IntoIterator<Item = Ended>, of: Option<Incarnation>) {
        for (session, object, closed) in ended {
            self.enqueue(closed, of, Some((session, object)));
        }
    }

    fn enqueue(
        &mut self,
        event: Event,
        incarnation: Option<Incarnation>,
        ends: Option<(SessionId, ClientObject)>,
    ) {
        let cluster = &self.handles.cluster;
        if !cluster.events.is_wanted() {
            return self.updates.extend(ends.map(closed_update));
        }
        if self.backlog_bytes > BACKLOG_BYTES_MAX {
            cluster.events.count_dropped();
            if !std::mem::replace(&mut self.is_overflowing, true) {
                tracing::warn!(
                    "dropping events: the queues bound to {EVENT_EXCHANGE} are unreachable or too slow"
                );
            }
            return self.updates.extend(ends.map(closed_update));
        }
        self.backlog_bytes += event.size();
        self.backlog.push_back(WaitingEvent {
            event,
            at_ms: cluster.clock.now_ms(),
            incarnation,
            ends,
        });
    }

    fn mark_orphans(&mut self) {
        let table = self.handles.cluster.metadata().table().read();
        let has_ended = |(node, incarnation)| {
            table
                .node(node)
                .is_none_or(|record| record.last_ended() >= incarnation)
        };
        self.presence.mark_orphans(has_ended, Instant::now());
    }

    fn adopt_orphans(&mut self) {
        let cluster = self.handles.cluster.clone();
        if !self.presence.has_orphans() && self.incarnation == cluster.incarnation() {
            return;
        }
        if !cluster.metadata().may_route() {
            return;
        }
        if std::mem::replace(&mut self.incarnation, cluster.incarnation()) != self.incarnation {
            self.mark_orphans();
            return self.presence.discard_orphans();
        }
        let table = cluster.metadata().table().read();
        let up = table.nodes().filter(|n| n.up).map(|n| n.id).collect();
        drop(table);
        let adopted = self.presence.adopt(cluster.id(), &up, Instant::now());
        self.report_ends(adopted, None);
    }

    /// Whether to wait for the link to a node that is up. A node that has just started can have its
    /// lease before all its links, and events for another node's in-memory queue would be lost.
    fn awaits_link(&mut self) -> bool {
        let cluster = &self.handles.cluster;
        let linked = cluster.linked_peers();
        let is_reachable = |node: NodeId| node == cluster.id() || linked.contains(&node);
        let table = cluster.metadata().table().read();
        if cluster.local.is_stopping() || table.nodes().all(|n| !n.up || is_reachable(n.id)) {
            self.unlinked_since = None;
            return false;
        }
        let since = self.unlinked_since.get_or_insert_with(Instant::now);
        since.elapsed() < LINK_WAIT_MAX
    }

    /// Publishes waiting events as far as the links, the lease and the window allow.
    fn publish_backlog(&mut self) -> Option<RoutingObstacle> {
        if self.backlog.is_empty() || self.awaits_link() {
            return None;
        }
        let (handles, cluster) = (&self.handles, &self.handles.cluster);
        if !cluster.metadata().may_route() {
            return Some(RoutingObstacle::NoLease);
        }
        let (replay, mut obstacle) = (RoutingObstacle::possible_replay(cluster), None);
        let session = self
            .session
            .get_or_insert_with(|| StandalonePublisher::open(handles));
        let frame_max = cluster.settings().limits.frame_max;
        let vhosts = cluster
            .metadata()
            .table()
            .read()
            .vhosts_with_event_bindings();
        while session.publisher.has_room()
            && let Some(waiting) = self.backlog.pop_front()
        {
            if waiting
                .incarnation
                .is_none_or(|own| own == cluster.incarnation())
            {
                let message = OutgoingMessage {
                    exchange: EVENT_EXCHANGE.as_bytes(),
                    routing_key: waiting.event.key().as_bytes(),
                    properties: &waiting.event.properties(waiting.at_ms, frame_max),
                    body: &[],
                    native: Native::NONE,
                };
                for vhost in &vhosts {
                    if !self.published_in.contains(vhost)
                        && session.publisher.publish_system_message(vhost, &message)
                    {
                        self.published_in.push(vhost.clone());
                    }
                }
                if !vhosts.iter().all(|vhost| self.published_in.contains(vhost)) {
                    self.backlog.push_front(waiting);
                    obstacle = Some(replay);
                    break;
                }
                self.updates.extend(waiting.ends.map(closed_update));
            }
            self.published_in.clear();
            self.backlog_bytes -= waiting.event.size();
        }
        session.publisher.flush();
        self.is_overflowing &= !self.backlog.is_empty();
        obstacle
    }

    fn send_updates(&mut self) {
        if !self.updates.is_empty() {
            let updates = std::mem::take(&mut self.updates);
            self.send(&self.handles.cluster.linked_peers(), updates);
        }
    }

    fn send(&self, peers: &[NodeId], updates: Vec<PresenceUpdate>) {
        let mut updates = updates.into_iter().peekable();
        while updates.peek().is_some() {
            let (mut part, mut bytes) = (Vec::new(), 0);
            while bytes < UPDATE_BYTES
                && let Some(update) = updates.next()
            {
                bytes += update.size();
                part.push(update);
            }
            for &peer in peers {
                let message = NodeMessage::Presence(part.clone());
                self.handles.cluster.send_to_node(peer, message);
            }
        }
    }

    fn finish_if_idle(&mut self) {
        if !self.is_idle() {
            return;
        }
        if self.handles.cluster.local.is_stopping() {
            // Shutdown waits for all sessions to end.
            self.session = None;
        }
        for done in self.flushes.drain(..) {
            // The requester may have timed out.
            let _ = done.send(());
        }
    }
}
