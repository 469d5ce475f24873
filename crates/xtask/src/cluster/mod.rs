//! `cargo xtask cluster`: the cluster of `cluster-config/` on this machine.
//!
//! Flow of `cluster`: build, make the certificates that are missing, start the nodes ([`process`]),
//! wait until they route ([`health`]), prove the main job ([`proof`]), then stay until Ctrl-C or
//! leave them running (`--detach`). The running nodes are known from the data folder alone, by
//! process id and start time: nothing is ever signalled that was not recorded there by this
//! program.

pub mod health;
pub mod interrupt;
pub mod nodes;
pub mod ports;
pub mod process;
pub mod proof;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Subcommand;
use nix::sys::signal::Signal;

use crate::repository::Repository;
use crate::run::{EX_UNAVAILABLE, ExitError};
use interrupt::Interrupt;
use nodes::{Cluster, DEFAULT_DATA_DIR, Node};
use process::ProcessIdentity;

/// How long a node may take to end after SIGTERM.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of `cluster`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example: cargo xtask cluster --fresh --detach && cargo xtask cluster kill 2 && cargo xtask cluster start 2"
)]
pub struct Arguments {
    #[command(subcommand)]
    action: Option<Action>,
    /// How many nodes: a cluster of three, or one node that is a cluster of its own.
    #[arg(long, default_value = "3", value_parser = ["1", "3"])]
    nodes: String,
    /// Where the nodes keep data, log and process id; warren-data in the checkout unless given.
    #[arg(long, global = true, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Remove what an earlier cluster left in the data folder.
    #[arg(long)]
    fresh: bool,
    /// Stop the nodes and end once the cluster has proved that it works.
    #[arg(long, conflicts_with = "detach")]
    check: bool,
    /// Leave the nodes running and end once the cluster has proved that it works.
    #[arg(long)]
    detach: bool,
    /// Use the release binaries as they are.
    #[arg(long)]
    no_build: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Stop all nodes that run.
    Down,
    /// Kill a node the hard way (SIGKILL).
    Kill {
        /// The node, as 2 or node2.
        #[arg(value_parser = parse_node_number)]
        node: usize,
    },
    /// Stop a node in order (SIGTERM).
    Stop {
        /// The node, as 2 or node2.
        #[arg(value_parser = parse_node_number)]
        node: usize,
    },
    /// Start a node again, without building, and wait until it routes.
    Start {
        /// The node, as 2 or node2.
        #[arg(value_parser = parse_node_number)]
        node: usize,
    },
}

/// A node's number, by itself or in its name.
fn parse_node_number(text: &str) -> Result<usize, String> {
    let digits = text.strip_prefix("node").unwrap_or(text);
    digits
        .parse()
        .map_err(|_| "name a node as 2 or node2".to_owned())
}

/// Runs the cluster or one of its actions.
pub fn run(arguments: &Arguments) -> Result<()> {
    let repository = Repository::find()?;
    let data = match &arguments.data_dir {
        Some(directory) => std::path::absolute(directory)
            .with_context(|| format!("unusable data folder {}", directory.display()))?,
        None => repository.root.join(DEFAULT_DATA_DIR),
    };
    match &arguments.action {
        None => up(
            &repository,
            arguments,
            Cluster::new(
                &repository,
                data,
                if arguments.nodes == "1" { 1 } else { 3 },
            )?,
        ),
        Some(action) => run_action(&repository, action, &Cluster::existing(&repository, data)?),
    }
}

fn run_action(repository: &Repository, action: &Action, cluster: &Cluster) -> Result<()> {
    match action {
        Action::Down => {
            let running: Vec<(&Node, ProcessIdentity)> = cluster.running();
            if running.is_empty() {
                println!(
                    "no node of {} runs; --data-dir names another cluster's folder",
                    cluster.data.display()
                );
            }
            stop(running)
        }
        Action::Kill { node } => {
            let node = cluster.node(*node)?;
            let record = running_process(node)?;
            record.signal(Signal::SIGKILL)?;
            process::wait_for_exit(&[record], SHUTDOWN_TIMEOUT);
            println!("{} killed (was process {})", node.name, record.pid);
            Ok(())
        }
        Action::Stop { node } => {
            let node = cluster.node(*node)?;
            stop(vec![(node, running_process(node)?)])
        }
        Action::Start { node } => {
            let node = cluster.node(*node)?;
            if let Some(record) = node.process() {
                println!("{} already runs (process {})", node.name, record.pid);
                return Ok(());
            }
            ensure_certificates(repository, cluster)?;
            let interrupt = Interrupt::watch()?;
            ports::ensure_free(&[node])?;
            let mut child = process::start(repository, node)?;
            health::wait(&[node], std::slice::from_mut(&mut child), &interrupt)
        }
    }
}

fn running_process(node: &Node) -> Result<ProcessIdentity> {
    let text = || {
        format!(
            "{} does not run, as far as {} says",
            node.name,
            node.pid_file().display()
        )
    };
    node.process()
        .ok_or_else(|| ExitError::error(EX_UNAVAILABLE, text()))
}

