//! openraft's network over the transport: replication with many appends under way, votes, hand-over, snapshots in parts.
//!
//! The group's [`NetworkConfig`] says which classes they take. Appends of one leader to one node are sent
//! in order and answered in order; a failed one ends the stream, and openraft starts the next from
//! what the node is known to have.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a reply that does not fit the request is one error, whichever it is"
)]

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesOrdered};
use futures::{Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::type_config::alias::CommittedLeaderIdOf;
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use warren_model::NodeId;
use warren_transport::{Frame, RequestError, TrafficClass};

use crate::editions::DataGenerations;
use crate::entry::{Malformed, MembershipRecord};
use crate::machine::SnapshotData;
use crate::raft::{Entry, EntryPayload, LogId, Member, TypeConfig, Vote};
use crate::wire::{
    BulkFormat, Candidacy, GroupId, Reply, Request, SnapshotEnd, WireSlot, pack_entries,
    pack_record, single_entry,
};

/// Bytes of a snapshot's part: small enough not to hold up what shares the class.
const PART_BYTES: usize = 256 << 10;
/// How long a vote may take: it is written down before it is given.
const VOTE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node may take to install a snapshot that it has received.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How a group's requests travel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkConfig {
    pub(crate) group: GroupId,
    /// Heartbeats, votes, hand-over.
    pub(crate) heartbeats: TrafficClass,
    /// Appends.
    pub(crate) appends: TrafficClass,
    /// Snapshots.
    pub(crate) snapshots: TrafficClass,
    /// Whether a commit gets a request of its own. Else followers hear of it with the next append
    /// or heartbeat, which halves the requests of a group that gets one entry at a time.
    pub(crate) announces_commits: bool,
    /// Appends under way to one node.
    pub(crate) appends_max: usize,
    /// Bytes of them, beside the last one.
    pub(crate) append_bytes_max: usize,
    /// How long a heartbeat and the like may take.
    pub(crate) timeout: Duration,
    /// How long an append with entries may take: a large one, or one behind others, takes a while. A lost link ends it at once.
    pub(crate) append_timeout: Duration,
}

impl NetworkConfig {
    /// The metadata group's.
    pub(crate) fn metadata(timeout: Duration) -> Self {
        Self {
            group: GroupId::Metadata,
            heartbeats: TrafficClass::Raft,
            appends: TrafficClass::Raft,
            snapshots: TrafficClass::Control,
            // A change is answered when all have applied it.
            announces_commits: true,
            appends_max: 64,
            append_bytes_max: usize::MAX,
            timeout,
            append_timeout: timeout * 4,
        }
    }
}

/// Makes openraft's connections.
#[derive(Clone)]
pub(crate) struct GroupNetwork {
    pub(crate) wire: Arc<WireSlot>,
    pub(crate) config: NetworkConfig,
    pub(crate) generations: DataGenerations,
}

const NO_BULK: (BulkFormat, Bytes) = (BulkFormat::Packed, Bytes::new());

/// The connection to one node.
#[derive(Clone)]
pub(crate) struct GroupConnection {
    network: GroupNetwork,
    to: NodeId,
}

impl RaftNetworkFactory<TypeConfig> for GroupNetwork {
    type Network = GroupConnection;

    async fn new_client(&mut self, to: NodeId, _: &Member) -> GroupConnection {
        GroupConnection {
            network: self.clone(),
            to,
        }
    }
}

/// Why a request got no usable reply.
#[derive(Debug, thiserror::Error)]
enum RaftRpcError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("the node answered: {0}")]
    Failed(String),
    #[error("the node's answer does not fit the question")]
    UnexpectedReply,
}

impl From<RaftRpcError> for RPCError<TypeConfig> {
    fn from(failure: RaftRpcError) -> Self {
        match failure {
            // openraft waits before it tries again.
            RaftRpcError::Request(RequestError::Unreachable)
            | RaftRpcError::Failed(_)
            | RaftRpcError::UnexpectedReply
            | RaftRpcError::Malformed(_) => RPCError::Unreachable(Unreachable::new(&failure)),
            RaftRpcError::Request(
                RequestError::LinkLost | RequestError::TimedOut | RequestError::Refused,
            ) => RPCError::Network(NetworkError::new(&failure)),
        }
    }
}

