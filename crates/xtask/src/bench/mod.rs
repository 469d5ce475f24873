//! `cargo xtask bench`: compares Warren with RabbitMQ on this machine.
//!
//! The command starts both brokers ([`warren`], [`rabbitmq`]) and runs `warren-bench compare`, which
//! defines the workloads and alternates them. It then writes the results as a table ([`report`]) and
//! a [`chart`]. For MQTT, [`mosquitto`] can take the place of RabbitMQ.
//!
//! Invariant: however the command ends, other than by SIGKILL, it kills its [`processes`] and deletes
//! the brokers' data.

mod chart;
mod mosquitto;
mod processes;
pub mod rabbitmq;
mod report;
mod warren;

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use anyhow::{Context as _, Result, ensure};
use warren_test_support::Interrupt;

use crate::repository::Repository;
use crate::run::{EX_UNAVAILABLE, EX_USAGE, ExitError};
use processes::Processes;
use rabbitmq::Installation;
use report::Report;

/// The files that the command writes.
pub const OUTPUT_FILES: [&str; 3] = ["comparison.md", "comparison.svg", "comparison.json"];

/// Options of `bench`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples: cargo xtask bench\n          cargo xtask bench --nodes 1 --rounds 1 replicated-1k latency-2000"
)]
pub struct Arguments {
    /// Workloads of `warren-bench compare` [default: those of the manual's comparison].
    #[arg(value_name = "WORKLOAD")]
    workloads: Vec<String>,
    /// Number of nodes of each broker.
    #[arg(long, default_value = "3", value_parser = ["1", "3"])]
    nodes: String,
    /// Measured seconds per run.
    #[arg(long, default_value_t = 5)]
    seconds: u32,
    /// Seconds of warm-up before each run.
    #[arg(long, value_name = "SECONDS", default_value_t = 1)]
    warmup: u32,
    /// Runs per workload and broker; the median is reported.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Directory for the table, the chart and the raw results [default: target/bench].
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Keep the brokers' temporary data on the disk of this directory [default: target].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Use `warren` and `warren-bench` from this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Use this `warren-bench` program.
    #[arg(long, value_name = "FILE")]
    warren_bench: Option<PathBuf>,
    /// Use the RabbitMQ that is installed in this directory.
    #[arg(long, value_name = "DIR")]
    rabbitmq: Option<PathBuf>,
    /// Compare with this mosquitto program instead of RabbitMQ, in the named MQTT workloads.
    #[arg(
        long,
        value_name = "FILE",
        requires = "workloads",
        conflicts_with = "rabbitmq"
    )]
    mosquitto: Option<PathBuf>,
}

/// The ports of a broker's first node. The other nodes have the following ones. They differ from the
/// usual ports, so that another broker can keep running.
#[derive(Debug, Clone, Copy)]
struct Ports {
    amqp: u16,
    http: u16,
    cluster: u16,
}

impl Ports {
    /// Returns the ports of the node with this number, which starts at 1.
    fn of_node(self, number: u16) -> Self {
        Self {
            amqp: self.amqp + number - 1,
            http: self.http + number - 1,
            cluster: self.cluster + number - 1,
        }
    }

    /// Returns the port at which `warren-bench` expects the stream protocol.
    fn stream(self) -> u16 {
        self.amqp - 120
    }

    /// Returns the port at which `warren-bench` expects MQTT.
    fn mqtt(self) -> u16 {
        self.amqp - (5672 - 1883)
    }

