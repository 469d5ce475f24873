//! Announces that the node has started: in the log for Testcontainers, and to systemd.
//!
//! The log line appears only once the node serves clients. systemd is also told when a node has
//! waited [`PEER_WAIT`] for its peers, with the reason as its status. Otherwise `systemctl start`
//! on a cluster's first node would block the script that is to start the others.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use warren_node::Node;

/// The variable in which systemd names its notification socket.
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
const PEER_WAIT: Duration = Duration::from_secs(10);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(50);
const STATUS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Announces the start, and then keeps systemd's status line up to date.
pub(crate) async fn announce(node: Arc<Node>) {
    let (started, mut last_state) = (Instant::now(), String::new());
    let mut report = |is_ready: bool, reason: Option<String>| {
        let state = state(is_ready, reason.as_deref().unwrap_or("serving clients"));
        // A notification that was not sent is repeated at the next poll.
        if state != last_state && notify(&state) {
            last_state = state;
        }
    };
    while let Some(reason) = node.unhealthy_reason() {
        let has_waited = started.elapsed() >= PEER_WAIT;
        report(has_waited && may_need_peers(&node), Some(reason));
        sleep(STARTUP_POLL_INTERVAL).await;
    }
    log_startup(&node);
    while std::env::var_os(NOTIFY_SOCKET).is_some() {
        report(true, node.out_of_service_reason());
        node.sleep_aligned(STATUS_POLL_INTERVAL).await;
    }
}

/// Runs a step of the start that may depend on other nodes.
pub(crate) async fn while_waiting_for_peers<T>(status: &str, step: impl Future<Output = T>) -> T {
    notify(&state(false, status));
    let mut step = std::pin::pin!(step);
    if let Ok(result) = timeout(PEER_WAIT, &mut step).await {
        return result;
    }
    notify(&state(true, status));
    step.await
}

/// Tells systemd that the process is about to exit.
pub(crate) fn announce_stop() {
    notify("STOPPING=1\nSTATUS=stopping");
}

fn may_need_peers(node: &Node) -> bool {
    let members = node.metadata().table().read().nodes().count();
    let is_importing = node.metadata().may_route() && node.is_importing_definitions();
    members.max(node.config().peers.len()) > 1 && !is_importing
}

/// Testcontainers waits for these exact words of RabbitMQ's log.
fn log_startup(node: &Node) {
    let listeners = node.config().listeners.iter();
    let tls = listeners.filter(|(protocol, _)| protocol == "amqp/ssl");
    for address in tls.filter_map(|(_, address)| address.parse::<SocketAddr>().ok()) {
        // Its Go module expects `[::]` for all interfaces, whichever IP versions the host has.
        if address.ip().is_unspecified() {
            tracing::info!(%address, "started TLS (SSL) listener on [::]:{}", address.port());
        }
    }
    tracing::info!("Server startup complete");
}

fn state(is_ready: bool, status: &str) -> String {
    let ready = if is_ready { "READY=1\n" } else { "" };
    format!("{ready}STATUS={}", status.replace('\n', " "))
}

/// Sends `state` as sd_notify(3) does, if a service manager has asked for notifications. Returns
/// false on failure.
fn notify(state: &str) -> bool {
    if let Some(socket) = std::env::var_os(NOTIFY_SOCKET)
        && let Err(error) = send(&socket, state)
    {
        tracing::warn!(%error, ?socket, "failed to notify the service manager");
        return false;
    }
    true
}

fn send(socket: &OsStr, state: &str) -> std::io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => UnixAddress::from_abstract_name(name)?,
        None => UnixAddress::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    // A stalled service manager must not block the node's threads.
    sender.set_nonblocking(true)?;
    sender.send_to_addr(state.as_bytes(), &address).map(drop)
}