impl GroupConnection {
    fn send_request(
        &self,
        class: TrafficClass,
        request: &Request,
        (format, bulk): (BulkFormat, Bytes),
        timeout: Duration,
    ) -> impl Future<Output = Result<Reply, RaftRpcError>> + Send + use<> {
        let sent = self
            .network
            .config
            .group
            .encode_head(request, format)
            .map(|head| {
                self.network
                    .wire
                    .request(self.to, class, Frame { head, bulk }, timeout)
            });
        async move {
            match Reply::decode(&sent?.await?.head)? {
                Reply::Failed(why) => Err(RaftRpcError::Failed(why)),
                reply => Ok(reply),
            }
        }
    }

    async fn request_vote(
        &self,
        candidacy: Request,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let GroupNetwork {
            config,
            generations,
            ..
        } = &self.network;
        // A candidate counts its own vote, which a floor may forbid.
        let reply = match generations.refusal(config.group.number(), &candidacy) {
            Some(refusal) => refusal,
            None => {
                self.send_request(config.heartbeats, &candidacy, NO_BULK, VOTE_TIMEOUT)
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

    /// Sends an append; polling what is returned sends it and waits for its answer. `first`: no other append is under way that
    /// it must not overtake.
    fn append(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
        first: bool,
    ) -> impl Future<Output = Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>>>
    + Send
    + use<> {
        let config = self.network.config;
        let (class, timeout) = match (rpc.entries.is_empty(), first) {
            (true, true) => (config.heartbeats, config.timeout),
            // Behind others on a class of bulk it takes as long as they do.
            (true, false) if config.heartbeats == config.appends => {
                (config.appends, config.timeout)
            }
            (true, false) | (false, true | false) => (config.appends, config.append_timeout),
        };
        let request = Request::Append {
            vote: rpc.vote.into(),
            previous: rpc.prev_log_id.map(Into::into),
            committed: rpc.leader_commit.map(Into::into),
        };
        let bulk = match (config.group, single_entry(&rpc.entries)) {
            (GroupId::Shard(_), Some(bulk)) => Ok((BulkFormat::Single, bulk)),
            (GroupId::Shard(_), None) | (GroupId::Metadata, Some(_) | None) => {
                pack_entries(&rpc.entries).map(|bulk| (BulkFormat::Packed, bulk))
            }
        };
        let response = bulk.map(|bulk| self.send_request(class, &request, bulk, timeout));
        async move {
            match response.map_err(RaftRpcError::from)?.await? {
                Reply::Appended => Ok(AppendEntriesResponse::Success),
                Reply::AppendedUpTo(id) => {
                    Ok(AppendEntriesResponse::PartialSuccess(id.map(Into::into)))
                }
                Reply::Conflict => Ok(AppendEntriesResponse::Conflict),
                Reply::HigherVote(vote) => Ok(AppendEntriesResponse::HigherVote(vote.into())),
                _ => Err(RaftRpcError::UnexpectedReply.into()),
            }
        }
    }
}

type AppendResult = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// A stream of appends: what comes in, and what is under way.
struct AppendStream<S> {
    connection: GroupConnection,
    input: Option<S>,
    first: bool,
    in_flight: FuturesOrdered<BoxFuture<'static, (AppendResult, usize)>>,
    /// Bytes of entries in `flights`.
    in_flight_bytes: usize,
}

/// Bytes of the entries of an append.
fn payload_bytes(entries: &[Entry]) -> usize {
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
            let has_room = self.in_flight.len() < config.appends_max
                && self.in_flight_bytes < config.append_bytes_max;
            tokio::select! {
                biased;
                Some((result, bytes)) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    self.in_flight_bytes -= bytes;
                    let continues = matches!(result, Ok(Ok(_)));
                    return Some((result, continues.then_some(self)));
                }
                Some(request) = async { self.input.as_mut()?.next().await.or_else(|| { self.input = None; None }) }, if has_room && self.input.is_some() => {
                    let (previous, last) = (request.prev_log_id, request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id));
                    let first = std::mem::take(&mut self.first);
                    if request.entries.is_empty() && !first && !config.announces_commits {
                        continue;
                    }
                    let bytes = payload_bytes(&request.entries);
                    self.in_flight_bytes += bytes;
                    let append = self.connection.append(request, first);
                    self.in_flight.push_back(Box::pin(async move {
                        (append.await.map(|appended| appended.into_stream_result(previous, last)), bytes)
                    }));
                }
                else => if self.in_flight.is_empty() && self.input.is_none() { return None },
            }
        }
    }
}

