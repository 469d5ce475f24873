//! openraft's network traits, implemented on the transport for both kinds of group: pipelined
//! appends, votes, leadership transfer and snapshots.
//!
//! The group's [`NetworkConfig`] selects the traffic class of each request. A leader's appends to
//! one node are sent and acknowledged in order. A failed append ends the stream, and openraft
//! starts a new one from the node's last known log position.
//!
//! Appends in flight are bounded by bytes, for each group and for each peer ([`PeerWindow`]).

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "every unexpected reply is handled as one error"
)]

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesOrdered};
use futures::{Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use warren_model::ring::RecoveryEpoch;
use warren_model::{Backoff, NodeId};
use warren_transport::{Frame, RequestError, Timing, TrafficClass};

use super::leadership::follower_acks::FollowerAcks;
use super::leadership::heartbeat_schedule::HeartbeatSchedule;
use super::leadership::vote_policy::{VoteKind, VotePolicy};
use crate::health::NodeHealth;
use crate::raft::blocking::BlockingPool;
use crate::raft::bulk::{pack_entries, single_entry};
use crate::raft::entry::Malformed;
use crate::raft::flow_control::{PeerWindow, Reservation, Throttle, transmission_time};
use crate::raft::log::ReplicationStall;
use crate::raft::messages::{BulkFormat, Candidacy, GroupId, Reply, Request};
use crate::raft::position::LowerBounds;
use crate::raft::shared_bodies::{BodyCache, MISSING_BODY, pieces};
use crate::raft::snapshot_data::SnapshotData;
use crate::raft::timeout_backoff::TimeoutBackoff;
use crate::raft::wire::WireSlot;
use crate::raft::{Entry, EntryPayload, LogId, Member, Snapshot, TypeConfig, Vote};

/// Interval at which a sender checks whether a link is back.
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before the next snapshot, because each attempt copies the shard's indexes. It stays below the
/// 5 s after which a shard forgets that it has tried to send one.
const SNAPSHOT_BACKOFF: Backoff = Backoff::from_millis(50, 2_000);
/// An append of at least this size is too expensive to read again after each of openraft's backoffs.
const LARGE_APPEND_BYTES: usize = 1 << 20;
/// The reason with which a follower refuses entries that do not fit on its disk. It is an ordinary
/// failure, because a reply of its own would need a feature level.
pub(crate) const NO_SPACE: &str = "no disk space for the entries";
/// Delay before such entries are read and sent again.
pub(crate) const NO_SPACE_BACKOFF: Duration = Duration::from_millis(500);

/// Traffic classes, limits and timeouts for one group's requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkConfig {
    pub(crate) group: GroupId,
    /// Class of heartbeats, votes and leadership transfers.
    pub(crate) heartbeats: TrafficClass,
    /// Class of appends.
    pub(crate) appends: TrafficClass,
    /// Class of snapshots.
    pub(crate) snapshots: TrafficClass,
    /// Whether a new commit index is sent in a request of its own. Otherwise followers learn it
    /// from the next append or heartbeat, which halves the number of requests when entries arrive
    /// one at a time.
    pub(crate) announces_commits: bool,
    /// Maximum number of appends in flight to one node.
    pub(crate) appends_max: usize,
    /// Maximum bytes in flight to one node, not counting the last append.
    pub(crate) append_bytes_max: usize,
    /// Timeout for heartbeats and other small requests.
    pub(crate) timeout: Duration,
    /// Timeout for an append with entries, to which the transmission time of the bytes in flight is
    /// added. A lost link fails it immediately.
    pub(crate) append_timeout: Duration,
}

impl NetworkConfig {
    /// Returns the settings of the metadata group.
    pub(crate) fn metadata(timeout: Duration) -> Self {
        Self {
            group: GroupId::Metadata,
            heartbeats: TrafficClass::Raft,
            appends: TrafficClass::Raft,
            snapshots: TrafficClass::Control,
            // A change is acknowledged only after all nodes have applied it, so they must learn of
            // commits promptly.
            announces_commits: true,
            appends_max: 64,
            append_bytes_max: usize::MAX,
            timeout,
            append_timeout: timeout * 4,
        }
    }
}

