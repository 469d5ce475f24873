//! Manages the server processes: writes their configuration, starts and signals them, and
//! queries their health.

use std::fs::{self, OpenOptions};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::http;
use crate::network::{NODES_MAX, Network};

/// Timeout for a health request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The node processes. Dropping this value kills them.
pub struct Nodes {
    /// The nodes that belong to the cluster.
    pub members: Vec<usize>,
    certificates: PathBuf,
    network: Network,
    warren: PathBuf,
    directory: PathBuf,
    children: Vec<Option<Child>>,
}

impl Nodes {
    /// Writes the configuration files of the first members into `directory`.
    pub fn prepare(
        network: Network,
        members: Vec<usize>,
        warren: &Path,
        certificates: &Path,
        directory: &Path,
    ) -> Result<Self> {
        let absolute = |path: &Path| {
            fs::canonicalize(path).with_context(|| format!("failed to resolve {}", path.display()))
        };
        let nodes = Self {
            members,
            certificates: absolute(certificates)?,
            network,
            warren: absolute(warren)?,
            directory: absolute(directory)?,
            children: (0..NODES_MAX).map(|_| None).collect(),
        };
        for node in &nodes.members {
            nodes.install(*node)?;
        }
        Ok(nodes)
    }

    /// Deletes a stopped node's data, and configures it with the current members as its peers.
    pub fn install(&self, node: usize) -> Result<()> {
        let data = self.directory.join(name(node));
        if data.exists() {
            fs::remove_dir_all(&data)
                .with_context(|| format!("failed to remove {}", data.display()))?;
        }
        let path = self.file(node, "toml");
        fs::write(&path, self.configuration(node)?)
            .with_context(|| format!("failed to write {}", path.display()))
    }

    fn file(&self, node: usize, extension: &str) -> PathBuf {
        self.directory.join(format!("{}.{extension}", name(node)))
    }

    fn configuration(&self, node: usize) -> Result<String> {
        let own = name(node);
        let at = self.network.addresses(node);
        let peers: Vec<String> = self
            .members
            .iter()
            .map(|&peer| {
                let address = self.network.addresses(peer).cluster;
                format!("{{ name = \"{}\", address = \"{address}\" }}", name(peer))
            })
            .collect();
        let file = |name: &str| -> Result<String> {
            let path = self.certificates.join(name);
            ensure!(path.is_file(), "{} is missing", path.display());
            Ok(format!("{:?}", path.display().to_string()))
        };
        Ok(format!(
            "[node]\nname = \"{own}\"\n\n[amqp]\nlisten = \"{}\"\n\n[http]\nlisten = \"{}\"\n\n\
             [stream]\nlisten = \"{}\"\n\n\
             [cluster]\nname = \"crash\"\nlisten = \"{}\"\npeers = [{}]\n\n\
             [limits]\nloopback_users = []\n\n[tls]\nca = {}\ncertificate = {}\nkey = {}\n",
            at.amqp,
            at.http,
            at.stream,
            at.cluster,
            peers.join(", "),
            file("ca.pem")?,
            file(&format!("{own}.pem"))?,
            file(&format!("{own}.key"))?,
        ))
    }

    /// Returns the nodes' network.
    pub const fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the paths of the nodes' logs.
    pub fn logs(&self, count: usize) -> Vec<PathBuf> {
        (0..count).map(|node| self.file(node, "log")).collect()
    }

    /// Starts a node.
    pub fn start(&mut self, node: usize) -> Result<()> {
        let path = self.file(node, "log");
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&path)
            .with_context(|| format!("failed to open {}", path.display()))?;
        // Use a separate process group, so that Ctrl-C reaches only the test.
        let child = self
            .network
            .command(node, &self.warren)
            .arg("--config")
            .arg(self.file(node, "toml"))
            .arg("--data-dir")
            .arg(self.directory.join(name(node)))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .with_context(|| format!("failed to run {}", self.warren.display()))?;
        self.children[node] = Some(child);
        Ok(())
    }

    /// Sends a signal to a node's process, if it has one.
    pub fn signal(&self, node: usize, signal: Signal) -> Result<()> {
        let Some(child) = &self.children[node] else {
            return Ok(());
        };
        // The child has not been reaped, so its process id cannot have been reused.
        let pid = Pid::from_raw(i32::try_from(child.id()).context("process id out of range")?);
        kill(pid, signal).with_context(|| format!("failed to send {signal} to {}", name(node)))
    }

    /// Kills a node and reaps its process.
    pub fn kill(&mut self, node: usize) -> Result<()> {
        if let Some(mut child) = self.children[node].take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Returns a node's exit status once, if its process has exited.
    pub fn take_exit_status(&mut self, node: usize) -> Result<Option<ExitStatus>> {
        let Some(child) = &mut self.children[node] else {
            return Ok(None);
        };
        let status = child.try_wait()?;
        if status.is_some() {
            self.children[node] = None;
        }
        Ok(status)
    }

    /// Returns whether a node's health check reports that it can route messages.
    pub fn is_ready(&self, node: usize) -> bool {
        let address = self.network.addresses(node).http;
        let route = ("GET", "/api/health?allow_drained=true");
        http::request(address, route, &Value::Null, REQUEST_TIMEOUT)
            .is_ok_and(|response| response.status == 200)
    }

    /// Returns the last lines of a node's log.
    pub fn log_tail(&self, node: usize) -> String {
        const LINES: usize = 8;
        let bytes = fs::read(self.file(node, "log")).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        let tail = &lines[lines.len().saturating_sub(LINES)..];
        tail.join("\n      ")
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for child in self.children.iter_mut().flatten() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Returns the name of the node with this index.
pub fn name(node: usize) -> String {
    format!("node{}", node + 1)
}

/// Describes an exit status.
pub fn describe_exit(status: ExitStatus) -> String {
    match status.signal() {
        Some(signal) => format!("was terminated by signal {signal}"),
        None => format!("exited with code {}", status.code().unwrap_or(-1)),
    }
}
