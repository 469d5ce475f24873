//! Replays the history of an exchange to its new bindings. The metadata leader runs the rounds:
//!
//! 1. It commits the round's beginning. No node routes to the exchange after that.
//! 2. It waits until every node's earlier writes to the history queue have outcomes.
//! 3. It reads the history and publishes it to each binding's destination.
//! 4. It commits the round's end. The bindings become live, and publishers continue.
//!
//! A binding therefore gets every confirmed message once and in order. If a round is interrupted,
//! the next one starts over, so its bindings may get part of the history twice.
//!
//! A binding for whose history some node has no [room] gets none of it, and waits for a later round.

mod reader;
mod room;
mod sender;

pub(super) use room::ReplayRoom;

use reader::HistoryReader;
use room::{Admissions, Amount, RoomLedger};
use sender::ReplaySender;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use warren_model::command::{QueueLocation, ReplayStep};
use warren_model::{Command, QueueId, QueueRef};
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_core::proposals::COMMAND_TIMEOUT;
use warren_node_core::publish::PublishHandles;
use warren_node_core::tasks;
use warren_routing::{ReplayRound, Retention};

/// How often a node checks whether it must take over while any replay is pending.
const TAKEOVER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest pause between two rounds of one exchange, in which waiting publishers retry.
const PAUSE_MIN: Duration = Duration::from_millis(25);
/// The shortest pause after a round that failed for some binding.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long a node waits for its writes before it reports that some remain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The rounds that may hold pages of a recent history at once. Each holds a few MiB.
const READING_ROUNDS_MAX: usize = 8;
/// A round with no more record bytes than this does not count among those while it publishes.
const SHORT_HISTORY_BYTES: u64 = 64 << 10;
/// How often bindings that wait for room check for it.
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long they wait before a round measures the history again, which may have shrunk.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(30);

/// The state that the rounds of all exchanges share.
struct Rounds {
    ledger: RoomLedger,
    reading: Semaphore,
    /// Counts the signals that some exchange may have a new binding.
    signals: AtomicU64,
}

/// The bindings of a round that did not become live.
#[derive(Default)]
struct RoundOutcome {
    vhost: String,
    /// The record keys of those that failed, possibly after a part of the history.
    failed: Vec<Vec<u8>>,
    /// The record keys and costs of those for which there was no room.
    deferred: Vec<(Vec<u8>, Amount)>,
}