/// Creates openraft's per-peer connections.
#[derive(Clone)]
pub(crate) struct GroupNetwork {
    pub(crate) wire: Arc<WireSlot>,
    pub(crate) config: NetworkConfig,
    pub(crate) bounds: Arc<dyn LowerBounds>,
    pub(crate) blocking: BlockingPool,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) acks: Arc<FollowerAcks>,
    pub(crate) heartbeat_deferral: Option<HeartbeatDeferral>,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) stall: Arc<ReplicationStall>,
    /// Receives the index of the first entry of an append that was refused with [`NO_SPACE`].
    pub(crate) on_no_space: Option<Arc<dyn Fn(u64) + Send + Sync>>,
    /// The bodies that a shard's appends may refer to.
    pub(crate) bodies: Arc<BodyCache>,
}

/// Lets openraft's heartbeats wait for the next node heartbeat to the same peer, whose datagram they
/// then share. openraft has already recorded their sending time, so the wait only shortens its lease.
#[derive(Clone)]
pub(crate) struct HeartbeatDeferral {
    pub(crate) schedule: Arc<HeartbeatSchedule>,
    /// The longest wait.
    pub(crate) limit: Duration,
}

const NO_BULK: (BulkFormat, Bytes) = (BulkFormat::Packed, Bytes::new());

/// One group's connection to one peer.
#[derive(Clone)]
pub(crate) struct GroupConnection {
    pub(super) network: GroupNetwork,
    pub(super) to: NodeId,
    pub(super) window: PeerWindow,
    /// The delay after the last failed snapshot.
    snapshot_backoff: Duration,
    /// Whether the peer has refused an append of the current stream with [`NO_SPACE`].
    lacks_space: Arc<AtomicBool>,
    /// Whether openraft uses this connection for heartbeats only.
    is_for_heartbeats: bool,
    /// Set for the replication of the metadata log. A shard's replica on a stalled thread drops appends,
    /// so longer timeouts would delay its return.
    timeout_backoff: Option<Arc<TimeoutBackoff>>,
}

impl RaftNetworkFactory<TypeConfig> for GroupNetwork {
    type Network = GroupConnection;

    async fn new_client(&mut self, to: NodeId, _: &Member) -> GroupConnection {
        GroupConnection {
            network: self.clone(),
            to,
            window: self.wire.window(to),
            snapshot_backoff: Duration::ZERO,
            lacks_space: Arc::default(),
            is_for_heartbeats: false,
            timeout_backoff: (self.config.group == GroupId::Metadata).then(Arc::default),
        }
    }

    async fn new_heartbeat_client(&mut self, to: NodeId, member: &Member) -> GroupConnection {
        GroupConnection {
            is_for_heartbeats: true,
            timeout_backoff: None,
            ..self.new_client(to, member).await
        }
    }
}

/// The reason a request got no usable reply.
#[derive(Debug, thiserror::Error)]
pub(super) enum RaftRpcError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("peer reported an error: {0}")]
    Failed(String),
    #[error("unexpected reply type")]
    UnexpectedReply,
    #[error("the next entry is damaged on this node")]
    DamagedEntry,
    #[error("the peer lacks a shared body")]
    MissingBody,
}

impl From<RaftRpcError> for RPCError<TypeConfig> {
    fn from(failure: RaftRpcError) -> Self {
        match failure {
            // `Unreachable` makes openraft back off before it retries.
            RaftRpcError::Request(RequestError::Unreachable)
            | RaftRpcError::Failed(_)
            | RaftRpcError::UnexpectedReply
            | RaftRpcError::DamagedEntry
            | RaftRpcError::Malformed(_) => RPCError::Unreachable(Unreachable::new(&failure)),
            RaftRpcError::Request(
                RequestError::LinkLost | RequestError::TimedOut | RequestError::Refused,
            )
            | RaftRpcError::MissingBody => RPCError::Network(NetworkError::new(&failure)),
        }
    }
}

impl GroupConnection {
    pub(super) fn is_linked(&self) -> bool {
        let wire = self.network.wire.get();
        wire.is_some_and(|wire| wire.is_linked(self.to))
    }

    pub(super) async fn wait_for_link(&self) {
        while !self.is_linked() {
            tokio::time::sleep(LINK_POLL_INTERVAL).await;
        }
    }

