//! Stall notices, which let peers distinguish a short stall of the main runtime from a failed node.
//!
//! The main runtime sends all heartbeats, and can block on a lock whose holder the operating system
//! has suspended. A standby thread therefore watches the ticks of that runtime. While a tick is
//! overdue, it opens a connection with [`Purpose::StallNotice`] to each peer, and sends its hello.
//!
//! A notice is only a hint that delays elections, so a lost or late one is harmless. The notices are
//! rate-limited, because earlier releases postpone their elections for as long as notices arrive.
//!
//! If the handler knows that the runtime is only busy, the thread also sends [`Purpose::BusyNotice`] for
//! as long as that lasts. These notices delay no election, but keep the node from being marked down.

use crate::handshake::hello::PeerOptions;
use crate::handshake::{Purpose, paths};
use crate::link::close::CloseCode;
use crate::network::offload::Offload;
use crate::network::quic::{self, EndpointRole, PeerEndpoint};
use crate::transport::TransportState;
use crate::{Config, Hello, Network, StartError};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The number of intervals for which a notice is valid.
const VALID_INTERVALS: u32 = 3;
/// The number of notices that may follow each other at once. The election after the last must end
/// before the link times out, or the new leader waits longer for the consumers.
const BURST: u32 = 5;
/// The number of intervals in which one further notice is earned.
const REFILL_INTERVALS: u32 = 10;
/// The number of intervals between two busy notices.
const BUSY_INTERVALS: u32 = 5;

/// The stall notices of one node.
#[derive(Default)]
pub(crate) struct StallNotices {
    /// When the last notice was recorded, and for how long it is valid.
    last: Mutex<Option<(Instant, Duration)>>,
}

impl StallNotices {
    fn record(&self, inner: &TransportState) {
        *self.last.lock() = Some((Instant::now(), inner.timing.stall_notice * VALID_INTERVALS));
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.last
            .lock()
            .is_some_and(|(at, validity)| at.elapsed() < validity)
    }

    pub(crate) fn age(&self) -> Option<Duration> {
        self.last.lock().map(|(at, _)| at.elapsed())
    }
}

/// A token bucket for notices, stored as the time at which it is full again.
struct NoticeBudget {
    refill: Duration,
    full_at: Instant,
    /// Whether the current stall has emptied the bucket. It then gets no further notice.
    is_exhausted: bool,
}

impl NoticeBudget {
    fn new(interval: Duration, now: Instant) -> Self {
        Self {
            refill: interval * REFILL_INTERVALS,
            full_at: now,
            is_exhausted: false,
        }
    }

    fn should_notify(&mut self, is_overdue: bool, now: Instant) -> bool {
        let full_at = self.full_at.max(now) + self.refill;
        self.is_exhausted =
            is_overdue && (self.is_exhausted || full_at > now + self.refill * BURST);
        let should_notify = is_overdue && !self.is_exhausted;
        if should_notify {
            self.full_at = full_at;
        }
        should_notify
    }
}

/// Binds the standby thread's endpoint, if there is such a thread. The endpoint only dials.
pub(crate) async fn bind_endpoint(
    config: &Config,
    network: &Arc<dyn Network>,
    offload: &Arc<Offload>,
) -> Result<Option<PeerEndpoint>, StartError> {
    let Some(runtime) = &config.standby else {
        return Ok(None);
    };
    let mut address = config.bind;
    address.set_port(0);
    let (config, network, offload) = (config.clone(), network.clone(), offload.clone());
    let bind = async move {
        quic::bind(&config, &*network, &offload, address, EndpointRole::Standby).await
    };
    let endpoint = runtime
        .spawn(bind)
        .await
        .map_err(|error| StartError::Bind {
            address,
            source: error.into(),
        })??;
    Ok(Some(endpoint))
}

/// Sends notices while a tick is overdue, until the transport shuts down. Runs on the standby thread.
pub(crate) async fn watch_ticks(inner: Arc<TransportState>, endpoint: PeerEndpoint) {
    let interval = inner.timing.stall_notice;
    let mut budget = NoticeBudget::new(interval, Instant::now());
    let mut next_busy_notice = Instant::now();
    loop {
        let is_overdue = inner.watchdog.is_overdue();
        if budget.should_notify(is_overdue, Instant::now()) {
            inner.own_stalls.record(&inner);
            notify_peers(&inner, Purpose::StallNotice, interval * VALID_INTERVALS);
        }
        if is_overdue && Instant::now() >= next_busy_notice && inner.handler.is_busy() {
            next_busy_notice = Instant::now() + interval * BUSY_INTERVALS;
            notify_peers(&inner, Purpose::BusyNotice, interval * BUSY_INTERVALS * 2);
        }
        // The endpoint accepts no connection, so `accept` returns only when it is closed.
        tokio::select! {
            () = sleep(interval), if is_overdue => {}
            () = inner.watchdog.wait_until_overdue(), if !is_overdue => {}
            _ = endpoint.quic.accept() => return,
        }
    }
}

/// Only the stalled runtime removes links, so this also reaches the peers that have dropped theirs.
fn notify_peers(inner: &Arc<TransportState>, purpose: Purpose, validity: Duration) {
    for link in inner.all_links() {
        let notice = send_notice(inner.clone(), purpose, link.remote_address);
        tokio::spawn(timeout(validity, notice));
    }
}

async fn send_notice(
    inner: Arc<TransportState>,
    purpose: Purpose,
    target: SocketAddr,
) -> Option<()> {
    let path = paths::connect(&inner, inner.standby.as_ref()?, target).await;
    let connection = path.ok()?.connection;
    let (mut send, _recv) = connection.open_bi().await.ok()?;
    let mut notice = vec![purpose.byte()];
    notice.extend(inner.hello().encode(&PeerOptions::default()));
    send.write_all(&notice).await.ok()?;
    // Dropping the connection now would discard the notice.
    connection.closed().await;
    Some(())
}

/// Records a notice from an authenticated peer, if a link to the same process is up.
pub(crate) fn receive(inner: &TransportState, connection: &quinn::Connection, peer: &Hello) {
    if let Some(link) = inner.link(peer.node)
        && (link.hello.incarnation, &link.hello.name) == (peer.incarnation, &peer.name)
    {
        link.stalls.record(inner);
    }
    connection.close(CloseCode::Requested.value(), b"");
}

/// Passes a busy notice from an authenticated peer of the same cluster to the handler.
pub(crate) fn receive_busy(inner: &TransportState, connection: &quinn::Connection, peer: &Hello) {
    if peer.cluster == inner.hello().cluster {
        inner.handler.peer_busy(peer);
    }
    connection.close(CloseCode::Requested.value(), b"");
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(100);

    fn notices(is_overdue: impl Fn(u32) -> bool) -> Vec<u32> {
        let start = Instant::now();
        let mut budget = NoticeBudget::new(INTERVAL, start);
        let is_sent =
            |step: &u32| budget.should_notify(is_overdue(*step), start + INTERVAL * *step);
        (0..35).filter(is_sent).collect()
    }

    #[test]
    fn endless_stall_gets_one_burst_of_notices() {
        assert_eq!(notices(|_| true), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn recurring_stalls_share_the_budget() {
        assert_eq!(notices(|step| step % 2 == 0), [0, 2, 4, 6, 8, 10, 20, 30]);
    }
}
