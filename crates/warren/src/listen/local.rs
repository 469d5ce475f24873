//! The local admin socket: a Unix socket in the data directory that accepts requests without a
//! login, from the node's user and root only. `warrenctl` and `warren recover-admin` use it.
//!
//! [`open`] creates the socket after the storage has been opened and locked, so two processes never
//! share it. A connection carries either the HTTP API, or one JSON [`LocalRequest`] and its
//! [`LocalResponse`]. [`connect`] and [`send_request`] implement the client side of the latter. If
//! the socket cannot be created, the node logs a warning and runs without it.

use anyhow::{Context as _, bail};
use rustix::process::{Signal, geteuid, getpid, kill_process};
use std::fs::{File, Permissions};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream as Connection;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
pub(crate) use warren_api_types::local::LocalRequest;
use warren_api_types::local::{Description, LocalResponse, SOCKET_NAME};
use warren_management::{ConnectionSlot, ConnectionSlots, LocalApi};
use warren_node::Node;
use warren_node::audit::Actor;

/// Keeps the socket's connections from using up the file descriptors.
const CONNECTIONS_MAX: usize = 16;
const REQUEST_BYTES_MAX: u64 = 64 << 10;
/// How long the client waits for a response, which requires hashing a password and a Raft commit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before accepting again after an error.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// What the connections of the socket share.
struct Service {
    node: Arc<Node>,
    api: LocalApi,
    http: Vec<SocketAddr>,
}