    pub(super) fn send_request(
        &self,
        class: TrafficClass,
        request: &Request,
        (format, bulk): (BulkFormat, Bytes),
        timeout: Duration,
    ) -> impl Future<Output = Result<Reply, RaftRpcError>> + Send + use<> {
        let GroupNetwork { wire, config, .. } = &self.network;
        let target = (self.to, config.group);
        let replicates_metadata = config.group == GroupId::Metadata
            && !self.is_for_heartbeats
            && matches!(request, Request::Append { .. } | Request::Snapshot { .. });
        let sent = config.group.encode_head(request, format).map(|head| {
            let frame = Frame { head, bulk };
            match replicates_metadata {
                true => wire.request_with_metadata(self.to, class, frame, timeout),
                false => wire.request_for_group(target, class, frame, timeout),
            }
        });
        async move {
            match Reply::decode(&sent?.await?.head)? {
                Reply::Failed(reason) => Err(RaftRpcError::Failed(reason)),
                reply => Ok(reply),
            }
        }
    }

    async fn request_vote(
        &self,
        kind: VoteKind,
        candidacy: Candidacy,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let GroupNetwork {
            config,
            bounds,
            health,
            ..
        } = &self.network;
        if kind == VoteKind::Vote && !candidacy.transfer {
            let shard = match config.group {
                GroupId::Shard(shard) => Some(shard),
                GroupId::Metadata => None,
            };
            health.elections.note_candidacy(shard, candidacy.vote.term);
        }
        // A candidate counts its own vote, so its own lower bound applies to its candidacy too.
        let bound = bounds.enforced_bound(config.group.number());
        let epoch = RecoveryEpoch::of_term(candidacy.vote.term);
        let bound = bound.filter(|bound| bound.applies_in(epoch));
        let reply = match VotePolicy::check_lower_bound(&candidacy, bound) {
            Err(refusal) => refusal.into(),
            Ok(()) => {
                let request = match kind {
                    VoteKind::PreVote => Request::PreVote(candidacy),
                    VoteKind::Vote => Request::Vote(candidacy),
                };
                self.send_request(config.heartbeats, &request, NO_BULK, Timing::VOTE_TIMEOUT)
                    .await?
            }
        };
        match reply {
            Reply::Vote {
                vote,
                granted,
                last,
            } => Ok(VoteResponse::new(
                Vote::from(vote),
                last.map(LogId::from),
                granted,
            )),
            _ => Err(RaftRpcError::UnexpectedReply.into()),
        }
    }

    fn encode_entries(&self, entries: &[Entry]) -> Result<(BulkFormat, Bytes), Malformed> {
        if let GroupId::Shard(shard) = self.network.config.group {
            if let Some(bulk) = pieces::encode(&self.network.bodies, self.to, shard, entries) {
                return Ok((BulkFormat::Pieces, bulk));
            }
            if let Some(bulk) = single_entry(entries) {
                return Ok((BulkFormat::Single, bulk));
            }
        }
        pack_entries(entries).map(|bulk| (BulkFormat::Packed, bulk))
    }

