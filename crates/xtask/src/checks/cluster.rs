//! The cluster step: tests the commands that a new user runs first. These are `cargo xtask cluster`
//! with its options and actions, and the server without arguments.
//!
//! The nodes use the ports from the sample configuration. If a port is taken, the error names the
//! process that holds it.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::nodes::{Cluster, Node};
use crate::cluster::process::NodeProcess;
use crate::cluster::{health, ports, smoke_test};
use crate::repository::Repository;
use crate::run;
use warren_test_support::Interrupt;

/// Timeout for a cluster to start and pass its smoke test. The command's own timeouts are shorter.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout for operations that normally finish at once.
const SHORT_TIMEOUT: Duration = Duration::from_secs(20);

/// Tests a three-node cluster, a single node, and the server without a configuration file.
pub fn check(repository: &Repository) -> Result<()> {
    repository.build()?;
    let test = ClusterCommandTest {
        repository,
        data: repository.target().join("cluster"),
    };
    let result = test.three_nodes().and_then(|()| test.one_node());
    if result.is_err() {
        // Stops any nodes that a failed command has left running.
        let _ = test.run(&["down"]);
    }
    result?;
    check_default_config(repository)
}

/// Runs `cargo xtask cluster` commands against one data directory.
struct ClusterCommandTest<'a> {
    repository: &'a Repository,
    data: PathBuf,
}

impl ClusterCommandTest<'_> {
    fn command(&self, args: &[&str]) -> Command {
        let xtask = self.repository.binaries.join("xtask");
        let mut command = self.repository.command(xtask);
        command.arg("cluster").args(args);
        command.arg("--data-dir").arg(&self.data);
        command
    }

    fn run(&self, args: &[&str]) -> Result<()> {
        run::execute(&mut self.command(args))
    }

    /// Runs three nodes until Ctrl-C, while separate commands kill and restart one of them.
    fn three_nodes(&self) -> Result<()> {
        self.run(&["--check", "--fresh", "--no-build"])?;
        self.ensure_stopped("--check")?;
        let cluster = Foreground::start(self.command(&["--no-build"]))?;
        let result = cluster
            .wait_for_line("Ctrl-C stops the nodes", STARTUP_TIMEOUT)
            .and_then(|()| self.second_invocation())
            .and_then(|()| self.run(&["kill", "2"]))
            .and_then(|()| cluster.wait_for_line("node2 ended", SHORT_TIMEOUT))
            .and_then(|()| self.run(&["start", "2"]));
        let status = cluster.interrupt()?;
        result?;
        if !status.success() {
            bail!("cargo xtask cluster exited with {status} after Ctrl-C");
        }
        self.ensure_stopped("Ctrl-C")
    }

    /// Runs the command again while the nodes are running. It must report that it started no node,
    /// and leave them all running.
    fn second_invocation(&self) -> Result<()> {
        let other = Foreground::start(self.command(&["--no-build"]))?;
        let printed = other.wait_for_line("Ctrl-C stops none", STARTUP_TIMEOUT);
        other.interrupt()?;
        printed?;
        let cluster = Cluster::existing(self.repository, self.data.clone())?;
        if cluster.running().len() < cluster.nodes.len() {
            bail!("a second `cargo xtask cluster` stopped nodes that it did not start");
        }
        Ok(())
    }

    fn one_node(&self) -> Result<()> {
        self.run(&["--nodes", "1", "--check", "--fresh", "--no-build"])?;
        self.ensure_stopped("--check")
    }

    fn ensure_stopped(&self, after: &str) -> Result<()> {
        let cluster = Cluster::existing(self.repository, self.data.clone())?;
        if let Some((node, record)) = cluster.running().first() {
            bail!(
                "{} is still running after {after} (process {})",
                node.name,
                record.pid
            );
        }
        Ok(())
    }
}

/// A child process that runs until it is interrupted, and the lines of its stdout.
struct Foreground {
    child: Child,
    lines: Receiver<String>,
}

impl Foreground {
    fn start(mut command: Command) -> Result<Self> {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("failed to run xtask")?;
        let output = child
            .stdout
            .take()
            .context("failed to capture the output of xtask")?;
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                println!("{line}");
                // The receiver is dropped while the process is shutting down.
                let _ = sender.send(line);
            }
        });
        Ok(Self { child, lines })
    }

    /// Waits until the process prints a line that contains `text`.
    fn wait_for_line(&self, text: &str, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self.lines.recv_timeout(left);
            let line =
                line.with_context(|| format!("cargo xtask cluster did not print \"{text}\""))?;
            if line.contains(text) {
                return Ok(());
            }
        }
    }

    /// Sends SIGINT and returns the exit status.
    fn interrupt(mut self) -> Result<ExitStatus> {
        signal_and_wait(&mut self.child, Signal::SIGINT)
    }
}

/// Tests the server without a configuration file. It must run as a single node on node 1's ports
/// and store its data in the working directory.
pub(super) fn check_default_config(repository: &Repository) -> Result<()> {
    let directory = repository.target().join("bare");
    if directory.exists() {
        fs::remove_dir_all(&directory)
            .with_context(|| format!("failed to remove {}", directory.display()))?;
    }
    let cluster = Cluster::new(repository, directory, 1)?;
    let node = cluster.node(1)?;
    fs::create_dir_all(&node.data)
        .with_context(|| format!("failed to create {}", node.data.display()))?;
    ports::ensure_free(&[node])?;
    println!("$ cd {} && warren", node.data.display());
    let mut server = [NodeProcess::new(
        node,
        start_without_config(repository, node)?,
    )];
    let smoke_test = health::wait(&[node], &mut server, &Interrupt::none())
        .and_then(|()| smoke_test::run(&[node]));
    let [server] = server;
    let status = signal_and_wait(&mut server.into_child(), Signal::SIGTERM)?;
    smoke_test?;
    if !status.success() {
        bail!("warren exited with {status} after SIGTERM");
    }
    if !node.data.join("warren-data").is_dir() {
        bail!("warren did not create warren-data in its working directory");
    }
    Ok(())
}

fn start_without_config(repository: &Repository, node: &Node) -> Result<Child> {
    let log = File::create(node.log_file())?;
    Command::new(repository.binaries.join("warren"))
        .current_dir(&node.data)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .context("failed to run warren")
}

/// Sends `signal` and waits for the child to exit. Kills it and returns an error after the timeout.
fn signal_and_wait(child: &mut Child, signal: Signal) -> Result<ExitStatus> {
    if let Some(status) = child.try_wait()? {
        return Ok(status);
    }
    // The child has not been reaped, so its process id cannot have been reused.
    kill(Pid::from_raw(i32::try_from(child.id())?), signal)
        .context("failed to signal the child process")?;
    let deadline = Instant::now() + SHORT_TIMEOUT;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if Instant::now() > deadline {
            child.kill()?;
            child.wait()?;
            bail!(
                "process {} did not exit within {} s of {signal}",
                child.id(),
                SHORT_TIMEOUT.as_secs()
            );
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}
