//! Tells a node that has restarted or moved from a second process on a copy of its data.
//!
//! Both present the same id, and the copy may have any incarnation. Only the original can settle it:
//! a newcomer is refused if the original still responds, on its link or at its recorded address.
//!
//! Cost: a node that returns from another address or port waits for `Timing::request_silence`.

use crate::handshake::hello::LinkOptions;
use crate::handshake::validation::LinkRefusal;
use crate::handshake::{paths, probe};
use crate::transport::TransportState;
use crate::{Config, Hello, ProbeResult, ServiceState};
use quinn::Connection;
use std::hash::{BuildHasher as _, RandomState};
use tokio::time::{sleep, timeout};
use warren_model::FeatureLevel;

/// Returns a random number that tells this process from others with the same data.
pub(crate) fn new_process_id(config: &Config) -> Option<u64> {
    let seeded = (config.rng_seed).and_then(|seed| seed.first_chunk().copied());
    let id = seeded.map_or_else(|| RandomState::new().hash_one(()), u64::from_le_bytes);
    (config.hello.level >= FeatureLevel::VERIFIED_IDENTITY).then_some(id)
}

/// Refuses `peer` if another process with its id responds.
pub(super) async fn check(
    inner: &TransportState,
    connection: &Connection,
    peer: &Hello,
    options: &LinkOptions,
) -> Result<(), LinkRefusal> {
    let (linked, probed) = tokio::join!(
        linked_original(inner, connection, peer, options),
        probed_original(inner, peer)
    );
    let Some(original) = linked.or(probed) else {
        return Ok(());
    };
    if peer.cluster.is_some() && peer.cluster != inner.hello().cluster {
        *inner.copied_cluster.lock() = peer.cluster;
    }
    Err(LinkRefusal::DuplicateProcess {
        name: peer.name.clone(),
        original: original.address,
        copy: connection.remote_address().ip(),
    })
}

async fn linked_original(
    inner: &TransportState,
    connection: &Connection,
    peer: &Hello,
    options: &LinkOptions,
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
        let path = paths::find(inner, &paths::select(targets.ok()?, 0), false).await;
        probe::request_report(&path.ok()?.connection, &inner.hello()).await
    };
    let limit = inner.timing.request_silence;
    let ProbeResult::Reported(found, state) = timeout(limit, probe).await.ok()?? else {
        return None;
    };
    // The recorded address may be another name for the new one.
    let is_original = found.node == peer.node && found.address != peer.address;
    (is_original && state != ServiceState::Fenced).then_some(found)
}