fn up(repository: &Repository, arguments: &Arguments, cluster: Cluster) -> Result<()> {
    if !arguments.no_build {
        repository.build()?;
    }
    cluster.prepare(arguments.fresh)?;
    ensure_certificates(repository, &cluster)?;

    let running = cluster.running();
    for (node, record) in &running {
        println!("{} already runs (process {})", node.name, record.pid);
    }
    let starting: Vec<&Node> = cluster
        .nodes
        .iter()
        .filter(|node| !running.iter().any(|(other, _)| other.number == node.number))
        .collect();
    ports::ensure_free(&starting)?;
    let interrupt = Interrupt::watch()?;
    let mut children = Vec::new();
    let result =
        bring_up(repository, &cluster, &starting, &mut children, &interrupt).and_then(|()| {
            if arguments.check {
                return Ok(());
            }
            print_endpoints(repository, &cluster);
            if arguments.detach {
                return Ok(());
            }
            println!("\n{}", ctrl_c_hint(&cluster, starting.len()));
            wait_for_interrupt(&cluster, &mut children, &interrupt)
        });
    if arguments.detach && result.is_ok() {
        println!(
            "\nThe nodes run on; `{}` stops them.",
            cluster.command("down")
        );
        return Ok(());
    }
    // Also those of them that were killed and started again from elsewhere since.
    let ours = starting
        .iter()
        .filter_map(|node| Some((*node, node.process()?)))
        .collect();
    let stopped = stop(ours);
    result.and(stopped)
}

/// The effect of Ctrl-C on the nodes, of which so many were started here.
fn ctrl_c_hint(cluster: &Cluster, started: usize) -> String {
    match started {
        0 => format!(
            "No node was started here, and Ctrl-C stops none; `{}` stops all.",
            cluster.command("down")
        ),
        _ => "Ctrl-C stops the nodes that were started here.".to_owned(),
    }
}

fn ensure_certificates(repository: &Repository, cluster: &Cluster) -> Result<()> {
    let directory = repository.cluster_config().join("certificates");
    let names: Vec<String> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    let made = warren_certificates::ensure(&directory, &names, &[])?;
    if !made.names.is_empty() {
        println!("made development certificates in {}", directory.display());
    }
    Ok(())
}

fn bring_up(
    repository: &Repository,
    cluster: &Cluster,
    starting: &[&Node],
    children: &mut Vec<process::NodeProcess>,
    interrupt: &Interrupt,
) -> Result<()> {
    for node in starting {
        children.push(process::start(repository, node)?);
    }
    let all: Vec<&Node> = cluster.nodes.iter().collect();
    health::wait(&all, children, interrupt)?;
    proof::run(&all)
}

fn print_endpoints(repository: &Repository, cluster: &Cluster) {
    println!("\nThe cluster is ready; user guest, password guest:");
    for node in &cluster.nodes {
        println!(
            "  {}  amqp://{}  http://{}  log {}",
            node.name,
            node.amqp,
            node.http,
            node.log_file().display()
        );
    }
    println!(
        "  {} shows it",
        repository.binaries.join("warrenctl").display()
    );
}

/// Until Ctrl-C. A node that ends meanwhile is said, and left: killing nodes is what such a cluster is for.
fn wait_for_interrupt(
    cluster: &Cluster,
    children: &mut [process::NodeProcess],
    interrupt: &Interrupt,
) -> Result<()> {
    while !interrupt.is_set() {
        for child in children.iter_mut() {
            if let Some(status) = child.take_exit_status()? {
                println!(
                    "{} ended ({status}); `{}` starts it again",
                    child.name,
                    cluster.command(&format!("start {}", child.number))
                );
            }
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    println!();
    Ok(())
}

/// SIGTERM to all at once, then SIGKILL to those that do not end in time.
fn stop(nodes: Vec<(&Node, ProcessIdentity)>) -> Result<()> {
    for (_, record) in &nodes {
        record.signal(Signal::SIGTERM)?;
    }
    let records: Vec<ProcessIdentity> = nodes.iter().map(|(_, record)| *record).collect();
    let left = process::wait_for_exit(&records, SHUTDOWN_TIMEOUT);
    for (node, record) in &nodes {
        if left.contains(record) {
            println!(
                "{} did not end within {} s of SIGTERM; killing it",
                node.name,
                SHUTDOWN_TIMEOUT.as_secs()
            );
            record.signal(Signal::SIGKILL)?;
        } else {
            println!("{} stopped", node.name);
        }
    }
    if !process::wait_for_exit(&left, SHUTDOWN_TIMEOUT).is_empty() {
        bail!("a killed node still runs; it may hang in the kernel");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_argument_accepts_number_or_name() {
        assert_eq!(
            [parse_node_number("2"), parse_node_number("node2")],
            [Ok(2), Ok(2)]
        );
        for wrong in ["node", "nodes2", "two", ""] {
            let error = parse_node_number(wrong).err().unwrap_or_default();
            assert!(error.contains("2 or node2"), "{wrong}: {error}");
        }
    }
}
