//! Keeps a link open to each peer.
//!
//! One task per peer waits while the link is up. Otherwise it dials, or requests a dial-back if
//! this node has the lesser name, with capped exponential backoff. A dial-back request from an
//! unconfigured node also starts a task, which exits after repeated failures.
//!
//! A peer may have several addresses, which are tried in rotation. This lets nodes find each other
//! through their configuration after all their addresses have changed. The address in a dial-back
//! request is tried too, because a node that has moved cannot announce that without a link.

use crate::handshake::{self, Purpose};
use crate::link::close::Disconnect;
use crate::transport::TransportState;
use crate::{Hello, PeerAddress};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep},
};
use warren_model::Backoff;

/// The maximum number of unconfigured nodes that are dialled at their own request.
const UNLISTED_PEERS_MAX: usize = 64;
/// The number of consecutive failures after which an unconfigured node is no longer dialled. If it
/// is alive, it sends another dial-back request.
const UNLISTED_FAILURES_MAX: u32 = 10;

#[derive(Default)]
pub(crate) struct Peers {
    tasks: BTreeMap<String, PeerTask>,
    closed: bool,
}

impl Peers {
    /// Whether the named peer is configured with this address.
    pub(crate) fn lists(&self, name: &str, address: &str) -> bool {
        let task = self.tasks.get(name).filter(|task| task.listed);
        task.is_some_and(|task| task.addresses.iter().any(|listed| listed == address))
    }
}

struct PeerTask {
    addresses: Vec<String>,
    /// Whether the peer is configured, rather than known only from a dial-back request.
    listed: bool,
    dial_back: Arc<DialBack>,
    abort: AbortHandle,
}

/// A peer's latest dial-back request.
#[derive(Default)]
struct DialBack {
    received: Notify,
    /// The address that the peer announced, until it has been dialled.
    address: Mutex<Option<String>>,
}

/// Replaces the list of configured peers. Established links stay up.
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

/// Handles a dial-back request from `peer`.
pub(crate) fn handle_dial_back(inner: &Arc<TransportState>, peer: &Hello) {
    inner.close_if_restarted(peer);
    let mut peers = inner.peers.lock();
    peers.tasks.retain(|_, task| !task.abort.is_finished());
    if let Some(task) = peers.tasks.get(&peer.name) {
        *task.dial_back.address.lock() = Some(peer.address.clone());
        task.dial_back.received.notify_one();
    } else if peers.tasks.values().filter(|t| !t.listed).count() < UNLISTED_PEERS_MAX {
        let addresses = vec![peer.address.clone()];
        start(inner, &mut peers, peer.name.clone(), addresses, false);
    } else {
        tracing::debug!(
            "ignoring dial-back request from node {:?}: too many requests from unknown nodes",
            peer.name
        );
    }
}

/// Aborts all dial tasks and prevents new ones from starting.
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
    let dial_back = Arc::new(DialBack::default());
    let dial_task = maintain_link(
        inner.clone(),
        name.clone(),
        addresses.clone(),
        listed,
        dial_back.clone(),
    );
    let abort = inner.runtime.spawn(dial_task).abort_handle();
    peers.tasks.insert(
        name,
        PeerTask {
            addresses,
            listed,
            dial_back,
            abort,
        },
    );
}

/// Dials the peer whenever there is no link to it.
async fn maintain_link(
    inner: Arc<TransportState>,
    name: String,
    addresses: Vec<String>,
    listed: bool,
    dial_back: Arc<DialBack>,
) {
    let mut rotation = addresses.iter().cycle().peekable();
    let purpose = if inner.name > name {
        Purpose::PeerConnection
    } else {
        Purpose::DialBack
    };
    let redial = Backoff {
        min: inner.limits.redial_min,
        max: inner.limits.redial_max,
    };
    let mut backoff = redial.min;
    let mut failures = 0;
    // Counted per name, so that each of its addresses gets a turn however the names rotate.
    let (mut address_failures, mut announced_failures) = (BTreeMap::new(), 0);
    let mut has_announced_failed = false;
    loop {
        if inner.is_linked(&name) {
            let since = Instant::now();
            inner.wait_unlinked(&name).await;
            if since.elapsed() >= redial.max {
                backoff = redial.min;
            }
            failures = 0;
        }
        // Wait before dialling. A restarting peer needs time, and the peer may dial first, which
        // makes a dial-back request unnecessary.
        tokio::select! {
            biased;
            () = inner.wait_linked(&name) => continue,
            () = dial_back.received.notified() => {}
            () = sleep(backoff) => {}
        }
        // An announced address may be unreachable from here, so it never gets two attempts in a row.
        let may_use_announced = !std::mem::take(&mut has_announced_failed);
        let announced = dial_back.address.lock().take_if(|_| may_use_announced);
        let Some(address) = announced.as_ref().or(rotation.peek().copied()) else {
            return;
        };
        let failed_dials = match announced {
            Some(_) => &mut announced_failures,
            None => address_failures.entry(address.clone()).or_default(),
        };
        let dialled = handshake::dial(&inner, &name, address, purpose, *failed_dials).await;
        *failed_dials = if dialled.is_ok() {
            0
        } else {
            *failed_dials + 1
        };
        match dialled {
            Ok(()) => failures = 0,
            Err(problem) => {
                failures += 1;
                report_dial_failure(&inner, &name, address, purpose, problem);
                has_announced_failed = announced.is_some();
                if !has_announced_failed {
                    rotation.next();
                }
                if !listed && failures >= UNLISTED_FAILURES_MAX {
                    return;
                }
            }
        }
        backoff = redial.after(backoff);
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
    inner
        .refusals
        .lock()
        .set(name, address, refused.then(|| problem.clone()));
    let first = inner.record_error(&format!("to {name}"), &problem);
    match (first, refused) {
        (true, true) => tracing::warn!("link to node {name:?} at {address} was refused: {problem}"),
        (true, false) => {
            tracing::info!("failed to connect to node {name:?} at {address}; retrying: {problem}")
        }
        (false, _) => {
            tracing::debug!(
                "{purpose:?} connection to node {name:?} at {address} failed again: {problem}"
            )
        }
    }
    if first && refused {
        inner.handler.dial_refused(address, problem);
    }
}