    /// Returns a future that sends an append when polled and resolves to the response. `first`
    /// means that no earlier append is in flight, so this one cannot overtake any.
    fn append(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
        first: bool,
    ) -> impl Future<Output = AppendResult> + Send + use<> {
        let config = self.network.config;
        let (class, timeout) = match (rpc.entries.is_empty(), first) {
            (true, true) => (config.heartbeats, config.timeout),
            // On a separate bulk class, an empty append queues behind the others and needs their
            // longer timeout.
            (true, false) if config.heartbeats == config.appends => {
                (config.appends, config.timeout)
            }
            (true, false) | (false, true | false) => {
                let extra = self.window.extra_timeout(payload_bytes(&rpc.entries));
                (config.appends, config.append_timeout + extra)
            }
        };
        let (backoff, has_entries) = (self.timeout_backoff.clone(), !rpc.entries.is_empty());
        let timeout = backoff.as_ref().map_or(timeout, |b| b.scale(timeout));
        let request = Request::Append {
            vote: rpc.vote.into(),
            previous: rpc.prev_log_id.map(Into::into),
            committed: rpc.leader_commit.map(Into::into),
        };
        let bulk = self.encode_entries(&rpc.entries);
        let bodies =
            matches!(bulk, Ok((BulkFormat::Pieces, _))).then(|| self.network.bodies.clone());
        let acks = self.network.acks.clone();
        let (to, term, sent_at) = (self.to, rpc.vote.leader_id.term, acks.clock.now());
        let is_redundant =
            first && rpc.entries.is_empty() && acks.is_settled(to, term, rpc.prev_log_id);
        let previous = rpc.prev_log_id;
        let last = rpc.entries.last().map(|entry| entry.log_id).or(previous);
        let send = || bulk.map(|bulk| self.send_request(class, &request, bulk, timeout));
        let response = (!is_redundant).then(send);
        let (lacks_space, on_no_space) =
            (self.lacks_space.clone(), self.network.on_no_space.clone());
        async move {
            let Some(response) = response else {
                return Ok(Ok(last));
            };
            let reply = response.map_err(RaftRpcError::from)?.await;
            if let Some(backoff) = backoff {
                if matches!(reply, Err(RaftRpcError::Request(RequestError::TimedOut))) {
                    backoff.record_timeout();
                } else if reply.is_ok() && has_entries {
                    backoff.record_reply(acks.clock.since(sent_at), config.append_timeout);
                }
            }
            if matches!(&reply, Err(RaftRpcError::Failed(reason)) if reason == NO_SPACE)
                && let Some(on_no_space) = on_no_space
            {
                lacks_space.store(true, Ordering::Relaxed);
                on_no_space(previous.map_or(0, |id| id.index + 1));
            }
            if matches!(&reply, Err(RaftRpcError::Failed(reason)) if reason == MISSING_BODY)
                && let Some(bodies) = bodies
            {
                bodies.suspend(to);
                return Err(RaftRpcError::MissingBody.into());
            }
            let reply = reply?;
            if reply.accepts_leader() {
                acks.record(to, term, sent_at);
            }
            match (reply, previous) {
                (Reply::Appended, _) => Ok(Ok(last)),
                (Reply::Conflict, Some(log_id)) => {
                    Ok(Err(AppendError::Conflict { log_id, hint: None }))
                }
                (Reply::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote.into()))),
                _ => Err(RaftRpcError::UnexpectedReply.into()),
            }
        }
    }
}

type AppendResult = Result<openraft::raft::AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// A pipelined stream of appends: openraft's requests and those in flight.
struct AppendStream<S> {
    connection: GroupConnection,
    input: Option<S>,
    first: bool,
    in_flight: FuturesOrdered<BoxFuture<'static, (AppendResult, usize)>>,
    /// Payload bytes in `in_flight`.
    in_flight_bytes: usize,
    /// The next request, if it is waiting for room in the peer's window.
    blocked: Option<(
        AppendEntriesRequest<TypeConfig>,
        BoxFuture<'static, Reservation>,
    )>,
}

/// Returns the total payload size of `entries`.
pub(crate) fn payload_bytes(entries: &[Entry]) -> usize {
    let bytes = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(payload) => payload.bytes().len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    entries.iter().map(bytes).sum()
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin + Send> AppendStream<S> {
    async fn next(mut self) -> Option<(AppendResult, Option<Self>)> {
        loop {
            let config = self.connection.network.config;
            let accepts_input = self.input.is_some()
                && self.blocked.is_none()
                && self.in_flight.len() < config.appends_max
                && self.in_flight_bytes < config.append_bytes_max;
            let is_blocked = self.blocked.is_some();
            tokio::select! {
                biased;
                Some((result, bytes)) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    self.in_flight_bytes -= bytes;
                    if matches!(result, Ok(Ok(_))) {
                        return Some((result, Some(self)));
                    }
                    self.end(bytes).await;
                    return Some((result, None));
                }
                reservation = async { (&mut self.blocked.as_mut()?.1).await }, if is_blocked => {
                    let (request, _) = self.blocked.take()?;
                    self.send(request, reservation);
                }
                request = async { self.input.as_mut()?.next().await }, if accepts_input => {
                    match request {
                        Some(request) => self.submit(request),
                        None => self.input = None,
                    }
                }
                else => return None,
            }
        }
    }

    /// Sends a request, or holds it until the peer's window has room.
    fn submit(&mut self, request: AppendEntriesRequest<TypeConfig>) {
        let network = &self.connection.network;
        if request.entries.is_empty() && !self.first {
            if network
                .stall
                .is_at(request.prev_log_id.map_or(0, |id| id.index + 1))
            {
                // openraft purges no entry that a stream has yet to send, so the stream must end.
                let failure = (Err(RaftRpcError::DamagedEntry.into()), 0);
                self.input = None;
                return self
                    .in_flight
                    .push_back(Box::pin(std::future::ready(failure)));
            }
            if !network.config.announces_commits {
                return;
            }
        }
        let (window, bytes) = (&self.connection.window, payload_bytes(&request.entries));
        match window.try_reserve(bytes) {
            Some(reservation) => self.send(request, reservation),
            None => self.blocked = Some((request, window.reserve(bytes))),
        }
    }

    fn send(&mut self, request: AppendEntriesRequest<TypeConfig>, reservation: Reservation) {
        let bytes = payload_bytes(&request.entries);
        self.in_flight_bytes += bytes;
        let first = std::mem::take(&mut self.first);
        let append = self.connection.append(request, first);
        self.in_flight.push_back(Box::pin(async move {
            let result = append.await;
            drop(reservation);
            (result, bytes)
        }));
    }

    /// Ends the stream after an append of `bytes` has failed. openraft reads those entries again for
    /// every retry, so a large append to a node that is down is retried less often.
    async fn end(self, bytes: usize) {
        let Self {
            connection,
            input,
            in_flight,
            blocked,
            ..
        } = self;
        drop((input, in_flight, blocked));
        if connection.lacks_space.swap(false, Ordering::Relaxed) {
            tokio::time::sleep(NO_SPACE_BACKOFF).await;
        }
        if bytes >= LARGE_APPEND_BYTES {
            let _ =
                tokio::time::timeout(transmission_time(bytes), connection.wait_for_link()).await;
        }
    }
}

