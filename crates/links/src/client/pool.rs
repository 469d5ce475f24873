//! The connections that a node's links share, and the task that serves each of them.
//!
//! Links share a connection if their URIs are equal, have the option `shared_connection`, and are at
//! the same end. Sources and destinations stay apart because a broker stops reading from a
//! publisher during an alarm, which would also stop the acknowledgements that can end the alarm.
//!
//! A link that does not read its deliveries would eventually block the others. It is then evicted,
//! and uses its own connection from then on, so that its deliveries are requeued only once.

use super::multiplexer::{ChannelStream, Multiplexer};
use super::{Connection, Peer};
use crate::definition::uri::Uri;
use crate::status::{End, Failure};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task;
use tokio::time::{Instant, Sleep, sleep};
use warren_amqp091_client::CHANNEL;

/// The most links on one connection. It limits how many links one failure interrupts.
const LINKS_MAX: u16 = 256;
/// A connection is not read while its links have this many unread bytes.
pub(super) const UNREAD_BYTES_MAX: usize = 64 << 20;
/// How long a connection may stay unread before its slowest link is evicted.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection without links stays open. Links that retry can then reuse it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a group without connections is remembered.
const GROUP_RETENTION: Duration = Duration::from_secs(600);
/// The most evicted links that a group remembers.
const EVICTED_MAX: usize = 4096;

