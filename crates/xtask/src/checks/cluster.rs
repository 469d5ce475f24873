//! A newcomer's first steps with Warren: `cargo xtask cluster` with its options and actions, as a
//! command, and the server without any argument.
//!
//! All of it is on the ports that the configuration files name, which must be free: whoever has one is told.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::interrupt::Interrupt;
use crate::cluster::nodes::{Cluster, Node};
use crate::cluster::process::NodeProcess;
use crate::cluster::{health, ports, proof};
use crate::repository::Repository;
use crate::run;

/// A cluster that starts proves itself within the deadlines of the command, which are shorter.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);
/// For what takes a moment.
const SHORT_TIMEOUT: Duration = Duration::from_secs(20);

/// Checks it all.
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

/// The command, and the data folder that it is tried with.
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

    /// Three nodes stay until Ctrl-C, while one of them is killed and started again from elsewhere.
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
            bail!("cargo xtask cluster ended with {status} after Ctrl-C");
        }
        self.ensure_stopped("Ctrl-C")
    }

    /// The command again, while the nodes run already: it starts none, says so, and leaves them running.
    fn second_invocation(&self) -> Result<()> {
        let other = Foreground::start(self.command(&["--no-build"]))?;
        let printed = other.wait_for_line("Ctrl-C stops none", STARTUP_TIMEOUT);
        other.interrupt()?;
        printed?;
        let cluster = Cluster::existing(self.repository, self.data.clone())?;
        if cluster.running().len() < cluster.nodes.len() {
            bail!("nodes have ended with a command that did not start them");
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
                "{} runs on after {after}, as process {}",
                node.name,
                record.pid
            );
        }
        Ok(())
    }
}

/// A command that stays until it is interrupted, and the lines that it prints.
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
            .context("cannot run xtask")?;
        let output = child.stdout.take().context("it has no output")?;
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                println!("{line}");
                // Nobody waits for lines any more once it is being ended.
                let _ = sender.send(line);
            }
        });
        Ok(Self { child, lines })
    }

    /// Waits until it has printed a line with this text.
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

    /// Ctrl-C; how it ended then.
    fn interrupt(mut self) -> Result<ExitStatus> {
        signal_and_wait(&mut self.child, Signal::SIGINT)
    }
}

/// The server as it is without a configuration: a node of its own on node 1's ports, with its data beside whoever has started it.
pub(super) fn check_default_config(repository: &Repository) -> Result<()> {
    let directory = repository.target().join("bare");
    if directory.exists() {
        fs::remove_dir_all(&directory)
            .with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    let cluster = Cluster::new(repository, directory, 1)?;
    let node = cluster.node(1)?;
    fs::create_dir_all(&node.data)
        .with_context(|| format!("cannot make {}", node.data.display()))?;
    ports::ensure_free(&[node])?;
    println!("$ cd {} && warren", node.data.display());
    let mut server = [NodeProcess::new(
        node,
        start_without_config(repository, node)?,
    )];
    let smoke_test =
        health::wait(&[node], &mut server, &Interrupt::none()).and_then(|()| proof::run(&[node]));
    let [server] = server;
    let status = signal_and_wait(&mut server.into_child(), Signal::SIGTERM)?;
    smoke_test?;
    if !status.success() {
        bail!("warren ended with {status} after SIGTERM");
    }
    if !node.data.join("warren-data").is_dir() {
        bail!("warren has made no warren-data in the folder that it was started in");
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
        .context("cannot run warren")
}

/// Sends a signal and waits for the end, which is enforced when time is up.
fn signal_and_wait(child: &mut Child, signal: Signal) -> Result<ExitStatus> {
    if let Some(status) = child.try_wait()? {
        return Ok(status);
    }
    // Uncollected as yet, so that its id is its own.
    kill(Pid::from_raw(i32::try_from(child.id())?), signal).context("cannot signal it")?;
    let deadline = Instant::now() + SHORT_TIMEOUT;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if Instant::now() > deadline {
            child.kill()?;
            child.wait()?;
            bail!(
                "process {} did not end within {} s of {signal}",
                child.id(),
                SHORT_TIMEOUT.as_secs()
            );
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}
