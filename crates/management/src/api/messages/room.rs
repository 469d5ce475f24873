//! Keeps the requests that add stored messages to a queue from displacing others.
//!
//! A queue whose overflow mode is `drop-head`, and a stream with a size limit, accept any message and
//! drop their oldest. A request therefore measures such a target before each batch, and sends only the
//! messages that fit. Queues in the other modes refuse a message themselves. A queue with a message TTL of
//! 0 has no room unless it has consumers.
//!
//! Another request or a publisher can take the measured room, so a queue's leader has the last word; see
//! [`Displacement`]. The measurement keeps the messages in order, and paces a request to the
//! target's consumers.
//!
//! Cost: nothing for other targets. Otherwise one request to the target's leader for each batch.

use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{JsonBody, QueryParams};
use axum::http::StatusCode;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_api_types::queues::BoundedTarget;
use warren_model::QueueRef;
use warren_model::metadata::RecordMetadata;
use warren_model::queue_settings::Overflow;
use warren_node::browse::Displacement;
use warren_node::{MessageCounts, Node};
use warren_queue::protocol::search::SearchPurpose;
use warren_queue::stats::QueueGauges;

/// The name of the query parameter or body field with which a request accepts displacement.
pub(super) const ALLOW_LOSS: &str = "allow_loss";
/// How long a request waits for a full target's consumers to make room.
const ROOM_WAIT: Duration = Duration::from_secs(2);
/// How long it waits for a target without a leader, which outlasts an election.
const LEADER_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A message that is about to be added to a queue.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) target: QueueRef,
    pub(super) body_bytes: u64,
    pub(super) record_bytes: u64,
    pub(super) is_delayed: bool,
}

impl Arrival {
    pub(super) fn of_record(target: QueueRef, record: &[u8]) -> Self {
        Self {
            target,
            body_bytes: RecordMetadata::of(record).body_bytes.into(),
            record_bytes: record.len() as u64,
            is_delayed: false,
        }
    }
}

/// Decides how many of a request's messages their targets may get.
pub(super) enum LossGuard {
    /// Admits the messages that displace no others.
    Protect,
    /// Admits all messages.
    AllowLoss,
    /// Admits all messages of a dry run, and adds up how they would fit.
    Forecast(Rooms),
}

impl LossGuard {
    pub(super) fn parse(parameters: &QueryParams, body: &JsonBody) -> Result<Self, Error> {
        Ok(
            match parameters.flag(ALLOW_LOSS)? | body.flag(ALLOW_LOSS)? {
                true => Self::AllowLoss,
                false => Self::Protect,
            },
        )
    }

    /// Returns how many of the first `arrivals` may be sent. `None` stands for a message that stays
    /// where it is. Fails with 409 if that would be fewer than `count_min`.
    pub(super) async fn admit(
        &mut self,
        node: &Node,
        arrivals: &[Option<Arrival>],
        count_min: usize,
    ) -> Result<usize, Error> {
        match self {
            Self::Protect => return await_room(node, arrivals, count_min).await,
            Self::AllowLoss => {}
            Self::Forecast(rooms) => {
                for arrival in arrivals.iter().flatten() {
                    rooms.add(node, arrival).await?;
                }
            }
        }
        Ok(arrivals.len())
    }

    pub(super) fn displacement(&self) -> Displacement {
        match self {
            Self::Protect | Self::Forecast(_) => Displacement::Forbidden,
            Self::AllowLoss => Displacement::Allowed,
        }
    }

    /// Returns the result of a dry run, if any of its targets is bounded.
    pub(super) fn forecast(&self) -> Option<BTreeMap<String, BoundedTarget>> {
        let Self::Forecast(rooms) = self else {
            return None;
        };
        let bounded = rooms.0.values().flatten();
        let targets =
            BTreeMap::from_iter(bounded.map(|room| (room.limits.name.clone(), room.target)));
        (!targets.is_empty()).then_some(targets)
    }
}

async fn await_room(
    node: &Node,
    arrivals: &[Option<Arrival>],
    count_min: usize,
) -> Result<usize, Error> {
    let deadline = Instant::now() + ROOM_WAIT;
    'measure: loop {
        let mut rooms = Rooms::default();
        for (count, arrival) in arrivals.iter().enumerate() {
            let Some(arrival) = arrival else { continue };
            let room = rooms.add(node, arrival).await?;
            let Some(full) = room.filter(|room| room.target.excess > 0) else {
                continue;
            };
            if count >= count_min {
                return Ok(count);
            }
            if !full.may_grow() || Instant::now() >= deadline {
                return Err(full.refusal());
            }
            sleep(POLL_INTERVAL).await;
            continue 'measure;
        }
        return Ok(arrivals.len());
    }
}

/// Returns the purpose of a search whose results are only counted, unless `target` needs their sizes.
pub(super) fn purpose_for(node: &Node, target: QueueRef) -> SearchPurpose {
    match Limits::of(node, target).and_then(|limits| limits.bytes_max) {
        Some(_) => SearchPurpose::Move,
        None => SearchPurpose::Delete,
    }
}