/// Opens a connection without a channel.
type Connect<'a> = &'a (dyn Fn() -> BoxFuture<'static, Result<Connection, Failure>> + Sync);
/// The result of opening a shared connection, or `None` before that.
type Opened = Option<Result<Arc<SharedConnection>, Failure>>;

type SharedGroup = Arc<Mutex<Group>>;

/// The shared connections of one node.
#[derive(Default)]
pub struct ConnectionPool {
    groups: Mutex<Vec<(End, Uri, SharedGroup)>>,
}

/// The connections for one URI and end.
struct Group {
    /// Each sender lives as long as its connection.
    connections: Vec<watch::Receiver<Opened>>,
    /// The most links on a new connection.
    capacity: u16,
    /// The tasks of the evicted links. A link keeps its task across its attempts.
    evicted: VecDeque<task::Id>,
    last_used: Instant,
}

/// A shared connection, with the results of its handshake.
struct SharedConnection {
    multiplexer: Arc<Mutex<Multiplexer>>,
    end: End,
    peer: Peer,
    frame_max: u32,
    message_max: u64,
}

impl ConnectionPool {
    /// Returns a channel of a shared connection, which `connect` opens if none has room. Returns
    /// `None` if the calling link must use its own connection.
    pub(super) async fn join(
        &self,
        end: End,
        uri: &Uri,
        connect: Connect<'_>,
    ) -> Result<Option<Connection>, Failure> {
        let group = self.group(end, uri);
        loop {
            let mut opening = {
                let mut locked = group.lock();
                if task::try_id().is_some_and(|id| locked.evicted.contains(&id)) {
                    return Ok(None);
                }
                if let Some(connection) = locked.join_open_connection() {
                    return Ok(Some(connection));
                }
                let opening = locked
                    .connections
                    .iter()
                    .find(|opened| opened.borrow().is_none());
                opening.cloned().unwrap_or_else(|| {
                    let (sender, receiver) = watch::channel(None);
                    tokio::spawn(serve(group.clone(), connect(), sender));
                    locked.connections.push(receiver.clone());
                    receiver
                })
            };
            let opened = opening.wait_for(Option::is_some).await.ok();
            let opened = opened.and_then(|opened| opened.clone());
            let shared = opened.ok_or_else(|| end.failure("the node is stopping"))??;
            if let Some(reason) = shared.multiplexer.lock().failure() {
                return Err(end.failure(reason));
            }
        }
    }

    fn group(&self, end: End, uri: &Uri) -> Arc<Mutex<Group>> {
        let mut groups = self.groups.lock();
        groups.retain(|(_, _, group)| {
            Arc::strong_count(group) > 1 || group.lock().last_used.elapsed() < GROUP_RETENTION
        });
        if let Some((.., group)) = groups
            .iter()
            .find(|known| known.0 == end && known.1 == *uri)
        {
            return group.clone();
        }
        let group = Arc::new(Mutex::new(Group {
            connections: Vec::new(),
            capacity: LINKS_MAX,
            evicted: VecDeque::new(),
            last_used: Instant::now(),
        }));
        groups.push((end, uri.clone(), group.clone()));
        group
    }
}

impl Group {
    fn join_open_connection(&mut self) -> Option<Connection> {
        self.last_used = Instant::now();
        self.connections
            .retain(|opened| opened.has_changed().is_ok());
        self.connections.iter().find_map(|opened| {
            let shared = opened.borrow().clone()?.ok()?;
            let stream = ChannelStream::join(&shared.multiplexer)?;
            Some(Connection {
                peer: shared.peer.clone(),
                frame_max: shared.frame_max,
                channel_max: CHANNEL,
                ..Connection::new(shared.end, Box::new(stream), shared.message_max)
            })
        })
    }
}

/// Opens a shared connection, and serves it until it fails or has no links.
async fn serve(
    group: Arc<Mutex<Group>>,
    connect: BoxFuture<'static, Result<Connection, Failure>>,
    opened: watch::Sender<Opened>,
) {
    let connection = match connect.await {
        Ok(connection) => connection,
        Err(failure) => return drop(opened.send_replace(Some(Err(failure)))),
    };
    let capacity = group.lock().capacity.min(connection.channel_max);
    let multiplexer = Arc::new(Mutex::new(Multiplexer::new(capacity)));
    let shared = SharedConnection {
        multiplexer: multiplexer.clone(),
        end: connection.end,
        peer: connection.peer.clone(),
        frame_max: connection.frame_max,
        message_max: connection.decoder.message_max(),
    };
    // Under the group's lock, so that no link sees the connection as neither open nor opening.
    {
        let _locked = group.lock();
        opened.send_replace(Some(Ok(Arc::new(shared))));
    }
    let mut driver = Driver {
        group,
        multiplexer,
        connection,
        stall_timer: None,
        idle_timer: None,
    };
    poll_fn(|cx| driver.poll(cx)).await;
    drop(opened);
    driver.close().await;
}

/// Moves the frames of a shared connection between its socket and its multiplexer.
struct Driver {
    group: Arc<Mutex<Group>>,
    multiplexer: Arc<Mutex<Multiplexer>>,
    connection: Connection,
    stall_timer: Option<Pin<Box<Sleep>>>,
    idle_timer: Option<Pin<Box<Sleep>>>,
}

impl Driver {
    /// Is ready when the connection has ended.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let mut multiplexer = self.multiplexer.lock();
            multiplexer.register_driver(cx.waker());
            multiplexer.receive(&mut self.connection.input);
            if multiplexer.failure().is_some() {
                self.connection.is_open = false;
                return Poll::Ready(());
            }
            if has_lasted(
                &mut self.idle_timer,
                multiplexer.is_unused(),
                IDLE_TIMEOUT,
                cx,
            ) {
                multiplexer.fail("the shared connection was closed");
                return Poll::Ready(());
            }
            if self.connection.output.is_empty() {
                multiplexer.take_output(&mut self.connection.output);
            }
            let is_stalled = multiplexer.unread_bytes() >= UNREAD_BYTES_MAX;
            drop(multiplexer);
            if has_lasted(&mut self.stall_timer, is_stalled, STALL_TIMEOUT, cx) {
                self.evict_slowest();
            } else if let Err(error) = ready!(self.connection.poll_socket(cx, !is_stalled)) {
                self.multiplexer.lock().fail(&error.to_string());
            }
        }
    }

    fn evict_slowest(&mut self) {
        // The group is locked first, so that the link's next attempt finds the entry.
        let mut group = self.group.lock();
        group
            .evicted
            .extend(self.multiplexer.lock().evict_slowest());
        if group.evicted.len() > EVICTED_MAX {
            group.evicted.pop_front();
        }
    }

    async fn close(mut self) {
        {
            let (mut group, mut multiplexer) = (self.group.lock(), self.multiplexer.lock());
            // Otherwise each retry of the link beyond the limit would disconnect the others.
            group.capacity = multiplexer.observed_limit().unwrap_or(group.capacity);
            group.last_used = Instant::now();
            multiplexer.take_output(&mut self.connection.output);
        }
        self.connection.close().await;
    }
}

/// Returns whether `condition` has held for `duration`, which `timer` measures. The timer then
/// starts again.
fn has_lasted(
    timer: &mut Option<Pin<Box<Sleep>>>,
    condition: bool,
    duration: Duration,
    cx: &mut Context<'_>,
) -> bool {
    if !condition {
        *timer = None;
        return false;
    }
    timer.get_or_insert_with(|| Box::pin(sleep(duration)));
    timer
        .take_if(|timer| timer.as_mut().poll(cx).is_ready())
        .is_some()
}