impl RaftNetworkV2<TypeConfig> for GroupConnection {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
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
        };
        let results =
            futures::stream::unfold(
                Some(appends),
                |appends| async move { appends?.next().await },
            );
        Box::pin(async move { Ok(results.boxed()) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(Request::Vote(candidacy(&rpc))).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(Request::PreVote(candidacy(&rpc))).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<CommittedLeaderIdOf<TypeConfig>, NodeId, Member, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let (to, last) = (self.to, snapshot.meta.last_log_id.map(|id| id.index));
        tracing::debug!(%to, last, "a view of the state is sent");
        let sent = tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot) => sent.map_err(Into::into),
        };
        match &sent {
            Ok(_) => tracing::debug!(%to, last, "the view was installed"),
            Err(error) => tracing::debug!(%to, last, %error, "the view was not sent"),
        }
        sent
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
        transfer: rpc.leadership_transfer,
    }
}

impl GroupConnection {
    /// Sends a view of the state in parts, each after the one before was taken.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot<CommittedLeaderIdOf<TypeConfig>, NodeId, Member, SnapshotData>,
    ) -> Result<SnapshotResponse<TypeConfig>, RPCError<TypeConfig>> {
        let malformed = |why: &dyn std::fmt::Display| {
            RPCError::from(RaftRpcError::Malformed(Malformed::new("snapshot", why)))
        };
        let scan = match snapshot.snapshot {
            SnapshotData::Scan(scan) => scan,
            SnapshotData::PendingScan(scan) => scan.await.map_err(|e| malformed(&e))?,
            SnapshotData::Durable | SnapshotData::Received(_) | SnapshotData::Staged => {
                return Err(malformed(&"it is no view that can be sent"));
            }
        };
        let config = self.network.config;
        let transfer = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        let (mut digest, mut bulk, mut number) = (blake3::Hasher::new(), Vec::new(), 0u64);
        for record in scan {
            let (key, value) =
                record.map_err(|e| RaftRpcError::Malformed(Malformed::new("state", e)))?;
            pack_record(&key, &value, &mut bulk).map_err(RaftRpcError::from)?;
            if bulk.len() >= PART_BYTES {
                digest.update(&bulk);
                let request = Request::Snapshot {
                    transfer,
                    number,
                    end: None,
                };
                match self
                    .send_request(
                        config.snapshots,
                        &request,
                        (BulkFormat::Packed, std::mem::take(&mut bulk).into()),
                        config.append_timeout * 2,
                    )
                    .await?
                {
                    Reply::SnapshotPart => number += 1,
                    _ => return Err(RaftRpcError::UnexpectedReply.into()),
                }
            }
        }
        digest.update(&bulk);
        let end = SnapshotEnd {
            vote: vote.into(),
            last: snapshot.meta.last_log_id.map(Into::into),
            membership: MembershipRecord::stored(&snapshot.meta.last_membership),
            digest: *digest.finalize().as_bytes(),
        };
        match self
            .send_request(
                config.snapshots,
                &Request::Snapshot {
                    transfer,
                    number,
                    end: Some(end),
                },
                (BulkFormat::Packed, bulk.into()),
                INSTALL_TIMEOUT,
            )
            .await?
        {
            Reply::Snapshot { vote } => Ok(SnapshotResponse::new(vote.into())),
            _ => Err(RaftRpcError::UnexpectedReply.into()),
        }
    }
}