/// Returns a queue's counts, or `None` if its leader does not respond.
pub(super) async fn counts_of(
    node: &Node,
    queue: QueueRef,
) -> Option<(MessageCounts, QueueGauges)> {
    let reported = node
        .admin()
        .queue_counts(Some(vec![queue.id]), PEER_TIMEOUT)
        .await;
    let leaders = node.queue_leaders(&node.metadata().table().read());
    reported.reporting_node(queue.location, &leaders)?;
    let (counts, stats) = reported.queues.get(&queue.id).copied().unwrap_or_default();
    Some((counts, *stats.details()))
}

/// The room of each target, or `None` for a target that displaces nothing.
#[derive(Default)]
pub(super) struct Rooms(BTreeMap<QueueRef, Option<TargetRoom>>);

impl Rooms {
    /// Counts a message against the room of its target, which is measured on first use.
    async fn add(&mut self, node: &Node, arrival: &Arrival) -> Result<Option<&TargetRoom>, Error> {
        let room = match self.0.entry(arrival.target) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(TargetRoom::measure(node, arrival.target).await?),
        };
        if let Some(room) = room {
            room.add(arrival);
        }
        Ok(room.as_ref())
    }
}

/// The limits beyond which a queue or stream drops its oldest messages.
struct Limits {
    name: String,
    length_max: Option<u64>,
    /// A queue counts the bytes of bodies, and a stream those of whole records.
    bytes_max: Option<u64>,
    is_stream: bool,
    has_zero_ttl: bool,
}

impl Limits {
    fn of(node: &Node, queue: QueueRef) -> Option<Self> {
        let table = node.metadata().table().read();
        let view = table.queue_by_id(queue.id)?;
        let settings = table.queue_settings(&view);
        let (length_max, bytes_max) = match settings.stream {
            Some(stream) => (None, stream.bytes_max),
            None if settings.overflow == Overflow::DropHead => {
                (settings.length_max, settings.bytes_max)
            }
            None => (None, None),
        };
        let has_zero_ttl = settings.stream.is_none() && settings.message_ttl_ms == Some(0);
        (has_zero_ttl || length_max.or(bytes_max).is_some()).then(|| Self {
            name: view.name.to_owned(),
            length_max,
            bytes_max,
            is_stream: settings.stream.is_some(),
            has_zero_ttl,
        })
    }
}

/// The room that one target had when it was measured, and the messages counted against it.
struct TargetRoom {
    limits: Limits,
    target: BoundedTarget,
    /// The target's delayed messages, until a delayed arrival has to share the room with them.
    delayed: u64,
    is_draining: bool,
}

impl TargetRoom {
    async fn measure(node: &Node, queue: QueueRef) -> Result<Option<Self>, Error> {
        let deadline = Instant::now() + LEADER_WAIT;
        while let Some(limits) = Limits::of(node, queue) {
            if let Some((counts, gauges)) = counts_of(node, queue).await {
                return Ok(Some(Self::new(limits, counts, &gauges)));
            }
            if Instant::now() >= deadline {
                let reason = format!(
                    "queue '{}' is unreachable, so its length is unknown",
                    limits.name
                );
                return Err(Error::unavailable(reason));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }

    fn new(limits: Limits, counts: MessageCounts, gauges: &QueueGauges) -> Self {
        let bytes = match limits.is_stream {
            true => counts.bytes,
            false => gauges.ready_bytes,
        };
        let is_draining = counts.consumers > 0 && !gauges.paused && !limits.is_stream;
        let expires = limits.has_zero_ttl && !is_draining;
        let length_max = expires.then_some(0).or(limits.length_max);
        Self {
            target: BoundedTarget {
                expires,
                room_messages: length_max.map(|max| max.saturating_sub(counts.ready)),
                room_bytes: limits.bytes_max.map(|max| max.saturating_sub(bytes)),
                ..BoundedTarget::default()
            },
            delayed: gauges.delayed,
            is_draining,
            limits,
        }
    }

    fn add(&mut self, arrival: &Arrival) {
        if let Some(room) = self
            .target
            .room_messages
            .as_mut()
            .filter(|_| arrival.is_delayed)
        {
            *room = room.saturating_sub(std::mem::take(&mut self.delayed));
        }
        let bytes = match (self.limits.bytes_max, self.limits.is_stream) {
            (None, _) => 0,
            (Some(_), true) => arrival.record_bytes,
            (Some(_), false) => arrival.body_bytes,
        };
        self.target.add(1, bytes);
    }

    /// Whether consumers may make room for the counted messages.
    fn may_grow(&self) -> bool {
        self.is_draining
            && self
                .limits
                .length_max
                .is_none_or(|max| self.target.messages <= max)
            && self
                .limits
                .bytes_max
                .is_none_or(|max| self.target.bytes <= max)
    }

    fn refusal(&self) -> Error {
        let cause = match self.target.expires {
            true => "has no room, because its message TTL is 0 and no consumer is receiving",
            false => "would exceed its length limit and drop its oldest messages",
        };
        target_full(&format!("queue '{}' {cause}", self.limits.name))
    }
}

/// Returns the error of a request that stops at a full target.
pub(super) fn target_full(cause: &str) -> Error {
    let reason = format!(
        "{cause}; make room in the queue, or let it drop messages with --allow-loss or ?allow_loss=true"
    );
    Error::new(StatusCode::CONFLICT, "target_full", reason)
}
