//! Requests to a node without a login, on its own machine: a socket in the data folder, which only
//! the node's user and root can use.
//!
//! Flow: [`open`] makes it when the storage is open, so that no two processes share it;
//! [`Door::serve`] takes one [`Request`] a connection and gives one [`Answer`], both JSON, until
//! the node stops. [`connect`] and [`ask`] are the other end, in another process. Where no socket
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
use warren_node::audit::Who;

/// The socket, within the data folder.
const NAME: &str = "local.sock";
const REQUEST_BYTES_MAX: u64 = 64 << 10;
/// How long the answer may take: a password is hashed, and the cluster has to agree.
const ANSWER: Duration = Duration::from_secs(30);
/// How long no connection is taken after one could not be.
const PAUSE: Duration = Duration::from_secs(1);

/// A request to the node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Make a user an administrator with this password.
    RecoverAdministrator { name: String, password: String },
}

/// The node's answer.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Answer {
    Done(String),
    Refused(String),
}

/// The open socket; its file goes with it.
pub(crate) struct Door {
    listener: UnixListener,
    path: PathBuf,
}

impl Drop for Door {
    fn drop(&mut self) {
        // Left behind, it only is in the way of the next one, which removes it.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Where the socket of a data folder is. Its path may have 107 bytes at most, and that of a data
/// folder may be longer: the folder is named by its open file, as long as that is kept.
fn short(data: &File) -> PathBuf {
    let folder = Path::new("/proc/self/fd").join(data.as_raw_fd().to_string());
    folder.join(NAME)
}

/// Makes the socket in a data folder that no other process uses.
pub(crate) fn open(data: &Path) -> std::io::Result<Door> {
    let path = data.join(NAME);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        // A killed process has left one.
        Ok(()) | Err(_) => {}
    }
    let folder = File::open(data)?;
    let listener = UnixListener::bind(short(&folder))?;
    Ok(Door { listener, path })
}

impl Door {
    /// Answers until it is dropped.
    pub(crate) async fn serve(self, node: Arc<Node>) {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let node = node.clone();
                    tokio::spawn(async move {
                        if let Err(error) = serve_one(&node, stream).await {
                            tracing::warn!(%error, "a request on the local socket was not answered");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "the local socket takes no connection");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}

async fn serve_one(node: &Arc<Node>, mut stream: UnixStream) -> anyhow::Result<()> {
    let uid = stream.peer_cred()?.uid();
    if !may_ask(uid, geteuid().as_raw()) {
        bail!("user {uid} of the system may ask nothing");
    }
    // The caller may have to think of a password first.
    let mut text = Vec::new();
    let mut request = (&mut stream).take(REQUEST_BYTES_MAX);
    request.read_to_end(&mut text).await?;
    if text.is_empty() {
        return Ok(());
    }
    let Request::RecoverAdministrator { name, password } = serde_json::from_slice(&text)?;
    let who = Who {
        user: format!("uid {uid}"),
        peer: String::new(),
        via: "local",
    };
    let answer = match node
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
            Answer::Done(done)
        }
        Err(why) => Answer::Refused(why),
    };
    stream.write_all(&serde_json::to_vec(&answer)?).await?;
    Ok(())
}

/// The node's own user and root can read and change what is stored anyway.
fn may_ask(uid: u32, own: u32) -> bool {
    uid == own || uid == 0
}

/// Finds the node that runs on a data folder, or says why there is none to ask.
pub(crate) fn connect(data: &Path) -> anyhow::Result<Connection> {
    let shown = data.display();
    let connected = File::open(data).and_then(|folder| Connection::connect(short(&folder)));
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
pub(crate) fn ask(mut node: Connection, request: &Request) -> anyhow::Result<String> {
    node.set_read_timeout(Some(ANSWER))?;
    node.write_all(&serde_json::to_vec(request)?)?;
    node.shutdown(std::net::Shutdown::Write)?;
    let mut text = Vec::new();
    let read = node.read_to_end(&mut text);
    read.context("the node does not answer; its log may say why")?;
    match serde_json::from_slice(&text).context("the node has not answered; its log says why")? {
        Answer::Done(done) => Ok(done),
        Answer::Refused(why) => bail!(why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_socket_is_there_while_the_door_is_open() {
        let folder = tempfile::tempdir().unwrap();
        // Longer than a socket's path may be.
        let data = folder.path().join("d".repeat(150));
        std::fs::create_dir(&data).unwrap();
        let nobody = connect(&data).unwrap_err().to_string();
        assert!(nobody.contains("no node runs"), "{nobody}");
        // The socket that a killed process has left.
        std::mem::forget(open(&data).unwrap());
        let door = open(&data).unwrap();
        connect(&data).unwrap();
        drop(door);
        assert!(!data.join(NAME).exists());
    }

    #[test]
    fn only_the_nodes_user_and_root_may_ask() {
        assert!(may_ask(7, 7) && may_ask(0, 7));
        assert!(!may_ask(8, 7) && !may_ask(7, 0));
    }
}