/// The listening socket. Dropping it removes the socket file.
pub(crate) struct LocalSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl Drop for LocalSocket {
    fn drop(&mut self) {
        // A leftover file is harmless, because the next start removes it.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Returns a short path to the socket in the open directory `data_dir`. Socket paths are limited to
/// 107 bytes, so the directory is addressed through its file descriptor, which must stay open.
fn socket_path(data_dir: &File) -> PathBuf {
    let dir = Path::new("/proc/self/fd").join(data_dir.as_raw_fd().to_string());
    dir.join(SOCKET_NAME)
}

/// Creates the socket in a data directory that no other process is using.
pub(crate) fn open(data_dir: &Path) -> std::io::Result<LocalSocket> {
    let path = data_dir.join(SOCKET_NAME);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        // A killed process may have left its socket file behind.
        Ok(()) | Err(_) => {}
    }
    let dir = File::open(data_dir)?;
    let listener = UnixListener::bind(socket_path(&dir))?;
    // This gives other users a clear error. The check of each peer's uid does not depend on it.
    if let Err(error) = std::fs::set_permissions(&path, Permissions::from_mode(0o600)) {
        tracing::debug!(%error, "failed to restrict the permissions of the local socket");
    }
    Ok(LocalSocket { listener, path })
}

impl LocalSocket {
    /// Serves requests until the future is dropped. `http` has the addresses of the HTTP API.
    pub(crate) async fn serve(self, node: Arc<Node>, http: Vec<SocketAddr>) {
        let api = LocalApi::new(node.clone());
        let service = Arc::new(Service { node, api, http });
        let mut connections = JoinSet::new();
        let slots = ConnectionSlots::local(CONNECTIONS_MAX);
        loop {
            while connections.try_join_next().is_some() {}
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let (service, slot) = (service.clone(), slots.acquire().await);
                    connections.spawn(async move {
                        if let Err(error) = serve_connection(&service, stream, &slot).await {
                            tracing::warn!(%error, "failed to serve a request on the local socket");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection on the local socket");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
}

async fn serve_connection(
    service: &Service,
    stream: UnixStream,
    slot: &ConnectionSlot,
) -> anyhow::Result<()> {
    let uid = stream.peer_cred()?.uid();
    if !is_authorized(uid, geteuid().as_raw()) {
        bail!("uid {uid} is not allowed to use the local socket");
    }
    // There is no read timeout, because the operator may still be typing the password.
    let mut stream = BufReader::new(stream);
    let Some(start) = slot.unless_evicted(stream.fill_buf()).await else {
        return Ok(());
    };
    // An HTTP method starts with a capital letter, and JSON never does.
    if start?.first().is_some_and(u8::is_ascii_uppercase) {
        service.api.serve(stream, uid, slot).await;
        return Ok(());
    }
    let mut text = Vec::new();
    let mut request = (&mut stream).take(REQUEST_BYTES_MAX);
    let length = slot.unless_evicted(request.read_to_end(&mut text)).await;
    if matches!(length.transpose()?, None | Some(0)) {
        return Ok(());
    }
    let response = match serde_json::from_slice(&text)? {
        LocalRequest::RecoverAdministrator { name, password } => {
            recover_administrator(&service.node, uid, &name, &password).await
        }
        LocalRequest::Describe => LocalResponse::Description(Description {
            http: service.http.clone(),
            has_default_login: service.api.has_default_login().await,
        }),
        LocalRequest::Stop => return stop(stream.into_inner(), uid).await,
    };
    stream.write_all(&serde_json::to_vec(&response)?).await?;
    Ok(())
}

async fn stop(mut stream: UnixStream, uid: u32) -> anyhow::Result<()> {
    tracing::info!(uid, "stop requested through the local socket");
    let response = LocalResponse::Done("stopping".to_owned());
    stream.write_all(&serde_json::to_vec(&response)?).await?;
    // The client learns of the exit when the kernel closes this descriptor.
    std::mem::forget(stream.into_std()?);
    Ok(kill_process(getpid(), Signal::TERM)?)
}

async fn recover_administrator(node: &Node, uid: u32, name: &str, password: &str) -> LocalResponse {
    let who = Actor {
        user: format!("uid {uid}"),
        peer: String::new(),
        via: "local",
        backend: None,
    };
    match node
        .access()
        .recover_administrator(name, password, who)
        .await
    {
        Ok(done) => {
            tracing::warn!(
                uid,
                user = name,
                "administrator recovered through the local socket"
            );
            LocalResponse::Done(done)
        }
        Err(error) => LocalResponse::Refused(error.to_string()),
    }
}

/// Allows the node's own user and root, who can read and modify the stored data anyway.
fn is_authorized(uid: u32, own_uid: u32) -> bool {
    uid == own_uid || uid == 0
}

/// Connects to the node that is running on `data_dir`.
pub(crate) fn connect(data_dir: &Path) -> anyhow::Result<Connection> {
    let shown = data_dir.display();
    let connected = File::open(data_dir).and_then(|dir| Connection::connect(socket_path(&dir)));
    match connected {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => bail!(
            "permission denied: only the node's user and root may use this command; run it as the owner of {shown} or with sudo"
        ),
        Err(error)
            if [ErrorKind::NotFound, ErrorKind::ConnectionRefused].contains(&error.kind()) =>
        {
            bail!(
                "no node is running with data directory {shown}; start the node, or select a running one on this machine with --config or --data-dir"
            )
        }
        connected => connected
            .with_context(|| format!("failed to connect to the node with data directory {shown}")),
    }
}

/// Sends a request and returns the node's report of the result. A refusal becomes an error.
pub(crate) fn send_request(mut node: Connection, request: &LocalRequest) -> anyhow::Result<String> {
    node.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    node.write_all(&serde_json::to_vec(request)?)?;
    node.shutdown(std::net::Shutdown::Write)?;
    let mut text = Vec::new();
    let read = node.read_to_end(&mut text);
    read.context("failed to read the node's response; check its log")?;
    match serde_json::from_slice(&text).context("the node sent no valid response; check its log")? {
        LocalResponse::Done(done) => Ok(done),
        LocalResponse::Refused(reason) => bail!(reason),
        LocalResponse::Description(_) => bail!("the node sent an unexpected response"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_file_exists_until_dropped() {
        let dir = tempfile::tempdir().unwrap();
        // This exceeds the maximum length of a socket path.
        let data_dir = dir.path().join("d".repeat(150));
        std::fs::create_dir(&data_dir).unwrap();
        let error = connect(&data_dir).unwrap_err().to_string();
        assert!(error.contains("no node is running"), "{error}");
        // Simulate a socket left behind by a killed process.
        std::mem::forget(open(&data_dir).unwrap());
        let socket = open(&data_dir).unwrap();
        connect(&data_dir).unwrap();
        drop(socket);
        assert!(!data_dir.join(SOCKET_NAME).exists());
    }

    #[test]
    fn only_node_user_and_root_are_authorized() {
        assert!(is_authorized(7, 7) && is_authorized(0, 7));
        assert!(!is_authorized(8, 7) && !is_authorized(7, 0));
    }
}