impl RaftNetworkV2<TypeConfig> for GroupConnection {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> AppendResult {
        self.append(rpc, true).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let appends = AppendStream {
            connection: self.clone(),
            input: Some(input),
            first: true,
            in_flight: FuturesOrdered::new(),
            in_flight_bytes: 0,
            blocked: None,
        };
        let results =
            futures::stream::unfold(
                Some(appends),
                |appends| async move { appends?.next().await },
            );
        Box::pin(async move {
            if self.is_for_heartbeats
                && let Some(HeartbeatDeferral { schedule, limit }) =
                    &self.network.heartbeat_deferral
            {
                schedule.wait_for_heartbeat(self.to, *limit).await;
            }
            Ok(results.boxed())
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(VoteKind::Vote, candidacy(&rpc)).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(VoteKind::PreVote, candidacy(&rpc)).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let (to, last) = (self.to, snapshot.meta.last_log_id.map(|id| id.index));
        tracing::debug!(%to, last, "sending a snapshot");
        let attempt = async {
            let sent = self
                .send_snapshot(vote, snapshot.meta, snapshot.snapshot)
                .await;
            match &sent {
                Ok(_) => tracing::debug!(%to, last, "peer installed the snapshot"),
                Err(error) => {
                    tracing::debug!(%to, last, %error, "failed to send a snapshot");
                    // openraft creates a new snapshot for each attempt, even for a node that is
                    // down. This one has been dropped, so waiting here holds nothing back.
                    self.snapshot_backoff = SNAPSHOT_BACKOFF.after(self.snapshot_backoff);
                    tokio::time::sleep(self.snapshot_backoff).await;
                    self.wait_for_link().await;
                }
            }
            sent.map_err(RPCError::from)
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = attempt => sent.map_err(Into::into),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = Request::Transfer {
            from: (*rpc.from_leader()).into(),
            to: *rpc.to_node_id(),
            last: rpc.last_log_id().copied().map(Into::into),
        };
        match self
            .send_request(
                self.network.config.heartbeats,
                &request,
                NO_BULK,
                self.network.config.timeout * 2,
            )
            .await?
        {
            Reply::Transferring => Ok(Ok(())),
            Reply::TransferVoteChanged { expected, actual } => {
                Ok(Err(TransferLeaderError::VoteChanged {
                    expected: expected.into(),
                    actual: actual.into(),
                }))
            }
            Reply::TransferNotFlushed { expected, actual } => {
                Ok(Err(TransferLeaderError::LogNotFlushed {
                    expected: expected.map(Into::into),
                    actual: actual.map(Into::into),
                }))
            }
            _ => Err(RaftRpcError::UnexpectedReply.into()),
        }
    }
}

fn candidacy(rpc: &VoteRequest<TypeConfig>) -> Candidacy {
    Candidacy {
        vote: rpc.vote.into(),
        last: rpc.last_log_id.map(Into::into),
        transfer: rpc.leadership_transfer_from.is_some(),
    }
}
