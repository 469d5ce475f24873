//! Distinguishes a node that has restarted or moved from a second process on a copy of its data.
//!
//! Both present the same id, and the copy may have any incarnation. Only the original can settle it:
//! a newcomer is refused if the original still responds, on its link, at its recorded address, or at the
//! address that the newcomer announces.
//!
//! Cost: a node that returns from another address or port waits for `Timing::request_silence`.

use crate::handshake::hello::PeerOptions;
use crate::handshake::validation::PeerRefusal;
use crate::handshake::{paths, probe, succession};
use crate::transport::TransportState;
use crate::{Config, Hello, ServiceState};
use quinn::Connection;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, SocketAddr};
use tokio::time::{sleep, timeout};

/// The number of refused processes that are remembered.
const REMEMBERED_MAX: usize = 64;

/// Returns a random number that distinguishes this process from others with the same data.
pub(crate) fn new_process_id(config: &Config) -> u64 {
    let seeded = config.rng_seed.and_then(|seed| seed.first_chunk().copied());
    seeded.map_or_else(|| RandomState::new().hash_one(()), u64::from_le_bytes)
}

/// Whether a peer runs at the address that it announces. A clone of a machine announces the original's.
pub(super) enum Location {
    /// It connects from that address, or responds there.
    Confirmed,
    /// Another process with its id responds there.
    Occupied,
    /// It connects from elsewhere, and does not respond there.
    Unconfirmed,
}

impl Location {
    /// Locates a peer that has dialled this node.
    pub(super) async fn of(
        inner: &TransportState,
        connection: &Connection,
        peer: &Hello,
        options: &PeerOptions,
    ) -> Self {
        let source = connection.remote_address().ip().to_canonical();
        let locate = async {
            let targets = paths::resolve(&*inner.network, inner.local, &peer.address)
                .await
                .ok()?;
            let is_source = |ip: IpAddr| ip.to_canonical() == source || ip.is_unspecified();
            if targets.iter().map(SocketAddr::ip).any(is_source) {
                return Some(Self::Confirmed);
            }
            let (found, theirs, _) = probe_any(inner, targets).await?;
            let is_same =
                (theirs.process, found.incarnation) == (options.process, peer.incarnation);
            (found.node == peer.node).then_some(if is_same {
                Self::Confirmed
            } else {
                Self::Occupied
            })
        };
        let located = timeout(inner.timing.request_silence, locate).await;
        located.ok().flatten().unwrap_or(Self::Unconfirmed)
    }

    /// Returns the peer's hello, with its source in place of an address that is not confirmed.
    pub(super) fn observed(&self, connection: &Connection, peer: &Hello) -> Hello {
        let address = match self {
            Self::Confirmed => peer.address.clone(),
            Self::Occupied | Self::Unconfirmed => {
                connection.remote_address().ip().to_canonical().to_string()
            }
        };
        Hello {
            address,
            ..peer.clone()
        }
    }
}

/// Returns the address of another process with the id of `peer` that responds, on its link or at its
/// recorded address.
pub(super) async fn find_original(
    inner: &TransportState,
    connection: &Connection,
    peer: &Hello,
    options: &PeerOptions,
) -> Option<String> {
    let (linked, probed) = tokio::join!(
        linked_original(inner, connection, peer, options),
        probed_original(inner, peer)
    );
    Some(linked.or(probed)?.address)
}

/// Refuses `peer` if its location or the result of [`find_original`] shows that it is a duplicate.
pub(super) fn check(
    inner: &TransportState,
    connection: &Connection,
    peer: &Hello,
    options: &PeerOptions,
    location: &Location,
    original: Option<String>,
) -> Result<(), PeerRefusal> {
    let is_known = options
        .process
        .is_some_and(|process| inner.duplicates.lock().contains(&process));
    let is_impostor = match location {
        Location::Confirmed => false,
        Location::Occupied => true,
        // The original may be restarting, or briefly cut off.
        Location::Unconfirmed => is_known,
    };
    let Some(original) = original.or_else(|| is_impostor.then(|| peer.address.clone())) else {
        return Ok(());
    };
    if let Some(process) = options.process.filter(|_| !is_known) {
        let mut duplicates = inner.duplicates.lock();
        duplicates.insert(0, process);
        duplicates.truncate(REMEMBERED_MAX);
    }
    if let Some((ours, theirs)) = inner.hello().cluster.zip(peer.cluster)
        && succession::supersedes(theirs, ours)
    {
        inner.handler.found_copied_cluster(theirs);
    }
    Err(PeerRefusal::DuplicateProcess {
        name: peer.name.clone(),
        original,
        copy: connection.remote_address().ip(),
    })
}

async fn linked_original(
    inner: &TransportState,
    connection: &Connection,
    peer: &Hello,
    options: &PeerOptions,
) -> Option<Hello> {
    let link = inner.link(peer.node)?;
    let is_same_process = (link.process, link.hello.incarnation, &link.hello.address)
        == (options.process, peer.incarnation, &peer.address);
    // A process that has taken over the socket proves that its predecessor has exited.
    if is_same_process || link.remote_address == connection.remote_address() {
        return None;
    }
    // This sample keeps the last packets of a process that has just exited from counting as new ones.
    link.silent_for();
    sleep(inner.timing.request_silence).await;
    let responds = link.silent_for() < inner.timing.keep_alive_overdue && !link.is_closing();
    responds.then(|| link.hello.clone())
}

async fn probed_original(inner: &TransportState, peer: &Hello) -> Option<Hello> {
    let address = inner.handler.moved_from(peer)?;
    let probe = async {
        let targets = paths::resolve(&*inner.network, inner.local, &address).await;
        probe_any(inner, targets.ok()?).await
    };
    let (found, _, state) = timeout(inner.timing.request_silence, probe).await.ok()??;
    // The recorded address may be another name for the new one.
    let is_original = found.node == peer.node && found.address != peer.address;
    (is_original && state != ServiceState::Fenced).then_some(found)
}

async fn probe_any(
    inner: &TransportState,
    targets: Vec<SocketAddr>,
) -> Option<(Hello, PeerOptions, ServiceState)> {
    let path = paths::find(inner, &paths::select(targets, 0), false)
        .await
        .ok()?;
    let (hello, options, state, _) =
        probe::request_report(&path.connection, &inner.hello()).await?;
    Some((hello, options, state))
}
