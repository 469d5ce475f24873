//! Starts node processes and identifies them across xtask invocations.
//!
//! A process is identified by its id *and* its start time, because the id alone may have been
//! reused by the time a signal is sent.

use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::nodes::Node;
use crate::repository::Repository;
use crate::run::{EX_UNAVAILABLE, ExitError};

/// Identifies a process in a way that stays valid after xtask exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessIdentity {
    /// The process id.
    pub pid: i32,
    /// Start time in clock ticks since boot.
    started: u64,
}

impl ProcessIdentity {
    /// Returns the process that currently has this id, or `None` if there is none or it is a
    /// zombie.
    pub fn from_pid(pid: i32) -> Option<Self> {
        let started = start_time(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)?;
        Some(Self { pid, started })
    }

    /// Reads a pid file and returns the process if it is still running.
    pub fn load(path: &Path) -> Option<Self> {
        let text = fs::read_to_string(path).ok()?;
        let mut lines = text.lines();
        let record = Self {
            pid: lines.next()?.parse().ok()?,
            started: lines.next()?.parse().ok()?,
        };
        record.is_running().then_some(record)
    }

    /// Writes the pid file.
    pub fn save(&self, path: &Path) -> Result<()> {
        fs::write(path, format!("{}\n{}\n", self.pid, self.started))
            .with_context(|| format!("failed to write {}", path.display()))
    }

    /// Returns whether this process, and not another with the same id, is still running.
    pub fn is_running(&self) -> bool {
        Self::from_pid(self.pid) == Some(*self)
    }

    /// Sends `signal` if the process is still running.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        if !self.is_running() {
            return Ok(());
        }
        match kill(Pid::from_raw(self.pid), signal) {
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(error) => Err(error)
                .with_context(|| format!("failed to send {signal} to process {}", self.pid)),
        }
    }

    /// Kills the process and all its descendants.
    ///
    /// This walks the process tree because the processes share xtask's process group. Ctrl-C would
    /// not reach a separate group.
    pub fn kill_with_descendants(&self) -> Result<()> {
        // Stop the process first, so that it cannot start more children.
        self.signal(Signal::SIGSTOP)?;
        let processes = fs::read_dir("/proc").context("failed to list processes")?;
        let pids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let children = pids.filter(|pid| parent_of(*pid) == Some(self.pid) && self.is_running());
        let killed = children
            .filter_map(Self::from_pid)
            .try_for_each(|child| child.kill_with_descendants());
        self.signal(Signal::SIGKILL).and(killed)
    }
}

/// Parses the start time from `/proc/PID/stat`. Returns `None` for a zombie.
fn start_time(stat: &str) -> Option<u64> {
    let fields = fields_after_name(stat)?;
    let (state, started) = (fields.first()?, fields.get(19)?);
    if ["Z", "X"].contains(state) {
        None
    } else {
        started.parse().ok()
    }
}

fn parent_of(pid: i32) -> Option<i32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    fields_after_name(&stat)?.get(1)?.parse().ok()
}

/// Splits the fields that follow the command name. The name is in parentheses and may contain any
/// character.
fn fields_after_name(stat: &str) -> Option<Vec<&str>> {
    let (_, rest) = stat.rsplit_once(')')?;
    Some(rest.split_whitespace().collect())
}

