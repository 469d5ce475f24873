//! The dialling of peers: which ones, and when.
//!
//! One task a peer waits while a link to it is up, else dials (greater name) or knocks (lesser
//! name), with pauses that double up to a limit. A knock from a node that is not on the list starts
//! a task too, which ends when it fails for long. A node may have several addresses, which are
//! tried in turn: nodes that have all moved know of each other only by their configuration.

use crate::{
    Hello, PeerAddress,
    close::Disconnect,
    opening::{self, Purpose},
    transport::TransportState,
};
use std::{collections::BTreeMap, sync::Arc};
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep},
};

/// Nodes not on the list that are dialled because they knocked.
const UNLISTED_PEERS_MAX: usize = 64;
/// Failures in a row after which a knocker is forgotten: it knocks again if it lives.
const UNLISTED_FAILURES_MAX: u32 = 10;

#[derive(Default)]
pub(crate) struct Peers {
    tasks: BTreeMap<String, PeerTask>,
    closed: bool,
}

struct PeerTask {
    addresses: Vec<String>,
    /// On the list, not only a knocker.
    listed: bool,
    wake: Arc<Notify>,
    abort: AbortHandle,
}

/// Makes the list the nodes to be linked with. Links that are up stay up.
pub(crate) fn set(inner: &Arc<TransportState>, list: Vec<PeerAddress>) {
    let own = &inner.name;
    let mut peers = inner.peers.lock();
    let mut configured: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for peer in list.into_iter().filter(|peer| peer.name != *own) {
        configured.entry(peer.name).or_default().push(peer.address);
    }
    peers.tasks.retain(|name, task| {
        let keep = !task.listed || configured.contains_key(name);
        if !keep {
            task.abort.abort();
        }
        keep
    });
    for (name, addresses) in configured {
        start(inner, &mut peers, name, addresses, true);
    }
}

/// A node asks to be dialled.
pub(crate) fn handle_dial_back(inner: &Arc<TransportState>, peer: &Hello) {
    inner.close_if_restarted(peer);
    let mut peers = inner.peers.lock();
    match peers.tasks.get(&peer.name) {
        Some(task) if task.listed || task.addresses == [peer.address.as_str()] => {
            task.wake.notify_one()
        }
        Some(_) => start(
            inner,
            &mut peers,
            peer.name.clone(),
            vec![peer.address.clone()],
            false,
        ),
        None => {
            let finished: Vec<String> = peers
                .tasks
                .iter()
                .filter(|(_, t)| t.abort.is_finished())
                .map(|(n, _)| n.clone())
                .collect();
            for name in finished {
                peers.tasks.remove(&name);
            }
            if peers.tasks.values().filter(|t| !t.listed).count() < UNLISTED_PEERS_MAX {
                start(
                    inner,
                    &mut peers,
                    peer.name.clone(),
                    vec![peer.address.clone()],
                    false,
                );
            } else {
                tracing::debug!(
                    "node {:?} is not dialled: too many unknown nodes knock",
                    peer.name
                );
            }
        }
    }
}

/// Ends all tasks, for good.
pub(crate) fn close(inner: &TransportState) {
    let mut peers = inner.peers.lock();
    peers.closed = true;
    for task in std::mem::take(&mut peers.tasks).into_values() {
        task.abort.abort();
    }
}

fn start(
    inner: &Arc<TransportState>,
    peers: &mut Peers,
    name: String,
    addresses: Vec<String>,
    listed: bool,
) {
    if peers.closed {
        return;
    }
    if let Some(task) = peers.tasks.get_mut(&name) {
        if task.addresses == addresses && task.listed == listed && !task.abort.is_finished() {
            return;
        }
        task.abort.abort();
    }
    let wake = Arc::new(Notify::new());
    let dial_task = maintain_link(
        inner.clone(),
        name.clone(),
        addresses.clone(),
        listed,
        wake.clone(),
    );
    let abort = inner.runtime.spawn(dial_task).abort_handle();
    peers.tasks.insert(
        name,
        PeerTask {
            addresses,
            listed,
            wake,
            abort,
        },
    );
}

/// Keeps a link to the peer.
async fn maintain_link(
    inner: Arc<TransportState>,
    name: String,
    addresses: Vec<String>,
    listed: bool,
    wake: Arc<Notify>,
) {
    let mut rotation = addresses.iter().cycle().peekable();
    let purpose = if inner.name > name {
        Purpose::Link
    } else {
        Purpose::DialBack
    };
    let (backoff_min, backoff_max) = (inner.limits.redial_min, inner.limits.redial_max);
    let mut backoff = backoff_min;
    let mut failures = 0;
    loop {
        if inner.is_linked(&name) {
            let since = Instant::now();
            inner.wait_unlinked(&name).await;
            if since.elapsed() >= backoff_max {
                backoff = backoff_min;
            }
            failures = 0;
        }
        // A peer that is restarted gets a moment, and a knock the chance to be needless.
        tokio::select! {
            biased;
            () = inner.wait_linked(&name) => continue,
            () = wake.notified() => {}
            () = sleep(backoff) => {}
        }
        let Some(address) = rotation.peek() else {
            return;
        };
        match opening::dial(&inner, &name, address, purpose).await {
            Ok(()) => failures = 0,
            Err(problem) => {
                failures += 1;
                report_dial_failure(&inner, &name, address, purpose, problem);
                rotation.next();
                if !listed && failures >= UNLISTED_FAILURES_MAX {
                    return;
                }
            }
        }
        backoff = (backoff * 2).min(backoff_max);
    }
}

fn report_dial_failure(
    inner: &TransportState,
    name: &str,
    address: &str,
    purpose: Purpose,
    problem: Disconnect,
) {
    let (problem, refused) = match problem {
        Disconnect::Refused(problem) => (problem, true),
        lost @ (Disconnect::Lost(_) | Disconnect::DialBackAccepted) => (lost.into_message(), false),
    };
    let first = inner.record_error(&format!("to {name}"), &problem);
    match (first, refused) {
        (true, true) => tracing::warn!("no link with node {name:?} at {address}: {problem}"),
        (true, false) => {
            tracing::info!("no link with node {name:?} at {address}, trying on: {problem}")
        }
        (false, _) => {
            tracing::debug!("{purpose:?} of node {name:?} at {address} failed again: {problem}")
        }
    }
    if first && refused {
        inner.handler.dial_refused(address, problem);
    }
}
