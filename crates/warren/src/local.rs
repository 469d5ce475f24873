//! Requests to a node without a login, on its own machine: a socket in the data folder, which only
//! the node's user and root can use.
//!
//! Flow: [`open`] makes it when the storage is open, so that no two processes share it;
//! [`LocalSocket::serve`] takes one [`Request`] a connection and gives one [`LocalResponse`], both JSON, until
//! the node stops. [`connect`] and [`send_request`] are the other end, in another process. Where no socket
//! can be made, the node runs without one and says so.

use anyhow::{Context as _, bail};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream as Connection;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use warren_node::Node;
use warren_node::audit::Actor;

/// The socket, within the data folder.
const SOCKET_NAME: &str = "local.sock";
const REQUEST_BYTES_MAX: u64 = 64 << 10;
/// How long the answer may take: a password is hashed, and the cluster has to agree.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long no connection is taken after one could not be.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A request to the node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LocalRequest {
    /// Make a user an administrator with this password.
    RecoverAdministrator { name: String, password: String },
}

/// The node's answer.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum LocalResponse {
    Done(String),
    Refused(String),
}

/// The open socket; its file goes with it.
pub(crate) struct LocalSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl Drop for LocalSocket {
    fn drop(&mut self) {
        // Left behind, it only is in the way of the next one, which removes it.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Where the socket of a data folder is. Its path may have 107 bytes at most, and that of a data
/// folder may be longer: the folder is named by its open file, as long as that is kept.
fn socket_path(data_dir: &File) -> PathBuf {
    let dir = Path::new("/proc/self/fd").join(data_dir.as_raw_fd().to_string());
    dir.join(SOCKET_NAME)
}

/// Makes the socket in a data folder that no other process uses.
pub(crate) fn open(data_dir: &Path) -> std::io::Result<LocalSocket> {
    let path = data_dir.join(SOCKET_NAME);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        // A killed process has left one.
        Ok(()) | Err(_) => {}
    }
    let dir = File::open(data_dir)?;
    let listener = UnixListener::bind(socket_path(&dir))?;
    Ok(LocalSocket { listener, path })
}

impl LocalSocket {
    /// Answers until it is dropped.
    pub(crate) async fn serve(self, node: Arc<Node>) {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let node = node.clone();
                    tokio::spawn(async move {
                        if let Err(error) = serve_connection(&node, stream).await {
                            tracing::warn!(%error, "a request on the local socket was not answered");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "the local socket takes no connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
}

async fn serve_connection(node: &Arc<Node>, mut stream: UnixStream) -> anyhow::Result<()> {
    let uid = stream.peer_cred()?.uid();
    if !is_authorized(uid, geteuid().as_raw()) {
        bail!("user {uid} of the system may ask nothing");
    }
    // The caller may have to think of a password first.
    let mut text = Vec::new();
    let mut request = (&mut stream).take(REQUEST_BYTES_MAX);
    request.read_to_end(&mut text).await?;
    if text.is_empty() {
        return Ok(());
    }
    let LocalRequest::RecoverAdministrator { name, password } = serde_json::from_slice(&text)?;
    let who = Actor {
        user: format!("uid {uid}"),
        peer: String::new(),
        via: "local",
    };
    let response = match node
        .access()
        .recover_administrator(&name, &password, who)
        .await
    {
        Ok(done) => {
            tracing::warn!(
                uid,
                user = name,
                "an administrator was made without a login"
            );
            LocalResponse::Done(done)
        }
        Err(reason) => LocalResponse::Refused(reason),
    };
    stream.write_all(&serde_json::to_vec(&response)?).await?;
    Ok(())
}

/// The node's own user and root can read and change what is stored anyway.
fn is_authorized(uid: u32, own_uid: u32) -> bool {
    uid == own_uid || uid == 0
}

/// Finds the node that runs on a data folder, or says why there is none to ask.
pub(crate) fn connect(data_dir: &Path) -> anyhow::Result<Connection> {
    let shown = data_dir.display();
    let connected = File::open(data_dir).and_then(|dir| Connection::connect(socket_path(&dir)));
    match connected {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => bail!(
            "only the node's user and root may do that: run it as whoever {shown} belongs to, or with sudo"
        ),
        Err(error)
            if [ErrorKind::NotFound, ErrorKind::ConnectionRefused].contains(&error.kind()) =>
        {
            bail!(
                "no node runs with its data in {shown}: start it first, or name the configuration of one that runs on this machine with --config, or its data folder with --data-dir"
            )
        }
        connected => connected.with_context(|| format!("cannot ask the node in {shown}")),
    }
}

/// Returns a report of what the node has done, or why it has not.
pub(crate) fn send_request(mut node: Connection, request: &LocalRequest) -> anyhow::Result<String> {
    node.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    node.write_all(&serde_json::to_vec(request)?)?;
    node.shutdown(std::net::Shutdown::Write)?;
    let mut text = Vec::new();
    let read = node.read_to_end(&mut text);
    read.context("the node does not answer; its log may say why")?;
    match serde_json::from_slice(&text).context("the node has not answered; its log says why")? {
        LocalResponse::Done(done) => Ok(done),
        LocalResponse::Refused(reason) => bail!(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_file_exists_until_dropped() {
        let dir = tempfile::tempdir().unwrap();
        // Longer than a socket's path may be.
        let data_dir = dir.path().join("d".repeat(150));
        std::fs::create_dir(&data_dir).unwrap();
        let error = connect(&data_dir).unwrap_err().to_string();
        assert!(error.contains("no node runs"), "{error}");
        // The socket that a killed process has left.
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