/// Waits until all processes have exited or `timeout` expires. Returns those that are still
/// running.
pub fn wait_for_exit(records: &[ProcessIdentity], timeout: Duration) -> Vec<ProcessIdentity> {
    let deadline = Instant::now() + timeout;
    loop {
        let left: Vec<ProcessIdentity> = records
            .iter()
            .copied()
            .filter(ProcessIdentity::is_running)
            .collect();
        if left.is_empty() || Instant::now() >= deadline {
            return left;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A node process that is a child of this xtask process.
pub struct NodeProcess {
    /// The node's name.
    pub name: String,
    /// The node's number.
    pub number: usize,
    child: Child,
    exit_reported: bool,
}

impl NodeProcess {
    /// Wraps a child process that was just started for `node`.
    pub fn new(node: &Node, child: Child) -> Self {
        Self {
            name: node.name.clone(),
            number: node.number,
            child,
            exit_reported: false,
        }
    }

    /// Returns the child process.
    pub fn into_child(self) -> Child {
        self.child
    }

    /// Returns the exit status once. Returns `None` while the process is running and on later
    /// calls.
    pub fn take_exit_status(&mut self) -> Result<Option<ExitStatus>> {
        if self.exit_reported {
            return Ok(None);
        }
        let status = self
            .child
            .try_wait()
            .with_context(|| format!("failed to get the status of {}", self.name))?;
        self.exit_reported = status.is_some();
        Ok(status)
    }
}

/// Starts a node and writes its pid file. The node gets its own process group, so that Ctrl-C
/// reaches only xtask.
pub fn start(repository: &Repository, node: &Node) -> Result<NodeProcess> {
    let binary = repository.binaries.join("warren");
    if !binary.is_file() {
        let text = format!(
            "{} does not exist; build it with: cargo build --release -p warren -p warrenctl",
            binary.display()
        );
        return Err(ExitError::error(EX_UNAVAILABLE, text));
    }
    fs::create_dir_all(&node.data)
        .with_context(|| format!("failed to create {}", node.data.display()))?;
    let log = node.log_file();
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&log)
        .with_context(|| format!("failed to open {}", log.display()))?;
    let mut command = repository.command(&binary);
    command
        .arg("--config")
        .arg(&node.config)
        .arg("--data-dir")
        .arg(&node.data)
        .envs(super::ports::disable_busy_listeners(node));
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .process_group(0);
    let mut child = command
        .spawn()
        .with_context(|| format!("failed to run {}", binary.display()))?;
    // The child is not reaped until `take_exit_status` is called, so its id cannot have been
    // reused.
    let recorded = i32::try_from(child.id())
        .ok()
        .and_then(ProcessIdentity::from_pid)
        .map(|record| (record, record.save(&node.pid_file())));
    if let Some((record, saved)) = recorded {
        if let Err(error) = saved {
            let _ = child.kill();
            let _ = child.wait();
            return Err(error);
        }
        println!("{} started as process {}", node.name, record.pid);
    }
    Ok(NodeProcess::new(node, child))
}

/// Returns the last lines of a node's log, indented.
pub fn log_tail(node: &Node) -> String {
    file_tail(&node.log_file())
}

/// Returns the last lines of a file, indented.
pub fn file_tail(path: &Path) -> String {
    const LINES: usize = 20;
    let text = fs::read(path)
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    let tail = lines
        .get(lines.len().saturating_sub(LINES)..)
        .unwrap_or_default();
    tail.iter().map(|line| format!("    {line}\n")).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::process::Command;

    use super::*;

    #[test]
    fn start_time_handles_odd_names_and_zombies() {
        let stat = |state: &str| {
            format!("7 (a ) b) {state} 1 7 7 0 -1 4194304 1 0 0 0 0 0 0 0 20 0 1 0 4242 0 0")
        };
        assert_eq!(start_time(&stat("S")), Some(4242));
        assert_eq!(start_time(&stat("Z")), None);
    }

    #[test]
    fn process_with_reused_pid_is_not_signalled() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let record = ProcessIdentity::from_pid(i32::try_from(child.id()).unwrap()).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let other = ProcessIdentity {
            started: record.started + 1,
            ..record
        };
        other.save(&directory.path().join("pid")).unwrap();
        assert_eq!(ProcessIdentity::load(&directory.path().join("pid")), None);
        other.signal(Signal::SIGKILL).unwrap();
        assert!(record.is_running());
        record.save(&directory.path().join("pid")).unwrap();
        assert_eq!(
            ProcessIdentity::load(&directory.path().join("pid")),
            Some(record)
        );
        record.signal(Signal::SIGKILL).unwrap();
        assert_eq!(wait_for_exit(&[record], Duration::from_secs(10)), []);
        child.wait().unwrap();
    }
}