    /// Returns the port at which `warren-bench` expects STOMP.
    fn stomp(self) -> u16 {
        self.amqp + (61613 - 5672)
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// A broker that is ready for clients.
struct Broker {
    /// Its product and version.
    name: String,
    pids: Vec<u32>,
}

/// The broker that Warren is compared with.
enum Peer<'a> {
    RabbitMq(Installation),
    Mosquitto(&'a Path),
}

/// Runs the comparison and writes its results.
pub fn run(arguments: &Arguments) -> Result<()> {
    let mut repository = Repository::find()?;
    let target = repository.target();
    let nodes: u16 = arguments.nodes.parse()?;
    let mut workloads = arguments.workloads.iter();
    if arguments.mosquitto.is_some()
        && let Some(other) = workloads.find(|name| !name.starts_with("mqtt-"))
    {
        let text = format!("mosquitto cannot run the workload {other}; name only mqtt- workloads");
        return Err(ExitError::error(EX_USAGE, text));
    }
    let peer = match (&arguments.mosquitto, &arguments.rabbitmq) {
        (Some(program), _) => Peer::Mosquitto(program.as_path()),
        (None, Some(directory)) => {
            Peer::RabbitMq(Installation::at(&std::path::absolute(directory)?)?)
        }
        (None, None) => Peer::RabbitMq(
            Installation::find_or_install(&repository)?
                .ok_or_else(|| ExitError::error(EX_UNAVAILABLE, rabbitmq::MISSING))?,
        ),
    };
    let generator = match (&arguments.warren_bench, &arguments.binaries) {
        (Some(file), _) => std::path::absolute(file)?,
        (None, Some(directory)) => std::path::absolute(directory.join("warren-bench"))?,
        (None, None) => repository.build_load_generator()?,
    };
    let compare = || arguments.compare_command(&generator, nodes);
    check_selection(compare())?;
    repository.binaries = match &arguments.binaries {
        Some(directory) => std::path::absolute(directory)?,
        None => repository.build_shipped()?,
    };
    let output = create_dir(arguments.output.as_ref().unwrap_or(&target.join("bench")))?;
    let data_parent = create_dir(arguments.data_dir.as_ref().unwrap_or(&target))?;

    let interrupt = Interrupt::watch()?;
    let data = tempfile::Builder::new()
        .prefix("bench-data.")
        .tempdir_in(data_parent)?;
    // Declared after `data`, so that the processes end before their data is deleted.
    let mut processes = Processes::default();
    let warren = warren::start(&repository, data.path(), nodes, &mut processes, &interrupt)?;
    let base = match peer {
        Peer::RabbitMq(installation) => {
            installation.start(data.path(), nodes, &mut processes, &interrupt)?
        }
        Peer::Mosquitto(program) => {
            mosquitto::start(program, data.path(), &mut processes, &interrupt)?
        }
    };
    let mut compare = compare();
    for (side, broker) in [("base", &base), ("other", &warren)] {
        compare.arg(format!("--{side}-name={}", broker.name));
        compare.args(broker.pids.iter().map(|pid| format!("--{side}-pids={pid}")));
    }
    let (status, results) = measure(compare, data.path(), &mut processes, &interrupt)?;
    drop(processes);

    let report = Report::parse(&results, arguments.conditions(nodes))
        .with_context(|| format!("warren-bench ended with {status} and no results"))?;
    println!("\n{}", report.markdown());
    let contents = [report.markdown(), chart::svg(&report), results + "\n"];
    for (name, text) in OUTPUT_FILES.iter().zip(contents) {
        let path = output.join(name);
        fs::write(&path, text).with_context(|| format!("failed to write {}", path.display()))?;
        println!("wrote {}", path.display());
    }
    ensure!(
        status.success(),
        "some runs failed and are missing from the results; see above"
    );
    Ok(())
}

impl Arguments {
    fn compare_command(&self, generator: &Path, nodes: u16) -> Command {
        let mut compare = Command::new(generator);
        compare.arg("compare");
        for (side, ports) in [("base", rabbitmq::PORTS), ("other", warren::PORTS)] {
            let url = |number| format!("--{side}={}", loopback(ports.of_node(number).amqp));
            compare.args((1..=nodes).map(url));
        }
        compare.arg(format!("--seconds={}", self.seconds));
        compare.arg(format!("--warmup={}", self.warmup));
        compare.arg(format!("--rounds={}", self.rounds));
        compare.args(self.workloads.is_empty().then_some("--manual"));
        compare.args(&self.workloads);
        compare
    }

    /// Describes the run and the machine.
    fn conditions(&self, nodes: u16) -> String {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let processors = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = processors
            .lines()
            .filter(|line| line.starts_with("model name"))
            .find_map(|line| Some(line.split_once(':')?.1.trim()));
        let brokers = match self.mosquitto {
            Some(_) => "Nodes of Warren",
            None => "Nodes per broker",
        };
        format!(
            "{brokers}: {nodes}. Runs per figure: {}, of {} s. Cores: {cores} ({}).",
            self.rounds,
            self.seconds,
            model.unwrap_or(std::env::consts::ARCH)
        )
    }
}

/// Lets `warren-bench` check the workloads and durations, before minutes are spent on the brokers.
fn check_selection(mut compare: Command) -> Result<()> {
    // No process is measured with `--list`.
    compare.args(["--list", "--base-pids=1", "--other-pids=1"]);
    let listed = compare.output().map_err(|error| {
        let text = format!("failed to run {}: {error}", compare.get_program().display());
        ExitError::error(EX_UNAVAILABLE, text)
    })?;
    if !listed.status.success() {
        let reason = String::from_utf8_lossy(&listed.stderr);
        return Err(ExitError::error(
            EX_USAGE,
            reason.lines().next().unwrap_or_default(),
        ));
    }
    Ok(())
}

/// Runs the workloads. Returns the generator's exit status and its line of JSON.
fn measure(
    mut compare: Command,
    data: &Path,
    processes: &mut Processes,
    interrupt: &Interrupt,
) -> Result<(ExitStatus, String)> {
    let path = data.join("results");
    let status = processes.run(compare.stdout(File::create(&path)?), interrupt)?;
    let printed = fs::read_to_string(path)?;
    Ok((
        status,
        printed.lines().last().unwrap_or_default().to_owned(),
    ))
}

/// Creates a directory if it is missing, and returns its absolute path.
fn create_dir(path: &Path) -> Result<PathBuf> {
    fs::create_dir_all(path).with_context(|| format!("failed to create {}", path.display()))?;
    Ok(std::path::absolute(path)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_of_both_brokers_have_distinct_ports() {
        let mut ports = std::collections::BTreeSet::new();
        for first in [warren::PORTS, rabbitmq::PORTS] {
            for node in (1..=3).map(|number| first.of_node(number)) {
                ports.extend([node.amqp, node.stream(), node.http, node.cluster]);
                ports.extend([node.mqtt(), node.stomp()]);
            }
        }
        assert_eq!(ports.len(), 36);
    }
}