/// Runs the rounds of all exchanges while this node is the metadata leader.
pub(crate) async fn run(handles: Arc<PublishHandles>) {
    let mut running: BTreeMap<QueueId, JoinHandle<()>> = BTreeMap::new();
    let rounds = Arc::new(Rounds {
        ledger: RoomLedger::default(),
        reading: Semaphore::new(READING_ROUNDS_MAX),
        signals: AtomicU64::new(0),
    });
    while !handles.cluster.local.is_stopping() {
        running.retain(|_, task| !task.is_finished());
        let pending: Vec<QueueId> = {
            let table = handles.cluster.metadata().table().read();
            table.pending_replays().collect()
        };
        for &history in pending.iter().filter(|id| may_begin(&handles, **id)) {
            let start = || tasks::spawn(run_rounds(handles.clone(), rounds.clone(), history));
            running.entry(history).or_insert_with(start);
        }
        let needed = handles.histories.replay_needed.notified();
        if pending.is_empty() {
            needed.await;
        } else if timeout(TAKEOVER_POLL_INTERVAL, needed).await.is_ok() {
            rounds.signals.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn may_begin(handles: &PublishHandles, history: QueueId) -> bool {
    let (cluster, metadata) = (&handles.cluster, handles.cluster.metadata());
    metadata.leader() == Some(cluster.id())
        && metadata.may_route()
        && !cluster.local.is_stopping()
        && metadata
            .table()
            .read()
            .pending_replays()
            .any(|id| id == history)
}

/// Returns whether this node has a round to begin for which no publisher waits.
fn may_postpone(handles: &PublishHandles, history: QueueId) -> bool {
    let table = handles.cluster.metadata().table();
    may_begin(handles, history) && !table.read().holds_publishes(history)
}

async fn run_rounds(handles: Arc<PublishHandles>, rounds: Arc<Rounds>, history: QueueId) {
    while may_begin(&handles, history) {
        let (started, signals) = (Instant::now(), rounds.signals.load(Ordering::Relaxed));
        let outcome = run_round(&handles, &rounds, history).await;
        let has_timed_out = started.elapsed() >= COMMAND_TIMEOUT
            && outcome
                .as_ref()
                .is_some_and(|outcome| !outcome.failed.is_empty());
        let outcome = outcome.filter(|outcome| outcome.failed.is_empty());
        let pause = outcome.as_ref().map_or(RETRY_DELAY, |_| PAUSE_MIN);
        // However many clients bind, publishers get at least half of the time.
        sleep(pause.max(started.elapsed()).min(COMMAND_TIMEOUT / 4)).await;
        // A round stops the exchange's publishers, so start none that would wait for a repair again.
        while has_timed_out
            && may_postpone(&handles, history)
            && !reader::is_readable(&handles, history).await
        {
            sleep(RETRY_DELAY).await;
        }
        let RoundOutcome {
            vhost, deferred, ..
        } = outcome.unwrap_or_default();
        let Some(cost) = deferred
            .into_iter()
            .map(|(_, cost)| cost)
            .min_by_key(|cost| cost.disk + cost.memory)
        else {
            continue;
        };
        // A round stops the exchange's publishers, so start none that would only defer again.
        while started.elapsed() < ROOM_WAIT_MAX
            && rounds.signals.load(Ordering::Relaxed) == signals
            && may_postpone(&handles, history)
            && !Admissions::new(&rounds.ledger)
                .admit(&handles, &vhost, cost)
                .await
        {
            sleep(ROOM_POLL_INTERVAL).await;
        }
    }
}

/// Runs one round. Returns `None` if it was interrupted.
async fn run_round(
    handles: &Arc<PublishHandles>,
    rounds: &Rounds,
    history: QueueId,
) -> Option<RoundOutcome> {
    let metadata = handles.cluster.metadata();
    let propose = |step| metadata.propose(Command::Replay(Box::new(step)), COMMAND_TIMEOUT);
    let begun = propose(ReplayStep::Begin(history)).await.ok()?;
    let round = metadata.table().read().replay_round(history);
    let round = round.filter(|round| round.number == begun.index)?;
    let outcome = replay(handles, rounds, &round).await.unwrap_or_else(|| {
        let bindings = round.bindings.iter();
        RoundOutcome {
            failed: bindings.map(|binding| binding.record_key.clone()).collect(),
            ..RoundOutcome::default()
        }
    });
    log_outcome(&round, &outcome);
    let deferred = outcome.deferred.iter().map(|(key, _)| key);
    let finish = ReplayStep::Finish {
        history,
        round: round.number,
        failed: outcome.failed.iter().chain(deferred).cloned().collect(),
    };
    propose(finish).await.ok()?;
    Some(outcome)
}

fn log_outcome(round: &ReplayRound, outcome: &RoundOutcome) {
    let (vhost, exchange) = (&round.vhost, &round.exchange);
    if !outcome.failed.is_empty() {
        tracing::warn!(
            vhost,
            exchange,
            bindings = outcome.failed.len(),
            "failed to replay the history of an exchange; retrying"
        );
    }
    if let Some((_, cost)) = outcome.deferred.first() {
        tracing::warn!(
            vhost,
            exchange,
            bindings = outcome.deferred.len(),
            disk_bytes = cost.disk,
            memory_bytes = cost.memory,
            "bindings wait for room for the history of an exchange; consume or purge queued messages, or shorten the history"
        );
    }
}

/// Gives the history to the round's bindings. Returns `None` if all of them have failed.
async fn replay(
    handles: &Arc<PublishHandles>,
    rounds: &Rounds,
    round: &ReplayRound,
) -> Option<RoundOutcome> {
    if is_unavailable(handles, round.history) {
        return None;
    }
    drain_all_nodes(handles, round).await?;
    let (recent, _permit) = match round.retention {
        Retention::Recent(length) => {
            let permit = rounds.reading.acquire().await.ok()?;
            let recent = HistoryReader::recent(handles, round.history, length).await?;
            let permit = (recent.bytes > SHORT_HISTORY_BYTES).then_some(permit);
            (Some(recent), permit)
        }
        Retention::LastValues(_) => (None, None),
    };
    let (mut sender, mut outcome) = (ReplaySender::new(handles, round), RoundOutcome::default());
    outcome.vhost.clone_from(&round.vhost);
    let mut admissions = Admissions::new(&rounds.ledger);
    for (index, binding) in round.bindings.iter().enumerate() {
        let replayed = async {
            let last_value;
            let history = match &recent {
                Some(recent) => recent,
                None => {
                    let key = binding.key.clone();
                    last_value = HistoryReader::last_value(handles, round.history, key).await?;
                    &last_value
                }
            };
            let cost = sender.cost(binding, history).await?;
            if admissions.admit(handles, &round.vhost, cost).await {
                return sender.send_history(index, history, cost).await;
            }
            outcome.deferred.push((binding.record_key.clone(), cost));
            Some(())
        };
        if replayed.await.is_none() {
            // The earlier bindings have all of the history, and must not get it again.
            sender.has_failed[index..].fill(true);
            break;
        }
    }
    sender.wait_for_results(0).await?;
    let failed = round
        .bindings
        .iter()
        .zip(sender.has_failed)
        .filter(|(_, failed)| *failed);
    outcome.failed = failed
        .map(|(binding, _)| binding.record_key.clone())
        .collect();
    Some(outcome)
}

fn is_unavailable(handles: &PublishHandles, queue: QueueRef) -> bool {
    matches!(queue.location, QueueLocation::Shard(shard) if handles.cluster.is_shard_unavailable(shard))
}

/// Waits until every node has drained its writes to the history queue or is marked down.
async fn drain_all_nodes(handles: &PublishHandles, round: &ReplayRound) -> Option<()> {
    let request = &AdminRequest::DrainHistory {
        history: round.history.id.0,
        round: round.number,
    };
    let (cluster, until) = (&handles.cluster, Instant::now() + COMMAND_TIMEOUT);
    while Instant::now() < until {
        let drained = cluster
            .request_all(|node| cluster.admin_request::<bool>(node, request, until))
            .await;
        if drained.unresponsive.is_empty() && drained.responses.iter().all(|(_, done)| *done) {
            return Some(());
        }
        sleep(PAUSE_MIN).await;
    }
    None
}

/// Waits until this node has applied the beginning of a round, and its writes to the history queue
/// have outcomes. Returns false on timeout.
pub(super) async fn drain(handles: &PublishHandles, history: QueueId, round: u64) -> bool {
    let drained = handles.histories.writes_finished(history);
    // A node without a lease starts no write, and must apply the beginning before it gets one.
    let cluster = &handles.cluster;
    (cluster.standing.is_catching_up()
        || cluster.metadata().wait_applied(round, DRAIN_TIMEOUT).await)
        && timeout(DRAIN_TIMEOUT, drained).await.is_ok()
}
